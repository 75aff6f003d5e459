package cluster

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

const (
	podPrefixPath = "spec.network.podPrefix"
	// maxPodPrefix leaves 13 addresses for pods.
	maxPodPrefix = 28
	// maxPodBits is how many bits kube-controller-manager can cut out of the
	// pods' range: it keeps a bit map of all nodes' ranges in memory.
	maxPodBits = 16
	// ipv6PodPrefix is the size of each node's part of the pods' range of IPv6, Kubernetes' own default.
	ipv6PodPrefix = 64
	// notForPods are the first and last address of a node's range and the
	// plugin's own.
	notForPods = 3

	loadBalancersPath   = "spec.network.loadBalancers"
	defaultBalancerVRRP = 52 // next to that of the API's virtual IP
	// maxPool bounds how long a node takes to have all addresses of Services.
	maxPool = 256
)

// Network holds the three address ranges of a cluster and how pods of
// different machines reach each other.
type Network struct {
	// Nodes is the machines' own network. In the lab it exists only between
	// the lab's namespaces, never on the host.
	Nodes string `json:"nodes,omitempty"`
	// Pods is cut into one range of PodPrefix bits for each node.
	Pods      string `json:"pods,omitempty"`
	PodPrefix int    `json:"podPrefix,omitempty"`
	Services  string `json:"services,omitempty"`
	// Backend is "vxlan" (default), "host-gw" (one L2 network only), "wireguard" (what pods of
	// different nodes send each other is encrypted), or "none": see Spec.ConnectsPods.
	Backend string `json:"backend,omitempty"`
	// MTU of the machines' links, in bytes; pods get what the backend leaves.
	MTU int `json:"mtu,omitempty"`
	// ConnectTimeout is how long an endpoint of a Service has to answer a new connection of TCP, in whole
	// seconds. The SYN that the client repeats after that may be led to another one (ADR 0063).
	ConnectTimeout Duration `json:"connectTimeout,omitempty"`

	// IPv6 has the ranges of a second address for each node, pod and Service. Without them the
	// cluster is IPv4 only.
	IPv6 IPv6 `json:"ipv6,omitzero"`

	LoadBalancers LoadBalancers `json:"loadBalancers,omitzero"`
}

// IPv6 are the ranges of a cluster with both families (ADR 0040).
type IPv6 struct {
	// Nodes is where each machine of Kubernetes has its own address. Nobody lists those: a
	// node finds its own, and the lab gives one.
	Nodes    string `json:"nodes,omitempty"`
	Pods     string `json:"pods,omitempty"`
	Services string `json:"services,omitempty"`
}

// ConnectsPods see Spec.ConnectsPods.
func (n Network) ConnectsPods() bool { return n.Backend != backendNone }

// IPv6Beside is the address on whose link the node at that address must have its own of IPv6: flannel takes both of one link, and
// virtual addresses are held there. vip is the API's of IPv6, or zero. It is empty where any link will do.
func (n Network) IPv6Beside(address string, vip netip.Addr) string {
	if n.ConnectsPods() || vip.IsValid() || slices.ContainsFunc(n.LoadBalancers.Pool(), netip.Addr.Is6) {
		return address
	}
	return ""
}

// DualStack tells whether pods and Services have addresses of both families.
func (n Network) DualStack() bool { return n.IPv6 != IPv6{} }

// PodRanges and ServiceRanges are as Kubernetes' programs take them: that of IPv4 comes first.
func (n Network) PodRanges() string { return strings.TrimSuffix(n.Pods+","+n.IPv6.Pods, ",") }

// ServiceRanges see PodRanges.
func (n Network) ServiceRanges() string {
	return strings.TrimSuffix(n.Services+","+n.IPv6.Services, ",")
}

// LoadBalancers are the addresses that Services of type LoadBalancer get (ADR 0038).
type LoadBalancers struct {
	// Addresses in Network.Nodes that no machine has, and maybe some in Network.IPv6.Nodes, each alone or as FIRST-LAST.
	// Without any, Services of that type get none.
	Addresses []string `json:"addresses,omitempty"`
	// ID tells virtual routers on one network apart, 1 to 255; the API's virtual IP
	// has another.
	ID int `json:"id,omitempty"`
}

// Pool is all of the addresses, in their order in the file.
func (l LoadBalancers) Pool() []netip.Addr {
	var all []netip.Addr
	for _, text := range l.Addresses {
		s, _ := readSpan(text) // Validate tells
		all = s.appendTo(all)
	}
	return all
}

// ipRange is one of the ranges of a cluster.
type ipRange struct {
	path, text   string
	widest, most int // bounds of the prefix length
	six          bool
	prefix       netip.Prefix
}

// special is a range that no part of a cluster may overlap.
type special struct {
	prefix netip.Prefix
	why    string
}

func specials() []special {
	return []special{
		{netip.PrefixFrom(netip.AddrFrom4([4]byte{}), 8), "which no machine can have"},
		{netip.PrefixFrom(netip.AddrFrom4([4]byte{127}), 8), "which never leaves a machine"},
		{linkLocal(), "the link-local range, where the DNS of each node is"},
		{netip.PrefixFrom(netip.AddrFrom4([4]byte{224}), 3), "which is multicast or reserved"},
	}
}

func linkLocal() netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{169, 254}), 16)
}

func (v *validator) network() {
	n := v.spec.Spec.Network
	ranges := []*ipRange{
		{path: "spec.network.nodes", text: n.Nodes, widest: 8, most: 29},
		{path: "spec.network.pods", text: n.Pods, widest: 8, most: maxPodPrefix - 1},
		// kube-apiserver refuses a services' range wider than /12.
		{path: "spec.network.services", text: n.Services, widest: 12, most: 24},
	}
	v.apart(ranges)
	if pods := ranges[1].prefix; pods.IsValid() {
		v.podPrefix(pods)
	}
	v.oneOf("spec.network.backend", n.Backend, BackendVXLAN, BackendHostGW, BackendWireGuard, backendNone)
	v.between("spec.network.mtu", n.MTU, 1280, 9000)
	v.seconds("spec.network.connectTimeout", n.ConnectTimeout, time.Second, 2*time.Minute) // the kernel's own
	v.loadBalancers()
	if n.DualStack() {
		v.ipv6(n)
	}
	for _, member := range v.spec.Spec.foreignEtcd() {
		v.outside(member.path, member.address.String())
	}
}

// ipv6 checks the second ranges. A part of pods with 2^64 addresses is large enough for any node.
func (v *validator) ipv6(n Network) {
	const path = "spec.network.ipv6"
	pods := &ipRange{path: path + ".pods", text: n.IPv6.Pods, widest: ipv6PodPrefix - maxPodBits, most: ipv6PodPrefix - 1, six: true}
	v.apart([]*ipRange{
		{path: path + ".nodes", text: n.IPv6.Nodes, widest: 16, most: 96, six: true}, // the lab numbers machines in the last 32 bits
		pods,
		// kube-apiserver refuses a services' range wider than /108.
		{path: path + ".services", text: n.IPv6.Services, widest: 108, most: 120, six: true},
	})
	if pods.prefix.IsValid() {
		v.parts([]string{pods.path}, pods.prefix, ipv6PodPrefix)
	}
	// No link with less than 1280 has IPv6, and these take a part of the machines' when they are carried by that.
	headers := map[string]int{BackendVXLAN: 70, BackendWireGuard: 80}[n.Backend]
	if least := 1280 + headers; n.MTU < least {
		v.clash([]string{"spec.network.mtu", path}, "%d leaves pods less than IPv6 needs: use at least %d, or the backend host-gw", n.MTU, least)
	}
}

// parts checks that each node gets one of the pods' range.
func (v *validator) parts(paths []string, pods netip.Prefix, prefix int) {
	if parts, nodes := 1<<(prefix-pods.Bits()), len(v.spec.KubernetesNodes()); parts < nodes {
		v.clash(paths, "%s has %d ranges of /%d, too few for %d nodes", pods, parts, prefix, nodes)
	}
}

// apart checks ranges of one family, each on its own and that none overlaps another.
func (v *validator) apart(ranges []*ipRange) {
	for i, r := range ranges {
		if !v.ipRange(r) {
			continue
		}
		for _, other := range ranges[:i] {
			if other.prefix.IsValid() && r.prefix.Overlaps(other.prefix) {
				v.clash([]string{r.path, other.path}, "%s overlaps %s, which is %s", r.prefix, other.prefix, other.path)
			}
		}
	}
}

// outside checks that a host of somebody else's, if it is an address, is not one that nodes take for a pod's or a Service's.
func (v *validator) outside(path, host string) {
	a, _ := netip.ParseAddr(host) // the zero Addr is in no range
	n := v.spec.Spec.Network
	for _, r := range []struct{ name, text string }{{"pods", n.Pods}, {"services", n.Services}, {"ipv6.pods", n.IPv6.Pods}, {"ipv6.services", n.IPv6.Services}} {
		if p, err := netip.ParsePrefix(r.text); err == nil && p.Contains(a.Unmap()) {
			v.clash([]string{path, "spec.network." + r.name}, "%s is in %s, which is spec.network.%s: nodes would not reach it; use another range there", a, p, r.name)
		}
	}
}

// ipRange checks r on its own, and sets its prefix when that is usable.
func (v *validator) ipRange(r *ipRange) bool {
	read := ipv4Range
	if r.six {
		read = ipv6Range
	}
	p, wrong := read(r.text)
	if wrong != "" {
		v.refuse(r.path, "%s", wrong)
		return false
	}
	if p.Bits() < r.widest || p.Bits() > r.most {
		v.refuse(r.path, "%s is not possible: use a range between /%d and /%d", p, r.widest, r.most)
		return false
	}
	for _, s := range specials() {
		if p.Overlaps(s.prefix) {
			v.refuse(r.path, "%s overlaps %s, %s", p, s.prefix, s.why)
			return false
		}
	}
	r.prefix = p
	return true
}

// podPrefix checks that the pods' range has a large enough part for each node.
func (v *validator) podPrefix(pods netip.Prefix) {
	s := v.spec.Spec
	prefix := s.Network.PodPrefix
	paths := []string{podPrefixPath, "spec.network.pods"}
	least, most := pods.Bits()+1, min(pods.Bits()+maxPodBits, maxPodPrefix)
	if prefix < least || prefix > most {
		v.clash(paths, "%d is not between %d and %d, which is what %s can be cut into", prefix, least, most, pods)
		return
	}
	v.parts(paths, pods, prefix)
	room := 1<<(32-prefix) - notForPods
	if s.Kubernetes.MaxPods > room {
		v.clash([]string{podPrefixPath, "spec.kubernetes.maxPods", "spec.network.pods"},
			"a range of /%d has addresses for %d pods, but maxPods is %d", prefix, room, s.Kubernetes.MaxPods)
	}
}

// loadBalancers checks the addresses of Services: they must be nobody's own, in the one
// network in which a node can take them from another.
func (v *validator) loadBalancers() {
	const path, idPath = loadBalancersPath + ".addresses", loadBalancersPath + ".id"
	l, e := v.spec.Spec.Network.LoadBalancers, v.spec.Spec.Endpoint
	if len(l.Addresses) == 0 {
		if l.ID != 0 {
			v.clash([]string{idPath, path}, "there are no addresses for which it would be")
		}
		return
	}
	v.between(idPath, l.ID, 1, 255)
	if e.HasVIP() && l.ID == e.VIP.ID {
		v.clash([]string{idPath, endpointPath + ".vip.id"}, "%d is that of the API's virtual IP: use another", l.ID)
	}
	network, wrong := ipv4Range(v.spec.Spec.Network.Nodes)
	if wrong != "" {
		return // said of the network
	}
	spans := make([]span, len(l.Addresses))
	for i, text := range l.Addresses {
		at := item(path, i)
		if spans[i], wrong = readSpan(text); wrong != "" {
			v.refuse(at, "%s", wrong)
			continue
		}
		for j, other := range spans[:i] {
			if other.first.IsValid() && spans[i].overlaps(other) {
				v.refuse(at, "%s overlaps %s", quote(text), item(path, j))
			}
		}
		v.free(at, spans[i], network)
	}
	switch pool := l.Pool(); {
	case len(pool) > maxPool:
		v.refuse(path, "these are too many addresses: use at most %d", maxPool)
	case len(pool) > 0 && !slices.ContainsFunc(pool, netip.Addr.Is4):
		v.refuse(path, "all are of IPv6: add one of IPv4, by which nodes agree on who holds them")
	}
}

// free checks that nobody has an address of s.
func (v *validator) free(path string, s span, network netip.Prefix) {
	for _, a := range append([]netip.Addr{s.first, s.last}, s.appendTo(nil)...) {
		if a.Is6() {
			if !v.freeIPv6(path, a) {
				return
			}
		} else if wrong := notForNode(a, network); wrong != "" {
			v.clash([]string{path, "spec.network.nodes"}, "%s %s", a, wrong)
			return
		}
	}
	for i, n := range v.spec.Spec.Nodes {
		if a, err := netip.ParseAddr(n.Address); err == nil && s.contains(a) {
			v.clash([]string{path, item(nodesPath, i) + ".address"}, "%s is the address of %s: Services get those that are nobody's own", a, n.Name)
		}
	}
	v.spares(path, s, v.spec.Spec.foreignEtcd()) // a name server may be a Service
	if a, err := netip.ParseAddr(v.spec.EndpointHost()); err == nil && s.contains(a) {
		v.clash([]string{path, endpointPath + ".address"}, "%s is the address of the API", a)
	}
	if a := v.spec.VIPv6(); s.contains(a) {
		v.clash([]string{path, endpointPath + ".vip.ipv6"}, "%s is the address of the API", a)
	}
}

// ipv4Range reads a range; otherwise it says what is wrong with the text.
func ipv4Range(text string) (netip.Prefix, string) {
	if isFamily(text, netip.Addr.Is6) {
		return netip.Prefix{}, quote(text) + " is IPv6: use an IPv4 range here, and spec.network.ipv6 for a second one"
	}
	if strings.Count(text, "/") > 1 && strings.Contains(text, ",") { // as kubeadm has it
		return netip.Prefix{}, quote(text) + " is more than one range: use one of IPv4 here, and spec.network.ipv6 for a second one"
	}
	return anyRange(text, "10.244.0.0/16", 24)
}

// ipv6Range reads a range that machines may have; otherwise it says what is wrong with the text.
func ipv6Range(text string) (netip.Prefix, string) {
	if text == "" {
		return netip.Prefix{}, "missing: pods and Services both need a second range, or none does"
	}
	if isFamily(text, netip.Addr.Is4) {
		return netip.Prefix{}, quote(text) + " is IPv4: use an IPv6 range here"
	}
	p, wrong := anyRange(text, "fd00:10::/56", 64)
	if a := p.Addr(); wrong == "" && !netip.MustParsePrefix("fc00::/7").Contains(a) && !netip.MustParsePrefix("2000::/3").Contains(a) {
		return p, fmt.Sprintf("%s is not for machines: use a part of fc00::/7 or 2000::/3", p)
	}
	return p, wrong
}

// isFamily tells whether text is an address or a range of a family.
func isFamily(text string, family func(netip.Addr) bool) bool {
	one, _ := netip.ParseAddr(text) // The zero Addr is neither IPv4 nor IPv6.
	p, _ := netip.ParsePrefix(text)
	return family(one) || family(p.Addr())
}

// anyRange reads a range of either family, of which example is one, and bits the usual length.
func anyRange(text, example string, bits int) (netip.Prefix, string) {
	p, err := netip.ParsePrefix(text)
	one, _ := netip.ParseAddr(text)
	switch {
	case one.IsValid():
		return netip.Prefix{}, fmt.Sprintf("%s is one address: a range such as %s/%d is needed", quote(text), one, bits)
	case err != nil:
		return netip.Prefix{}, quote(text) + " is not a range such as " + example
	case p != p.Masked():
		return netip.Prefix{}, fmt.Sprintf("%s is an address inside a range, did you mean %q?", quote(text), p.Masked())
	}
	return p, ""
}

// ipv4Addr reads an address; otherwise it says what is wrong with the text.
func ipv4Addr(text string) (netip.Addr, string) {
	a, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Addr{}, quote(text) + " is not an IPv4 address such as 192.0.2.1"
	}
	if !a.Is4() {
		return netip.Addr{}, quote(text) + " is IPv6, which is not supported yet: use an IPv4 address"
	}
	return a, ""
}
