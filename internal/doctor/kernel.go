package doctor

import (
	"errors"
	"io/fs"
)

// vxlan judges whether the kernel can make such links; err is what trying said.
func vxlan(err error) Check {
	c := Check{Name: "vxlan", State: StateOK, Measured: "a link can be made", Why: "flannel carries packets between the pods of different machines in it (spec.network.backend)"}
	if errors.Is(err, fs.ErrPermission) {
		return c.unmeasured(err, "")
	}
	if err != nil {
		c.Measured = err.Error()
		return c.found(StateFailed, "this kernel has no VXLAN", "modprobe vxlan    (or restart this computer if its kernel was upgraded, or use one with CONFIG_VXLAN, or spec.network.backend: host-gw)")
	}
	return c
}

// LocalTraffic judges whether the kernel takes the rules for load balancers with externalTrafficPolicy Local; err is what trying said.
func LocalTraffic(err error) Check {
	c := Check{
		Name: "local-traffic", State: StateOK, Measured: "the kernel takes the rules",
		Why: "the node with the address of a Service with externalTrafficPolicy Local passes clients on to the others (spec.network.loadBalancers)",
	}
	if errors.Is(err, fs.ErrPermission) {
		return c.unmeasured(err, "")
	}
	if err != nil {
		c.Measured, c.Why = "the kernel refuses the rules", err.Error()
		return c.found(StateWarning, "of a Service with externalTrafficPolicy Local only pods on the node with its address would get clients",
			"modprobe -a nft_dup_ipv4 nft_hash    (or use a kernel with CONFIG_NFT_DUP_IPV4 and CONFIG_NFT_HASH; for addresses of IPv6 nft_dup_ipv6 too)")
	}
	return c
}

// ConnectTimeout judges whether the kernel takes the rules for spec.network.connectTimeout (ADR 0063); err is what trying said.
// Without them Services are as in any Kubernetes: it is a remark only.
func ConnectTimeout(err error) Check {
	c := Check{Name: "ct-timeout", State: StateOK, Measured: "in the kernel", Why: "Services give up a pod that does not answer a new connection (spec.network.connectTimeout)"}
	if errors.Is(err, fs.ErrPermission) {
		return c.unmeasured(err, "")
	}
	if err != nil {
		c.Measured, c.Why = "the kernel refuses the rules", err.Error()
		return c.found(StateOK, "connections that a Service leads to a dead node fail", "use a kernel with CONFIG_NF_CONNTRACK_TIMEOUT")
	}
	return c
}

// SocketDestroy judges whether the kernel lets an agent end connections with members of etcd (ADR 0059, 0066); err is what trying said.
// A cluster works without: it is a remark only.
func SocketDestroy(err error) Check {
	c := Check{Name: "sock-destroy", State: StateOK, Measured: "in the kernel", Why: "the agent ends connections with a member of etcd that is lost"}
	if err != nil {
		c.Measured = err.Error()
		return c.found(StateOK, "a member of etcd that is cut off during a snapshot may wait two minutes for the next, and API servers fail more requests when an etcd node is lost", "use a kernel with CONFIG_INET_DIAG_DESTROY")
	}
	return c
}
