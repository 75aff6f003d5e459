package keyring

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/pki"
)

// world is a cluster of two servers and a worker, as directories.
type world struct {
	spec *cluster.Spec
	root string
}

func newWorld(t *testing.T) *world {
	t.Helper()
	return newWorldApart(t, 0)
}

// newWorldApart has that many etcd nodes as well.
func newWorldApart(t *testing.T, etcdNodes int) *world {
	t.Helper()
	spec, err := cluster.NewApart("demo", etcdNodes, 2, 1)
	must(t, err)
	set, err := pki.NewSet(time.Now())
	must(t, err)
	w := &world{spec: spec, root: t.TempDir()}
	for _, n := range spec.Spec.Nodes {
		files, err := set.NodeFiles(spec, n, time.Now())
		must(t, err)
		must(t, Write(w.dir(n.Name), files))
	}
	return w
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (w *world) dir(name string) string { return filepath.Join(w.root, name) }

func (w *world) node(name string) cluster.Node {
	n, _ := w.spec.Node(name)
	return n
}

func (w *world) survey(t *testing.T) Rotation {
	t.Helper()
	var reports []cluster.NodeReport
	for _, n := range w.spec.Spec.Nodes {
		reports = append(reports, cluster.NodeReport{Name: n.Name, Status: &cluster.NodeStatus{Certificates: Certificates(w.dir(n.Name)), TokenKeys: TokenKeys(w.dir(n.Name))}})
	}
	r, err := Survey(w.spec.Spec.Nodes, reports)
	must(t, err)
	return r
}

// move brings a node into a phase, as its agent does.
func (w *world) move(t *testing.T, phase Phase, n cluster.Node) {
	t.Helper()
	r := w.survey(t)
	if n.Role == cluster.RoleServer {
		must(t, w.server(n, Order{Phase: phase, New: r.New, OldTokens: time.Now()}, r.From))
		return
	}
	must(t, Write(w.dir(n.Name), w.worker(t, n, "cp1")))
}

func (w *world) server(n cluster.Node, o Order, from string) error {
	dir := w.dir(n.Name)
	if o.Phase == PhaseTrust && !Has(dir, o) {
		next, err := Successors(w.dir(from))
		if err != nil {
			return err
		}
		if err := Store(dir, next, o); err != nil {
			return err
		}
	}
	return Change(dir, w.spec, n, o)
}

// worker are the files that a server gives a node that is none now.
func (w *world) worker(t *testing.T, n cluster.Node, from string) []pki.File {
	t.Helper()
	set, err := Keys(w.dir(from))
	must(t, err)
	keys, err := pki.NewNodeKeys(n.Role)
	must(t, err)
	requests, err := keys.Requests()
	must(t, err)
	certs, err := set.SignRequests(w.spec, n, requests, time.Now())
	must(t, err)
	files, err := keys.Files(w.spec, n, certs, set.Trust())
	must(t, err)
	return files
}

// finish runs whatever the survey asks for until it asks for nothing.
func (w *world) finish(t *testing.T) (steps []string) {
	t.Helper()
	for range 20 {
		phase, waiting := w.survey(t).Next(w.spec.Spec.Nodes)
		if phase == "" {
			return steps
		}
		w.move(t, phase, waiting[0])
		steps = append(steps, string(phase)+" "+waiting[0].Name)
	}
	t.Fatalf("it does not come to its end: %q", steps)
	return nil
}

func (w *world) checkDone(t *testing.T, old map[string]string) {
	t.Helper()
	set, err := Keys(w.dir("cp1"))
	must(t, err)
	signers := set.Signers()
	tokens, err := pki.TokenKeys(set.ServiceAccount.Public)
	must(t, err)
	signers[tokenKeys] = tokens[0].Key
	for path, key := range signers {
		if key == old[path] {
			t.Errorf("%s is the old one", path)
		}
	}
	for _, n := range w.spec.Spec.Nodes {
		for path, keys := range Trust(w.dir(n.Name)) {
			if !slices.Equal(keys, []string{signers[path]}) {
				t.Errorf("%s trusts %q in %s", n.Name, keys, path)
			}
		}
		for _, c := range Certificates(w.dir(n.Name)) {
			if c.File != "pki/registry.crt" && !slices.Contains(slices.Collect(maps.Values(set.Signers())), c.Key) {
				t.Errorf("%s has %s of another authority", n.Name, c.File)
			}
			if strings.HasPrefix(c.File, nextDir) || strings.Contains(c.File, "cluster-signing") {
				t.Errorf("%s still has %s", n.Name, c.File)
			}
		}
	}
	if r := w.survey(t); r.New != nil {
		t.Errorf("a rotation is under way still: %+v", r)
	}
}

func (w *world) begin(t *testing.T, name string) map[string]string {
	t.Helper()
	old := map[string]string{}
	for path, keys := range Trust(w.dir(name)) {
		old[path] = keys[0]
	}
	must(t, Begin(w.dir(name), time.Now()))
	return old
}

// serversFirst puts those who sign before those who ask them.
func serversFirst(nodes []cluster.Node) []cluster.Node {
	sorted := slices.Clone(nodes)
	slices.SortStableFunc(sorted, func(a, b cluster.Node) int {
		if (a.Role == cluster.RoleServer) == (b.Role == cluster.RoleServer) {
			return strings.Compare(a.Name, b.Name)
		}
		if a.Role == cluster.RoleServer {
			return -1
		}
		return 1
	})
	return sorted
}
