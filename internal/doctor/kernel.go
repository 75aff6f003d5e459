package doctor

import (
	"errors"
	"io/fs"
)

// VXLAN judges whether the kernel can make such links; err is what trying said.
func VXLAN(err error) Check {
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
			"modprobe -a nft_dup_ipv4 nft_hash    (or use a kernel with CONFIG_NFT_DUP_IPV4 and CONFIG_NFT_HASH)")
	}
	return c
}

// SocketDestroy judges whether the kernel lets an agent end its etcd's connections (ADR 0059); err is what trying said.
// A cluster works without: it is a remark only.
func SocketDestroy(err error) Check {
	c := Check{Name: "sock-destroy", State: StateOK, Measured: "in the kernel", Why: "the agent ends etcd's connections with a silent member, so that it dials again"}
	if err != nil {
		c.Measured = err.Error()
		return c.found(StateOK, "after a long partition members of etcd may take two minutes to hear each other", "use a kernel with CONFIG_INET_DIAG_DESTROY")
	}
	return c
}
