package keyring

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestPublishedAuthoritiesAreForgotten when the server has forgotten them, and not before.
func TestPublishedAuthoritiesAreForgotten(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	own := func() Published {
		p := Published{map[string]string{}}
		for key, file := range map[string]string{"client-ca-file": "ca.crt", "requestheader-client-ca-file": "front-proxy-ca.crt"} {
			data, err := os.ReadFile(filepath.Join(w.dir("cp1"), "pki", file))
			must(t, err)
			p.Data[key] = string(data)
		}
		return p
	}
	old := own()
	w.begin(t, "cp1")
	w.move(t, PhaseTrust, w.node("cp1"))
	both := own()
	if n := strings.Count(both.Data["client-ca-file"], "BEGIN"); n != 2 {
		t.Fatalf("amid a rotation %d are trusted", n)
	}
	for name, p := range map[string]Published{"nothing": {}, "the old ones": old, "both": both} {
		if patch, err := p.Forget(w.dir("cp1")); patch != "" || err != nil {
			t.Errorf("%s are changed by %q, %v", name, patch, err)
		}
	}
	w.finish(t)
	patch, err := both.Forget(w.dir("cp1"))
	must(t, err)
	var after Published
	must(t, json.Unmarshal([]byte(patch), &after))
	if diff := cmp.Diff(own(), after); diff != "" {
		t.Errorf("in the end (-want +got):\n%s", diff)
	}
}
