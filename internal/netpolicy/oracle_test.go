package netpolicy

import (
	"encoding/json"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// cluster is a World as the API has it, for an oracle that is written after its documentation and knows
// nothing of how rules are made.
type cluster struct {
	policies   []networkingv1.NetworkPolicy
	pods       []Pod
	namespaces map[string]map[string]string
	balancer   Balancer
}

// packet begins a connection.
type packet struct {
	from, to netip.Addr
	protocol string // as in the API, or ICMP
	port     int
	led      bool // to the balancer, from the Service kubernetes
}

// world is how the API server tells it.
func (c cluster) world(t testing.TB) World {
	t.Helper()
	text, err := json.Marshal(c.policies)
	if err != nil {
		t.Fatal(err)
	}
	w := World{Pods: c.pods, Namespaces: c.namespaces, VXLAN: 8472, Balancer: c.balancer}
	if err := json.Unmarshal(text, &w.Policies); err != nil {
		t.Fatal(err)
	}
	return w
}

func (c cluster) pod(address netip.Addr) *Pod {
	i := slices.IndexFunc(c.pods, func(p Pod) bool { return p.Address == address })
	if i < 0 {
		return nil
	}
	return &c.pods[i]
}

// allows is whether the policies of both ends let a packet through, of those ends that are on this machine.
func (c cluster) allows(p packet) bool {
	if p.led {
		return slices.ContainsFunc(c.balancer.Servers, func(s netip.AddrPort) bool {
			return c.allows(packet{from: p.from, to: s.Addr(), protocol: "TCP", port: int(s.Port())})
		})
	}
	from, to := c.pod(p.from), c.pod(p.to)
	if from != nil && from == to {
		return true
	}
	return (from == nil || !from.Here || c.egress(from, p)) && (to == nil || !to.Here || c.ingress(to, p))
}

func (c cluster) egress(pod *Pod, p packet) bool {
	isolated := false
	for _, policy := range c.policies {
		if !selects(policy, pod, networkingv1.PolicyTypeEgress) {
			continue
		}
		isolated = true
		for _, rule := range policy.Spec.Egress {
			if c.anyPeer(policy.Namespace, rule.To, p.to) && c.anyPort(rule.Ports, p) {
				return true
			}
		}
	}
	return !isolated
}

func (c cluster) ingress(pod *Pod, p packet) bool {
	isolated := false
	for _, policy := range c.policies {
		if !selects(policy, pod, networkingv1.PolicyTypeIngress) {
			continue
		}
		isolated = true
		for _, rule := range policy.Spec.Ingress {
			if c.anyPeer(policy.Namespace, rule.From, p.from) && c.anyPort(rule.Ports, p) {
				return true
			}
		}
	}
	return !isolated
}

func selects(policy networkingv1.NetworkPolicy, pod *Pod, direction networkingv1.PolicyType) bool {
	return policy.Namespace == pod.Namespace && slices.Contains(policy.Spec.PolicyTypes, direction) && means(&policy.Spec.PodSelector, pod.Labels)
}

func means(selector *metav1.LabelSelector, of map[string]string) bool {
	s, err := metav1.LabelSelectorAsSelector(selector)
	if err != nil {
		panic(err)
	}
	return s.Matches(labels.Set(of))
}

func (c cluster) anyPeer(namespace string, peers []networkingv1.NetworkPolicyPeer, address netip.Addr) bool {
	return len(peers) == 0 || slices.ContainsFunc(peers, func(peer networkingv1.NetworkPolicyPeer) bool {
		if peer.IPBlock != nil {
			within := func(cidr string) bool { return netip.MustParsePrefix(cidr).Contains(address) }
			return within(peer.IPBlock.CIDR) && !slices.ContainsFunc(peer.IPBlock.Except, within)
		}
		pod := c.pod(address)
		switch {
		case pod == nil:
			return false
		case peer.NamespaceSelector == nil:
			return pod.Namespace == namespace && means(peer.PodSelector, pod.Labels)
		case peer.PodSelector == nil:
			return means(peer.NamespaceSelector, c.namespaces[pod.Namespace])
		}
		return means(peer.NamespaceSelector, c.namespaces[pod.Namespace]) && means(peer.PodSelector, pod.Labels)
	})
}

func (c cluster) anyPort(ports []networkingv1.NetworkPolicyPort, p packet) bool {
	return len(ports) == 0 || slices.ContainsFunc(ports, func(port networkingv1.NetworkPolicyPort) bool {
		protocol := corev1.ProtocolTCP
		if port.Protocol != nil {
			protocol = *port.Protocol
		}
		switch {
		case string(protocol) != p.protocol:
			return false
		case port.Port == nil:
			return true
		case port.Port.Type == intstr.String:
			pod := c.pod(p.to)
			return pod != nil && slices.Contains(pod.Ports, NamedPort{port.Port.StrVal, p.protocol, p.port})
		case port.EndPort != nil:
			return int(port.Port.IntVal) <= p.port && p.port <= int(*port.EndPort)
		}
		return int(port.Port.IntVal) == p.port
	})
}

// dice makes clusters of few words, so that much is meant by several selectors, and by none. The label
// "all" is there because our own names say that too.
type dice struct {
	*rand.Rand
	family Family
}

// at is a range of IPv4, or what stands for it in the dice's own family.
func (d dice) at(text string) string {
	p := netip.MustParsePrefix(text)
	switch {
	case d.family != IPv6 || p.Bits() == 0 && p.Addr().Is6():
		return text
	case p.Bits() == 0:
		return "::/0"
	case p.Addr().Is6():
		return "10.0.0.0/8"
	}
	bytes, last := netip.MustParseAddr("fd00::").As16(), p.Addr().As4()
	copy(bytes[12:], last[:])
	return netip.PrefixFrom(netip.AddrFrom16(bytes), p.Bits()+96).String()
}

func (d dice) address(text string) netip.Addr {
	return netip.MustParsePrefix(d.at(text + "/32")).Addr()
}

func oneOf[T any](d dice, from ...T) T { return from[d.IntN(len(from))] }

// some returns up to most things.
func some[T any](d dice, most int, thing func() T) (things []T) {
	for range d.IntN(most + 1) {
		things = append(things, thing())
	}
	return things
}

func (d dice) cluster() cluster {
	c := cluster{namespaces: map[string]map[string]string{"shop": d.labels(), "blog": d.labels(), "kube-system": d.labels()}}
	for i := range d.IntN(12) {
		c.pods = append(c.pods, Pod{
			Namespace: d.namespace(), Name: "pod-" + strconv.Itoa(i), Labels: d.labels(), Here: d.IntN(3) > 0,
			Address: d.address("10.0.0." + strconv.Itoa(i+1)),
			Ports:   some(d, 3, func() NamedPort { return NamedPort{d.portName(), d.protocol(), d.port()} }),
		})
	}
	for i := range d.IntN(12) {
		rules := some(d, 2, d.rule)
		p := networkingv1.NetworkPolicy{Namespace: d.namespace(), Name: "policy-" + strconv.Itoa(i)}
		p.Spec = networkingv1.NetworkPolicySpec{
			PodSelector: d.selector(), Egress: rules,
			PolicyTypes: oneOf(d, []networkingv1.PolicyType{"Ingress"}, []networkingv1.PolicyType{"Egress"}, []networkingv1.PolicyType{"Ingress", "Egress"}),
		}
		for _, r := range some(d, 2, d.rule) {
			p.Spec.Ingress = append(p.Spec.Ingress, networkingv1.NetworkPolicyIngressRule{From: r.To, Ports: r.Ports})
		}
		c.policies = append(c.policies, p)
	}
	c.balancer = Balancer{d.machine(), append(some(d, 2, d.machine), d.machine())}
	return c
}

// machine is a port of what is no pod.
func (d dice) machine() netip.AddrPort {
	return netip.AddrPortFrom(d.address(oneOf(d, "10.0.0.14", "10.0.0.200", "203.0.113.1")), uint16(d.port()))
}

func (d dice) namespace() string { return oneOf(d, "shop", "shop", "blog", "kube-system") }
func (d dice) portName() string  { return oneOf(d, "web", "dns") }
func (d dice) protocol() string  { return oneOf(d, "TCP", "TCP", "UDP", "SCTP") }
func (d dice) port() int         { return 80 + d.IntN(5) }

func (d dice) labels() map[string]string {
	labels := map[string]string{}
	for range d.IntN(3) {
		labels[oneOf(d, "app", "all")] = oneOf(d, "a", "b", "c")
	}
	return labels
}

func (d dice) selector() (s metav1.LabelSelector) {
	if d.IntN(2) == 0 {
		s.MatchLabels = d.labels()
	}
	if d.IntN(2) == 0 {
		return s
	}
	s.MatchExpressions = some(d, 2, func() metav1.LabelSelectorRequirement {
		e := metav1.LabelSelectorRequirement{Key: oneOf(d, "app", "all")}
		e.Operator = oneOf[metav1.LabelSelectorOperator](d, "In", "NotIn", "Exists", "DoesNotExist")
		if e.Operator == metav1.LabelSelectorOpIn || e.Operator == metav1.LabelSelectorOpNotIn {
			e.Values = append(some(d, 2, func() string { return oneOf(d, "a", "b") }), "c")
		}
		return e
	})
	return s
}

func (d dice) rule() networkingv1.NetworkPolicyEgressRule {
	r := networkingv1.NetworkPolicyEgressRule{To: some(d, 1, d.peer), Ports: some(d, 1, d.ports)}
	if d.IntN(4) > 0 { // to everybody, or everything, is less to get wrong
		r.To, r.Ports = append(r.To, d.peer()), append(r.Ports, d.ports())
	}
	return r
}

func (d dice) peer() (p networkingv1.NetworkPolicyPeer) {
	pods, namespaces := d.selector(), d.selector()
	switch d.IntN(4) {
	case 0:
		p.PodSelector = &pods
	case 1:
		p.NamespaceSelector = &namespaces
	case 2:
		p.PodSelector, p.NamespaceSelector = &pods, &namespaces
	default:
		cidr := oneOf(d, "0.0.0.0/0", "10.0.0.0/24", "10.0.0.9/29", "10.0.0.2/32", "fd00::/64")
		p.IPBlock = &networkingv1.IPBlock{CIDR: d.at(cidr)}
		if cidr == "0.0.0.0/0" || cidr == "10.0.0.0/24" {
			p.IPBlock.Except = some(d, 2, func() string { return d.at(oneOf(d, "10.0.0.0/30", "10.0.0.2/32", "10.0.0.4/30")) })
		}
	}
	return p
}

func (d dice) ports() (p networkingv1.NetworkPolicyPort) {
	if d.IntN(3) > 0 {
		protocol := corev1.Protocol(d.protocol())
		p.Protocol = &protocol
	}
	first := d.port()
	number, name, end := intstr.FromInt(first), intstr.FromString(d.portName()), int32(first+d.IntN(3))
	switch d.IntN(4) {
	case 0:
		p.Port = &number
	case 1:
		p.Port = &name
	case 2:
		p.Port, p.EndPort = &number, &end
	}
	return p
}

// packet is between pods mostly. The others are a machine of the site and one far away.
func (d dice) packet(c cluster) packet {
	end := func() netip.Addr {
		if len(c.pods) > 0 && d.IntN(5) > 0 {
			return oneOf(d, c.pods...).Address
		}
		return d.address(oneOf(d, "10.0.0.200", "203.0.113.1"))
	}
	p := packet{from: end(), to: end(), protocol: oneOf(d, "TCP", "TCP", "UDP", "SCTP", "ICMP")}
	if p.protocol != "ICMP" {
		p.port = d.port()
	}
	return p
}
