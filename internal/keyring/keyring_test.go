package keyring

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/pki"
)

// TestOldTokens: whoever signs a token, all servers take it, until the old key's time is
// over, which a later order can only bring nearer.
func TestOldTokens(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	old := w.begin(t, "cp1")[tokenKeys]
	check := func(when string) {
		t.Helper()
		for _, signs := range []string{"cp1", "cp2"} {
			for _, reads := range []string{"cp1", "cp2"} {
				if key := Trust(w.dir(signs))[tokenKeys][0]; !slices.Contains(Trust(w.dir(reads))[tokenKeys], key) {
					t.Errorf("%s: %s refuses tokens of %s", when, reads, signs)
				}
			}
		}
	}
	for _, phase := range Phases() {
		for _, n := range serversFirst(w.spec.Spec.Nodes) {
			if n.Role != cluster.RoleServer {
				w.move(t, phase, n)
				continue
			}
			r := w.survey(t)
			must(t, w.server(n, Order{Phase: phase, New: r.New, OldTokens: time.Now().Add(time.Hour)}, r.From))
			check(string(phase) + " " + n.Name)
		}
	}
	dir, now := w.dir("cp1"), time.Now()
	if files, err := EndedTokens(dir, now.Add(59*time.Minute)); err != nil || files != nil {
		t.Errorf("within the hour: %v, %v", files, err)
	}
	if keys := Trust(dir)[tokenKeys]; len(keys) != 2 || keys[1] != old {
		t.Errorf("within the hour tokens count by %q, the old key is %s", keys, old)
	}
	must(t, Change(dir, w.spec, w.node("cp1"), Order{Phase: PhaseForget, OldTokens: now.Add(2 * time.Hour)})) // no longer than it was to be
	files, err := EndedTokens(dir, now.Add(time.Hour+time.Minute))
	if err != nil || len(files) != 1 {
		t.Errorf("after the hour: %v, %v", files, err)
	}
	must(t, Write(dir, files))
	if keys := Trust(dir)[tokenKeys]; len(keys) != 1 || keys[0] == old {
		t.Errorf("after the hour tokens count by %q, the old key is %s", keys, old)
	}
	if _, err := Keys(dir); err != nil {
		t.Error(err)
	}
	if files, err := EndedTokens(w.dir("w1"), now); err != nil || files != nil {
		t.Errorf("a worker: %v, %v", files, err)
	}
}

func TestRotation(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if r := w.survey(t); r.New != nil {
		t.Fatalf("a fresh cluster is being rotated: %+v", r)
	}
	foreign, err := pki.NewSet(time.Now())
	must(t, err)
	pair, err := foreign.AdminPair(time.Now())
	must(t, err)
	must(t, host.WriteFile(w.dir("w1")+"/pki/registry.crt", pair.Cert, 0o644)) // somebody put it there
	for range 2 {                                                              // the second one begins where the first has ended
		old := w.begin(t, "cp2")
		want := []string{
			"trust cp1", "trust cp2", "trust w1", "sign cp1", "sign cp2", "sign w1", "forget cp1", "forget cp2", "forget w1",
		}
		if diff := cmp.Diff(want, w.finish(t)); diff != "" {
			t.Fatalf("steps (-want +got):\n%s", diff)
		}
		w.checkDone(t, old)
	}
	for _, path := range []string{"pki/ca.key", "next", "pki/etcd"} {
		if _, err := os.Stat(filepath.Join(w.dir("w1"), path)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("a worker has %s: %v", path, err)
		}
	}
}

// TestRotationWithEtcdNodes: a node that trusts other authorities than a worker,
// and none of Kubernetes, takes part in each phase.
func TestRotationWithEtcdNodes(t *testing.T) {
	t.Parallel()
	w := newWorldApart(t, 2)
	old := w.begin(t, "cp2")
	if r := w.survey(t); r.From != "cp2" {
		t.Fatalf("a cluster that is being rotated: %+v", r)
	}
	left := map[Phase][]string{}
	for range 20 {
		phase, waiting := w.survey(t).Next(serversFirst(w.spec.Spec.Nodes))
		if phase == "" {
			break
		}
		w.move(t, phase, waiting[0])
		left[phase] = append(left[phase], waiting[0].Name)
		for _, path := range []string{"pki/ca.crt", "pki/etcd/ca.key", "next"} {
			if _, err := os.Stat(filepath.Join(w.dir("e1"), path)); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("an etcd node has %s: %v", path, err)
			}
		}
	}
	order := []string{"cp1", "cp2", "e1", "e2", "w1"}
	if diff := cmp.Diff(map[Phase][]string{PhaseTrust: order, PhaseSign: order, PhaseForget: order}, left); diff != "" {
		t.Errorf("steps (-want +got):\n%s", diff)
	}
	w.checkDone(t, old)
	for _, name := range []string{"e1", "e2"} {
		if got := slices.Sorted(maps.Keys(Trust(w.dir(name)))); !slices.Equal(got, []string{"agent-ca.crt", "etcd/ca.crt"}) {
			t.Errorf("%s trusts %q", name, got)
		}
	}
}

// TestEtcdNodeLeftBehind: what an etcd node has decides, whatever the others
// have.
func TestEtcdNodeLeftBehind(t *testing.T) {
	t.Parallel()
	w := newWorldApart(t, 1)
	w.begin(t, "cp1")
	e1 := w.node("e1")
	for _, phase := range Phases() {
		for _, n := range serversFirst(w.spec.Spec.Nodes) {
			if n.Name != e1.Name {
				w.move(t, phase, n)
			}
		}
		if next, waiting := w.survey(t).Next(w.spec.Spec.Nodes); next != phase || len(waiting) != 1 || waiting[0].Name != "e1" {
			t.Errorf("after %s of all others %q is next, of %v", phase, next, waiting)
		}
		w.move(t, phase, e1)
	}
	if next, waiting := w.survey(t).Next(w.spec.Spec.Nodes); next != "" {
		t.Errorf("%s is left, of %v", next, waiting)
	}
}

// TestBeginTwice: new authorities that are there already are not made again.
func TestBeginTwice(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.begin(t, "cp1")
	first := w.survey(t).New
	w.begin(t, "cp1")
	if diff := cmp.Diff(first, w.survey(t).New); diff != "" || first == nil {
		t.Errorf("others were made (-first +second):\n%s", diff)
	}
	// Two who begin at once, on two servers: one wins, whoever goes on.
	w.begin(t, "cp2")
	w.move(t, PhaseTrust, w.node("cp2"))
	won := w.survey(t).New
	w.finish(t)
	set, err := Keys(w.dir("w1") + "/../cp1")
	must(t, err)
	if diff := cmp.Diff(won, set.Signers()); diff != "" {
		t.Errorf("the other has won (-want +got):\n%s", diff)
	}
}

// TestServerThatJoinsMeanwhile: it comes with what a server has, without the
// authorities put aside, and catches up.
func TestServerThatJoinsMeanwhile(t *testing.T) {
	t.Parallel()
	base := newWorld(t)
	old := base.begin(t, "cp1")
	for {
		phase, waiting := base.survey(t).Next(base.spec.Spec.Nodes)
		if phase == "" {
			break
		}
		w := base.copied(t)
		base.move(t, phase, waiting[0])
		joining := cluster.Node{Name: "cp3", Role: cluster.RoleServer, Address: "198.18.0.13"}
		spec, err := w.spec.With(joining)
		must(t, err)
		w.spec = spec
		set, err := Keys(w.dir("cp2"))
		must(t, err)
		set, err = pki.ParseSet(set.Files())
		must(t, err)
		files, err := set.NodeFiles(spec, w.node("cp3"), time.Now())
		must(t, err)
		must(t, Write(w.dir("cp3"), files))
		w.finish(t)
		w.checkDone(t, old)
	}
}

// TestAfterRefuses: a server goes through the phases in order.
func TestAfterRefuses(t *testing.T) {
	t.Parallel()
	old, err := pki.NewSet(time.Now())
	must(t, err)
	next, err := old.Successor(time.Now())
	must(t, err)
	for _, test := range []struct {
		name  string
		set   *pki.Set
		next  *pki.Set
		phase Phase
		code  int // 0: it is done
		want  *pki.Set
	}{
		{"trust", old, next, PhaseTrust, 0, old.Trusting(next)},
		{"trust again", old.Trusting(next), next, PhaseTrust, 0, old.Trusting(next)},
		{"trust, when it signs", next.Trusting(old), next, PhaseTrust, 0, next.Trusting(old)},
		{"sign", old.Trusting(next), next, PhaseSign, 0, next.Trusting(old)},
		{"sign again", next.Trusting(old), next, PhaseSign, 0, next.Trusting(old)},
		{"sign without trust", old, next, PhaseSign, cluster.ExitRefused, nil},
		{"forget", next.Trusting(old), next, PhaseForget, 0, next},
		{"forget again", next, next, PhaseForget, 0, next},
		{"forget, nothing aside", next.Trusting(old), nil, PhaseForget, 0, next},
		{"forget too early", old.Trusting(next), next, PhaseForget, cluster.ExitRefused, nil},
		{"trust whom", old, nil, PhaseTrust, cluster.ExitRefused, nil},
		{"sign by whom", old, nil, PhaseSign, cluster.ExitRefused, nil},
		{"no phase", next, next, "dance", cluster.ExitUsage, nil},
	} {
		got, err := after(test.set, test.next, test.phase)
		if test.code == 0 {
			must(t, err)
			if diff := cmp.Diff(test.want.Files(), got.Files()); diff != "" {
				t.Errorf("%s (-want +got):\n%s", test.name, diff)
			}
			continue
		}
		problem, ok := errors.AsType[*cluster.Problem](err)
		if !ok || problem.ExitCode() != test.code {
			t.Errorf("%s: %v", test.name, err)
		}
	}
}

// TestStoreChecksWhatItGets: another server cannot hand on what was not ordered.
func TestStoreChecksWhatItGets(t *testing.T) {
	t.Parallel()
	w, other := newWorld(t), newWorld(t)
	w.begin(t, "cp1")
	other.begin(t, "cp1")
	r := w.survey(t)
	wrong, err := Successors(other.dir("cp1"))
	must(t, err)
	good, err := Successors(w.dir("cp1"))
	must(t, err)
	torn := Next{Files: maps.Clone(good.Files)}
	delete(torn.Files, "etcd/ca.key")
	for name, next := range map[string]Next{"others": wrong, "a key is missing": torn, "nothing": {}} {
		if err := Store(w.dir("cp2"), next, Order{Phase: PhaseTrust, New: r.New}); err == nil {
			t.Errorf("%s: taken", name)
		}
	}
	if Has(w.dir("cp2"), Order{New: r.New}) {
		t.Error("something was written")
	}
	must(t, Store(w.dir("cp2"), good, Order{Phase: PhaseTrust, New: r.New}))
	if !Has(w.dir("cp2"), Order{New: r.New}) {
		t.Error("nothing was written")
	}
	for path, data := range good.Files {
		info, err := os.Stat(filepath.Join(w.dir("cp2"), nextDir, path))
		must(t, err)
		if strings.HasSuffix(path, ".key") && info.Mode() != 0o600 {
			t.Errorf("%s has mode %o, %d bytes", path, info.Mode(), len(data))
		}
	}
}

func TestSurveyNeedsEveryNode(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	whole := func(name string) []cluster.CertificateStatus { return Certificates(w.dir(name)) }
	without := func(list []cluster.CertificateStatus, file string) []cluster.CertificateStatus {
		return slices.DeleteFunc(list, func(c cluster.CertificateStatus) bool { return c.File == file })
	}
	old := whole("w1")
	for i := range old {
		old[i].Key = "" // of an agent that does not tell yet
	}
	for _, test := range []struct {
		what, node string
		status     *cluster.NodeStatus
	}{
		{"silent", "w1", nil},
		{"older", "w1", &cluster.NodeStatus{Certificates: old}},
		{"damaged", "w1", &cluster.NodeStatus{Certificates: without(whole("w1"), "pki/ca.crt")}},
		{"a server that knows nothing of keys for tokens", "cp2", &cluster.NodeStatus{Certificates: whole("cp2")}},
	} {
		var reports []cluster.NodeReport
		for _, name := range []string{"cp1", "cp2", "w1"} {
			status := &cluster.NodeStatus{Certificates: whole(name), TokenKeys: TokenKeys(w.dir(name))}
			if name == test.node {
				status = test.status
			}
			reports = append(reports, cluster.NodeReport{Name: name, Status: status})
		}
		_, err := Survey(w.spec.Spec.Nodes, reports)
		problem, ok := errors.AsType[*cluster.Problem](err)
		if !ok || problem.ExitCode() != cluster.ExitRefused || !strings.Contains(problem.What, test.node) {
			t.Errorf("%s: %v", test.what, err)
		}
	}
}

// TestKeys reads back a server's secrets, and misses each of them.
func TestKeys(t *testing.T) {
	t.Parallel()
	set, err := pki.NewSet(time.Now())
	must(t, err)
	dir := t.TempDir()
	for name, data := range set.Files() {
		must(t, host.WriteFile(filepath.Join(dir, "pki", name), data, 0o600))
	}
	got, err := Keys(dir)
	must(t, err)
	if got.EncryptionKey != set.EncryptionKey {
		t.Error("another key")
	}
	// A temporary file that was renamed once it was listed: it is there for who lists, and not for who reads.
	must(t, os.Symlink("gone", filepath.Join(dir, "pki/.tmp-ca.crt-1")))
	if _, err := Keys(dir); err != nil {
		t.Errorf("while somebody writes: %v", err)
	}
	for name := range set.Files() {
		path := filepath.Join(dir, "pki", name)
		must(t, os.Rename(path, dir+"/away"))
		if _, err := Keys(dir); err == nil {
			t.Errorf("nobody misses %s", name)
		}
		must(t, os.Rename(dir+"/away", path))
	}
}

// TestFinishTrustsNothing: what is pending may only go below the node's own
// directory.
func TestFinishTrustsNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	_, err := Finish(dir) // nothing is pending
	must(t, err)
	must(t, Write(dir, nil))
	for _, text := range []string{`[{"path":"../x","data":"","mode":384}]`, `[{"path":"/x","data":"","mode":384}]`, `{`, ``} {
		must(t, host.WriteFile(filepath.Join(dir, pendingFile), []byte(text), 0o600))
		if _, err := Finish(dir); err == nil {
			t.Errorf("%q is completed", text)
		}
	}
}
