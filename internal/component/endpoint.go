package component

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/parting"
)

// balancer is our own program's endpoint command: one address for the API on
// every node, so that no node depends on one API server.
func balancer(m Machine) Component {
	var backends strings.Builder
	for _, n := range m.Spec.Servers() {
		fmt.Fprintf(&backends, "- {name: %q, address: \"%s:%d\"}\n", n.Name, n.Address, PortAPIServer)
	}
	local := ""
	if m.Node.Role == cluster.RoleServer {
		local = m.Node.Name
	}
	listen, vip := virtualIP(m)
	text := fmt.Sprintf(`listen: ["127.0.0.1:%[1]d", "%[2]s:%[1]d"%[9]s]
status: 127.0.0.1:%[3]d
control: %[12]s
local: "%[4]s"
records: %[11]s
ca: %[5]s
cert: %[6]s
key: %[7]s
%[10]sbackends:
%[8]s`, PortAPI, m.Node.Address, portStatus, local, pki("ca.crt"), pki("endpoint.crt"), pki("endpoint.key"), backends.String(), listen, vip, RecordDir, EndpointSocket)
	// Every connection of the node goes through it: servers come and go
	// without a restart (ADR 0014).
	file := config("endpoint.yaml", []byte(text))
	file.Reread = true
	args, files := serviceAddresses(m)
	return Component{
		Name: "endpoint",
		Path: m.Kuorum,
		Busy: true,
		Nice: beforeAll,
		Args: append([]string{"endpoint", "--config", component("endpoint.yaml")}, args...),
		// It reads its file again but for where it listens, and what the virtual
		// IP is: then it must be another process. So must that of a kuorum whose
		// balancer understands another file, or answers otherwise.
		Env:        append([]string{balancerVersion, "KUORUM_LISTEN=" + m.Node.Address}, vipEnv(m)...),
		Files:      append(files, file),
		Ready:      APIReached(),
		HangsAfter: shortSilence,
		// After its clients: 0.3 s for their last packets, and two runs of nft.
		StopTimeout: parting.Longest + 5*time.Second,
	}
}

// balancerVersion is raised with each change of what the balancer's file may have, or
// of what its agent asks it: a running one is adopted by the next agent, also when that
// is another kuorum's.
const balancerVersion = "KUORUM_ENDPOINT=6"

// EndpointStatus is where a node's balancer tells how it is, to this machine alone.
const EndpointStatus = "http://127.0.0.1:6442"

// EndpointSocket is where a node's balancer takes orders, see endpoint.Control. Root alone may write to it.
const EndpointSocket = RunDir + "/endpoint.sock"

// VIPHistory is where a server's balancer remembers when it took and gave up the
// virtual IP, see endpoint.VIP.
const VIPHistory = VarDir + "/history/vip.jsonl"

// virtualIP is what the balancer of a server needs to know of the virtual IP:
// that it listens there, and who else may hold it.
func virtualIP(m Machine) (listen, section string) {
	if !mayHoldVIP(m) {
		return "", ""
	}
	e := m.Spec.Spec.Endpoint
	var peers []string
	rank := 0
	for i, n := range m.Spec.Servers() {
		if n.Name == m.Node.Name {
			rank = i
			continue
		}
		peers = append(peers, strconv.Quote(n.Address))
	}
	listen, section = fmt.Sprintf(`, "%s:%d"`, e.Address, PortAPI), fmt.Sprintf(`vip:
  address: %s
  own: %s
  peers: [%s]
  rank: %d
  id: %d
  interval: %s
  history: %s
`, e.Address, m.Node.Address, strings.Join(peers, ", "), rank, e.VIP.ID, e.VIP.Interval, VIPHistory)
	if e.VIP.Multicast {
		section += "  multicast: true\n"
	}
	if second := m.Spec.VIPv6(); second.IsValid() {
		listen += fmt.Sprintf(`, "[%s]:%d"`, second, PortAPI)
		section += fmt.Sprintf("  ipv6: %q\n", second)
	}
	return listen, section
}

// vipEnv changes with what a running balancer cannot follow.
func vipEnv(m Machine) []string {
	if !mayHoldVIP(m) {
		return nil
	}
	e := m.Spec.Spec.Endpoint
	return []string{strings.TrimSpace(fmt.Sprintf("KUORUM_VIP=%s %d %s %t %s", e.Address, e.VIP.ID, e.VIP.Interval, e.VIP.Multicast, e.VIP.IPv6))}
}

func mayHoldVIP(m Machine) bool { return m.Spec.ServersHoldVIP() && m.Node.Role == cluster.RoleServer }

// APIReached tells whether the machine's balancer knows a healthy API server.
func APIReached() func(context.Context) error { return httpReady(EndpointStatus + "/healthz") }
