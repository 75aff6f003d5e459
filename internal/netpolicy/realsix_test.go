//go:build lab

package netpolicy

import (
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"kuorum/internal/testnet"
)

const gateway = "fd00:79::ff" // of all pods: the node has it on each link, as the CNI plugin ptp makes it

// nodeSix is a machine with pods that have IPv6. The map has the node too.
func nodeSix(t *testing.T, pods []Pod) map[string]testnet.Namespace {
	t.Helper()
	sw := testnet.New(t)
	machines := map[string]testnet.Namespace{"node": sw.Namespace}
	sw.Run("sysctl", "-w", "net.ipv6.conf.all.forwarding=1")
	for _, p := range pods {
		address := p.Address.String()
		m := sw.Machine("veth-"+p.Name, address+"/128", "fe80::2/64")
		m.Cut()
		sw.Run("ip", "address", "add", gateway+"/128", "dev", m.Port, "nodad")
		sw.Run("ip", "address", "add", "fe80::1/64", "dev", m.Port, "nodad")
		sw.Run("ip", "route", "add", address, "dev", m.Port)
		m.Run("ip", "route", "add", gateway, "dev", testnet.Link)
		m.Run("ip", "route", "add", "default", "via", gateway, "dev", testnet.Link)
		machines[p.Name] = m.Namespace
	}
	return machines
}

// forget has everybody look for neighbours again: policies must not be in the way of that.
func forget(machines map[string]testnet.Namespace) {
	for _, m := range machines {
		m.Run("ip", "-6", "neighbour", "flush", "all")
	}
}

// TestRealIPv6: the rules of IPv6 hold as those of IPv4 do, and neither an address that a link gives itself
// nor a forged one gets around them.
func TestRealIPv6(t *testing.T) {
	client := Selector{MatchLabels: map[string]string{"app": "client"}}
	w := World{Pods: []Pod{
		{Namespace: "shop", Name: "web", Address: netip.MustParseAddr("fd00:79::1"), Here: true, Ports: []NamedPort{{"http", "TCP", 8080}}},
		{Namespace: "shop", Name: "client", Labels: client.MatchLabels, Address: netip.MustParseAddr("fd00:79::2"), Here: true},
		{Namespace: "blog", Name: "stranger", Address: netip.MustParseAddr("fd00:79::3"), Here: true},
	}}
	machines := nodeSix(t, w.Pods)
	for _, name := range []string{"node", "web", "stranger"} {
		if got := testnet.Talk(t, machines[name].Role("serve", "tcp:8080", "tcp:9000")).Next(20 * time.Second); got != "ready" {
			t.Fatalf("the server says %q", got)
		}
	}
	expect(t, machines, map[string]bool{
		"client tcp [fd00:79::1]:8080": true, "stranger tcp [fd00:79::1]:8080": true, "client tcp [fd00:79::ff]:8080": true, "client tcp [fe80::1%eth0]:8080": true,
	})

	w.Policies = []Policy{
		{Metadata{Namespace: "shop", Name: "web"}, PolicySpec{PolicyTypes: []string{"Ingress"}, Ingress: []Rule{{
			From: []Peer{{PodSelector: &client}, {IPBlock: &IPBlock{"10.0.0.0/8", nil}}}, Ports: []Port{{Port: "http"}},
		}}}},
		{Metadata{Namespace: "shop", Name: "client"}, PolicySpec{PodSelector: client, PolicyTypes: []string{"Egress"}, Egress: []Rule{{
			To: []Peer{{IPBlock: &IPBlock{"fd00:79::/126", []string{"fd00:79::3/128"}}}},
		}}}},
	}
	commit(t, machines["node"], Compile(w, IPv6, Rules{}).Whole())
	forget(machines)
	expect(t, machines, map[string]bool{
		"client tcp [fd00:79::1]:8080": true, "client tcp [fd00:79::1]:9000": false, "client tcp [fd00:79::3]:8080": false,
		"client tcp [fd00:79::ff]:8080": false, "client tcp [fe80::1%eth0]:8080": false, // the node itself
		"stranger tcp [fd00:79::1]:8080": false, "stranger tcp [fd00:79::ff]:8080": true, "node tcp [fd00:79::1]:9000": true,
	})

	stranger := machines["stranger"]
	stranger.Run("ip", "address", "add", "fd00:79::2/128", "dev", "lo") // the client's
	ear := testnet.Talk(t, machines["node"].Role("hear", ":53"))
	if got := ear.Next(20 * time.Second); got != "ready" {
		t.Fatalf("the node says %q", got)
	}
	for _, word := range []*exec.Cmd{
		stranger.Role("say", "client", "fd00:79::2", "["+gateway+"]:53"), stranger.Role("say", "link", "fe80::2%eth0", "[fe80::1%eth0]:53"),
		stranger.Role("say", "itself", "fd00:79::3", "["+gateway+"]:53"),
	} {
		if out, err := word.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	if got := ear.Next(20 * time.Second); got != "itself" {
		t.Errorf("the node hears %q", got)
	}
}
