//go:build lab

package lab_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/keyring"
	"kuorum/internal/membership"
)

// recordedPID reads a component's pid from its agent's record, through the
// machine's root: quicker than to ask the agent, which probes everything.
func (l *lab) recordedPID(t *testing.T, machine int, name string) int {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(machine), "root/run/kuorum/components", name+".json"))
	if err != nil {
		return 0 // being replaced
	}
	var record struct{ PID int }
	if err := json.Unmarshal(data, &record); err != nil {
		return 0
	}
	return record.PID
}

// containers lists the containers of a machine with their process ids, sorted.
func (l *lab) containers(t *testing.T, machine string) []string {
	t.Helper()
	return slices.Sorted(strings.Lines(l.run(t, "ctr", "--node", machine, "tasks", "list")))
}

// again is how long a component that was killed may be gone on a busy host. An etcd asks the other nodes first
// whether its data is whole.
const again = 5 * time.Second

// TestComponentsComeBackAlone kills each component of a server: it is started
// again soon, no other component's pid changes, no container restarts.
func TestComponentsComeBackAlone(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	victim := l.answering(t, "cp2")
	for _, c := range victim.Agent.Components {
		t.Run(c.Name, func(t *testing.T) {
			l.awaitReady(t)
			before, containers := l.pids(t, "cp2"), l.containers(t, "cp2")
			killed := time.Now()
			l.on(t, "cp2", "kill", "-KILL", strconv.Itoa(before[c.Name]))
			eventually(t, again, func() error {
				if pid := l.recordedPID(t, victim.PID, c.Name); pid == 0 || pid == before[c.Name] {
					return errors.New("it has not been started again")
				}
				return nil
			})
			t.Logf("%s was started again after %v", c.Name, time.Since(killed).Round(time.Millisecond))
			l.awaitReady(t)
			after := l.pids(t, "cp2")
			delete(before, c.Name)
			delete(after, c.Name)
			if diff := cmp.Diff(before, after); diff != "" {
				t.Errorf("other components changed (-before +after):\n%s", diff)
			}
			if diff := cmp.Diff(containers, l.containers(t, "cp2")); diff != "" {
				t.Errorf("containers changed (-before +after):\n%s", diff)
			}
		})
	}
	restarts := l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].status.containerStatuses[*].restartCount}")
	if restarts != "0 0 0" {
		t.Errorf("pods restarted: %s", restarts)
	}
}

// TestAgentDiesAlone kills the agent: nothing else ends, and the next agent
// adopts what runs and keeps it running.
func TestAgentDiesAlone(t *testing.T) {
	l := threeServers(t)
	before := l.answering(t, "cp3")
	l.on(t, "cp3", "pkill", "-KILL", "-f", "kuorum agent")
	var after machine
	eventually(t, 15*time.Second, func() error {
		after = l.machine(t, "cp3")
		if after.Agent == nil || !after.Agent.Started.After(before.Agent.Started) || !after.Agent.Ready {
			return fmt.Errorf("no new agent yet: %s", after.Error)
		}
		return nil
	})
	if diff := cmp.Diff(before.pids(), after.pids()); diff != "" {
		t.Errorf("components changed with the agent (-before +after):\n%s", diff)
	}
	l.on(t, "cp3", "kill", "-KILL", strconv.Itoa(after.pids()["kube-scheduler"]))
	eventually(t, again, func() error {
		if pid := l.recordedPID(t, after.PID, "kube-scheduler"); pid == 0 || pid == after.pids()["kube-scheduler"] {
			return errors.New("the new agent has not started it again")
		}
		return nil
	})
	l.awaitReady(t)
}

// TestSecondAgentTouchesNothing: somebody has copied the agent's command line from ps. New pods find the first one by its socket.
func TestSecondAgentTouchesNothing(t *testing.T) {
	l := threeServers(t)
	look := []string{"stat", "--format=%i %N", "/run/kuorum/pods.sock", "/run/kuorum/bundle"}
	before := l.on(t, "cp3", look...)
	_, line, _ := strings.Cut(l.on(t, "cp3", "pgrep", "-a", "-f", "kuorum agent"), " ")
	for _, argv := range [][]string{strings.Fields(line), {"kuorum", "agent"}} {
		r := try(t, append([]string{"-c", l.name, "lab", "console", "cp3", "--"}, argv...)...)
		if r.code == 0 || !strings.Contains(r.talk, "an agent runs on this machine already") {
			t.Errorf("%s ends with %d: %s", argv, r.code, r.talk)
		}
		if after := l.on(t, "cp3", look...); after != before {
			t.Fatalf("after %s there is\n%sand was\n%s", argv, after, before)
		}
	}
}

// TestAnyServerMayLosePower cuts the power of each server in turn under
// writes: they go on at the same address, and none that was acknowledged is
// lost. The limit is what etcd's default timers and a busy machine allow.
func TestAnyServerMayLosePower(t *testing.T) {
	l := threeServersBeside(t)
	for _, name := range []string{"cp1", "cp2", "cp3"} {
		t.Run(name, func(t *testing.T) {
			l.awaitReady(t)
			w := &writer{maps: l.client(t).ConfigMaps("default"), prefix: "power-" + name, every: 20 * time.Millisecond}
			ctx, cancel := context.WithCancel(t.Context())
			var done sync.WaitGroup
			done.Go(func() { w.run(ctx) })
			eventually(t, 10*time.Second, func() error { return atLeast(w, 20) })
			told := l.listen(t, "198.18.0.1"+strings.TrimPrefix(name, "cp"))
			l.run(t, "lab", "stop", "--power", name)
			dark := w.count()
			eventually(t, 15*time.Second, func() error { return atLeast(w, dark+20) })
			select {
			case err := <-told:
				t.Errorf("a machine without power has said goodbye: %v", err)
			default:
			}
			cancel()
			done.Wait()
			t.Logf("longest gap between two acknowledged writes: %v", w.gap.Round(time.Millisecond))
			if m := l.machine(t, name); m.Power != "off" {
				t.Errorf("%s is %s", name, m.Power)
			}
			if got := l.run(t, "logs", name, "etcd", "--tail", "1"); got == "" {
				t.Error("its logs cannot be read while it is off")
			}
			l.run(t, "lab", "start", name)
			w.checkKept(t)
		})
	}
}

// listen connects with a machine's kubelet, and says nothing. The channel has something when that connection
// has ended.
func (l *lab) listen(t *testing.T, address string) <-chan error {
	t.Helper()
	cmd := l.switchCommand(t, "bash", "-ec", "exec 3<>/dev/tcp/"+address+"/10250; echo here; exec cat <&3")
	cmd.Stderr = t.Output()
	out, err := cmd.StdoutPipe()
	if err := errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	if word, err := bufio.NewReader(out).ReadString('\n'); word != "here\n" {
		t.Fatalf("who listens says %q, %v", word, err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	return ended
}

func atLeast(w *writer, n int) error {
	if have := w.count(); have < n {
		return fmt.Errorf("%d writes acknowledged, want %d", have, n)
	}
	return nil
}

// TestColdStartInAnyOrder cuts the power of all servers and starts them in a
// random order: the first waits alone, and two serve without the last.
func TestColdStartInAnyOrder(t *testing.T) {
	l := threeServers(t)
	l.kubectl(t, "create", "configmap", "survivor", "--from-literal=k=v")
	t.Cleanup(func() { l.kubectl(t, "delete", "configmap", "survivor") })
	names := []string{"cp1", "cp2", "cp3"}
	for _, name := range names {
		l.run(t, "lab", "stop", "--power", "--force-quorum-loss", name)
	}
	r := try(t, "list", "-o", "json")
	if !strings.Contains(r.out, `"health": "no-quorum"`) {
		t.Errorf("with everything off, list says %s", r.out)
	}
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	t.Logf("starting in the order %v", names)
	defer func() {
		for _, name := range names {
			l.run(t, "lab", "start", "--wait=false", name)
		}
		l.awaitReady(t)
		if got := l.kubectl(t, "get", "configmap", "survivor", "-o", "jsonpath={.data.k} {.metadata.labels.by}"); got != "v two" {
			t.Errorf("the data is %q", got)
		}
	}()
	for _, name := range names[:2] {
		l.run(t, "lab", "start", "--wait=false", name)
		l.answering(t, name)
	}
	begin := time.Now()
	patiently(t, time.Minute, func() error {
		if r := try(t, "-c", l.name, "kubectl", "--request-timeout=5s", "label", "--overwrite", "configmap", "survivor", "by=two"); r.code != 0 {
			return fmt.Errorf("two of three take no write: %s", r.talk)
		}
		return nil
	})
	t.Logf("two serve after %v", time.Since(begin).Round(time.Millisecond))
}

// TestQuorumGuard takes one of three servers away; then no verb may take
// another unless it is forced, and a dry run says why.
func TestQuorumGuard(t *testing.T) {
	l := threeServers(t)
	l.run(t, "lab", "stop", "--power", "cp1")
	t.Cleanup(func() { l.run(t, "lab", "start", "cp1") })
	const sum = "3 voters, 1 healthy, quorum 2, no quorum"
	eventually(t, 15*time.Second, func() error {
		if r := try(t, "-c", l.name, "lab", "stop", "--dry-run", "cp2"); r.code != 5 || !strings.Contains(r.talk, "after this: "+sum) {
			return fmt.Errorf("a dry run ends with %d: %s%s", r.code, r.out, r.talk)
		}
		return nil
	})
	for _, args := range [][]string{{"stop", "cp2"}, {"stop", "--power", "cp2"}, {"reboot", "cp2"}} {
		r := try(t, append([]string{"-c", l.name, "lab"}, args...)...)
		if r.code != 5 || !strings.Contains(r.talk, sum) || !strings.Contains(r.talk, "--force-quorum-loss") {
			t.Errorf("%v ends with %d: %s", args, r.code, r.talk)
		}
	}
	if m := l.machine(t, "cp2"); m.Power != "on" {
		t.Fatalf("cp2 is %s after it was refused to stop it", m.Power)
	}
	// A voter that is off already takes nothing away.
	l.run(t, "lab", "stop", "cp1")
	l.run(t, "fault", "pause", "cp3/agent") // its member votes on
	defer l.run(t, "fault", "heal")
	if r := try(t, "-c", l.name, "lab", "stop", "--dry-run", "cp2"); r.code != 5 || !strings.Contains(r.talk, "nobody knows") {
		t.Errorf("beside a silent agent it ends with %d: %s", r.code, r.talk)
	}
}

// TestStopWithoutAnAgent takes a server away cleanly whose agent has died just then, and brings it back.
func TestStopWithoutAnAgent(t *testing.T) {
	l := threeServersBeside(t)
	// Its init waits for 4 s or more before the agent after the seventh.
	l.on(t, "cp2", "timeout", "100", "sh", "-c", `for agent in 1 2 3 4 5 6 7; do
		until pid=$(pgrep -P 1 -f "kuorum [a]gent"); do sleep 0.05; done; kill -KILL $pid
		while kill -0 $pid; do sleep 0.01; done
	done`)
	before := l.run(t, "logs", "cp2", "agent")
	l.run(t, "lab", "stop", "cp2")
	if m := l.machine(t, "cp2"); m.Power != "off" {
		t.Errorf("cp2 is %s after a clean stop", m.Power)
	}
	inOrder := regexp.MustCompile(`(?s)stopped" component=kube-apiserver.*stopped" component=etcd.*stopped" component=endpoint`)
	if said := strings.TrimPrefix(l.run(t, "logs", "cp2", "agent"), before); !inOrder.MatchString(said) {
		t.Errorf("no agent has stopped the components in order:\n%s", said)
	}
	l.kubectl(t, "get", "nodes")
	l.run(t, "lab", "start", "cp2")
}

// TestStoppedLabComesBack stops a lab whole, with a machine that is frozen, and starts it again with its data,
// when the certificates of its worker have ended.
func TestStoppedLabComesBack(t *testing.T) {
	besideShared(t)
	l := ownLab(t, "rest", "--servers", "1", "--workers", "1")
	l.kubectl(t, "apply", "-f", fileOf(t, endlessJob("w1", 6))) // longer than the server takes to stop
	l.kubectl(t, "wait", "--for=jsonpath={.status.ready}=1", "job/endless", "--timeout=60s")
	l.kubectl(t, "create", "configmap", "kept", "--from-literal=k=v")
	l.run(t, "fault", "pause", "w1")
	kuorum(t, "down", "--keep", "rest")
	if r := try(t, "list", "rest", "-o", "json"); !strings.Contains(r.out, `"health": "stopped"`) {
		t.Errorf("a stopped lab is shown as %s", r.out)
	}
	if left := processesOf("rest"); left != "" {
		t.Errorf("still running: %s", left)
	}
	l.endCertificates(t, "w1")
	l.upUnderALock(t)
	if got := l.kubectl(t, "get", "configmap", "kept", "-o", "jsonpath={.data.k}"); got != "v" {
		t.Errorf("the data is %q", got)
	}
	l.kubectl(t, "wait", "--for=condition=Failed", "job/endless", "--timeout=60s") // it was cut short, and is not done
	t.Run("etcdctl asks no proxy", func(t *testing.T) {
		cmd := tests.command("-c", l.name, "etcdctl", "member", "list")
		cmd.Env = append(cmd.Environ(), "HTTPS_PROXY=http://127.0.0.1:1", "NO_PROXY=example.org")
		if r := finish(t, cmd); r.code != 0 {
			t.Error(r.talk)
		}
	})
	t.Run("a worker stops without the API", l.stopsJobsWithoutTheAPI)
	t.Run("a new machine has the images", l.newMachineHasImages)
	t.Run("up mends the kubeconfig", func(t *testing.T) {
		l.kubectl(t, "config", "set-context", "--current", "--user=jane")
		kuorum(t, "up", "rest")
		l.kubectl(t, "get", "configmap", "kept")
	})
	t.Run("an agent starts without the API", l.restoresPoliciesWithoutTheAPI)
}

// endCertificates gives a machine that is off those of half an hour ago, which have lived for 20 minutes.
func (l *lab) endCertificates(t *testing.T, name string) {
	t.Helper()
	set, noKeys := keyring.Keys(l.disk("cp1", "etc/kuorum"))
	disk, noNode := membership.Read(l.disk(name, "etc/kuorum"))
	if err := errors.Join(noKeys, noNode); err != nil {
		t.Fatal(err)
	}
	set.LeafLife = 20 * time.Minute
	node, _ := disk.Spec.Node(name)
	files, err := set.NodeFiles(disk.Spec, node, time.Now().Add(-30*time.Minute))
	if err := errors.Join(err, keyring.Write(l.disk(name, "etc/kuorum"), files)); err != nil {
		t.Fatal(err)
	}
}

// upUnderALock is "(flock 9; kuorum up) 9>FILE", after which the lock must be free.
func (l *lab) upUnderALock(t *testing.T) {
	t.Helper()
	up := tests.command("up", l.name)
	script := []string{"-ec", `(flock 9; "$@") 9>"$0"; flock --verbose --nonblock "$0" true`, filepath.Join(t.TempDir(), "lock")}
	cmd := exec.CommandContext(t.Context(), "sh", append(script, up.Args...)...)
	cmd.Env = up.Env
	if r := finish(t, cmd); r.code != 0 {
		t.Fatal(r.out, r.talk)
	}
}

func processesOf(name string) string {
	for _, line := range kuorumProcesses() {
		if strings.Contains(line, "lab process") && strings.HasSuffix(strings.TrimSpace(line), " "+name) {
			return line
		}
	}
	return ""
}
