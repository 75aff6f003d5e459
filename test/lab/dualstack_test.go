//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

const twoFamilies = `apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: dual}
spec:
  servers: 1
  workers: 1
  network:
    ipv6: {pods: "fd00:10:244::/56", services: "fd00:10:96::/112"}
    loadBalancers: {addresses: [198.18.0.200, "2001:2::a0-2001:2::a3"]}
`

// TestDualStack: pods and Services of a cluster with ranges of IPv6 have both families, on all nodes, as do
// NetworkPolicies, and what somebody removes of that comes back.
func TestDualStack(t *testing.T) {
	besideShared(t)
	file := fileOf(t, twoFamilies)
	l := ownLab(t, "dual", "-f", file)
	l.awaitReady(t)
	deployHello(t, l)
	l.podsHaveMTU(t, 1500-70)
	l.kubectl(t, "patch", "service", "hello", "-p", `{"spec":{"ipFamilyPolicy":"PreferDualStack"}}`)
	services := strings.Fields(l.kubectl(t, "get", "service", "hello", "-o", "jsonpath={.spec.clusterIPs[*]}"))
	near, _ := l.helloOn(t, "cp1")
	far, address := l.helloOn(t, "w1")
	if len(services) != 2 || !netip.MustParsePrefix("fd00:10:96::/112").Contains(netip.MustParseAddr(services[1])) {
		t.Fatalf("the Service has %q", services)
	}
	if !netip.MustParsePrefix("fd00:10:244::/56").Contains(netip.MustParseAddr(address)) {
		t.Fatalf("the second address of %s is %s", far, address)
	}

	// says is what one pod gets from a URL, or why it gets nothing.
	says := func(from, url string) string {
		r := try(t, "-c", l.name, "kubectl", "exec", from, "--", "/hello", "get", url)
		return r.out + r.talk
	}
	expect := func(from, url, want string) {
		t.Helper()
		eventually(t, 15*time.Second, func() error {
			if got := says(from, url); !strings.Contains(got, want) {
				return fmt.Errorf("%s asks %s and gets %q, want %q", from, url, got, want)
			}
			return nil
		})
	}
	pod, service := "http://["+address+"]:8080", "http://["+services[1]+"]"
	expect(near, pod, "hello from pod "+far)
	expect(near, service, "hello from pod")
	expect(near, "http://"+services[0], "hello from pod")
	// Nothing listens there, and only to a machine's own address is there a way back.
	expect(near, "http://[2001:2::c612:1]", "connection refused")
	eventually(t, 15*time.Second, func() error { // this is the first that asks the worker's kube-proxy
		if r := l.tryOn(t, "cp1", "curl", "-sS", "--max-time", "5", "http://[2001:2::c612:65]:30080"); !strings.HasPrefix(r.out, "hello from pod") {
			return fmt.Errorf("the NodePort says %q %s", r.out, r.talk)
		}
		return nil
	})
	l.kubectl(t, "expose", "deployment", "hello", "--name=six", "--port=8080", `--overrides={"spec":{"ipFamilies":["IPv6"]}}`)
	expect(near, "http://six:8080", "hello from pod") // DNS has an AAAA record, and no other

	t.Run("pods speak no VRRP", l.podsSpeakNoVRRPv6)
	t.Run("load balancers", l.balancesBothFamilies)
	t.Run("links of pods", l.podLinksComeBack)
	t.Run("hostPorts", l.hostPortsComeBack)
	t.Run("policies", func(t *testing.T) {
		policy := fileOf(t, friendsOnly)
		for name, friend := range map[string]string{"friend": "yes", "stranger": "no"} {
			l.kubectl(t, "run", name, "--image=hello:1", "--labels=friend="+friend)
			l.kubectl(t, "wait", "--for=condition=Ready", "pod/"+name, "--timeout=30s")
			expect(name, pod, "hello from pod "+far)
		}
		l.kubectl(t, "apply", "-f", policy)
		expect("stranger", pod, "context deadline exceeded")
		expect("friend", pod, "hello from pod "+far)
		l.on(t, "w1", "nft", "delete", "table", "ip6", "kuorum-policy")
		l.on(t, "cp1", "nft", "delete", "table", "ip6", "kuorum-policy")
		expect("stranger", pod, "context deadline exceeded")
		l.kubectl(t, "delete", "-f", policy)
		expect("stranger", pod, "hello from pod "+far)
	})
	for _, damage := range []string{
		"ip link delete flannel-v6.1", "ip -6 route flush dev flannel-v6.1 proto boot", "ip -6 neighbour flush dev flannel-v6.1 nud permanent",
		"nft delete table ip6 kube-proxy", "nft delete table ip6 flannel-ipv6",
	} {
		t.Run(damage, func(t *testing.T) {
			l.on(t, "cp1", strings.Fields(damage)...)
			begun := time.Now()
			expect(near, pod, "hello from pod "+far)
			expect(near, service, "hello from pod")
			eventually(t, 15*time.Second, func() error {
				left := strings.Fields(l.on(t, "cp1", "sh", "-c", "ip -6 route show dev flannel-v6.1 | grep -c via; ip -6 neighbour show dev flannel-v6.1 nud permanent | wc -l; nft list tables | grep -c 'flannel-ipv6\\|ip6 kube-proxy'"))
				if got := strings.Join(left, " "); got != "1 1 2" {
					return fmt.Errorf("routes, neighbours and tables are %s, want 1 1 2", got)
				}
				return nil
			})
			expect(near, "http://[2001:2::c612:1]", "connection refused")
			t.Logf("whole again after %v", time.Since(begun).Round(time.Second/10))
		})
	}
	t.Run("a machine loses its address", func(t *testing.T) {
		holds := func(node string) bool { return l.on(t, node, "ip", "-o", "address", "show", "to", "2001:2::a0") != "" }
		holder, other := "w1", "cp1"
		if holds(other) {
			holder, other = other, holder
		}
		l.on(t, holder, "ip", "-6", "address", "flush", "dev", "eth0", "scope", "global")
		l.awaitCause(t, "family-missing "+holder)
		eventually(t, 30*time.Second, func() error {
			if !holds(other) {
				return errors.New("the node that has IPv6 does not hold the addresses of Services")
			}
			return nil
		})
	})
}

// balancesBothFamilies: a Service has an address of each, at which a client that is no node reaches pods of both nodes, with
// either traffic policy. Pods with a hostPort of the same number get none of that.
func (l *lab) balancesBothFamilies(t *testing.T) {
	for _, node := range []string{"cp1", "w1"} {
		l.kubectl(t, "run", "--namespace=kube-system", "port-"+node, "--image=hello:1", "--override-type=strategic",
			"--annotations=kubernetes.io/ingress-bandwidth=100M", "--annotations=kubernetes.io/egress-bandwidth=200M", // for podLinksComeBack
			fmt.Sprintf(`--overrides={"spec":{"nodeName":%[1]q,"containers":[{"name":"port-%[1]s","ports":[{"containerPort":8080,"hostPort":81}]}]}}`, node))
	}
	l.kubectl(t, "expose", "deployment", "hello", "--name=both", "--type=LoadBalancer", "--port=81", "--target-port=8080", `--overrides={"spec":{"ipFamilyPolicy":"RequireDualStack"}}`)
	l.kubectl(t, "wait", "--namespace=kube-system", "--for=condition=Ready", "pod/port-cp1", "pod/port-w1", "--timeout=30s")
	l.kubectl(t, "wait", "--for=jsonpath={.status.loadBalancer.ingress[1].ip}=2001:2::a0", "service/both", "--timeout=30s")
	for _, policy := range []string{"Cluster", "Local"} {
		l.kubectl(t, "patch", "service", "both", "-p", `{"spec":{"externalTrafficPolicy":"`+policy+`"}}`)
		for _, url := range []string{"http://198.18.0.200:81", "http://[2001:2::a0]:81"} {
			eventually(t, 20*time.Second, func() error {
				if tables := l.on(t, "w1", "nft", "list", "tables"); policy == "Local" && strings.Count(tables, "kuorum-local") != 2 {
					return fmt.Errorf("there are no routes for both families:\n%s", tables)
				}
				said := l.onSwitch(t, "sh", "-c", `curl -sS --noproxy "*" --max-time 1 --fail-early -H "Connection: close" "$0/?[1-30]" || true`, url)
				near, _ := l.helloOn(t, "cp1")
				far, _ := l.helloOn(t, "w1")
				if strings.Count(said, "hello from pod hello") != 30 || !strings.Contains(said, near) || !strings.Contains(said, far) {
					return fmt.Errorf("with the policy %s, %s says\n%s", policy, url, said)
				}
				return nil
			})
		}
	}
}

// podLinksComeBack: both ends of each are as the CNI plugins had made them, and a connection goes on.
func (l *lab) podLinksComeBack(t *testing.T) {
	const view = `show='ip -brief address | grep -v ^lo; ip -oneline link | cut -d" " -f2-5,12-; ip route; ip -6 route; tc qdisc | cut -d" " -f2,5,9-'
{ sh -c "$show" | grep -e veth -e '^tbf bwp'; for pod in /var/run/netns/*; do nsenter --net=$pod sh -c "$show"; done
grep . /proc/sys/net/ipv6/conf/veth*/accept_ra /proc/sys/net/ipv4/conf/veth*/route_localnet; } | sed 's/@if[0-9]*//' | tr -s ' ' | sort`
	_, address := l.helloOn(t, "w1")
	unharmed := l.podNetwork(t, "cp1").keep(t, l.kubectl(t, "get", "--namespace=kube-system", "pod/port-w1", "-o", "jsonpath={.status.podIP}")+":8080")
	before := l.on(t, "w1", "sh", "-c", view)
	if !strings.Contains(before, "rate 100Mbit") || !strings.Contains(before, "route_localnet:1") {
		t.Fatalf("no link has a limit and a hostPort:\n%s", before)
	}
	l.on(t, "w1", "sh", "-ec", "for link in $(ls /sys/class/net | grep ^veth); do ip link delete $link; done")
	begun := time.Now()
	eventually(t, 15*time.Second, func() error {
		if diff := cmp.Diff(before, l.tryOn(t, "w1", "sh", "-c", view).out); diff != "" {
			return fmt.Errorf("the links (-before +now):\n%s", diff)
		}
		return nil
	})
	t.Logf("whole again after %v", time.Since(begun).Round(time.Second/10))
	unharmed(t)
	if got := l.on(t, "cp1", "curl", "-sS", "--max-time", "5", "http://["+address+"]:8080"); !strings.HasPrefix(got, "hello from pod") {
		t.Errorf("by IPv6 a pod says %q", got)
	}
}

// hostPortsComeBack: those of the worker's pod of balancesBothFamilies, in both families and once each. They go with it.
func (l *lab) hostPortsComeBack(t *testing.T) {
	const list = "nft list table ip cni_hostport; nft list table ip6 cni_hostport"
	rules := l.on(t, "w1", "sh", "-ec", list)
	for _, damage := range []string{"nft delete table ip cni_hostport; delete table ip6 cni_hostport", "nft flush table ip6 cni_hostport"} {
		l.on(t, "w1", strings.Fields(damage)...)
		begun := time.Now()
		eventually(t, 15*time.Second, func() error {
			if now := l.tryOn(t, "w1", "sh", "-ec", list); now.out != rules {
				return fmt.Errorf("after %q the rules are\n%s%s\nand were\n%s", damage, now.out, now.talk, rules)
			}
			return nil
		})
		t.Logf("whole again after %v", time.Since(begun).Round(time.Second/10))
		for _, url := range []string{"http://198.18.0.101:81", "http://[2001:2::c612:65]:81"} {
			if got := l.on(t, "cp1", "curl", "-sS", "--max-time", "5", url); !strings.HasPrefix(got, "hello from pod") {
				t.Errorf("after %q, %s says %q", damage, url, got)
			}
		}
	}
	l.kubectl(t, "delete", "--namespace=kube-system", "pod/port-w1", "--timeout=60s")
	eventually(t, 15*time.Second, func() error {
		if now := l.on(t, "w1", "sh", "-ec", list); strings.Contains(now, "dport 81") {
			return fmt.Errorf("the pod has ended, and the rules are\n%s", now)
		}
		return nil
	})
}

// helloOn is a pod of the application on a node, and its second address.
func (l *lab) helloOn(t *testing.T, node string) (name, address string) {
	t.Helper()
	pod := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName="+node,
		"-o", "jsonpath={.items[0].metadata.name} {.items[0].status.podIPs[1].ip}"))
	if len(pod) != 2 {
		t.Fatalf("the pod on %s is %q", node, pod)
	}
	return pod[0], pod[1]
}
