//go:build lab

package lab_test

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

const encrypted = `apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: secret}
spec: {servers: 1, workers: 1, network: {backend: wireguard, ipv6: {pods: "fd00:10:244::/56", services: "fd00:10:96::/112"}}}
`

// plain counts what a machine sends to others: packets for pods as they are, and those of WireGuard.
const plain = `table inet watch {
	counter pods {}
	counter wireguard {}
	chain link {
		type filter hook postrouting priority srcnat + 10;
		oifname "eth0" ip daddr 10.244.0.0/16 counter name pods
		oifname "eth0" ip6 daddr fd00:10:244::/56 counter name pods
		oifname "eth0" udp dport 51820 counter name wireguard
	}
}
`

// leased is a Node of that name, with that address and key.
const leased = `---
apiVersion: v1
kind: Node
metadata:
  name: %s
  annotations:
    flannel.alpha.coreos.com/kube-subnet-manager: "true"
    flannel.alpha.coreos.com/backend-type: wireguard
    flannel.alpha.coreos.com/public-ip: %q
    flannel.alpha.coreos.com/backend-data: %q
`

// TestWireGuard: what pods of different machines send each other is encrypted, and goes on when the
// link is removed, or its process dies. A Node with a false lease does not disturb it.
func TestWireGuard(t *testing.T) {
	besideShared(t)
	file := fileOf(t, encrypted)
	l := ownLab(t, "secret", "-f", file)
	l.awaitReady(t)
	deployHello(t, l)
	near, nearSix := l.helloOn(t, "cp1")
	far, farSix := l.helloOn(t, "w1")
	four := func(pod string) string { return l.kubectl(t, "get", "pod", pod, "-o", "jsonpath={.status.podIP}") }
	ways := []struct{ from, to, address string }{ // the undamaged machine is to find its way by itself
		{far, near, four(near)}, {far, near, "[" + nearSix + "]"}, {near, far, four(far)}, {near, far, "[" + farSix + "]"},
	}
	reach := func(t *testing.T) {
		t.Helper()
		for _, way := range ways {
			eventually(t, 15*time.Second, func() error {
				r := try(t, "-c", l.name, "kubectl", "exec", way.from, "--", "/hello", "get", "http://"+way.address+":8080")
				if !strings.Contains(r.out, "hello from pod "+way.to) {
					return fmt.Errorf("%s asks %s and gets %s%s", way.from, way.address, r.out, r.talk)
				}
				return nil
			})
		}
	}
	l.on(t, "cp1", "sh", "-c", "printf '%s' \"$1\" | nft -f -", "sh", plain)
	reach(t)
	l.podsHaveMTU(t, 1500-80) // what WireGuard adds
	t.Run("false leases", func(t *testing.T) {
		flannel := l.pids(t, "cp1")["flannel"]
		key := l.kubectl(t, "get", "node", "w1", "-o", `jsonpath={.metadata.annotations.flannel\.alpha\.coreos\.com/backend-data}`)
		l.kubectl(t, "create", "-f", fileOf(t, fmt.Sprintf(leased, "garbled", "::1", key)+fmt.Sprintf(leased, "clone", "198.18.0.200", key)))
		for _, says := range []string{`"garbled" is not followed: its public-ip`, `"clone" is not followed: it has the key of node "w1"`} {
			eventually(t, 15*time.Second, func() error {
				if log := l.run(t, "logs", "cp1", "flannel"); !strings.Contains(log, says) {
					return fmt.Errorf("flannel does not say that %s:\n%s", says, log)
				}
				return nil
			})
		}
		if reach(t); l.pids(t, "cp1")["flannel"] != flannel {
			t.Error("flannel was started anew")
		}
	})
	const routing = "{ ip -4 route; ip -6 route; ip -brief address show dev flannel-wg scope global; } | grep -v 'veth\\|fe80' | sort"
	l.on(t, "cp1", "ip", "route", "add", "unreachable", "192.0.2.0/24") // its owner's
	whole := l.on(t, "cp1", "sh", "-c", routing)
	for _, damage := range []string{
		"ip link delete flannel-wg", "ip route flush dev flannel-wg", "pkill -9 flanneld", "ip -6 address flush dev flannel-wg",
		"ip route flush 10.244.0.0/16; ip -6 route flush fd00:10:244::/56", "ip route flush metric 65536; ip -6 route flush metric 65536",
	} {
		t.Run(damage, func(t *testing.T) {
			begun := time.Now()
			// What is sent while there is no way must not leave as it is.
			l.on(t, "cp1", "sh", "-c", damage+"; curl -s --max-time 0.5 http://"+ways[2].address+":8080 http://"+ways[3].address+":8080; true")
			eventually(t, 15*time.Second, func() error {
				if now := l.on(t, "cp1", "sh", "-c", routing); now != whole {
					return fmt.Errorf("routes and addresses are\n%s\nand were\n%s", now, whole)
				}
				return nil
			})
			reach(t)
			t.Logf("whole again after %v", time.Since(begun).Round(time.Second/10))
		})
	}
	for counter, want := range map[string]bool{"pods": false, "wireguard": true} {
		if got := l.on(t, "cp1", "nft", "list", "counter", "inet", "watch", counter); strings.Contains(got, "packets 0 ") == want {
			t.Errorf("in the end: %s", got)
		}
	}
	t.Run("the tunnel outlasts who may hold the addresses of Services", func(t *testing.T) {
		l.run(t, "lab", "reboot", "w1")
		log := l.run(t, "logs", "w1", "agent")
		if _, later, _ := strings.Cut(log, `"component stopped" component=endpoint`); !strings.Contains(later, `"component stopped" component=flannel`) {
			t.Errorf("flanneld does not stop after the balancer:\n%s", log)
		}
	})
}
