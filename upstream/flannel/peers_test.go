package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flannel-io/flannel/pkg/lease"
	v1 "k8s.io/api/core/v1"
)

// peersOf are those of n1.
func peersOf(t *testing.T, backend string) *peers {
	t.Helper()
	p := newPeers(networkOf(t, backend))
	own, err := leaseOf(nodeOf(backend, 1), p.network)
	if err != nil {
		t.Fatal(err)
	}
	p.own = peer{name: "n1", lease: &own}
	return p
}

// hears checks what the backend gets now: machines that come (+) and go (-), by their addresses.
func hears(t *testing.T, p *peers, want ...string) {
	t.Helper()
	var got []string
	if len(p.news) > 0 {
		for _, e := range p.next(t.Context()) {
			got = append(got, fmt.Sprint(map[lease.EventType]string{lease.EventAdded: "+", lease.EventRemoved: "-"}[e.Type], e.Lease.Attrs.PublicIP))
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the backend hears %v, want %v", got, want)
	}
}

func TestPeersComeAndGo(t *testing.T) {
	p := peersOf(t, vxlanType)
	p.replace([]v1.Node{*nodeOf(vxlanType, 1), *nodeOf(vxlanType, 2), *nodeOf(vxlanType, 3, "kube-subnet-manager=")})
	hears(t, p, "+192.0.2.2")
	p.see(nodeOf(vxlanType, 2))
	p.see(nodeOf(vxlanType, 2, "public-ip=x"))
	hears(t, p)
	p.see(nodeOf(vxlanType, 2, "public-ip=192.0.2.20")) // upstream's own watch misses a change of one address of two
	hears(t, p, "+192.0.2.20")
	p.replace([]v1.Node{*nodeOf(vxlanType, 4, "pods=10.244.2.0/24 fd00:0:0:2::/64")})
	hears(t, p, "-192.0.2.20", "+192.0.2.4")
}

// TestNobodyTakesWhatAnotherHas, as a clone of a machine would.
func TestNobodyTakesWhatAnotherHas(t *testing.T) {
	for _, test := range []struct{ backend, change string }{
		{vxlanType, "backend-data=" + strings.ToUpper(dataOf(2))},
		{vxlanType, "backend-v6-data=" + dataOf(2)},
		{wireguardType, "backend-data=" + dataOf(2)},
		{"host-gw", "pods=10.244.2.128/25 fd00:0:0:3::/64"},
		{"host-gw", "pods=10.244.3.0/24 fd00:0:0:2::/64"},
	} {
		t.Run(test.backend, func(t *testing.T) {
			p, clone := peersOf(t, test.backend), *nodeOf(test.backend, 3, test.change)
			p.replace([]v1.Node{clone, *nodeOf(test.backend, 2), *nodeOf(test.backend, 4, "pods=10.244.1.0/24 fd00:0:0:4::/64")})
			hears(t, p, "+192.0.2.2")
			p.replace([]v1.Node{clone})
			hears(t, p, "-192.0.2.2", "+192.0.2.3")
		})
	}
}

func TestMend(t *testing.T) {
	whole := subnets{"10.244.2.0/24": "192.0.2.2", "fd00:0:0:2::/64": "", "10.244.3.0/24": "192.0.2.3", "10.244.9.0/24": "192.0.2.9"}
	for name, damaged := range map[string]subnets{
		"one family is gone":    {"10.244.2.0/24": "192.0.2.2", "10.244.3.0/24": ""},
		"it leads to elsewhere": {"10.244.2.0/24": "192.0.2.7", "fd00:0:0:2::/64": "", "10.244.3.0/24": ""},
	} {
		t.Run(name, func(t *testing.T) {
			p := peersOf(t, vxlanType)
			p.replace([]v1.Node{*nodeOf(vxlanType, 2), *nodeOf(vxlanType, 3, "public-ipv6="), *nodeOf(vxlanType, 4, "public-ip=x")})
			hears(t, p, "+192.0.2.2", "+192.0.2.3")
			look := func(have subnets, lost string, told ...string) {
				t.Helper()
				if got := strings.Join(p.mend(have), " "); got != lost {
					t.Errorf("lost is %q, want %q", got, lost)
				}
				hears(t, p, told...)
			}
			look(damaged, "", "+192.0.2.2")
			look(whole, "")
			look(damaged, "", "+192.0.2.2")
			look(damaged, "", "+192.0.2.2")
			for range keepEvery/lookEvery - 3 {
				look(damaged, "n2")
			}
			look(damaged, "n2", "+192.0.2.2")
		})
	}
}
