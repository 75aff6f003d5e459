package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/fault"
	"kuorum/internal/membership"
)

func newSpec(t *testing.T, servers, workers int) *cluster.Spec {
	const name = "one"
	t.Helper()
	spec, err := cluster.New(name, servers, workers)
	if err != nil {
		t.Fatal(err)
	}
	return spec
}

func TestStore(t *testing.T) {
	s, made := testLab(t)
	opened, err := s.Open("one")
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(made.Spec, opened.Spec); diff != "" || !cmp.Equal(opened.State, made.State) {
		t.Errorf("what is read is not what was written: %v\n%s", opened.State, diff)
	}
	if opened.Server() != "https://127.0.0.1:26443" || opened.Context() != "kuorum-one" {
		t.Errorf("got %s, %s", opened.Server(), opened.Context())
	}
	for _, secret := range []string{"admin.conf", "clients/etcd.key", "clients/agent.key", "clients/endpoint.key", "machines/cp1/etc/kuorum/pki/apiserver.key"} {
		info, err := os.Stat(made.path(secret))
		if err != nil || info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s: %v, %v", secret, info, err)
		}
	}
	if _, err := s.Open("two"); !errors.Is(err, ErrNoLab) {
		t.Errorf("a lab that does not exist: %v", err)
	}
	if got, err := s.Names(); err != nil || strings.Join(got, " ") != "one" {
		t.Errorf("got %q, %v", got, err)
	}
	if got, err := (Store{Root: t.TempDir()}).Names(); err != nil || got != nil {
		t.Errorf("an empty store has %q, %v", got, err)
	}
}

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// TestInterruptedCreate: without state.json there is no lab, but a name that
// down can remove; creating again replaces the machines' disks.
func TestInterruptedCreate(t *testing.T) {
	s, l := testLab(t)
	stale := filepath.Join(l.machineDir("cp1"), "var", "stale")
	if err := errors.Join(os.WriteFile(l.dir+verbLock, nil, 0o600), os.Remove(l.path("state.json")), os.MkdirAll(stale, 0o755)); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Open("one"); !errors.Is(err, ErrNoLab) {
		t.Errorf("half a lab: %v", err)
	}
	if got, err := s.Names(); err != nil || len(got) != 1 {
		t.Errorf("half a lab cannot be removed: %q, %v", got, err)
	}
	if _, err := s.create(nil, l.Spec, 26443, time.Now()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(stale); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("an interrupted lab's disk was kept: %v", err)
	}
	if _, err := s.Open("one"); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(l.path("state.json"), []byte("{"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Open("one"); err == nil || errors.Is(err, ErrNoLab) {
		t.Errorf("a damaged lab must not count as none: %v", err)
	}
}

func TestOneVerbAtATime(t *testing.T) {
	_, l := testLab(t)
	busy, err := lockVerb(l)
	if err != nil {
		t.Fatal(err)
	}
	_, err = lockVerb(l)
	if problem, ok := errors.AsType[*cluster.Problem](err); !ok || problem.What != `another kuorum is working on lab "one"` {
		t.Errorf("got %v", err)
	}
	if err := busy.Close(); err != nil {
		t.Fatal(err)
	}
	again, err := lockVerb(l)
	if err != nil {
		t.Fatal(err)
	}
	if err := again.Close(); err != nil {
		t.Fatal(err)
	}
}

// TestGroupsAreApart: of two labs of one name, and of the lab process and any machine.
func TestGroupsAreApart(t *testing.T) {
	a, b := Store{Root: "/a"}.lab("one"), Store{Root: "/b"}.lab("one")
	if a.cgroupPath() == b.cgroupPath() {
		t.Errorf("both use %s", a.cgroupPath())
	}
	spec := newSpec(t, 1, 0)
	spec.Spec.Nodes[0].Name = ownGroup
	if spec.Validate() == nil {
		t.Errorf("a machine may be called %s", ownGroup)
	}
}

func TestSameSpec(t *testing.T) {
	_, l := testLab(t)
	if err := sameSpec(l, newSpec(t, 1, 0)); err != nil {
		t.Errorf("the same: %v", err)
	}
	problem, ok := errors.AsType[*cluster.Problem](sameSpec(l, newSpec(t, 3, 0)))
	if !ok || !strings.Contains(problem.Why, `you ask for "- name: cp2"`) || !strings.Contains(problem.Do, "kuorum down one") {
		t.Errorf("got %+v", problem)
	}
	for _, tc := range []struct{ have, want, text string }{
		{"a\n  b: 1\n", "a\n  b: 2\n", `it has "b: 1" where you ask for "b: 2"`},
		{"a", "a\nb", "it has 1 lines of configuration, you ask for 2"},
	} {
		if got := firstDifference(tc.have, tc.want); got != tc.text {
			t.Errorf("got %q, want %q", got, tc.text)
		}
	}
}

func TestHostsAndHardwareAddresses(t *testing.T) {
	spec := newSpec(t, 2, 1)
	if got := hosts(spec); got != "127.0.0.1 localhost\n198.18.0.11 cp1\n198.18.0.12 cp2\n198.18.0.101 w1\n" {
		t.Errorf("got %q", got)
	}
	got := hardwareAddress(netip.MustParseAddr("198.18.0.11"))
	// Locally administered and for one station (IEEE 802).
	if got.String() != "02:6b:c6:12:00:0b" || got[0]&3 != 2 {
		t.Errorf("got %s", got)
	}
}

// TestCreateEtcdApart: an etcd machine's disk has its own keys, the first list
// of members, and nothing of Kubernetes.
func TestCreateEtcdApart(t *testing.T) {
	spec, err := cluster.NewApart("apart", 1, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	l, err := (Store{Root: t.TempDir(), Exe: "/bin/true"}).create(nil, spec, 26443, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]bool{
		"e1/etc/kuorum/pki/etcd/peer.key": true, "e1/etc/kuorum/pki/ca.crt": false, "e1/etc/kuorum/pki/etcd/ca.key": false,
		"e1/etc/kuorum/kubelet.conf": false, "cp1/etc/kuorum/pki/etcd/peer.key": false, "cp1/etc/kuorum/pki/etcd/ca.key": true,
	} {
		if _, err := os.Stat(l.path("machines", path)); (err == nil) != want {
			t.Errorf("%s: %v", path, err)
		}
	}
	disk, err := membership.Read(l.path("machines/e1/etc/kuorum"))
	if err != nil || disk.Name != "e1" || disk.Initial.Members != "e1=https://198.18.0.51:2380" {
		t.Errorf("got %+v, %v", disk, err)
	}
}

func TestUnready(t *testing.T) {
	agent := func(phase string) *cluster.NodeStatus {
		return &cluster.NodeStatus{Components: []cluster.ComponentStatus{{Name: "etcd", Phase: phase, Message: "why"}, {Name: "kubelet", Phase: "ready"}}}
	}
	for _, tc := range []struct {
		machine MachineStatus
		want    string
	}{
		{MachineStatus{Name: "cp1", Power: PowerOn, Node: true, Agent: agent("ready")}, ""},
		{MachineStatus{Name: "cp1", Power: PowerOff, Node: true}, "cp1 is off"},
		{MachineStatus{Name: "cp1", Power: PowerOn, Node: true, Error: "refused"}, "the agent of cp1 does not answer: refused"},
		{MachineStatus{Name: "cp1", Power: PowerOn, Node: true, Agent: agent("backoff")}, "etcd is backoff why"},
		{MachineStatus{Name: "cp1", Power: PowerOn}, ""}, // it has left the cluster
	} {
		if got := fmt.Sprint(unready(tc.machine)); got != tc.want && (tc.want != "" || got != "<nil>") {
			t.Errorf("got %q, want %q", got, tc.want)
		}
	}
}

func TestPlan(t *testing.T) {
	_, l := testLab(t)
	l.bundle = "/var/lib/kuorum/bundle/abc"
	m, err := newMachine(l, l.Spec.Spec.Nodes[0], nil)
	if err != nil {
		t.Fatal(err)
	}
	if m.port != "mc612000b" || m.plan.Address.String() != "198.18.0.11/24" || m.plan.Gateway.String() != "198.18.0.1" || m.plan.Hostname != "cp1" {
		t.Errorf("got %s, %+v", m.port, m.plan)
	}
	if got := m.plan.Root.Binds["/var/lib/kuorum/bundle/abc"]; got != l.bundle {
		t.Errorf("the bundle is shown from %q", got)
	}
	if m.init != nil {
		t.Error("a machine that was never on has a process")
	}
}

// A lab of which an early kill left the lock only must be known, or nobody
// would remove it.
func TestNamesKnowWhatAnEarlyKillLeft(t *testing.T) {
	store := Store{Root: t.TempDir()}
	for _, name := range []string{"cut", "whole"} {
		held, err := lock(store.lab(name).dir + verbLock)
		if err != nil {
			t.Fatal(err)
		}
		defer held.Close()
	}
	if err := os.Mkdir(store.lab("whole").dir, 0o755); err != nil {
		t.Fatal(err)
	}
	names, err := store.Names()
	if diff := cmp.Diff([]string{"cut", "whole"}, names); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
}

func TestARefusedUpLeavesNothing(t *testing.T) {
	store := Store{Root: t.TempDir()}
	u := &Up{Store: store, Spec: newSpec(t, 1, 0)}
	var err error
	if u.busy, err = lockVerb(store.lab(u.Spec.Metadata.Name)); err != nil {
		t.Fatal(err)
	}
	if err := u.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(store.labs()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("something is left: %v", err)
	}
}

// testLab makes a lab on disk, as `up` does.
func testLab(t *testing.T) (Store, *Lab) {
	const name = "one"
	t.Helper()
	s := Store{Root: t.TempDir(), Exe: "/kuorum"}
	spec, err := cluster.New(name, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	l, err := s.create(nil, spec, 26443, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	return s, l
}

// TestReportsOfOneThatShutsDown: it is no voter to count on, though its etcd still answers.
func TestReportsOfOneThatShutsDown(t *testing.T) {
	s := Status{Machines: []MachineStatus{
		{Name: "cp1", Power: PowerOn, Node: true, Agent: &cluster.NodeStatus{}},
		{Name: "cp2", Power: PowerOn, Node: true, Agent: &cluster.NodeStatus{}, Stopping: true},
	}}
	if got := s.Reports(); len(got) != 2 || got[0].Status == nil || got[1].Status != nil || got[1].Error != "the machine shuts down" {
		t.Errorf("reports are %+v", got)
	}
}

// TestReportsHaveFaults that last, of machines that are on: one that is off must be started whatever else it has.
func TestReportsHaveFaults(t *testing.T) {
	s := Status{Machines: []MachineStatus{
		{Name: "cp1", Power: PowerOff, Node: true}, {Name: "cp2", Power: PowerOn, Node: true}, {Name: "cp3", Power: PowerOn, Node: true},
	}}
	cut := fault.Order{Kind: fault.Cut}
	over := fault.Fault{ID: "f1", Order: cut, Resolved: fault.Target{Left: []string{"cp3"}}, End: time.Now()}
	lasts := fault.Fault{ID: "f2", Order: cut, Resolved: fault.Target{Left: []string{"cp1"}, Right: []string{"cp2"}}}
	stop := func(id, machine string) fault.Fault {
		return fault.Fault{ID: id, Kind: fault.Stop, Resolved: fault.Target{Left: []string{machine}}}
	}
	var got [][]cluster.LabFault
	for _, r := range s.Reports(over, lasts, stop("f3", "cp1"), stop("f4", "cp3")) {
		got = append(got, r.Faults)
	}
	if diff := cmp.Diff([][]cluster.LabFault{{{ID: "f3", What: "stop of cp1"}}, {{ID: "f2", What: "cut of cp1|cp2"}}, nil}, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestPortTakenSince: a lab that was given any port takes another when somebody has that one by now; one that
// was asked for stays.
func TestPortTakenSince(t *testing.T) {
	for _, asked := range []bool{false, true} {
		busy, err := listenAPI(0)
		if err != nil {
			t.Fatal(err)
		}
		defer busy.Close()
		port := busy.Addr().(*net.TCPAddr).Port
		spec := newSpec(t, 1, 0)
		if asked {
			spec.Spec.Lab.Port = port
		}
		l, err := Store{Root: t.TempDir()}.create(nil, spec, port, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		ln, err := l.listen(time.Now())
		if asked {
			problem, ok := errors.AsType[*cluster.Problem](err)
			if !ok || !strings.Contains(problem.Do, strconv.Itoa(port)) || strings.Contains(problem.Do, "spec.lab.port") {
				t.Errorf("a port that was asked for and is taken: %+v", problem)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		config, err := os.ReadFile(l.Kubeconfig())
		if err != nil || l.State.Port == port || !strings.Contains(string(config), l.Server()) {
			t.Errorf("the lab has port %d, and its kubeconfig says\n%s%v", l.State.Port, config, err)
		}
	}
}

// TestNoMachineOfAnotherBundle: the program that it starts with is not the lab process' any more.
func TestNoMachineOfAnotherBundle(t *testing.T) {
	tooLong := strings.Repeat("x", 100) // if it went on, this computer would keep its name
	if err := build(blueprint{Bundle: "0123456789ab", Hostname: tooLong}); err == nil || !strings.Contains(err.Error(), "kuorum down --keep") {
		t.Errorf("got %v", err)
	}
}

// TestToolsAreOursOnAMachine where the host has but a link of that name, as Docker Desktop and k3s make them.
func TestToolsAreOursOnAMachine(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(os.Symlink("/mnt/wsl/kubectl", "kubectl"), os.WriteFile("ctr", nil, 0o755), linkTools("kuorum", []string{"kubectl", "ctr", "etcdctl"})); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"kubectl": "kuorum", "etcdctl": "kuorum", "ctr": ""} {
		if to, _ := os.Readlink(name); to != want {
			t.Errorf("%s leads to %q, want %q", name, to, want)
		}
	}
}
