package component

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/vrrp"
)

// flannel carries packets between the pods of different machines. It takes
// the node's range from the API and writes it to SubnetFile.
func flannel(m Machine) Component {
	n := m.Spec.Spec.Network
	backend, six, args := "", "", []string(nil)
	if m.IPv6 != "" {
		six, args = fmt.Sprintf(`"EnableIPv6": true, "IPv6Network": %q, `, n.IPv6.Pods), []string{"--public-ipv6=" + m.IPv6}
	}
	switch n.Backend {
	case cluster.BackendVXLAN:
		backend = fmt.Sprintf(`, "VNI": 1, "Port": %d`, portVXLAN)
		if m.IPv6 != "" { // flannel reckons with the header of IPv4, which is 20 bytes shorter
			backend += fmt.Sprintf(`, "MTU": %d`, n.MTU-20)
		}
	case cluster.BackendWireGuard:
		backend = fmt.Sprintf(`, "ListenPort": %d, "KeyFile": %q`, portWireGuard, VarDir+"/"+WireGuardKey)
	}
	data := fmt.Appendf(nil, `{"Network": %q, %s"EnableNFTables": true, "Backend": {"Type": %q%s}}`+"\n", n.Pods, six, n.Backend, backend)
	return Component{
		Name: "flannel",
		Path: m.bin("flanneld"),
		Args: append([]string{
			"--kubeconfig=" + etc("kubelet.conf"), // who may write to this node's object alone
			"--node-name=" + m.Node.Name,
			"--net-conf=" + component("flannel.json"),
			"--public-ip=" + m.Node.Address,
			"--mtu=" + strconv.Itoa(n.MTU),
			"--subnet-file=" + SubnetFile,
			fmt.Sprintf("--healthz-address=127.0.0.1:%d", portFlannel),
		}, args...),
		After:       []string{"endpoint"},
		Files:       []File{config("flannel.json", data)},
		Ready:       both(httpReady(flannelHealth()), fileReady(SubnetFile)),
		HangsAfter:  shortSilence,
		StopTimeout: 5 * time.Second,
	}
}

// VXLAN is the port of UDP at which nodes take the packets of each other's pods without asking who has sent them; 0 with
// another backend.
func VXLAN(spec *cluster.Spec) uint16 {
	if spec.Spec.Network.Backend != cluster.BackendVXLAN {
		return 0
	}
	return portVXLAN
}

// WireGuardKey is the node's own, below VarDir.
const WireGuardKey = "wireguard.key"

// flannelHealth answers 200 while the other nodes have a way to this one's pods.
func flannelHealth() string { return fmt.Sprintf("http://127.0.0.1:%d/healthz", portFlannel) }

// serviceAddresses has the balancer's process hold the addresses of Services in turn with other nodes, as
// addresspool.Place has it. Nodes need no list of each other for that, so no other process is needed when
// nodes come and go.
func serviceAddresses(m Machine) (args []string, files []File) {
	l := m.Spec.Spec.Network.LoadBalancers
	if len(l.Addresses) == 0 {
		return nil, nil
	}
	var addresses []string
	for _, a := range l.Pool() {
		addresses = append(addresses, strconv.Quote(a.String()))
	}
	health := []string{fmt.Sprintf("%q", proxyLives(m.Node))}
	if m.Spec.ConnectsPods() {
		health = append(health, fmt.Sprintf("%q", flannelHealth()))
	}
	second := ""
	if six := m.Spec.Spec.Network.IPv6; slices.ContainsFunc(l.Pool(), netip.Addr.Is6) {
		second = fmt.Sprintf(`, "nodes6": %q, "pods6": %q`, six.Nodes, six.Pods)
	}
	const name = "services.json"
	data := fmt.Appendf(nil, `{"own": %q, "addresses": [%s], "id": %d, "priority": %d, "health": [%s], "api": [%q], "nodes": %q, "pods": %q%s, "kubeconfig": %q}`+"\n",
		m.Node.Address, strings.Join(addresses, ", "), l.ID, servicePriority(m.Node), strings.Join(health, ", "), EndpointStatus+"/reached",
		m.Spec.Spec.Network.Nodes, m.Spec.Spec.Network.Pods, second, etc("flannel.conf"))
	return []string{"--services", component(name)}, []File{config(name, data)}
}

// servicePriority prefers workers: servers have etcd to run. It differs between neighbours, so that they do not
// take the addresses at the same moment.
func servicePriority(n cluster.Node) int {
	const band = (vrrp.MaxPriority - vrrp.MinPriority + 1) / 2
	address, err := netip.ParseAddr(n.Address)
	if err != nil {
		return vrrp.MinPriority
	}
	number := address.As16()[15] % band
	if n.Role == cluster.RoleWorker {
		number += band
	}
	return vrrp.MinPriority + int(number)
}

// CNI renders the configuration that containerd gives to the CNI plugins: a
// routed point-to-point link for each pod, so that all of its traffic passes
// the machine's own forwarding rules, where NetworkPolicies are, and no bridge filter is needed.
// subnets are the machine's ranges, one of each family that pods have; services are the addresses of Services
// that machines hold in turn, each alone or as FIRST-LAST.
func CNI(subnets []netip.Prefix, mtu int, services ...string) []byte {
	var ranges, routes []string
	for _, subnet := range subnets {
		ranges = append(ranges, fmt.Sprintf(`[{"subnet": %q}]`, subnet))
		everywhere := "0.0.0.0/0"
		if subnet.Addr().Is6() {
			everywhere = "::/0"
		}
		routes = append(routes, fmt.Sprintf(`{"dst": %q}`, everywhere))
	}
	return fmt.Appendf(nil, `{
  "cniVersion": "1.0.0",
  "name": "kuorum",
  "plugins": [
    {
      "type": "ptp", "mtu": %d, "ipMasq": false,
      "ipam": {"type": %q, "ranges": [%s], "routes": [%s]}
    },
    {"type": "portmap", "snat": true, "backend": "nftables", %s, "capabilities": {"portMappings": true}},
    {"type": "bandwidth", "capabilities": {"bandwidth": true}}
  ]
}
`, mtu, PolicyPlugin, strings.Join(ranges, ", "), strings.Join(routes, ", "), hostPorts(services))
}

// hostPorts are the conditions of nftables for packets that pods with a hostPort may take: they would take those to
// every address that is on the machine, so also to its DNS, whose address is link-local, and to Services.
func hostPorts(services []string) string {
	four, six := []string{"169.254.0.0/16"}, []string{}
	for _, text := range services {
		if strings.Contains(text, ":") {
			six = append(six, strings.Replace(text, "-", " - ", 1))
		} else {
			four = append(four, text)
		}
	}
	conditions := fmt.Sprintf(`"conditionsV4": ["ip daddr != { %s }"]`, strings.Join(four, ", "))
	if len(six) > 0 {
		conditions += fmt.Sprintf(`, "conditionsV6": ["ip6 daddr != { %s }"]`, strings.Join(six, ", "))
	}
	return conditions
}

// PolicyPlugin stands in for the CNI plugin host-local: a pod waits there until its NetworkPolicies are loaded. It is
// kuorum itself, by this name in PluginDir.
const PolicyPlugin = "kuorum-policy"

// PluginDir has the CNI plugins that no upstream made.
const PluginDir = RunDir + "/cni"

// ParseSubnet reads what flannel wrote to SubnetFile: the node's ranges of pod
// addresses, that of IPv6 last if there is one, and the MTU that the backend leaves to pods.
func ParseSubnet(data []byte) ([]netip.Prefix, int, error) {
	values := map[string]string{}
	for line := range strings.Lines(string(data)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		values[key] = value
	}
	var subnets []netip.Prefix
	for _, key := range []string{"FLANNEL_SUBNET", "FLANNEL_IPV6_SUBNET"} {
		if _, there := values[key]; !there && len(subnets) > 0 {
			continue
		}
		subnet, err := netip.ParsePrefix(values[key])
		if err != nil {
			return nil, 0, fmt.Errorf("cannot read %s: %w", key, err)
		}
		subnets = append(subnets, subnet.Masked())
	}
	mtu, err := strconv.Atoi(values["FLANNEL_MTU"])
	if err != nil {
		return nil, 0, fmt.Errorf("cannot read FLANNEL_MTU: %w", err)
	}
	return subnets, mtu, nil
}
