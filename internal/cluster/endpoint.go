package cluster

import (
	"cmp"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"time"
)

// EndpointType says how those who are no node of the cluster find its API.
type EndpointType string

// The types. The nodes themselves use a balancer of their own in every case.
const (
	// EndpointVIP is an address that one of the servers holds, another one if
	// that fails: VRRP, for machines on one L2 network.
	EndpointVIP EndpointType = "vip"
	// EndpointLocal is none: every server answers at its own address.
	EndpointLocal EndpointType = "local"
	// EndpointHAProxy is an address that one of the nodes with the role balancer holds,
	// on which HAProxy leads to the servers: keepalived, on one L2 network (ADR 0032).
	EndpointHAProxy EndpointType = "haproxy"
	// EndpointAddress is a balancer or a name that somebody else runs.
	EndpointAddress EndpointType = "address"
)

// Endpoint is the one address of the API that stays.
type Endpoint struct {
	Type EndpointType `json:"type,omitempty"`
	// Address is the virtual IP, in Network.Nodes and no node's; or the other's
	// balancer, an IP address or a name. Without a port it is the API's, 6443.
	Address string    `json:"address,omitempty"`
	VIP     VirtualIP `json:"vip,omitzero"`
}

// VirtualIP are the settings of VRRP (RFC 9568), the same on all who may hold it.
type VirtualIP struct {
	// ID tells virtual routers on one network apart, 1 to 255.
	ID int `json:"id,omitempty"`
	// Interval between the holder's advertisements, in steps of 10 ms. After
	// three that did not come, and up to one more, another server takes over.
	Interval Duration `json:"interval,omitempty"`
	// Multicast has advertisements sent to 224.0.0.18, and not to each of the others.
	Multicast bool `json:"multicast,omitempty"`
	// IPv6 is a second virtual IP, in Network.IPv6.Nodes. Who holds Endpoint.Address holds it too (ADR 0073).
	IPv6 string `json:"ipv6,omitempty"`
}

const (
	defaultVRRPID       = 51 // as the guides' examples have it
	defaultVRRPInterval = 100 * time.Millisecond
	minVRRPInterval     = 10 * time.Millisecond
	maxVRRPInterval     = 40 * time.Second
	vrrpTick            = 10 * time.Millisecond
	endpointPath        = "spec.endpoint"
)

// maxBalancers each have a priority of their own.
const maxBalancers = 16

// HasVIP tells whether some nodes hold a virtual IP in turns.
func (e Endpoint) HasVIP() bool { return e.Type == EndpointVIP || e.Type == EndpointHAProxy }

// ServersHoldVIP tells whether servers hold a virtual IP.
func (s *Spec) ServersHoldVIP() bool { return s.Spec.Endpoint.Type == EndpointVIP }

// VIPHolders are the nodes that hold the virtual IP in turns, in order.
func (s *Spec) VIPHolders() []Node {
	switch s.Spec.Endpoint.Type {
	case EndpointVIP:
		return s.Servers()
	case EndpointHAProxy:
		return s.Balancers()
	case EndpointLocal, EndpointAddress:
	}
	return nil
}

// VIPv6 is the second virtual IP; zero where there is none.
func (s *Spec) VIPv6() netip.Addr {
	address, _ := netip.ParseAddr(s.Spec.Endpoint.VIP.IPv6)
	return address
}

// VIPs are the virtual IPs, that of IPv4 first; none where nodes hold none.
func (s *Spec) VIPs() []netip.Addr {
	if !s.Spec.Endpoint.HasVIP() {
		return nil
	}
	first, _ := netip.ParseAddr(s.Spec.Endpoint.Address)
	return slices.DeleteFunc([]netip.Addr{first, s.VIPv6()}, func(a netip.Addr) bool { return !a.IsValid() })
}

// HoldsVIPv6 tells whether there is a second virtual IP, and that node is among its holders.
func (s *Spec) HoldsVIPv6(name string) bool {
	return s.VIPv6().IsValid() && slices.ContainsFunc(s.VIPHolders(), func(n Node) bool { return n.Name == name })
}

// NeedsIPv6 tells whether a node's machine is to have an address of its own in Network.IPv6.Nodes.
func (s *Spec) NeedsIPv6(n Node) bool {
	return n.Role.RunsPods() && s.Spec.Network.DualStack() || s.HoldsVIPv6(n.Name)
}

// Twin is the address in a network of IPv6 that a lab gives to the machine with one of IPv4: it ends with that, such as
// 2001:2::c612:b with 198.18.0.11.
func Twin(network netip.Prefix, address netip.Addr) netip.Prefix {
	bytes, last := network.Addr().As16(), address.As4()
	copy(bytes[12:], last[:])
	return netip.PrefixFrom(netip.AddrFrom16(bytes), network.Bits())
}

// VIPKeeper is the component by which nodes hold the virtual IP.
func (s *Spec) VIPKeeper() string {
	if s.Spec.Endpoint.Type == EndpointHAProxy {
		return "keepalived"
	}
	return "endpoint"
}

// EndpointHost is the name or address at which others find the API, without a
// port; empty where there is none but the servers'.
func (s *Spec) EndpointHost() string {
	host, _, err := net.SplitHostPort(s.Spec.Endpoint.Address)
	if err != nil {
		return s.Spec.Endpoint.Address
	}
	return host
}

// IsEndpoint tells whether others find the API at that address.
func (s *Spec) IsEndpoint(a netip.Addr) bool {
	host, _ := netip.ParseAddr(s.EndpointHost())
	return a.IsValid() && (a == host || a == s.VIPv6())
}

// EndpointPort is where clients connect to the API there.
func (s *Spec) EndpointPort() uint16 {
	const usual = 6443
	_, text, err := net.SplitHostPort(s.Spec.Endpoint.Address)
	if port, wrong := strconv.ParseUint(text, 10, 16); err == nil && wrong == nil {
		return uint16(port)
	}
	return usual
}

// endpoint fills in what has a default, after the nodes have their addresses:
// the virtual IP is the last of their network that is left, and where none is,
// there is no virtual IP unless it was asked for.
func (b *Body) endpoint() {
	e := &b.Endpoint
	if e.Type == "" && e.Address == "" {
		if e.Address = b.lastFree(); e.Address == "" {
			e.Type = EndpointLocal
		}
	}
	e.Type = cmp.Or(e.Type, EndpointVIP)
	if !e.HasVIP() {
		return
	}
	e.Address = cmp.Or(e.Address, b.lastFree())
	e.VIP.ID = cmp.Or(e.VIP.ID, defaultVRRPID)
	e.VIP.Interval = cmp.Or(e.VIP.Interval, Duration(defaultVRRPInterval))
}

// lastFree is the highest address of the nodes' network that is nobody's; empty
// if there is none.
func (b *Body) lastFree() string {
	network, err := netip.ParsePrefix(b.Network.Nodes)
	if err != nil || !network.Addr().Is4() || size(network) < 4 {
		return ""
	}
	used := b.occupied()
	for host := uint32(size(network) - 2); host >= lowestHost; host-- {
		if a := hostAddr(network, host); !used[a] {
			return a.String()
		}
	}
	return ""
}

// occupied are the addresses that no default may be: the cluster's own, and those of machines that it needs.
func (b *Body) occupied() map[netip.Addr]bool {
	used := b.addresses()
	for _, other := range b.foreign() {
		used[other.address] = true
	}
	return used
}

// addresses are those that are taken: nodes', Services', and the virtual one.
func (b *Body) addresses() map[netip.Addr]bool {
	used := map[netip.Addr]bool{}
	for _, a := range b.Network.LoadBalancers.Pool() {
		used[a] = true
	}
	for _, n := range b.Nodes {
		if a, err := netip.ParseAddr(n.Address); err == nil {
			used[a] = true
		}
	}
	if a, err := netip.ParseAddr(b.Endpoint.Address); err == nil && b.Endpoint.Type != EndpointAddress {
		used[a] = true
	}
	return used
}

// foreignHost is a machine that the cluster needs, and the field that names it.
type foreignHost struct {
	path    string
	address netip.Addr // zero where the field has a name, or nonsense
}

// foreign are name servers, of which a router at the network's last address is a common one, and foreignEtcd.
func (b *Body) foreign() []foreignHost {
	hosts := b.foreignEtcd()
	for i, text := range b.DNS.Upstream {
		a, _ := netip.ParseAddr(text)
		hosts = append(hosts, foreignHost{item("spec.dns.upstream", i), a.Unmap()})
	}
	return hosts
}

// foreignEtcd are the members of an etcd that somebody else runs.
func (b *Body) foreignEtcd() []foreignHost {
	var hosts []foreignHost
	for i, text := range b.Etcd.External.Endpoints {
		if u, err := url.Parse(text); err == nil {
			a, _ := netip.ParseAddr(u.Hostname())
			hosts = append(hosts, foreignHost{item("spec.etcd.external.endpoints", i), a.Unmap()})
		}
	}
	return hosts
}

// spares checks that no node will announce the address of one of these hosts for s.
func (v *validator) spares(path string, s span, hosts []foreignHost) {
	for _, h := range hosts {
		if h.address.IsValid() && s.contains(h.address) {
			v.clash([]string{path, h.path}, "%s is another machine's (%s): choose one that is nobody's own", h.address, h.path)
		}
	}
}

func (v *validator) endpoint() {
	e := v.spec.Spec.Endpoint
	known := []string{string(EndpointVIP), string(EndpointHAProxy), string(EndpointLocal), string(EndpointAddress)}
	v.oneOf(endpointPath+".type", string(e.Type), known...)
	v.balancers(e)
	if !e.HasVIP() && e.VIP != (VirtualIP{}) {
		v.clash([]string{endpointPath + ".vip", endpointPath + ".type"}, "there is no virtual IP with the type %s", quote(string(e.Type)))
	}
	switch e.Type {
	case EndpointVIP, EndpointHAProxy:
		v.virtualIP(e)
		if e.VIP.IPv6 != "" {
			v.virtualIPv6(e)
		}
	case EndpointLocal:
		if e.Address != "" {
			v.clash([]string{endpointPath + ".address", endpointPath + ".type"}, "there is no address with the type \"local\": leave it out")
		}
	case EndpointAddress:
		v.foreignEndpoint(e.Address)
	}
}

// balancers are there with the type haproxy, and with no other.
func (v *validator) balancers(e Endpoint) {
	n := len(v.spec.Balancers())
	switch {
	case e.Type == EndpointHAProxy && n == 0:
		v.clash([]string{nodesPath, endpointPath + ".type"}, "no balancer among them: the type \"haproxy\" needs nodes with \"role: balancer\", best two")
	case e.Type != EndpointHAProxy && n > 0:
		v.clash([]string{nodesPath, endpointPath + ".type"}, "%s is a balancer, which is for the type \"haproxy\" only", v.spec.Balancers()[0].Name)
	case n > maxBalancers:
		v.refuse(nodesPath, "%d balancers are too many: use at most %d", n, maxBalancers)
	}
}

func (v *validator) virtualIP(e Endpoint) {
	const path = endpointPath + ".address"
	v.between(endpointPath+".vip.id", e.VIP.ID, 1, 255)
	interval := time.Duration(e.VIP.Interval)
	if interval < minVRRPInterval || interval > maxVRRPInterval || interval%vrrpTick != 0 {
		v.refuse(endpointPath+".vip.interval", "%v is not a multiple of %v between %v and %v", interval, vrrpTick, minVRRPInterval, maxVRRPInterval)
	}
	network, wrong := ipv4Range(v.spec.Spec.Network.Nodes)
	if wrong != "" {
		return // said of the network
	}
	if e.Address == "" {
		v.clash([]string{path, "spec.network.nodes", nodesPath}, "no address of %s is left for the virtual IP: use a larger network, or the type \"local\"", network)
		return
	}
	address, wrong := ipv4Addr(e.Address)
	if isFamily(e.Address, netip.Addr.Is6) {
		wrong = quote(e.Address) + " is IPv6: that goes into " + endpointPath + ".vip.ipv6, beside one of IPv4 here"
	}
	if wrong != "" {
		v.refuse(path, "%s", wrong)
		return
	}
	if wrong := notForNode(address, network); wrong != "" {
		v.clash([]string{path, "spec.network.nodes"}, "%s %s", address, wrong)
		return
	}
	v.spares(path, span{address, address}, v.spec.Spec.foreign())
	for i, n := range v.spec.Spec.Nodes {
		if n.Address == address.String() {
			v.clash([]string{path, item(nodesPath, i) + ".address"}, "%s is the address of %s: the virtual IP is nobody's own", address, n.Name)
		}
	}
}

func (v *validator) virtualIPv6(e Endpoint) {
	const path = endpointPath + ".vip.ipv6"
	address, wrong := ipv6Addr(e.VIP.IPv6)
	if wrong != "" {
		v.refuse(path, "%s", wrong)
		return
	}
	if v.freeIPv6(path, address) {
		v.spares(path, span{address, address}, v.spec.Spec.foreign())
	}
}

// ipv6Addr reads an address; otherwise it says what is wrong with the text.
func ipv6Addr(text string) (netip.Addr, string) {
	if a, _ := netip.ParseAddr(text); a.Unmap().Is6() && a.Zone() == "" {
		return a, ""
	}
	return netip.Addr{}, quote(text) + " is not an IPv6 address such as 2001:2::6443"
}

// freeIPv6 checks that nodes can hold an address in turns, and tells whether they can.
func (v *validator) freeIPv6(path string, address netip.Addr) bool {
	n, both := v.spec.Spec.Network, []string{path, "spec.network.ipv6.nodes"}
	network, wrong := ipv6Range(n.IPv6.Nodes)
	nodes, _ := netip.ParsePrefix(n.Nodes)
	last := netip.AddrFrom4([4]byte(address.AsSlice()[12:]))
	switch {
	case !n.DualStack():
		v.refuse(path, "this cluster has IPv4 only: give it the ranges of spec.network.ipv6")
	case wrong != "": // said of the network
	case !network.Contains(address):
		v.clash(both, "%s is not in the nodes' network %s", address, network)
	case address == network.Addr(): // RFC 4291 section 2.6.1
		v.clash(both, "%s is for the routers of %s: choose another", address, network)
	case nodes.Contains(last) && Twin(network, last).Addr() == address && !v.spec.IsEndpoint(last) && !slices.Contains(n.LoadBalancers.Pool(), last):
		v.refuse(path, "%s is what the machine at %s has in a lab: choose another", address, last)
	default:
		return true
	}
	return false
}

// foreignEndpoint takes an IP address or a name, with or without a port.
func (v *validator) foreignEndpoint(text string) {
	const path = endpointPath + ".address"
	if text == "" {
		v.refuse(path, "missing: the type \"address\" needs that of the balancer")
		return
	}
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port = text, "6443"
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		v.refuse(path, "%s has no port between 1 and 65535", quote(text))
		return
	}
	if a, err := netip.ParseAddr(host); err == nil {
		if a.IsLoopback() || a.IsUnspecified() || a.IsMulticast() || a.Zone() != "" {
			v.refuse(path, "%s is not the address of another machine", quote(host))
		}
		v.outside(path, host)
		return
	}
	if !isHost(host) {
		v.refuse(path, "%s is neither an IP address nor a name such as api.example.org", quote(host))
	}
}
