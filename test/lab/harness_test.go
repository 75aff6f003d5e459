//go:build lab

// Package lab_test proves docs/guarantees.md on running labs: the real
// program, real machines in namespaces, the real kubectl. It needs root and
// what `make build` leaves in bin.
package lab_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	typed "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/tools/clientcmd"

	"kuorum/internal/host"
)

// suite is what all tests share: a directory of their own for labs and
// kubeconfigs, and one three-server lab that is started when first asked for.
type suite struct {
	dir    string // KUORUM_STATE and kubeconfig live here
	binary string

	once   sync.Once
	shared *lab
	err    error

	onShared, beside, alone lane
	building                sync.Mutex // an archive in dir
}

var tests suite

func TestMain(m *testing.M) {
	order := os.Getenv(crowdVariable)
	if order == "" {
		os.Exit(run(m))
	}
	if err := beCrowd(order); err != nil {
		fmt.Fprintln(os.Stderr, "the crowd:", err)
		os.Exit(1)
	}
}

func run(m *testing.M) int {
	flag.Parse()
	if err := flag.Set("test.parallel", "1000"); err != nil { // lanes limit them, and one that waits there counts too
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	before, err := takeSnapshot()
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot look at this host:", err)
		return 1
	}
	_, limit, err := host.Inotify()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer func() { _ = host.LimitInotify(limit) }() // `up` raises it, for as long as the host runs
	if tests.binary, err = filepath.Abs("../../bin/kuorum"); err == nil {
		_, err = os.Stat(tests.binary)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot find kuorum: make build:", err)
		return 1
	}
	// Not the temporary directory, which may be a tmpfs: machines' disks
	// must be on a file system that can carry an overlay.
	if tests.dir, err = os.MkdirTemp("/var/tmp", "kuorum-test-"); err != nil {
		fmt.Fprintln(os.Stderr, "cannot make a directory:", err)
		return 1
	}
	code := m.Run()
	if os.Getenv("KUORUM_KEEP") != "" {
		fmt.Fprintln(os.Stderr, "labs are kept: KUORUM_STATE="+tests.dir)
		return code
	}
	return max(code, cleanUp(before))
}

// cleanUp removes every lab and compares the host with what it was.
func cleanUp(before snapshot) int {
	names, _ := filepath.Glob(filepath.Join(tests.dir, "labs", "*"))
	code := 0
	for _, name := range names {
		if info, err := os.Stat(name); err != nil || !info.IsDir() {
			continue
		}
		if out, err := tests.command("down", filepath.Base(name)).CombinedOutput(); err != nil {
			fmt.Fprintf(os.Stderr, "cannot remove lab %s: %v\n%s", name, err, out)
			code = 1
		}
	}
	if err := os.RemoveAll(tests.dir); err != nil {
		fmt.Fprintln(os.Stderr, "cannot remove the tests' directory:", err)
		code = 1
	}
	after, err := takeSnapshot()
	if err != nil {
		fmt.Fprintln(os.Stderr, "cannot look at this host:", err)
		return 1
	}
	if diff := before.diff(after); diff != "" {
		fmt.Fprintln(os.Stderr, "the tests left something behind (-before +after):\n"+diff)
		code = 1
	}
	return code
}

// lab is one lab of the tests.
type lab struct {
	name     string
	hasHello bool // its machines have the image
}

// threeServers is the shared lab, whole: a test that breaks it mends it.
func threeServers(t *testing.T) *lab {
	t.Helper()
	tests.once.Do(func() {
		out, err := tests.command("up", "three", "--servers", "3").CombinedOutput()
		if err != nil {
			tests.err = fmt.Errorf("cannot bring the shared lab up: %w\n%s", err, out)
			return
		}
		tests.shared = &lab{name: "three"}
	})
	if tests.err != nil {
		t.Fatal(tests.err)
	}
	t.Cleanup(func() { tests.shared.keepLogs(t) })
	tests.shared.awaitReady(t)
	return tests.shared
}

// ownLab brings a lab of its own up for one test.
func ownLab(t *testing.T, name string, args ...string) *lab {
	t.Helper()
	l := &lab{name: name}
	t.Cleanup(func() {
		l.keepLogs(t)
		kuorum(t, "down", name)
	})
	kuorum(t, append([]string{"up", name}, args...)...)
	return l
}

// keepLogs packs those of a lab below build/lab if the test has failed: one that does so once in
// a hundred times leaves nothing else to go by.
func (l *lab) keepLogs(t *testing.T) {
	t.Helper()
	if !t.Failed() {
		return
	}
	name := strings.ReplaceAll(t.Name(), "/", "-") + time.Now().Format("-20060102-150405") + ".tar.gz"
	file := filepath.Join(filepath.Dir(tests.binary), "..", "build", "lab", name)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		t.Log("cannot keep the lab's logs:", err)
		return
	}
	t.Log(try(t, "-c", l.name, "doctor", "--support", file).talk) // its findings may fail it, the file is written
}

// fileOf is a file with that text, as kuorum and kubectl take it with -f.
func fileOf(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "text.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func (s *suite) environ() []string {
	return []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + s.dir, "KUORUM_STATE=" + s.dir,
		"KUBECONFIG=" + filepath.Join(s.dir, "kubeconfig"), "LANG=C.UTF-8",
	}
}

func (s *suite) command(args ...string) *exec.Cmd {
	cmd := exec.Command(s.binary, args...)
	cmd.Env = s.environ()
	cmd.Dir = s.dir
	return cmd
}

// result of a command that may fail.
type result struct {
	out, talk string
	code      int
}

func try(t *testing.T, args ...string) result {
	t.Helper()
	return finish(t, tests.command(args...))
}

func finish(t *testing.T, cmd *exec.Cmd) result {
	t.Helper()
	var out, talk bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &talk
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("cannot run %v: %v", cmd.Args, err)
	}
	return result{out: out.String(), talk: talk.String(), code: cmd.ProcessState.ExitCode()}
}

// kuorum runs a command that must succeed and returns its data.
func kuorum(t *testing.T, args ...string) string {
	t.Helper()
	r := try(t, args...)
	if r.code != 0 {
		t.Fatalf("kuorum %s: exit code %d\n%s%s", strings.Join(args, " "), r.code, r.out, r.talk)
	}
	return r.out
}

func (l *lab) run(t *testing.T, args ...string) string {
	t.Helper()
	return kuorum(t, append([]string{"-c", l.name}, args...)...)
}

func (l *lab) kubectl(t *testing.T, args ...string) string {
	t.Helper()
	return l.run(t, append([]string{"kubectl"}, args...)...)
}

// on runs a command on a machine.
func (l *lab) on(t *testing.T, machine string, argv ...string) string {
	t.Helper()
	return l.run(t, append([]string{"lab", "console", machine, "--"}, argv...)...)
}

func (l *lab) client(t *testing.T) *typed.CoreV1Client {
	t.Helper()
	config, err := clientcmd.BuildConfigFromFlags("", filepath.Join(tests.dir, "labs", l.name, "admin.conf"))
	if err != nil {
		t.Fatal(err)
	}
	config.QPS, config.Timeout = -1, 2*time.Second
	client, err := typed.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// machine and component are what `kuorum list -o json` says of them.
type machine struct {
	Name, Power string
	PID         int
	Agent       *struct {
		Ready      bool
		Started    time.Time
		Components []component
	}
	Error string
}

type component struct {
	Name, Phase string
	PID         int
	Restarts    int
	Message     string
}

func (l *lab) machines(t *testing.T) []machine {
	t.Helper()
	var list struct {
		Items []struct{ Machines []machine }
	}
	if err := json.Unmarshal([]byte(kuorum(t, "list", l.name, "-o", "json")), &list); err != nil {
		t.Fatal(err)
	}
	return list.Items[0].Machines
}

func (l *lab) machine(t *testing.T, name string) machine {
	t.Helper()
	list := l.machines(t)
	i := slices.IndexFunc(list, func(m machine) bool { return m.Name == name })
	if i < 0 {
		t.Fatalf("lab %s has no machine %s", l.name, name)
	}
	return list[i]
}

// onceWell runs a command that is refused (exit code 5) while the cluster is not well: programs that have just been
// started, or a member that answers late, are no fault.
func (l *lab) onceWell(t *testing.T, args ...string) (r result) {
	t.Helper()
	patiently(t, time.Minute, func() error {
		if r = try(t, append([]string{"-c", l.name}, args...)...); r.code == 5 {
			return errors.New(r.talk)
		}
		return nil
	})
	if r.code != 0 {
		t.Fatalf("%q: exit code %d\n%s%s", args, r.code, r.out, r.talk)
	}
	return r
}

// answering is a machine whose agent tells how it is: on a busy host one may not do so in time.
func (l *lab) answering(t *testing.T, name string) (m machine) {
	t.Helper()
	eventually(t, 15*time.Second, func() error {
		if m = l.machine(t, name); m.Agent == nil {
			return fmt.Errorf("the agent of %s does not answer: %s", name, m.Error)
		}
		return nil
	})
	return m
}

// pids are the components of a machine that run, and their processes.
func (l *lab) pids(t *testing.T, name string) map[string]int {
	t.Helper()
	return l.answering(t, name).pids()
}

func (m machine) pids() map[string]int {
	pids := map[string]int{}
	for _, c := range m.Agent.Components {
		pids[c.Name] = c.PID
	}
	return pids
}

// awaitReady waits until every component of every machine is ready and every
// node too.
func (l *lab) awaitReady(t *testing.T) {
	t.Helper()
	patiently(t, 90*time.Second, func() error {
		for _, m := range l.machines(t) {
			if m.Agent == nil {
				return fmt.Errorf("machine %s is not ready: %+v", m.Name, m)
			}
			if !m.Agent.Ready {
				return fmt.Errorf("machine %s is not ready: %+v", m.Name, m.Agent.Components)
			}
		}
		return l.nodesReady(t)
	})
}

func (l *lab) nodesReady(t *testing.T) error {
	t.Helper()
	nodes, err := l.client(t).Nodes().List(context.WithoutCancel(t.Context()), metav1.ListOptions{}) // cleanups ask too
	if err != nil || len(nodes.Items) == 0 {
		return errors.Join(errors.New("there are no nodes"), err)
	}
	ready := func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue
	}
	for _, n := range nodes.Items {
		if !slices.ContainsFunc(n.Status.Conditions, ready) {
			return fmt.Errorf("node %s is not ready: %+v", n.Name, n.Status.Conditions)
		}
	}
	return nil
}

// eventually tries until it succeeds or time is up.
func eventually(t *testing.T, limit time.Duration, attempt func() error) {
	t.Helper()
	tryEvery(t, 50*time.Millisecond, limit, attempt)
}

// patiently is eventually for who asks all agents while programs start: that takes the processors from them.
func patiently(t *testing.T, limit time.Duration, attempt func() error) {
	t.Helper()
	tryEvery(t, 500*time.Millisecond, limit, attempt)
}

// tryEvery rests between two attempts for a tenth of the time so far, up to half a second: most start programs, and would take one of
// two processors from what they wait for.
func tryEvery(t *testing.T, interval, limit time.Duration, attempt func() error) {
	t.Helper()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	begun := time.Now()
	deadline := begun.Add(limit)
	for {
		err := attempt()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("still not so after %v: %v", limit, err)
		}
		<-time.After(min(time.Since(begun)/10, 500*time.Millisecond, time.Until(deadline)))
		<-tick.C
	}
}
