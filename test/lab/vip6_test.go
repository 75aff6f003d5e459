//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	virtualIPv6 = "2001:2::6443"
	// twoAddresses is a cluster of a name, with so many servers and that type of endpoint.
	twoAddresses = `apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: %s}
spec:
  servers: %d
  endpoint: {type: %s, vip: {multicast: true, ipv6: "` + virtualIPv6 + `"}}
  network: {ipv6: {pods: "fd00:10:244::/56", services: "fd00:10:96::/112"}}
`
)

// TestVirtualIPv6ByMulticast: the second address is where the first is, and its clients fare as that one's do.
func TestVirtualIPv6ByMulticast(t *testing.T) {
	afterShared(t)
	l := ownLab(t, "six", "-f", fileOf(t, fmt.Sprintf(twoAddresses, "six", 3, "vip")))
	l.awaitReady(t)
	all := []string{"cp1", "cp2", "cp3"}
	l.run(t, "leader", "move", "vip", "cp1")
	l.run(t, "leader", "move", "etcd", "cp2")
	l.answersAtBoth(t, "cp2", all...)
	l.hearsMulticast(t, "cp2")
	if r := try(t, "-c", l.name, "status"); !strings.Contains(r.out, "198.18.0.254, "+virtualIPv6+"\n") {
		t.Errorf("the status does not name both:\n%s", r.out)
	}
	t.Run("a move past a higher priority keeps connections", func(t *testing.T) {
		_, end := l.underWrites(t, "six")
		defer end()
		if err := untilSaid(t, l.watchAt("cp2", virtualIPv6, "configmaps"), "", "ADDED", func() { l.run(t, "leader", "move", "vip", "cp3") }); err != nil {
			t.Error(err)
		}
		if holder := l.answersAtBoth(t, "cp2", all...); holder != "cp3" {
			t.Errorf("it is at %s", holder)
		}
	})
	t.Run("who only listens hears of a frozen holder", func(t *testing.T) {
		l.endsSilentWatch(t, "cp2", virtualIPv6, func() {
			pause := l.fault(t, "pause", "cp3")
			t.Cleanup(func() { l.run(t, "fault", "heal", pause.ID) })
		})
		l.answersAtBoth(t, "cp2", "cp1", "cp2")
	})
	l.awaitReady(t)
	t.Run("keepalived takes over, and is taken over from", l.besideKeepalived)
	t.Run("a holder without IPv6 yields", l.losesIPv6)
	t.Run("IPv4 stays when nobody has IPv6", func(t *testing.T) {
		for _, name := range all {
			l.on(t, name, "sysctl", "net.ipv6.conf.eth0.disable_ipv6=1")
		}
		for _, name := range all {
			l.awaitCause(t, "family-missing "+name)
		}
		holder := l.holder(t, all...)
		l.run(t, "leader", "move", "vip", others(holder)[0])
		if err := l.ask(t, others(holder)[1]); err != nil {
			t.Error(err)
		}
	})
}

// watchAt is the command by which a machine watches something at one of the virtual IPs.
func (l *lab) watchAt(client, address, resource string) []string {
	return throughVIP(l, client, "--server=https://"+net.JoinHostPort(address, "6443"), "get", "--raw", "/api/v1/"+resource+"?watch=true")
}

// endsSilentWatch wants a client that only listens at one of the virtual IPs to notice harm sooner than by its own timers, which take half a minute.
func (l *lab) endsSilentWatch(t *testing.T, client, address string, harm func()) (took time.Duration) {
	t.Helper()
	var harmed time.Time
	err := untilSaid(t, l.watchAt(client, address, "namespaces"), "", "ADDED", func() {
		harm()
		harmed = time.Now()
	})
	if took = time.Since(harmed); took > 10*time.Second {
		t.Errorf("the watch has ended after %v: %v", took, err)
	}
	t.Logf("the watch has ended after %v", took.Round(time.Millisecond))
	return took
}

// losesIPv6 switches that off at the holder. Its clients of IPv4 keep their connections, the others are told.
// They are on cp3: the heir is cp2, and connections that begin there survive no move.
func (l *lab) losesIPv6(t *testing.T) {
	l.run(t, "leader", "move", "vip", "cp1")
	_, end := l.underWrites(t, "four")
	if err := untilSaid(t, l.watchAt("cp3", virtualIP, "configmaps"), "", "ADDED", func() {
		l.endsSilentWatch(t, "cp3", virtualIPv6, func() { l.on(t, "cp1", "sysctl", "net.ipv6.conf.all.disable_ipv6=1") })
	}); err != nil {
		t.Error(err)
	}
	end()
	l.answersAtBoth(t, "cp2", "cp2", "cp3")
	l.awaitCause(t, "family-missing cp1")
	if r := try(t, "-c", l.name, "leader", "move", "vip", "cp1"); r.code != 5 || !strings.Contains(r.talk, "spec.network.ipv6.nodes") {
		t.Errorf("a move back ends with %d: %s", r.code, r.talk)
	}
}

// foreignRouter runs keepalived as the cluster's virtual router.
const foreignRouter = `cat >/run/foreign.conf <<END
global_defs {
  vrrp_version 3
}
vrrp_instance V {
  interface eth0
  virtual_router_id 51
  priority 250
  advert_int 0.1
  virtual_ipaddress {
    ` + virtualIP + `/32
  }
}
END
keepalived --vrrp --use-file=/run/foreign.conf`

// besideKeepalived has it run on a server in place of our router.
func (l *lab) besideKeepalived(t *testing.T) {
	l.run(t, "leader", "move", "vip", "cp1")
	defer l.awaitReady(t)
	defer l.run(t, "fault", "heal", l.fault(t, "pause", "cp3/endpoint").ID)
	l.on(t, "cp3", "sh", "-c", foreignRouter)
	eventually(t, 10*time.Second, func() error {
		if has := l.holders(t, "cp1", "cp2", "cp3"); !slices.Equal(has, []string{"cp3"}) {
			return fmt.Errorf("the virtual IP is at %q", has)
		}
		return nil
	})
	l.on(t, "cp3", "pkill", "-x", "keepalived")
	l.answersAtBoth(t, "cp2", "cp1", "cp2")
}

// TestVirtualIPv6OfBalancers: keepalived has both addresses, by multicast, and HAProxy answers at both.
func TestVirtualIPv6OfBalancers(t *testing.T) {
	besideShared(t)
	l := ownLab(t, "lb6", "-f", fileOf(t, fmt.Sprintf(twoAddresses, "lb6", 1, "haproxy")))
	l.awaitReady(t)
	first := l.answersAtBoth(t, "cp1", balancers()...)
	heir := otherBalancer(first)
	l.hearsMulticast(t, heir)
	l.onceWell(t, "leader", "move", "vip", heir)
	l.answersAtBoth(t, "cp1", balancers()...)

	own := strings.Fields(l.on(t, heir, "ip", "-brief", "address", "show", "to", "2001:2::c612:0/112"))[2]
	l.on(t, heir, "sysctl", "net.ipv6.conf.eth0.disable_ipv6=1")
	l.answersAtBoth(t, "cp1", first)
	l.awaitCause(t, "family-missing "+heir)
	l.run(t, "lab", "stop", "--power", first) // IPv4 is better than nothing
	eventually(t, 10*time.Second, func() error { return l.ask(t, "cp1") })

	l.on(t, heir, "sh", "-c", "sysctl net.ipv6.conf.eth0.disable_ipv6=0 && ip address add "+own+" dev eth0")
	l.answersAtBoth(t, "cp1", heir)
}

// answersAtBoth waits until one of some machines has both addresses and the others have neither, and until the API answers
// a client at each. It returns that one.
func (l *lab) answersAtBoth(t *testing.T, client string, among ...string) string {
	t.Helper()
	var holders []string
	eventually(t, 20*time.Second, func() error {
		holders = slices.DeleteFunc(slices.Clone(among), func(name string) bool {
			return l.on(t, name, "ip", "-o", "address", "show", "to", virtualIPv6) == ""
		})
		if four := l.holders(t, among...); len(four) != 1 || !slices.Equal(four, holders) {
			return fmt.Errorf("IPv4 is at %q, IPv6 at %q", four, holders)
		}
		return errors.Join(l.ask(t, client), l.askAt(t, client, virtualIPv6))
	})
	return holders[0]
}

// hearsMulticast waits until advertisements come to a machine by the group's address.
func (l *lab) hearsMulticast(t *testing.T, machine string) {
	t.Helper()
	l.on(t, machine, "nft", "table ip heard { chain in { type filter hook input priority 0; ip daddr 224.0.0.18 ip protocol 112 counter; }; }")
	eventually(t, 5*time.Second, func() error {
		if got := l.on(t, machine, "nft", "list", "table", "ip", "heard"); strings.Contains(got, "packets 0 ") {
			return fmt.Errorf("%s has %s", machine, got)
		}
		return nil
	})
}
