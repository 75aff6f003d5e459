package main

import (
	"io"
	"maps"
	"os"
	"strings"
	"testing"
)

// TestProgress reads what ginkgo has said of the same specs, one at a time and two.
func TestProgress(t *testing.T) {
	want := outcomes{
		"[sig-x] Things should work 0 [Conformance]": passed, "[sig-x] Things should work 1 [Conformance]": passed,
		"[sig-x] Things should work 2 [Conformance]": passed, "[sig-x] Things should fail [Conformance]": failed,
		"[sig-x] Things should skip [Conformance]": skipped, "[sig-x] Things should panic [Conformance]": failed,
	}
	for _, name := range []string{"serial", "parallel"} {
		text, err := os.ReadFile("testdata/" + name + ".log")
		if err != nil {
			t.Fatal(err)
		}
		var told strings.Builder
		p := newProgress(&told)
		for _, part := range strings.SplitAfter(string(text), "e") {
			_, _ = p.Write([]byte(part))
		}
		if !maps.Equal(p.ended, want) || p.total != 6 {
			t.Errorf("%s: of %d specs have ended %v", name, p.total, p.ended)
		}
		if err := p.whole(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if !strings.HasSuffix(told.String(), "\n6 of 6 done, 2 failed, about 0s left\n") {
			t.Errorf("%s: it tells %q", name, told.String())
		}
	}
}

// TestInterrupted reads the end of one of several specs at a time that was interrupted.
func TestInterrupted(t *testing.T) {
	var told strings.Builder
	p := newProgress(&told)
	const ruler = "------------------------------\n"
	_, _ = p.Write([]byte("Will run 1 of 3 specs\n" + ruler + "SS\n" + ruler + "  Progress Report\n  " + ruler +
		"• [INTERRUPTED] [2.5 seconds]\n[sig-x] Things [It] should last [sig-x]\n"))
	if want := (outcomes{"[sig-x] Things should last": failed}); !maps.Equal(p.ended, want) {
		t.Errorf("got %v", p.ended)
	}
	if !strings.HasPrefix(told.String(), "interrupted: [sig-x] Things should last\n") { // nobody should look for a fault in it
		t.Errorf("it tells %q", told.String())
	}
}

// TestWhole: a suite that has crashed is no success, and one that had nothing left to do is.
func TestWhole(t *testing.T) {
	for text, want := range map[string]bool{
		"":                             false,
		"Will run 0 of 7579 specs\n":   true,
		"Will run 446 of 7579 specs\n": false,
		"Will run 1 of 2 specs\n------------------------------\n[sig-x] Things should work\n• [0.1 seconds]\n": true,
	} {
		p := newProgress(io.Discard)
		_, _ = p.Write([]byte(text))
		if err := p.whole(); (err == nil) != want {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestSuitesInOneLog(t *testing.T) {
	const begin, spec = "Will run 1 of 9 specs\n", "------------\n[sig-network] it\nsomething\n• [1.000 seconds]\n"
	p := newProgress(io.Discard)
	for _, step := range []struct {
		text  string
		whole bool
	}{{begin + spec, true}, {begin, false}, {spec, true}} {
		if _, _ = p.Write([]byte(step.text)); (p.whole() == nil) != step.whole {
			t.Errorf("after %q: %d of %d specs", step.text, p.done, p.total)
		}
	}
}
