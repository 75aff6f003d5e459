package addresspool

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"kuorum/internal/host"
)

const (
	routesTable = "kuorum-local"
	noRoutes    = "table $ip " + routesTable + " {}\ndelete table $ip " + routesTable + "\n"

	// buckets is into how many shares a Service's clients are hashed, and so how many nodes get some at most. All nodes
	// must hash alike, those of other versions too: then connections go where they went when another one has the addresses.
	buckets = 256
	seed    = 0x6b756f72
)

// route is where the packets of a Service with externalTrafficPolicy Local go.
type route struct {
	local
	nodes []netip.Addr // at least one
}

// routeRules are rules, for nft -f, by which a node that has the address of a route sends packets to its nodes as they are: kube-proxy
// there sees the client's address, and pods answer the client by no other node (direct server return). Packets of pods are left to
// kube-proxy, which may lead them anywhere. Loading them keeps the map of connections.
func routeRules(own netip.Addr, pods netip.Prefix, routes []route) string {
	if len(routes) == 0 {
		return spell(pods.Addr(), noRoutes)
	}
	var addresses, nodes []netip.Addr
	var shares strings.Builder
	for _, r := range routes {
		addresses, nodes = append(addresses, r.address), append(nodes, r.nodes...)
		shares.WriteString(r.rules(own))
	}
	slices.SortFunc(nodes, netip.Addr.Compare)
	var chains strings.Builder
	for _, n := range slices.Compact(nodes) {
		if n != own {
			fmt.Fprintf(&chains, toNode, n, chainTo(n))
		}
	}
	return spell(pods.Addr(), fmt.Sprintf(routesText, routesTable, &chains, &shares, list(addresses), pods))
}

// routesText is the table, for spell: a $flow names a connection of TCP in the map that has the node of each. What is not plain to see there:
//   - A connection of TCP stays with its node when that gets no new ones any more. It is forgotten at the client's FIN or RST, after an
//     hour of silence, and never noted when the map is full: then its hash counts, as for other protocols.
//   - The $none is for nft's grammar. It is written only if a connection is forgotten between two statements; packets
//     that then come back by lo must not go round again.
//   - dup does not mind a TTL that is used up, and two holders may send to each other.
//   - This node's own connections are known to conntrack, after which the chain comes.
const routesText = `table $ip %[1]s {
	map flows { $type; size 262144; flags dynamic, timeout; }
}
flush table $ip %[1]s
table $ip %[1]s {
%[2]s	chain share {
		tcp flags & (syn | ack) == syn delete @flows { $flow : $none }
		tcp flags & (fin | rst) != 0 dup to $flow map @flows delete @flows { $flow : $none } drop
		meta l4proto tcp dup to $flow map @flows update @flows { $flow timeout 1h : $none } drop
%[3]s	}
	chain in {
		type filter hook prerouting priority mangle; policy accept;
		$ip daddr { %[4]s } $ip saddr != %[5]s iif != lo $ttl > 1 ct state != { established, related } fib daddr type local goto share
	}
}
`

// toNode is the chain of another node. It notes also connections that an earlier holder has sent there.
const toNode = `	chain %[2]s {
		tcp flags & (fin | rst) == 0 add @flows { $flow timeout 1m : %[1]s }
		dup to %[1]s drop
	}
`

// chainTo is the name of that chain.
func chainTo(node netip.Addr) string { return "to-" + strings.ReplaceAll(node.String(), ":", ".") }

// rules give each bucket to a node. All nodes hear when a packet was too long for the way to a client (RFC 1191): whose it was
// is deep inside of that message, and the others drop it.
func (r route) rules(own netip.Addr) string {
	var rules strings.Builder
	for _, n := range r.nodes {
		if n != own {
			fmt.Fprintf(&rules, "\t\t$ip daddr %s $toolong limit rate 100/second dup to %s\n", r.address, n)
		}
	}
	verdicts := make([]string, buckets)
	for bucket := range verdicts {
		verdicts[bucket] = fmt.Sprint(bucket, " : accept")
		if n := nodeOf(bucket, r.nodes); n != own {
			verdicts[bucket] = fmt.Sprint(bucket, " : goto ", chainTo(n))
		}
	}
	client := "$ip saddr . th sport"
	if r.affinity {
		client = "$ip saddr"
	}
	fmt.Fprintf(&rules, "\t\t$ip daddr %s meta l4proto . th dport { %s } jhash %s mod %d seed %#x vmap { %s }\n",
		r.address, strings.Join(r.ports, ", "), client, buckets, seed, strings.Join(verdicts, ", "))
	return rules.String()
}

// nodeOf is who has a bucket, by rendezvous hashing: when a node comes or goes, only its own buckets move.
func nodeOf(bucket int, nodes []netip.Addr) netip.Addr {
	weight := func(n netip.Addr) uint64 {
		var number uint64
		for word := range slices.Chunk(n.AsSlice(), 4) {
			number = number*seed + uint64(binary.BigEndian.Uint32(word))
		}
		return rand.NewPCG(number, uint64(bucket)).Uint64()
	}
	return slices.MaxFunc(nodes, func(a, b netip.Addr) int { return cmp.Compare(weight(a), weight(b)) })
}

// list is the elements of a set, as nft wants them.
func list(addresses []netip.Addr) string {
	texts := make([]string, len(addresses))
	for i, a := range addresses {
		texts[i] = a.String()
	}
	return strings.Join(texts, ", ")
}

// TryRoutes tries whether the kernel takes the rules of a Service with externalTrafficPolicy Local, for the families of a pool,
// as host.TryNft does.
func TryRoutes(ctx context.Context, pool []netip.Addr) error {
	var rules strings.Builder
	for _, f := range (Place{Addresses: pool}).families() {
		a := f.Addresses[0] // any will do for nodes and pods
		example := route{local{address: a, ports: []string{"tcp . 80"}}, []netip.Addr{a, a.Next()}}
		rules.WriteString(routeRules(a, netip.PrefixFrom(a, a.BitLen()), []route{example}))
	}
	return host.TryNft(ctx, rules.String())
}
