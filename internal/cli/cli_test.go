package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/lab"
)

// TestStateHasOneSpelling: by another one down would miss the control groups that up has made.
func TestStateHasOneSpelling(t *testing.T) {
	dir, link := t.TempDir(), filepath.Join(t.TempDir(), "link")
	if err := os.Symlink(dir, link); err != nil {
		t.Fatal(err)
	}
	group := func(state string) string {
		a, _, _ := testApp(t, map[string]string{"KUORUM_STATE": state + "/not/made/yet"})
		store, err := a.store()
		if err != nil {
			t.Fatal(err)
		}
		return store.CgroupPath("one")
	}
	if group(dir) != group(link) {
		t.Errorf("one lab has %s and %s", group(dir), group(link))
	}
}

// testApp writes to files whose content the returned functions read.
func testApp(t *testing.T, env map[string]string) (a *app, out, talk func() string) {
	t.Helper()
	file := func() (*os.File, func() string) {
		f, err := os.Create(filepath.Join(t.TempDir(), "out"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = f.Close() }) // its content was read before
		return f, func() string {
			data, err := os.ReadFile(f.Name())
			if err != nil {
				t.Fatal(err)
			}
			return string(data)
		}
	}
	stdout, out := file()
	stderr, talk := file()
	return &app{context: t.Context(), process: Process{
		Env: func(key string) string { return env[key] }, Out: stdout, Err: stderr,
	}}, out, talk
}

func TestLeftOut(t *testing.T) {
	on, off := byPower([]lab.MachineStatus{{Name: "cp1", Power: lab.PowerOn}, {Name: "w1", Power: lab.PowerOff}})
	problem, ok := errors.AsType[*cluster.Problem](leftOut("a", off, []string{"a.tar"}))
	if len(on) != 1 || !ok || problem.What != "not imported on w1" || problem.ExitCode() != cluster.ExitDegraded {
		t.Errorf("with a machine that is off: %v; on are %v", problem, on)
	}
	_, off = byPower(on)
	if err := leftOut("a", off, []string{"a.tar"}); err != nil {
		t.Errorf("with all on: %v", err)
	}
}

// TestByWorth: a snapshot is taken of the first.
func TestByWorth(t *testing.T) {
	on := func(name string, e cluster.EtcdStatus) lab.MachineStatus {
		e.ID, e.Alarms = name, []cluster.EtcdAlarm{{Member: "damaged", Kind: "CORRUPT"}}
		return lab.MachineStatus{Name: name, Power: lab.PowerOn, Agent: &cluster.NodeStatus{Etcd: &e}}
	}
	want := []lab.MachineStatus{
		on("whole", cluster.EtcdStatus{Leader: "x", AppliedIndex: 9}),
		on("behind", cluster.EtcdStatus{Leader: "x", AppliedIndex: 5}),
		on("without a quorum", cluster.EtcdStatus{AppliedIndex: 8}),
		on("cut off for long", cluster.EtcdStatus{AppliedIndex: 1}),
		{Name: "its agent is silent", Power: lab.PowerOn},
		on("damaged", cluster.EtcdStatus{Leader: "x", AppliedIndex: 10}),
		on("dead", cluster.EtcdStatus{Error: "refused"}),
		{Name: "off", Power: lab.PowerOff},
	}
	flaws := map[string]string{"without a quorum": "no leader", "cut off for long": "no leader", "damaged": "damaged"}
	for i, better := range want {
		if got, want := flaw(better), flaws[better.Name]; !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("of %q it warns %q", better.Name, got)
		}
		for _, worse := range want[i+1:] {
			if byWorth(better, worse) >= 0 || byWorth(worse, better) <= 0 {
				t.Errorf("%q does not come before %q", better.Name, worse.Name)
			}
		}
	}
}

// TestBestFirst: a worker, of whose member nothing is known since it has none, is no better than a damaged one.
func TestBestFirst(t *testing.T) {
	damaged := cluster.EtcdStatus{ID: "b", Alarms: []cluster.EtcdAlarm{{Member: "b", Kind: "CORRUPT"}}}
	sorted, best := bestFirst([]string{"https://198.18.0.11:2379", "https://198.18.0.12:2379"}, []lab.MachineStatus{
		{Name: "cp1", Address: "198.18.0.11", Power: lab.PowerOff},
		{Name: "cp2", Address: "198.18.0.12", Power: lab.PowerOn, Agent: &cluster.NodeStatus{Etcd: &damaged}},
		{Name: "w1", Address: "198.18.0.21", Power: lab.PowerOn, Agent: &cluster.NodeStatus{}},
	})
	if len(sorted) != 2 || sorted[0] != "https://198.18.0.12:2379" || best.Name != "cp2" {
		t.Errorf("the best is %s, of %v", best.Name, sorted)
	}
}

func TestTakeNode(t *testing.T) {
	for _, tc := range []struct {
		args []string
		name string
		rest []string
		bad  bool
	}{
		{nil, "", nil, false},
		{[]string{"images", "ls"}, "", []string{"images", "ls"}, false},
		{[]string{"--node", "cp1", "images"}, "cp1", []string{"images"}, false},
		{[]string{"--node=cp1", "images"}, "cp1", []string{"images"}, false},
		{[]string{"images", "--node", "cp1"}, "", []string{"images", "--node", "cp1"}, false},
		{[]string{"--node"}, "", nil, true},
		{[]string{"--nodes", "x"}, "", []string{"--nodes", "x"}, false},
	} {
		name, rest, err := takeNode(tc.args)
		if name != tc.name || !slices.Equal(rest, tc.rest) || (err != nil) != tc.bad {
			t.Errorf("%q: got %q, %q, %v", tc.args, name, rest, err)
		}
	}
}

func TestArguments(t *testing.T) {
	for _, tc := range []struct{ args, want []string }{
		{[]string{"kuorum", "up"}, []string{"up"}},
		{[]string{"/usr/local/bin/kuorum"}, []string{}},
		{[]string{"/usr/local/bin/kubectl", "get", "-o", "wide"}, []string{"kubectl", "get", "-o", "wide"}},
		{[]string{"etcdctl"}, []string{"etcdctl"}},
		{[]string{"my-kubectl", "get"}, []string{"get"}},
	} {
		if got := arguments(tc.args); !slices.Equal(got, tc.want) {
			t.Errorf("%q: got %q, want %q", tc.args, got, tc.want)
		}
	}
}

// TestAsRoot: the words are for a shell to read.
func TestAsRoot(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		env  map[string]string
		args []string
		want string
	}{
		{nil, []string{"kuorum", "up", "--servers", "1"}, "sudo " + exe + " up --servers 1"},
		{map[string]string{"KUORUM_STATE": "/my labs", "PATH": "/bin"}, []string{"kuorum", "list"}, "sudo env 'KUORUM_STATE=/my labs' " + exe + " list"},
		{map[string]string{"https_proxy": "http://me:secret@p", "HOME": "/home/me", "KUBECONFIG": "k"}, []string{"kuorum", "up"}, "sudo --preserve-env=https_proxy env KUBECONFIG=k " + exe + " up"},
		{nil, []string{"/bin/kubectl", "get", "-o", "jsonpath={.items}", "", "it's"}, "sudo " + exe + ` kubectl get -o 'jsonpath={.items}' '' 'it'\''s'`},
	} {
		a, _, _ := testApp(t, tc.env)
		a.process.Args = tc.args
		if got := a.asRoot(); got != tc.want {
			t.Errorf("got %s, want %s", got, tc.want)
		}
	}
}

// TestEnviron: programs see the first of two variables of one name, so ours
// must not stand behind the caller's.
func TestEnviron(t *testing.T) {
	a, _, _ := testApp(t, map[string]string{"KUBECONFIG": "/theirs", "ETCDCTL_CERT": "/theirs", "PATH": "/bin"})
	a.process.Environ = []string{"PATH=/bin", "KUBECONFIG=/theirs", "ETCDCTL_CERT=/theirs", "ETCDCTL_KEY="}
	before := slices.Clone(a.process.Environ)
	got := a.environ(map[string]string{"KUBECONFIG": "/ours", "ETCDCTL_CERT": "/ours", "ETCDCTL_KEY": "/ours"})
	slices.Sort(got)
	want := []string{"ETCDCTL_CERT=/theirs", "ETCDCTL_KEY=/ours", "KUBECONFIG=/ours", "PATH=/bin"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(before, a.process.Environ); diff != "" {
		t.Errorf("our own environment changed:\n%s", diff)
	}
}

func TestPlainProgress(t *testing.T) {
	for _, tc := range []struct {
		env  map[string]string
		want string
	}{
		{map[string]string{"LANG": "C"}, "[ok] first (1.5s)\n[failed] second (0.0s)\n"},
		{nil, "[ok] first (1.5s)\n[failed] second (0.0s)\n"},
		{map[string]string{"LANG": "de_DE.UTF-8"}, "✓ first (1.5s)\n✗ second (0.0s)\n"},
		{map[string]string{"LANG": "de_DE.UTF-8", "LC_ALL": "C"}, "[ok] first (1.5s)\n[failed] second (0.0s)\n"},
		{map[string]string{"LC_CTYPE": "C.utf8"}, "✓ first (1.5s)\n✗ second (0.0s)\n"},
	} {
		a, out, talk := testApp(t, tc.env)
		for _, quiet := range []bool{false, true} {
			a.quiet = quiet
			p := a.newProgress()
			p.Started("first")
			p.Done("first", 1500*time.Millisecond)
			p.Started("second")
			p.Failed("second", 0)
		}
		if talk() != tc.want || out() != "" {
			t.Errorf("%v: got %q and %q", tc.env, talk(), out())
		}
	}
}

func TestFinish(t *testing.T) {
	failed := exec.Command("sh", "-c", "exit 7").Run()
	interrupted, cancel := context.WithCancelCause(t.Context())
	cancel(errInterrupted)
	for _, tc := range []struct {
		name string
		ctx  context.Context
		err  error
		code int
		talk string
	}{
		{"no error", t.Context(), nil, 0, ""},
		{"any error", t.Context(), errors.New("broken"), 1, "error: broken\n"},
		{"out of time", t.Context(), fmt.Errorf("cannot ask: %w", context.DeadlineExceeded), 6, "error: cannot ask: context deadline exceeded\n"},
		{"a program's own", t.Context(), fmt.Errorf("wrapped: %w", failed), 7, ""},
		{
			"a problem because of a program", t.Context(),
			&cluster.Problem{What: "cannot import", Err: fmt.Errorf("on cp1: %w: no space", failed), Do: "try again"},
			1, "error: cannot import\n  why: on cp1: exit status 7: no space\n  do:  try again\n",
		},
		{"interrupted", interrupted, errors.New("context canceled"), 130, "interrupted: run the same command again to complete it\n"},
		{
			"interrupted, and it goes on", interrupted,
			awaitVoter(interrupted, target{reports: func(ctx context.Context) ([]cluster.NodeReport, error) { return nil, ctx.Err() }}, "cp3"),
			130, "interrupted: the new member of cp3 does not vote yet: it goes on by itself\n  do:  kuorum etcd status\n",
		},
		{
			"all parts", t.Context(),
			fmt.Errorf("outer: %w", &cluster.Problem{What: "what", Why: "one\ntwo", Do: "first\n   second", Log: "/log", Exit: 5}),
			5, "error: what\n  why: one\n       two\n  do:  first\n       second\n  log: /log\n",
		},
		{"both reasons", t.Context(), &cluster.Problem{What: "what", Why: "why", Err: errors.New("cause")}, 1, "error: what\n  why: why: cause\n"},
		{"joined", t.Context(), errors.Join(&cluster.Problem{What: "late", Exit: cluster.ExitTimeout}, errors.New("other")), 6, "error: late\n"},
	} {
		a, out, talk := testApp(t, nil)
		if code := a.finish(tc.ctx, tc.err); code != tc.code || talk() != tc.talk || out() != "" {
			t.Errorf("%s: got %d, %q, want %d, %q", tc.name, code, talk(), tc.code, tc.talk)
		}
	}
}

func TestPrintData(t *testing.T) {
	a, out, _ := testApp(t, nil)
	if err := a.printData(map[string]int{"b": 1, "a": 2}, "json"); err != nil {
		t.Fatal(err)
	}
	if err := a.printData(map[string]int{"b": 1, "a": 2}, "yaml"); err != nil {
		t.Fatal(err)
	}
	if got := out(); got != "{\n  \"a\": 2,\n  \"b\": 1\n}\na: 2\nb: 1\n" {
		t.Errorf("got %q", got)
	}
}

func TestPrintMachines(t *testing.T) {
	a, out, talk := testApp(t, nil)
	machines := []lab.MachineStatus{
		{Name: "cp1", Role: cluster.RoleServer, Address: "198.18.0.11", Power: lab.PowerOn, Agent: &cluster.NodeStatus{
			Components: []cluster.ComponentStatus{{Name: "etcd", Phase: "backoff", Restarts: 2}, {Name: "kubelet", Phase: "ready", Restarts: 1}},
		}},
		{Name: "w1", Role: cluster.RoleWorker, Address: "198.18.0.101", Power: lab.PowerOff},
	}
	if err := a.printMachines(labSummary{Name: "one", Machines: machines}); err != nil {
		t.Fatal(err)
	}
	fields := strings.Fields(strings.Split(out(), "\n")[1])
	if diff := cmp.Diff([]string{"cp1", "server", "198.18.0.11", "on", "no", "3", "etcd"}, fields); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if err := a.printMachines(labSummary{Name: "one"}); err != nil || talk() != "lab one is stopped: kuorum up one\n" {
		t.Errorf("got %v, %q", err, talk())
	}
	if err := a.printMachines(labSummary{Error: "broken"}); err == nil || err.Error() != "broken" {
		t.Errorf("got %v", err)
	}
}

func TestOnlyMachinesThatAreOnAreChosen(t *testing.T) {
	s := lab.Status{Name: "one", Machines: []lab.MachineStatus{
		{Name: "e1", Role: cluster.RoleEtcd, Power: lab.PowerOn, Node: true}, // runs no containerd
		{Name: "cp0", Role: cluster.RoleServer, Power: lab.PowerOn},          // nor does one that was taken out of the cluster
		{Name: "cp1", Role: cluster.RoleServer, Power: lab.PowerOff, Node: true}, {Name: "cp2", Role: cluster.RoleServer, Power: lab.PowerOn, Node: true},
	}}
	if m, err := someMachine(s); err != nil || m.Name != "cp2" {
		t.Errorf("got %q, %v", m.Name, err)
	}
	_, err := someMachine(lab.Status{Name: "one"})
	if problem, ok := errors.AsType[*cluster.Problem](err); !ok || problem.ExitCode() != cluster.ExitNoQuorum {
		t.Errorf("got %v", err)
	}
}

// TestUnknownOutput: nothing is done for somebody who could not read the answer.
func TestUnknownOutput(t *testing.T) {
	for _, args := range [][]string{{"token", "create", "-o", "wide"}, {"list", "-o", "wide"}, {"status", "-o", "xml"}} {
		a, _, _ := testApp(t, map[string]string{"KUORUM_STATE": t.TempDir()})
		root := a.command()
		root.SetArgs(args)
		if err := root.Execute(); exitOf(err) != cluster.ExitUsage || !strings.Contains(err.Error(), "table, json, yaml") {
			t.Errorf("%v: %v", args, err)
		}
	}
}

// TestEmptyNames: a variable that the shell does not know must not choose a cluster.
func TestEmptyNames(t *testing.T) {
	for _, args := range [][]string{
		{"down", ""},
		{"up", ""},
		{"-c", "", "down"},
		{"-c", "", "kubectl", "get", "pods"},
		{"lab", "stop", ""},
		{"up", "--dry-run", "-f", ""},
		{"config", "show", "-f", ""},
		{"leader", "move", "etcd", ""},
	} {
		a, _, _ := testApp(t, map[string]string{"KUORUM_STATE": t.TempDir(), "KUORUM_CLUSTER": "shop"})
		root := a.command()
		root.SetArgs(args)
		if err := root.Execute(); exitOf(err) != cluster.ExitUsage || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("%q: %v", args, err)
		}
	}
	for _, args := range [][]string{{"--node", "", "rm", "-af"}, {"--node=", "rm", "-af"}} {
		if _, _, err := takeNode(args); exitOf(err) != cluster.ExitUsage {
			t.Errorf("%q: %v", args, err)
		}
	}
}

// TestUpTakesTheChosenName: the cluster that the other commands work on is started, too.
func TestUpTakesTheChosenName(t *testing.T) {
	a, _, _ := testApp(t, map[string]string{"KUORUM_STATE": t.TempDir(), "KUORUM_CLUSTER": "shop"})
	store, err := a.store()
	if err != nil {
		t.Fatal(err)
	}
	spec, err := a.wanted(store, a.upCommand(), upOptions{servers: 1})
	if err != nil || spec.Metadata.Name != "shop" {
		t.Errorf("up makes %+v: %v", spec, err)
	}
}

// twoLabs makes the files of the labs one and two; use makes one of them kubectl's context.
func twoLabs(t *testing.T) (env map[string]string, use func(name string)) {
	t.Helper()
	dir := t.TempDir()
	config := filepath.Join(dir, "config")
	use = func(name string) {
		t.Helper()
		if err := os.WriteFile(config, []byte("apiVersion: v1\nkind: Config\ncurrent-context: kuorum-"+name+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"one", "two"} {
		spec, err := cluster.New(name, 1, 0)
		if err != nil {
			t.Fatal(err)
		}
		text, err := spec.YAML()
		if err != nil {
			t.Fatal(err)
		}
		at := filepath.Join(dir, "labs", name)
		if err := errors.Join(os.MkdirAll(at, 0o755), os.WriteFile(filepath.Join(at, "cluster.yaml"), text, 0o600),
			os.WriteFile(filepath.Join(at, "state.json"), []byte(`{"port": 6443}`), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return map[string]string{"KUORUM_STATE": dir, "KUBECONFIG": config}, use
}

// TestChoiceStays: another terminal may switch kubectl's context while a command goes on, and what it advises to do next
// must reach the same lab.
func TestChoiceStays(t *testing.T) {
	env, use := twoLabs(t)
	a, _, _ := testApp(t, env)
	use("one")
	for range 2 {
		l, err := a.open()
		if err != nil || l.Name != "one" {
			t.Fatalf("got %+v, %v", l, err)
		}
		use("two")
	}
	if got := a.addressed("kuorum status"); got != "kuorum -c one status" {
		t.Errorf("it advises %q", got)
	}
}

func TestFirstLine(t *testing.T) {
	for in, want := range map[string]string{"abc\n": "abc", " abc": "abc", "abc\r\nx\n": "abc", "": "", "\nabc\n": ""} {
		if got, err := firstLine(strings.NewReader(in)); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v", in, got, err)
		}
	}
}
