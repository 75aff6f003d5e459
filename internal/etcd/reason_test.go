package etcd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// That these are the words of the real etcd is for TestFlippedByte, in a lab.
func TestDiffers(t *testing.T) {
	const (
		fatal = `{"level":"fatal","msg":"discovery failed","error":"daed33c179d0a1bd found data inconsistency with peers"}` + "\n"
		other = `{"level":"info","msg":"closed etcd server"}` + "\n"
	)
	log := filepath.Join(t.TempDir(), "etcd.log")
	if Differs(log) {
		t.Error("it differs without a log")
	}
	for name, tc := range map[string]struct {
		text string
		want bool
	}{
		"just rotated":      {"", false},
		"its only words":    {fatal, true},
		"after a long life": {strings.Repeat(other, 1000) + fatal, true},
		"started since":     {fatal + other, false},
	} {
		if err := os.WriteFile(log, []byte(tc.text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := Differs(log); got != tc.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}
