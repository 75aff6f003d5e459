package kuorum_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestCIRunsAllThatItHasTimeFor: only a slow host spares CI the longest tests, and it says so (ADR 0086).
func TestCIRunsAllThatItHasTimeFor(t *testing.T) {
	dir := t.TempDir()
	const fake = "#!/bin/sh\necho \"$1\"\ntest \"$1\" != \"$FAILS\"\n"
	if err := os.WriteFile(filepath.Join(dir, "make"), []byte(fake), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		seconds, fails string // bash counts on from those
		says           string // up to the first full stop
	}{
		"there is time":            {"2700", "", "test\nlong\n"},
		"there is none":            {"3000", "", "test\nNOT RUN: make long"},
		"a test fails":             {"0", "test", "test\n"},
		"on a slow host":           {"3000", "test", "test\n"},
		"one of the longest fails": {"0", "long", "test\nlong\n"},
	} {
		cmd := exec.CommandContext(t.Context(), "bash", ".ci/run")
		cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "SECONDS=" + c.seconds, "FAILS=" + c.fails}
		out, err := cmd.CombinedOutput()
		if says, _, _ := strings.Cut(string(out), "."); says != c.says || (err != nil) != (c.fails != "") {
			t.Errorf("%s: it says %q and ends with %v", name, out, err)
		}
	}
}
