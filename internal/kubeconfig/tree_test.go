package kubeconfig

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestCommentsStay, and what no version of kubectl has heard of.
func TestCommentsStay(t *testing.T) {
	const text = `# by hand
apiVersion: v1
kind: Config
clusters:
- cluster:
    server: https://work.example:6443 # do not touch
    of-the-future: [1, 2.50, 1000000]
  name: work
users: []
`
	k := userFile(t, text)
	if err := k.Merge(ownConfig(t), name); err != nil {
		t.Fatal(err)
	}
	if got := read(t, k.Path); !strings.HasPrefix(got, strings.TrimSuffix(text, "users: []\n")) {
		t.Errorf("got %s", got)
	}
	if err := k.Remove(name); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(text+"contexts: []\ncurrent-context: \"\"\n", read(t, k.Path)); diff != "" {
		t.Errorf("after it all (-want +got):\n%s", diff)
	}
}

// TestCommentsApart: those that stand apart from the entries stay as well.
func TestCommentsApart(t *testing.T) {
	for _, text := range []string{
		"# mine, since 2024\n\napiVersion: v1\nkind: Config\nclusters: []\n\n# - context: {cluster: old, user: me}\n#   name: old\n",
		"# nothing yet\n# but soon\n",
	} {
		k := userFile(t, text)
		for range 2 {
			if err := k.Merge(ownConfig(t), name); err != nil {
				t.Fatal(err)
			}
			got := read(t, k.Path)
			for line := range strings.Lines(text) {
				if strings.HasPrefix(line, "#") && strings.Count(got, line) != 1 {
					t.Errorf("%q is there %d times in\n%s", line, strings.Count(got, line), got)
				}
			}
			if err := k.Remove(name); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// TestAliasOfOurEntry: without its anchor kubectl would read none of the user's clusters.
func TestAliasOfOurEntry(t *testing.T) {
	const text = "clusters:\n- {name: kuorum-one, cluster: &lab {server: 'https://a'}}\n- {name: b, cluster: *lab}\n"
	k := userFile(t, text)
	errMerge, errRemove := k.Merge(ownConfig(t), name), k.Remove(name)
	if errMerge == nil || errRemove == nil || !strings.Contains(errMerge.Error(), "other entries refer") {
		t.Errorf("merge says %v, remove %v", errMerge, errRemove)
	}
	if got := read(t, k.Path); got != text {
		t.Errorf("it became %q", got)
	}
}
