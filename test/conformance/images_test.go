package main

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestPut(t *testing.T) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	if err := (&kitchen{}).put(w, []file{{To: "etc/os-release", Text: "Alpine", Mode: 0o644}, {To: "bin/sysctl", Target: "busybox"}}); err != nil {
		t.Fatal(err)
	}
	r := tar.NewReader(&archive)
	head, err := r.Next()
	if err != nil {
		t.Fatal(err)
	}
	if text, err := io.ReadAll(r); err != nil || head.Name != "etc/os-release" || head.Mode != 0o644 || string(text) != "Alpine" {
		t.Errorf("got %+v with %q, %v", head, text, err)
	}
	if head, err = r.Next(); err != nil || head.Name != "bin/sysctl" || head.Linkname != "busybox" {
		t.Errorf("got %+v, %v", head, err)
	}
	if err := (&kitchen{}).put(w, []file{{To: "a", From: "nowhere"}}); err == nil {
		t.Error("a file that is nowhere was put into an image")
	}
}

func TestRecipes(t *testing.T) {
	ours, err := readRecipes(os.DirFS("recipes"))
	if err != nil || ours["nonewprivs"].Files[0].Mode != 0o4755 || ours["nginx"].Config.Cmd[2] != "daemon off;" {
		t.Fatalf("ours are %+v: %v", ours, err)
	}
	for text, want := range map[string]string{
		"{names: [a], file: []}":       `unknown field "file"`,
		"{packages: shell}":            "has no names",
		"{names: [a], packages: perl}": "there are shell and tools",
		"{names: [a], above: b}":       "that must be a recipe",
		"{names: [a], above: a}":       "above no other",
	} {
		if _, err := readRecipes(fstest.MapFS{"a.yaml": {Data: []byte(text)}}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", text, err, want)
		}
	}
}

// TestShelf: each step is a run of its own.
func TestShelf(t *testing.T) {
	dir, source := t.TempDir(), filepath.Join(t.TempDir(), "source")
	for _, step := range []struct {
		name, text, content string
		cut, made           bool
	}{
		{name: "the first time", content: "a", made: true},
		{name: "the same, written again", content: "a"},
		{name: "other content", content: "b", made: true},
		{name: "another recipe", text: "x", content: "b", made: true},
		{name: "the same, before a power cut", text: "x", content: "b", cut: true},
		{name: "after it", text: "x", content: "b", made: true},
	} {
		if err := os.WriteFile(source, []byte(step.content), 0o600); err != nil {
			t.Fatal(err)
		}
		s, made := shelf{dir: dir, used: map[string]*layer{}}, false
		l, err := s.layer(step.text, []string{source}, func(w *tar.Writer) error {
			made = true
			return w.WriteHeader(&tar.Header{Name: step.text + step.content})
		})
		if err != nil || made != step.made || l.size == 0 {
			t.Fatalf("%s: %+v, made anew: %v: %v", step.name, l, made, err)
		}
		if err := s.sweep(); err != nil {
			t.Fatal(err)
		}
		if left, _ := filepath.Glob(filepath.Join(dir, "*", "*")); len(left) != 2 {
			t.Errorf("%s: want the layer and its link, there are %q", step.name, left)
		}
		if step.cut {
			if err := os.Truncate(l.path, 0); err != nil {
				t.Fatal(err)
			}
		}
	}
}
