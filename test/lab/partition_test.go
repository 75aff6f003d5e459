//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kuorum/internal/endpoint"
	"kuorum/internal/testnet"
)

// writeAt writes by one server's own API server, which has the time that a person
// has; it reports whether that was acknowledged.
func (l *lab) writeAt(t *testing.T, server, object string) bool {
	t.Helper()
	r := l.tryOn(t, server, "kuorum", "kubectl", "--server", "https://"+addressOf(server)+":6444", "--request-timeout=4s", "create", "configmap",
		fmt.Sprintf("%s-%d", object, time.Now().UnixNano()))
	return r.code == 0
}

// parting is a network that is broken in one way.
type parting struct {
	name string
	// cut is what `kuorum fault cut` takes, of the leader and the two others.
	cut func(leader, second, third string) []string
	// minority is the side that must acknowledge nothing.
	minority func(leader, second, third string) []string
	// holders is how many may have the virtual IP for good: two where a server hears no other (ADR 0053).
	holders int
}

func partings() []parting {
	leaderAlone := func(leader, _, _ string) []string { return []string{leader} }
	nobody := func(_, _, _ string) []string { return nil }
	return []parting{
		{"the leader alone", func(a, b, c string) []string { return []string{a + "|" + b + "," + c} }, leaderAlone, 2},
		{"a follower alone", func(a, b, c string) []string { return []string{a + "," + b + "|" + c} }, func(_, _, c string) []string { return []string{c} }, 2},
		{"what the leader says is lost", func(a, b, c string) []string { return []string{a + "|" + b + "," + c, "--one-way"} }, leaderAlone, 1},
		{"what the leader should hear is lost", func(a, b, c string) []string { return []string{b + "," + c + "|" + a, "--one-way"} }, leaderAlone, 2},
		{"the leader and one other, who both see the third", func(a, b, _ string) []string { return []string{a + "|" + b} }, nobody, 1},
		{"the port of the leader's etcd", func(a, b, c string) []string { return []string{a + "|" + b + "," + c, "--port", "2380"} }, leaderAlone, 1},
		{"the port of the leader's API server", func(a, b, c string) []string { return []string{a + "|" + b + "," + c, "--port", "6444"} }, nobody, 1},
	}
}

// storm is more elections than any parting may cost, also on a busy host; most cost one or two.
const storm = 6

// TestPartings: whichever way the network breaks, who asks at the virtual IP can write
// again soon, a side without a quorum acknowledges nothing, the address is at one
// server of the other side, and when the network is whole again so is the cluster,
// with all that it has acknowledged. No container is touched.
func TestPartings(t *testing.T) {
	l := threeServers(t)
	defer l.sparesContainers(t)()
	for _, p := range partings() {
		t.Run(strings.ReplaceAll(p.name, " ", "_"), func(t *testing.T) { l.part(t, p) })
	}
}

// sparesContainers sees to it that each server, of three at most, has some. When check is called they must be the same processes.
func (l *lab) sparesContainers(t *testing.T) (check func()) {
	t.Helper()
	deployHello(t, l)
	servers := slices.DeleteFunc(l.machines(t), func(m machine) bool { return !strings.HasPrefix(m.Name, "cp") })
	containers := func() (all []string) {
		for _, m := range servers {
			all = append(all, l.containers(t, m.Name)...)
		}
		return all
	}
	before := containers()
	return func() {
		t.Helper()
		if after := containers(); !slices.Equal(before, after) {
			t.Errorf("containers were\n%s\nand are\n%s", before, after)
		}
	}
}

func (l *lab) part(t *testing.T, p parting) {
	t.Helper()
	l.awaitReady(t)
	l.holder(t, "cp1", "cp2", "cp3")
	leader := l.awaitEtcd(t, "healthy").Leader
	rest := others(leader)
	l.run(t, "leader", "move", "vip", leader)
	before := l.leads(t)["etcd"].Term
	holders := l.watchHolders(t, others("")...)
	prefix := fmt.Sprint("part-", time.Now().Unix()) // a parting that has failed leaves its objects
	w, end := l.underWritesAt(t, virtualAPI, prefix)
	w.patience = 15 * time.Second // etcd's own timers, and a busy host
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
	cut := p.cut(leader, rest[0], rest[1])
	l.fault(t, append([]string{"cut"}, cut...)...)
	have := w.count()
	eventually(t, w.patience, func() error { return atLeast(w, have+10) })

	minority := p.minority(leader, rest[0], rest[1])
	for _, server := range minority {
		if l.writeAt(t, server, "minority") {
			t.Errorf("%s has no quorum and acknowledges a write", server)
		}
		if server != leader { // once is enough
			l.saysNoLeader(t, server)
		}
	}
	if slices.Contains(cut, "--port") {
		minority = nil // of the virtual IP: the balancer of a server without etcd leads to the others
	}
	majority := slices.DeleteFunc([]string{"cp1", "cp2", "cp3"}, func(name string) bool { return slices.Contains(minority, name) })
	eventually(t, w.patience, func() error {
		if has := l.holders(t, others("")...); len(has) > p.holders || len(l.holders(t, majority...)) != 1 {
			return fmt.Errorf("the virtual IP is at %q, and the quorum with %q", has, majority)
		}
		return nil
	})
	if wrong := l.holders(t, minority...); len(wrong) > 0 {
		l.calledBack(t, wrong[0])
	}
	l.run(t, "fault", "heal", "--all")
	l.awaitReady(t)
	l.holder(t, "cp1", "cp2", "cp3")
	end()
	holders.oneAtATime(t, majority...)
	l.awaitEtcd(t, "healthy")
	if after := l.leads(t)["etcd"].Term; after-before > storm {
		t.Errorf("it cost %d elections", after-before)
	}
	t.Logf("writes stopped for %v at most", w.gap.Round(10*time.Millisecond))
}

// saysNoLeader asks an API server as balancers do, who rely on upstream's words for it.
func (l *lab) saysNoLeader(t *testing.T, server string) {
	t.Helper()
	eventually(t, 30*time.Second, func() error {
		r := l.tryOn(t, server, "curl", "-ksS", "--max-time", "15", "--cert", "/etc/kuorum/pki/endpoint.crt", "--key", "/etc/kuorum/pki/endpoint.key",
			"https://"+addressOf(server)+":6444"+endpoint.LeaderWatch)
		if !strings.Contains(r.out, endpoint.NoLeader) {
			return fmt.Errorf("%s has no quorum, and says %s%s", server, r.out, r.talk)
		}
		return nil
	})
}

// calledBack misleads a neighbour that reaches both sides, as the answer of a holder without a quorum does. Twice: a usual reminder may come by chance.
func (l *lab) calledBack(t *testing.T, wrong string) {
	t.Helper()
	hardware := l.hardware(t, wrong)
	link := strings.Fields(l.onSwitch(t, "ip", "route", "get", virtualIP))[2]
	for range 2 {
		l.onSwitch(t, "ip", "neighbour", "replace", virtualIP, "dev", link, "lladdr", hardware, "nud", "reachable")
		eventually(t, 5*time.Second, func() error {
			if strings.Contains(l.onSwitch(t, "ip", "neighbour", "show", virtualIP), hardware) {
				return fmt.Errorf("clients of the virtual IP stay with %s, which has no quorum", wrong)
			}
			return nil
		})
	}
}

// hardware is the address of a machine's link.
func (l *lab) hardware(t *testing.T, machine string) string {
	t.Helper()
	return strings.Fields(l.on(t, machine, "ip", "-brief", "link", "show", "dev", "eth0"))[2]
}

// staysAway: a neighbour that reaches both sides leaves a holder without a quorum, and is not called there again for longer than
// from one reminder to the next.
func (l *lab) staysAway(t *testing.T, wrong string) {
	t.Helper()
	hardware, there := l.hardware(t, wrong), time.Now()
	changes := testnet.Talk(t, l.switchCommand(t, "ip", "-4", "monitor", "neigh"))
	patiently(t, 30*time.Second, func() error {
		seen := []string{l.onSwitch(t, "ip", "neighbour", "show", virtualIP)}
		for len(changes.Lines) > 0 {
			seen = append(seen, <-changes.Lines)
		}
		if slices.ContainsFunc(seen, func(line string) bool {
			return strings.HasPrefix(line, virtualIP+" ") && strings.Contains(line, hardware)
		}) {
			there = time.Now()
		}
		if time.Since(there) < 12*time.Second {
			return fmt.Errorf("%v ago clients of the virtual IP were with %s, which has no quorum", time.Since(there).Round(time.Second), wrong)
		}
		return nil
	})
}

// TestFlappingLink: a server whose link comes and goes every second, for a minute,
// takes the others at most half of the time, and no storm of elections. It is the one that
// leads everything, and would have the virtual IP back by its priority.
func TestFlappingLink(t *testing.T) {
	const minute = time.Minute
	l := threeServers(t)
	l.awaitReady(t)
	l.awaitEtcd(t, "healthy")
	defer l.sparesContainers(t)()
	const leader = "cp1"
	for _, what := range []string{"etcd", "vip"} {
		l.run(t, "leader", "move", what, leader)
	}
	before := l.leads(t)["etcd"].Term
	holders := l.watchHolders(t, others(leader)...)
	w, end := l.underWritesAt(t, virtualAPI, "flap")
	w.patience = 10 * time.Second
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
	beat := time.NewTicker(time.Second)
	defer beat.Stop()
	for begin := time.Now(); time.Since(begin) < minute; {
		l.run(t, "fault", "cut", leader, "--for", "1s")
		<-beat.C
		<-beat.C
	}
	l.run(t, "fault", "heal", "--all")
	if l.holder(t, "cp1", "cp2", "cp3") == leader {
		t.Errorf("%s has the virtual IP again", leader)
	}
	l.awaitReady(t)
	end()
	holders.oneAtATime(t, others(leader)...)
	after := l.leads(t)["etcd"].Term
	t.Logf("writes stopped for %v in all, %v at most; %d elections", w.outage.Round(10*time.Millisecond), w.gap.Round(10*time.Millisecond), after-before)
	if w.outage > minute/2 {
		t.Errorf("writes stopped for %v of %v", w.outage, minute)
	}
	if after-before > 8 {
		t.Errorf("%d elections", after-before)
	}
}

// fourOfSeven: of seven voters, four go on without three. At first API servers
// still send three writes of seven to those that have vanished, and wait (ADR 0019). Each side has one of
// two servers, and that without a quorum is the last to tell the neighbours that it has the virtual IP.
func (l *lab) fourOfSeven(t *testing.T) {
	l.onceWell(t, "leader", "move", "vip", "cp1")
	w, end := l.underWritesAt(t, virtualAPI, "split")
	w.patience = 20 * time.Second
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
	l.run(t, "fault", "cut", "cp1,e1,e2,e3,e4|cp2,e5,e6,e7")
	l.staysAway(t, "cp2")
	w.goesOn(t)
	for range 3 {
		if l.writeAt(t, "cp2", "minority") {
			t.Error("cp2 reaches three voters of seven and acknowledges a write")
		}
	}
	l.run(t, "fault", "heal", "--all")
	l.awaitReady(t)
	l.holder(t, "cp1", "cp2")
	end()
}

// threeOfSix: of six voters, neither half acknowledges anything.
func (l *lab) threeOfSix(t *testing.T) {
	w, end := l.underWritesAt(t, virtualAPI, "six")
	w.patience = 3 * time.Minute // none is acknowledged for as long as it lasts
	w.goesOn(t)
	l.run(t, "fault", "cut", "cp1,e2,e3,e4|cp2,e5,e6,e7")
	eventually(t, 20*time.Second, func() error { // what was under way may still come through
		for _, server := range []string{"cp1", "cp2"} {
			if l.writeAt(t, server, "even") {
				return errors.New("a write was acknowledged by " + server)
			}
		}
		return nil
	})
	patiently(t, 15*time.Second, func() error {
		if s := l.status(t); s.State != "no quorum" || s.Quorum.Voters != 6 || s.Quorum.Quorum != 4 || s.Quorum.Healthy > 3 {
			return fmt.Errorf("the status says %s, %+v", s.State, s.Quorum)
		}
		return nil
	})
	for _, server := range []string{"cp1", "cp2"} {
		if l.writeAt(t, server, "even") {
			t.Errorf("%s reaches three voters of six and acknowledges a write", server)
		}
	}
	l.run(t, "fault", "heal", "--all")
	l.awaitReady(t)
	l.holder(t, "cp1", "cp2")
	end()
}
