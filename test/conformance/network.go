package main

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
)

// pool are the addresses of Services of type LoadBalancer, one for each spec that runs and some more.
const pool = "198.18.0.192/27"

// zoned has what the specs of the network ask for before they run: three zones of two nodes, both families, load balancers, external IPs.
const zoned = `
  nodes:
  - {name: cp1, role: server, zone: a}
  - {name: cp2, role: server, zone: b}
  - {name: cp3, role: server, zone: c}
  - {name: w1, role: worker, zone: a}
  - {name: w2, role: worker, zone: b}
  - {name: w3, role: worker, zone: c}
  network:
    ipv6: {pods: "fd00:10:244::/56", services: "fd00:10:96::/112"}
    loadBalancers: {addresses: [198.18.0.192-198.18.0.223]}
  kubernetes: {allowExternalIPs: true}`

// routed has one family and no overlay, which the specs of needRouted take for granted.
const routed = `
  servers: 1
  workers: 2
  network:
    backend: host-gw
    loadBalancers: {addresses: [198.18.0.192-198.18.0.223]}`

// needRouted and notHere match specs of the network. docs/conformance.md has the reason for each.
func needRouted() string {
	return anyOf("should implement NodePort and HealthCheckNodePort correctly", "should only target nodes with endpoints")
}

func notHere() string {
	return anyOf(
		"[Disruptive]", "[Feature:SCTPConnectivity]", "[Provider:GCE]", "[Feature:Networking-", "[Feature:KubeProxyNFAcct]",
		"[Feature:PerformanceDNS]", "DNS configMap nameserver", "should handle load balancer cleanup finalizer",
	)
}

// forNetwork chooses the lab and the specs for the backend that o names.
func (o *options) forNetwork() error {
	skip := notHere()
	switch o.network {
	case "vxlan":
		o.machines, o.focus, skip = zoned, cmp.Or(o.focus, `\[sig-network\]`), either(skip, needRouted())
		o.procs += 2 // two specs wait for rolling updates, from the first minute to the last
	case "host-gw":
		o.machines, o.focus = routed, cmp.Or(o.focus, needRouted())
	default:
		return fmt.Errorf("there is no lab for the network %q: say vxlan or host-gw", o.network)
	}
	o.skip = either(skip, o.skip)
	return nil
}

// comeFromAfar has specs reach load balancers from an address that is in no /16 with the nodes': by that they
// tell a client's address from a node's. It is called in the network of the lab's switch, with which it goes.
func comeFromAfar(ctx context.Context) error {
	const client = "198.19.0.1" // for tests too: RFC 2544
	script := `ip address replace ` + client + ` dev lo
ip route replace ` + pool + ` $(ip -oneline route get ` + endpoint + ` | grep -o 'dev [^ ]*') src ` + client
	if out, err := exec.CommandContext(ctx, "sh", "-ec", script).CombinedOutput(); err != nil {
		return fmt.Errorf("cannot give the specs an address of their own: %w\n%s", err, out)
	}
	return nil
}
