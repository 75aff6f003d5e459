//go:build lab

package lab_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestHAProxyEndpoint: two machines with HAProxy and keepalived hold the address of the
// API, whichever of them fails, and follow the servers and the authorities by
// themselves, with the connections that they have.
func TestHAProxyEndpoint(t *testing.T) {
	afterShared(t)
	text := "apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: lb}\nspec: {servers: 1, endpoint: {type: haproxy}}\n"
	file := fileOf(t, text)
	l := ownLab(t, "lb", "-f", file)
	l.awaitReady(t)
	if err := l.ask(t, "cp1"); err != nil {
		t.Fatal(err)
	}
	t.Run("moves by order", l.movesAmongBalancers)
	t.Run("but not to a keepalived that stands still", l.avoidsFrozenKeepalived)
	t.Run("workers that hang are replaced", l.replacesHangingWorkers)
	for _, what := range []string{"vip/haproxy", "vip/keepalived", "vip"} {
		t.Run("loses "+what, func(t *testing.T) { l.losesBalancer(t, what) })
	}
	t.Run("a server comes and goes", l.balancersFollow)
	t.Run("a balancer comes and goes", l.balancerComesAndGoes)
	t.Run("new authorities", func(t *testing.T) {
		before := l.balancerPIDs(t)
		l.rotate(t)
		l.awaitReady(t)
		if err := l.ask(t, "cp1"); err != nil {
			t.Error(err)
		}
		if after := l.balancerPIDs(t); after != before {
			t.Errorf("%s became %s", before, after)
		}
		l.calm(t)
	})
	t.Run("an address on another link", l.balancerFollowsItsLink)
}

// balancerFollowsItsLink: as when a bond or a bridge takes the place of a link, and the address is the same.
func (l *lab) balancerFollowsItsLink(t *testing.T) {
	heir := otherBalancer(l.holder(t, balancers()...))
	l.on(t, heir, "sh", "-c", "ip link set eth0 down && ip link set eth0 name lan0 up")
	patiently(t, 20*time.Second, func() error {
		r := try(t, "-c", l.name, "leader", "move", "vip", heir)
		if has := l.on(t, heir, "ip", "-o", "-4", "address", "show", "dev", "lan0"); r.code != 0 || !strings.Contains(has, "198.18.0.254/") {
			return fmt.Errorf("a move ends with %d: %s, and the link has\n%s", r.code, r.talk, has)
		}
		return l.ask(t, "cp1")
	})
}

// balancers are the machines of that lab which hold the address.
func balancers() []string { return []string{"lb1", "lb2"} }

func otherBalancer(name string) string {
	return balancers()[1-slices.Index(balancers(), name)]
}

func (l *lab) balancerPIDs(t *testing.T) string {
	t.Helper()
	return fmt.Sprint(l.pids(t, "lb1"), l.pids(t, "lb2"))
}

// calm is when the status finds nothing wrong, but for what one server means. A lease of
// a process that was replaced lasts for up to 20 s.
func (l *lab) calm(t *testing.T) {
	t.Helper()
	patiently(t, 30*time.Second, func() error {
		for _, cause := range l.status(t).causes() {
			if !strings.HasPrefix(cause, "etcd-single") && !strings.HasPrefix(cause, "etcd-even") {
				return fmt.Errorf("the status has %q", cause)
			}
		}
		return nil
	})
}

func (l *lab) movesAmongBalancers(t *testing.T) {
	l.calm(t)
	for range 2 {
		holder := l.holder(t, balancers()...)
		heir := otherBalancer(holder)
		if out := l.run(t, "leader"); !strings.Contains(out[strings.Index(out, "vip"):], holder) {
			t.Errorf("it is at %s, and kuorum leader says\n%s", holder, out)
		}
		l.run(t, "leader", "move", "vip", heir)
		if now := l.holder(t, balancers()...); now != heir {
			t.Errorf("moved to %s, and it is at %s", heir, now)
		}
		if err := l.ask(t, "cp1"); err != nil {
			t.Error(err)
		}
		l.awaitChange(t, "vip", change{From: holder, To: heir, Why: "handed over by order"})
	}
	if r := try(t, "-c", l.name, "leader", "move", "vip", "cp1"); r.code != 2 || !strings.Contains(r.talk, "lb1, lb2") {
		t.Errorf("moving it to a server ends with %d: %s", r.code, r.talk)
	}
}

func (l *lab) avoidsFrozenKeepalived(t *testing.T) {
	standby := otherBalancer(l.holder(t, balancers()...))
	frozen := l.fault(t, "pause", standby+"/keepalived")
	defer l.calm(t)
	defer l.run(t, "fault", "heal", frozen.ID)
	eventually(t, 15*time.Second, func() error {
		if r := try(t, "-c", l.name, "leader", "move", "vip", standby); r.code != 5 || !strings.Contains(r.talk, "keepalived of "+standby+" does not run") {
			return fmt.Errorf("a move there ends with %d: %s", r.code, r.talk)
		}
		return nil
	})
}

// replacesHangingWorkers: their parents are well and notice nothing. Meanwhile both machines have the address, and one answers nobody.
func (l *lab) replacesHangingWorkers(t *testing.T) {
	holder := l.holder(t, balancers()...)
	standby := otherBalancer(holder)
	spared, parents := fmt.Sprint(l.pids(t, standby)), l.pids(t, holder)
	workers := strings.Fields(l.on(t, holder, "pgrep", "-P", fmt.Sprintf("%d,%d", parents["haproxy"], parents["keepalived"])))
	l.on(t, holder, append([]string{"kill", "-STOP"}, workers...)...)
	defer l.tryOn(t, holder, append([]string{"kill", "-CONT"}, workers...)...) // if the test fails
	l.holder(t, standby)
	l.holder(t, holder)
	patiently(t, time.Minute, func() error {
		all := strings.Fields(l.on(t, holder, "ps", "-e", "-o", "pid="))
		if i := slices.IndexFunc(workers, func(pid string) bool { return slices.Contains(all, pid) }); i >= 0 {
			return fmt.Errorf("process %s hangs on", workers[i])
		}
		return nil
	})
	l.awaitReady(t)
	if now := l.holder(t, balancers()...); now != standby {
		t.Errorf("%s had taken the address, and it is at %s", standby, now)
	}
	if err := l.ask(t, "cp1"); err != nil {
		t.Error(err)
	}
	if now := fmt.Sprint(l.pids(t, standby)); now != spared {
		t.Errorf("on %s, which was well, %s became %s", standby, spared, now)
	}
	l.calm(t)
}

// losesBalancer takes a program, or all, from the balancer that has the address.
func (l *lab) losesBalancer(t *testing.T, what string) {
	holder := l.holder(t, balancers()...)
	l.run(t, "fault", "kill", what)
	start := time.Now()
	eventually(t, 10*time.Second, func() error { return l.ask(t, "cp1") })
	t.Logf("the API answers after %v, as the commands take it", time.Since(start).Round(time.Millisecond))
	if what == "vip" {
		if now := l.holder(t, otherBalancer(holder)); now == holder {
			t.Errorf("it is at %s", now)
		}
		l.run(t, "lab", "start", holder)
	}
	l.awaitReady(t)
	l.holder(t, balancers()...)
	l.calm(t)
}

// balancerComesAndGoes: one that joins does not take the address from the one that has
// it, and one that is removed leaves it to the others.
func (l *lab) balancerComesAndGoes(t *testing.T) {
	before, first := l.balancerPIDs(t), l.holder(t, balancers()...)
	begun := time.Now()
	l.run(t, "lab", "add", "--role", "balancer")
	all := append(balancers(), "lb3")
	if now, moves := l.holder(t, all...), l.pastHolders(t, begun); now != first || len(moves) > 0 {
		t.Errorf("it was at %s and is at %s, after %+v", first, now, moves)
	}
	l.run(t, "leader", "move", "vip", "lb3")
	if now := l.holder(t, all...); now != "lb3" {
		t.Errorf("it was moved to lb3 and is at %s", now)
	}
	l.run(t, "lab", "remove", "lb3")
	l.holder(t, balancers()...)
	if err := l.ask(t, "cp1"); err != nil {
		t.Error(err)
	}
	if after := l.balancerPIDs(t); after != before {
		t.Errorf("%s became %s", before, after)
	}
	l.calm(t)
}

// pastHolders are the changes of who holds the virtual IP since then, the oldest first, as those remember who answer.
func (l *lab) pastHolders(t *testing.T, since time.Time) []change {
	t.Helper()
	var list struct {
		Items []struct {
			change
			At time.Time
		}
	}
	if err := json.Unmarshal([]byte(l.run(t, "leader", "--history", "vip", "-o", "json")), &list); err != nil {
		t.Fatal(err)
	}
	var past []change
	for _, c := range list.Items {
		if c.At.After(since) {
			past = append(past, c.change)
		}
	}
	return past
}

// balancersFollow: a watch through the address goes on, on its connection, while a server
// comes and goes; one that has gone is asked no more; and HAProxy and keepalived are the same
// processes.
func (l *lab) balancersFollow(t *testing.T) {
	before := l.balancerPIDs(t)
	leads := func(want int) {
		t.Helper()
		for _, name := range balancers() {
			eventually(t, 15*time.Second, func() error { // its agent asks every 5 s
				text := l.on(t, name, "cat", "/etc/kuorum/components/haproxy.cfg")
				if got := strings.Count(text, "\n    server cp"); got != want {
					return fmt.Errorf("HAProxy of %s leads to %d servers, want %d", name, got, want)
				}
				return nil
			})
		}
	}
	_, end := l.underWritesAt(t, virtualAPI, "balancers")
	watch := throughVIP(l, "cp1", "get", "configmaps", "--watch", "--output-watch-events")
	newest := func(name string) string { return l.on(t, name, "pgrep", "-nx", "haproxy") }
	change := func(verb string, servers int) {
		workers := map[string]string{"lb1": newest("lb1"), "lb2": newest("lb2")}
		l.run(t, "lab", verb, "cp2")
		leads(servers)
		for _, name := range balancers() {
			eventually(t, 15*time.Second, func() error { // a reload makes another worker
				if newest(name) == workers[name] {
					return fmt.Errorf("HAProxy of %s has not read its file", name)
				}
				return nil
			})
		}
	}
	grow := func() {
		change("add", 2)
		if err := l.ask(t, "cp2"); err != nil {
			t.Error(err)
		}
	}
	if err := untilSaid(t, watch, "", "ADDED", grow, func() { change("remove", 1) }); err != nil {
		t.Error(err)
	}
	end()
	eventually(t, 10*time.Second, func() error { return l.ask(t, "cp1") })
	for range 20 {
		if err := l.ask(t, "cp1"); err != nil {
			t.Error(err)
		}
	}
	if after := l.balancerPIDs(t); after != before {
		t.Errorf("%s became %s", before, after)
	}
	l.calm(t)
}
