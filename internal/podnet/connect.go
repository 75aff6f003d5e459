package podnet

import (
	"context"
	"fmt"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/nftable"
)

// The timeouts that kube-proxy gives conntrack by default. A connection with timeouts of its own does not have the machine's.
const (
	establishedTimeout = cluster.Duration(24 * time.Hour)
	closeWaitTimeout   = cluster.Duration(time.Hour)
)

// connectChains have conntrack forget a connection with a Service whose endpoint has not answered within n.ConnectTimeout. To kube-proxy
// the SYN that the client repeats is a new one then, for which it chooses anew (ADR 0063). Endpoints outside of the cluster may be far away, and keep the kernel's two minutes.
func connectChains(n cluster.Network) []baseChain {
	chains := []baseChain{connectChain(nftable.IP, n.Pods, n.Nodes, n.ConnectTimeout)}
	if n.DualStack() {
		chains = append(chains, connectChain(nftable.IP6, n.IPv6.Pods, n.IPv6.Nodes, n.ConnectTimeout))
	}
	return chains
}

func connectChain(family nftable.Family, pods, nodes string, timeout cluster.Duration) baseChain {
	c := chainOf(family, "kuorum-connect", "postrouting")
	name := fmt.Sprint("syn-sent-", timeout.Seconds()) // the kernel does not change a policy that it has
	return baseChain{
		chain: c,
		// A chain of this type sees the first packet only, and none that one before it has masqueraded: kube-proxy's is at 100.
		hook: "type nat hook postrouting priority 90",
		needs: fmt.Sprintf("add ct timeout %s %s { protocol tcp; l3proto %s; policy = { syn_sent: %d, established: %d, close_wait: %d }; }",
			c.table, name, family, timeout.Seconds(), establishedTimeout.Seconds(), closeWaitTimeout.Seconds()),
		wants: []string{fmt.Sprintf("ct status dnat %s daddr { %s, %s } meta l4proto tcp ct timeout set %q", family, pods, nodes, name)},
	}
}

// TryConnectTimeout tries whether the kernel takes the rules for n.ConnectTimeout, as host.TryNft does.
func TryConnectTimeout(ctx context.Context, n cluster.Network) error {
	return host.TryNft(ctx, script(connectChains(n)))
}
