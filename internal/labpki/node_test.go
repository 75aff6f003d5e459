package labpki

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/keyring"
	"kuorum/internal/pki"
)

const day = 24 * time.Hour

// disk has the files of a node of a new cluster, which were made a day after its authorities.
func disk(t *testing.T, name string, made time.Time) (dir string, set *pki.Set, spec *cluster.Spec) {
	t.Helper()
	spec, noSpec := cluster.New("demo", 1, 1)
	set, noSet := pki.NewSet(made.Add(-day))
	if err := errors.Join(noSpec, noSet); err != nil {
		t.Fatal(err)
	}
	dir = t.TempDir()
	node, _ := spec.Node(name)
	files, err := set.NodeFiles(spec, node, made)
	if err := errors.Join(err, keyring.Write(dir, files)); err != nil {
		t.Fatal(err)
	}
	return dir, set, spec
}

func TestWhoIsLetIn(t *testing.T) {
	made := time.Now()
	for name, c := range map[string]struct {
		node    string
		after   time.Duration
		removed bool
		want    bool
	}{
		"they have ended":          {node: "w1", after: 400 * day, want: true},
		"they end in a minute":     {node: "w1", after: 365*day - time.Minute, want: true},
		"the clock was ahead":      {node: "w1", after: -8 * time.Hour, want: true},
		"it can ask for them":      {node: "w1", after: 364 * day},
		"a server signs its own":   {node: "cp1", after: 400 * day},
		"it was removed meanwhile": {node: "w1", after: 400 * day, removed: true},
	} {
		dir, set, spec := disk(t, c.node, made)
		if c.removed {
			spec.Spec.Nodes = spec.Servers()
		}
		before, now := keyring.Certificates(dir), made.Add(c.after)
		got, err := LetNodeIn(dir, c.node, *set, spec, now)
		if same := cmp.Equal(before, keyring.Certificates(dir)); err != nil || got != c.want || same == c.want {
			t.Errorf("%s: got %v, %v; the certificates are the same: %v", name, got, err, same)
		}
		if again, err := LetNodeIn(dir, c.node, *set, spec, now); again || err != nil {
			t.Errorf("%s: the second time %v, %v", name, again, err)
		}
	}
}

// TestNoLinkIsFollowed: a pod may have made it, and it leads to the host's files.
func TestNoLinkIsFollowed(t *testing.T) {
	dir, set, spec := disk(t, "w1", time.Now().Add(-400*day))
	link, hosts := filepath.Join(dir, "pki"), filepath.Join(t.TempDir(), "pki")
	if err := errors.Join(os.Rename(link, hosts), os.Symlink(hosts, link)); err != nil {
		t.Fatal(err)
	}
	before := keyring.Certificates(hosts)
	if _, err := LetNodeIn(dir, "w1", *set, spec, time.Now()); err == nil || !cmp.Equal(before, keyring.Certificates(hosts)) {
		t.Errorf("it has written there, or says nothing: %v", err)
	}
}
