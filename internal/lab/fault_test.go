package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/fault"
	"kuorum/internal/host"
)

func TestMachineThatIsOffDoesNotLead(t *testing.T) {
	follower := &cluster.NodeStatus{Etcd: &cluster.EtcdStatus{ID: "a", Leader: "z", Members: []cluster.EtcdMember{{ID: "a", Name: "cp1"}, {ID: "z", Name: "cp9"}}}}
	lost := Status{Machines: []MachineStatus{{Name: "cp1", Node: true, Power: PowerOn, Agent: follower}, {Name: "cp9", Node: true, Power: PowerOff}}}
	if got := fault.LeaderOf(running(lost)); got != "" {
		t.Errorf("%s leads, though it is off", got)
	}
}

// TestFaultsOfALab goes through the control socket's handler as far as it goes
// on machines that are off.
func TestFaultsOfALab(t *testing.T) {
	_, d := testDaemon(t, 2, 1)
	mux := d.handler()
	ask := func(method, query string) error {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, fault.Path+query, nil))
		if w.Code == http.StatusOK {
			return nil
		}
		return refusal(w.Result().Status, w.Body.Bytes())
	}
	for _, test := range []struct {
		method, query string
		exit          int
		says          string
	}{
		{"POST", `?order={"kind":"pause","target":"cp9"}`, cluster.ExitUsage, `there is no machine "cp9": did you mean cp1? there are cp1, cp2, w1, leader, vip`},
		{"POST", `?order={"kind":"pause","target":"leader"}`, cluster.ExitNoQuorum, "there is no leader now: no member of etcd on the lab's machines says that it leads"},
		{"POST", `?order={"kind":"kill","target":"vip/haproxy"}`, cluster.ExitRefused, "nobody holds a virtual IP now: no agent says that its node does"},
		{"POST", `?order={"kind":"pause","target":"cp1"}`, cluster.ExitNoQuorum, "machine cp1 is off"},
		{"POST", `?order={"kind":"kill","target":"cp1/etcd"}`, cluster.ExitNoQuorum, "machine cp1 is off"},
		{"POST", `?order={"kind":"cut","target":"cp1"}`, cluster.ExitError, "there is no switch"},
		{"DELETE", "?id=f7", cluster.ExitUsage, `there is no fault "f7"`},
		{"DELETE", "", 0, ""},
		{"POST", `?order={"kind":"kill","target":"cp1"}`, 0, ""},
	} {
		err := ask(test.method, test.query)
		exit, says := 0, ""
		if err != nil {
			exit, says = cluster.ExitError, err.Error()
		}
		if p, ok := errors.AsType[*cluster.Problem](err); ok {
			exit = p.ExitCode()
		}
		if exit != test.exit || says != test.says {
			t.Errorf("%s %s: exit code %d, it says %q", test.method, test.query, exit, says)
		}
	}
	if list := d.faults.List(); len(list) != 1 || list[0].Why != fault.EndOnce {
		t.Errorf("the account has %+v", list)
	}
	if err := d.setAddress(t.Context(), "cp2", "198.18.0.62"); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(map[string]string{"cp1": "mc612000b", "cp2": "mc612003e", "w1": "mc6120065"}, d.Ports()); diff != "" {
		t.Errorf("the cables' ends:\n%s", diff)
	}
	for _, err := range []error{d.Freeze(t.Context(), "x"), d.Thaw("x"), d.PowerOff(t.Context(), "x"), d.Signal("x", "etcd", syscall.SIGKILL)} {
		if err == nil {
			t.Error("a machine that does not exist was broken")
		}
	}
	if err := d.Signal("cp1", "etcd", syscall.SIGCONT); !errors.Is(err, host.ErrGone) {
		t.Errorf("a machine that is off: %v", err)
	}
}

// TestFrozenMachineLosesItsPower with each way to freeze that this host has: a
// process that stands still ends like any other, and the next boot is not frozen.
func TestFrozenMachineLosesItsPower(t *testing.T) {
	all, err := host.MountedHierarchies()
	if err != nil {
		t.Fatal(err)
	}
	isV2 := func(h host.Hierarchy) bool { return h.V2 }
	for name, hierarchies := range map[string][]host.Hierarchy{"all": all, "v1": slices.DeleteFunc(slices.Clone(all), isV2)} {
		if len(hierarchies) == 0 {
			continue // a host with v2 alone
		}
		t.Run(name, func(t *testing.T) {
			group := host.NewCgroup(hierarchies, fmt.Sprintf("/kuorum-lab-%d-%s", os.Getpid(), name))
			limited, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 30*time.Second)
			t.Cleanup(func() {
				defer cancel()
				if err := group.Remove(limited); err != nil {
					t.Error(err)
				}
			})
			ours, theirs, err := socketPair()
			if err != nil {
				t.Fatal(err)
			}
			defer theirs.Close()
			cmd := exec.Command("sleep", "300")
			if err := errors.Join(group.Create(), cmd.Start()); err != nil {
				t.Fatal(err)
			}
			if err := group.Add(cmd.Process.Pid); err != nil {
				t.Fatal(err)
			}
			told := make(chan string, 1)
			m := &Machine{Node: cluster.Node{Name: "cp1"}, group: group, init: cmd, wire: ours, off: make(chan struct{})}
			m.whenOff = func(name string, _ time.Time) { told <- name }
			go m.wait(cmd, m.off)
			if err := m.freeze(limited); err != nil {
				t.Fatal(err)
			}
			if err := m.PowerOff(limited); err != nil {
				t.Fatal(err)
			}
			if m.init != nil || len(group.PIDs()) != 0 {
				t.Errorf("it is on: %v", group.PIDs())
			}
			select {
			case name := <-told:
				if name != "cp1" {
					t.Errorf("%s went off", name)
				}
			case <-limited.Done():
				t.Error("nobody was told")
			}
		})
	}
}

// inMachine stands for a machine's init with an agent, and etcd which that has
// recorded: in namespaces of its own, where other numbers hold.
const inMachine = `
	mount --make-rprivate /
	mount -t tmpfs tmpfs /run
	mkdir -p /run/kuorum/components
	cd /run
	echo 'while :; do sleep 1; done' > agent
	sh agent &
	KUORUM_LAUNCH="$1" setsid sleep 300 &
	echo '{"name": "etcd", "pid": 2, "launch": "'"$1"'"}' > /run/kuorum/components/etcd.json
	wait`

// TestSignalsReachAMachine: a component of another pid namespace gets the
// signal that is meant for it, also while it, and the agent, stand still.
func TestSignalsReachAMachine(t *testing.T) {
	launch := fmt.Sprintf("test-%d", os.Getpid())
	cmd := exec.Command("sh", "-ec", inMachine, "sh", launch)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	m := &Machine{Node: cluster.Node{Name: "cp1"}, init: cmd}
	await := func(what string, done func() bool) {
		t.Helper()
		tick := time.NewTicker(5 * time.Millisecond)
		defer tick.Stop()
		for end := time.Now().Add(30 * time.Second); !done(); <-tick.C {
			if time.Now().After(end) {
				t.Fatal("not so: ", what)
			}
		}
	}
	find := func() (int, error) {
		pid, _, err := host.FindLeader("KUORUM_LAUNCH=" + launch)
		return pid, err
	}
	await("it runs", func() bool {
		return m.signal("etcd", syscall.SIGCONT) == nil && m.signal("agent", syscall.SIGSTOP) == nil
	})
	pid := 0
	await("etcd is what it will be", func() bool { // while a program begins, nobody can read its environment
		var err error
		pid, err = find()
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
		return err == nil && string(name) == "sleep\n"
	})
	state := func() string {
		data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			return "gone"
		}
		_, rest, _ := strings.Cut(string(data), ") ")
		return rest[:1]
	}
	if err := m.signal("etcd", syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	await("etcd stands still", func() bool { return state() == "T" })
	for name, says := range map[string]string{"etcdd": "did you mean etcd?", "kubelet": "there are etcd, agent"} {
		err := m.signal(name, syscall.SIGKILL)
		if p, ok := errors.AsType[*cluster.Problem](err); !ok || !strings.Contains(p.Why, says) || !errors.Is(err, host.ErrGone) {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if err := m.signal("etcd", syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	await("etcd is gone", func() bool { _, err := find(); return errors.Is(err, host.ErrGone) })
	if err := m.signal("etcd", syscall.SIGKILL); !errors.Is(err, host.ErrGone) {
		t.Errorf("what has ended: %v", err)
	}
}

// TestPowerAsksNobody: who only needs a machine's process does not wait for agents that hang.
func TestPowerAsksNobody(t *testing.T) {
	_, d := testDaemon(t, 1, 0)
	d.list()[0].init = &exec.Cmd{Process: &os.Process{Pid: 7}}
	for path, asked := range map[string]bool{"/v1/status": true, "/v1/status?ask=": false, "/v1/status?ask=cp1": true, "/v1/status?ask=cp2": false} {
		w := httptest.NewRecorder()
		d.handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil))
		var s Status
		if err := json.Unmarshal(w.Body.Bytes(), &s); err != nil {
			t.Fatal(err)
		}
		if m := s.Machines[0]; m.Power != PowerOn || m.PID != 7 || !m.Node || (m.Error != "") != asked {
			t.Errorf("%s: got %+v", path, m)
		}
	}
}

// TestStoppedMachineStaysOff, though a fault was to start it later.
func TestStoppedMachineStaysOff(t *testing.T) {
	for _, verb := range []string{"stop", "poweroff"} {
		_, d := testDaemon(t, 2, 0)
		for _, name := range []string{"cp1", "cp2"} {
			if _, err := d.faults.Make(t.Context(), fault.Order{Kind: fault.Kill, Target: name, For: cluster.Duration(time.Hour)}); err != nil {
				t.Fatal(err)
			}
		}
		d.handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/machines/cp1/"+verb, nil))
		if list := d.faults.List(); list[0].Why != fault.EndMachine || !list[1].Active() {
			t.Errorf("after %s the account has %+v", verb, list)
		}
	}
}
