//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// voters are the members that vote and are well, by name.
func (s etcdStatus) voters() []string {
	var names []string
	for _, m := range s.Members {
		if m.Healthy && !m.Learner {
			names = append(names, m.Name)
		}
	}
	slices.Sort(names)
	return names
}

// awaitVoters waits until exactly these members vote.
func (l *lab) awaitVoters(t *testing.T, names ...string) {
	t.Helper()
	patiently(t, time.Minute, func() error {
		s := l.etcd(t)
		if diff := cmp.Diff(names, s.voters()); diff != "" || s.Quorum.Voters != len(names) {
			return fmt.Errorf("voters %+v (-want +have):\n%s", s.Quorum, diff)
		}
		return nil
	})
}

// TestEtcdNodes: etcd on three machines of its own, under two servers. One of
// them loses its power while the API is written to; the quorum is reckoned by
// them and not by servers; they, and servers, come and go.
func TestEtcdNodes(t *testing.T) {
	afterShared(t)
	l := ownLab(t, "apart", "--etcd", "3", "--servers", "2", "--no-switch") // with a first pod
	l.awaitReady(t)
	all := []string{"e1", "e2", "e3"}
	l.awaitVoters(t, all...)
	if got := l.kubectl(t, "get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"); got != "cp1 cp2" {
		t.Errorf("nodes of Kubernetes are %q", got)
	}
	for _, name := range all {
		if r := l.tryOn(t, name, "pgrep", "-l", "kube|containerd|flannel|coredns"); r.out != "" {
			t.Errorf("on %s run\n%s", name, r.out)
		}
		for _, secret := range []string{"ca.key", "agent-ca.key", "etcd/ca.key", "sa.key", "encryption.key"} {
			if _, err := os.Stat(l.disk(name, "etc/kuorum/pki/"+secret)); err == nil {
				t.Errorf("%s holds %s", name, secret)
			}
		}
	}
	if r := l.tryOn(t, "cp1", "pgrep", "-x", "etcd"); r.out != "" {
		t.Errorf("etcd runs on a server: %s", r.out)
	}
	l.sameMembers(t, 3, "cp2", "e1")
	for _, name := range []string{"cp2", "e1"} {
		if out := l.on(t, name, "kuorum", "etcdctl", "get", "--keys-only", "/kuorum/cluster.yaml"); !strings.Contains(out, "/kuorum/cluster.yaml") {
			t.Errorf("etcdctl on %s says %q", name, out)
		}
	}

	w, end := l.underWrites(t, "apart")
	w.patience = 12 * time.Second // etcd's leader is killed
	t.Run("one is parted from its peers", l.partsEtcdNode)
	t.Run("a server is parted from a member", l.partsServerFromMember)
	t.Run("the leader's machine is off", func(t *testing.T) { l.losesEtcdLeader(t, w) })
	t.Run("the leader's machine is rebooted", func(t *testing.T) {
		l.inLull(t, "lab", "reboot", l.etcd(t).Leader)
		l.awaitVoters(t, all...)
	})
	t.Run("another takes the place of one", l.replacesEtcdNode)
	t.Run("servers come and go", func(t *testing.T) {
		l.run(t, "lab", "add")
		l.awaitVoters(t, all...)
		l.kubectl(t, "wait", "node/cp3", "--for=condition=Ready", "--timeout=60s")
		l.run(t, "lab", "remove", "cp3")
		l.awaitVoters(t, all...)
	})
	end()
	t.Run("new authorities", l.rotateWithEtcdNodes)
}

func memberAt(node string) string { return "198.18.0.5" + strings.TrimPrefix(node, "e") + ":2379" }

// connectionsWith are a server's ends of those that it has with the member of an etcd node.
func (l *lab) connectionsWith(t *testing.T, server, node string) []string {
	t.Helper()
	return strings.Fields(l.on(t, server, "sh", "-c", "ss -Htn state established dst "+memberAt(node)+" | awk '{print $3}'"))
}

// connectionsAreKnown tells whether an etcd node knows of all connections that cp1 has with its member. Both ends are
// asked: that a port is the same as before a power cut proves nothing, since the kernel hands out runs of them again.
func (l *lab) connectionsAreKnown(t *testing.T, node string) error {
	t.Helper()
	has := l.connectionsWith(t, "cp1", node)
	known := strings.Fields(l.on(t, node, "sh", "-c", "ss -Htn state established src "+memberAt(node)+" | awk '{print $4}'"))
	if len(has) == 0 {
		return fmt.Errorf("cp1 has no connection with %s", node)
	}
	if dead := slices.DeleteFunc(has, func(c string) bool { return slices.Contains(known, c) }); len(dead) > 0 {
		return fmt.Errorf("%s knows nothing of these connections of cp1: %v", node, dead)
	}
	return nil
}

// uses tells whether a server's API server has a connection with the member at an address.
func (l *lab) uses(t *testing.T, server, member string) bool {
	t.Helper()
	return strings.Contains(l.on(t, server, "ss", "-Htnp", "state", "established", "dst", member), "kube-apiserver")
}

// awaitEjected waits until the API servers of those servers are kept from the member at an address.
func (l *lab) awaitEjected(t *testing.T, member string, servers ...string) {
	t.Helper()
	patiently(t, 20*time.Second, func() error {
		for _, server := range servers {
			rules := l.tryOn(t, server, "nft", "list", "table", "inet", "kuorum-etcd-ejected").out
			if uses := l.uses(t, server, member); uses || !strings.Contains(rules, strings.Replace(member, ":", " . ", 1)) {
				return fmt.Errorf("%s has connections with %s: %v; and these rules: %s", server, member, uses, rules)
			}
		}
		return nil
	})
}

// partsEtcdNode: a member that servers reach and its peers do not would let every third request time out, for as long as that lasts.
func (l *lab) partsEtcdNode(t *testing.T) {
	leader := l.etcd(t).Leader
	parted := slices.DeleteFunc([]string{"e1", "e2"}, func(name string) bool { return name == leader })[0]
	l.run(t, "fault", "cut", parted, "--port", "2380")
	t.Cleanup(func() {
		l.run(t, "fault", "heal", "--all")
		l.awaitVoters(t, "e1", "e2", "e3")
		patiently(t, 30*time.Second, func() error {
			if !l.uses(t, "cp1", memberAt(parted)) {
				return errors.New("cp1 does not use " + parted + " again")
			}
			return nil
		})
	})
	l.awaitEjected(t, memberAt(parted), "cp1", "cp2")
	l.on(t, "cp1", "kuorum", "etcdctl", "endpoint", "status") // fails unless it reaches all three
}

// partsServerFromMember: all members are well then, and all servers, but one has less in reserve.
func (l *lab) partsServerFromMember(t *testing.T) {
	l.run(t, "fault", "cut", "cp2|e3", "--port", "2379")
	told := func(want bool) {
		eventually(t, 30*time.Second, func() error {
			if causes := l.status(t).causes(); slices.Contains(causes, "etcd-ejected cp2") != want {
				return fmt.Errorf("the status has %q", causes)
			}
			return nil
		})
	}
	defer told(false)
	defer l.run(t, "fault", "heal", "--all")
	told(true)
}

func (l *lab) losesEtcdLeader(t *testing.T, w *writer) {
	leader := l.etcd(t).Leader
	l.run(t, "lab", "stop", "--power", leader)
	t.Cleanup(func() {
		l.run(t, "lab", "start", leader)
		l.awaitVoters(t, "e1", "e2", "e3")
		// An API server has one for each kind of object, and each dead one would fail the next write of that kind.
		patiently(t, 20*time.Second, func() error { return l.connectionsAreKnown(t, leader) })
	})
	l.awaitEtcd(t, "degraded")
	l.awaitEjected(t, memberAt(leader), "cp1", "cp2")
	w.goesOn(t)
	other := "e1"
	if leader == other {
		other = "e2"
	}
	for _, args := range [][]string{{"lab", "stop", other}, {"lab", "stop", "--power", other}, {"node", "remove", other}} {
		r := try(t, append([]string{"-c", l.name}, args...)...)
		if r.code != 5 || !strings.Contains(r.talk, "now: 3 voters, 2 healthy, quorum 2, may lose 0") {
			t.Errorf("%v ends with %d: %s%s", args, r.code, r.out, r.talk)
		}
	}
	if r := try(t, "-c", l.name, "lab", "add", "--role", "etcd"); r.code != 5 || !strings.Contains(r.talk, "no etcd node can join while a voter is missing: "+leader) {
		t.Errorf("another etcd node is answered with %d: %s%s", r.code, r.out, r.talk)
	}
	l.run(t, "lab", "stop", "cp2") // takes no voter away
	w.goesOn(t)
	l.run(t, "lab", "start", "cp2")
}

// inLull runs a command that has the lead of etcd handed over.
func (l *lab) inLull(t *testing.T, command ...string) {
	t.Helper()
	lulls := l.lulls(t, "cp1", "cp2")
	l.run(t, command...)
	if l.lulls(t, "cp1", "cp2") == lulls {
		t.Errorf("%v: etcd has handed over in no lull", command)
	}
}

func (l *lab) replacesEtcdNode(t *testing.T) {
	l.run(t, "leader", "move", "etcd", "e3")
	l.inLull(t, "lab", "remove", "e3")
	l.awaitVoters(t, "e1", "e2")
	l.run(t, "lab", "add", "--role", "etcd") // takes the free name
	l.awaitVoters(t, "e1", "e2", "e3")
}

// awaitKnown waits until the API servers of cp1 and cp2 know that address of an
// etcd node, or do not any more, and run with it. They are told when they start, which they do in turn.
func (l *lab) awaitKnown(t *testing.T, address string, want bool) {
	t.Helper()
	patiently(t, time.Minute, func() error {
		for _, name := range []string{"cp1", "cp2"} {
			argv := l.tryOn(t, name, "sh", "-c", "tr '\\0' ' ' < /proc/$(pidof -s kube-apiserver)/cmdline").out
			if strings.Contains(argv, address) != want || argv == "" {
				return fmt.Errorf("the API server of %s runs as %s", name, argv)
			}
		}
		for _, f := range l.status(t).Findings {
			if f.Code == "restart-due" || f.Code == "component-down" {
				return errors.New(f.What)
			}
		}
		return nil
	})
}

// TestEtcdGrowsToSeven: voters come one by one under writes, up to seven, of which
// three may be cut off; then the founder and a leader go.
func TestEtcdGrowsToSeven(t *testing.T) {
	afterShared(t)
	l := ownLab(t, "seven", "--etcd", "1", "--servers", "2", "--no-switch")
	_, end := l.underWrites(t, "grow")
	var voters []string
	for i := range 7 {
		if i > 0 {
			l.run(t, "lab", "add", "--role", "etcd")
		}
		voters = append(voters, fmt.Sprintf("e%d", i+1))
		l.awaitVoters(t, voters...)
	}
	end()
	if s := l.etcd(t); s.Quorum.Quorum != 4 || s.Quorum.MayLose != 3 {
		t.Errorf("seven voters: %+v", s.Quorum)
	}
	l.awaitKnown(t, "198.18.0.57:2379", true)
	defer l.sparesContainers(t)()
	t.Run("four of seven", l.fourOfSeven)

	remove := func(gone string) {
		_, end := l.underWrites(t, "without-"+gone)
		l.run(t, "lab", "remove", gone)
		voters = slices.DeleteFunc(voters, func(voter string) bool { return voter == gone })
		l.awaitVoters(t, voters...)
		end()
	}
	remove("e1")
	l.awaitKnown(t, "198.18.0.51:2379", false)
	t.Run("three of six", l.threeOfSix)
	remove(l.etcd(t).Leader)
}
