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
	routesChain = "in" // has a rule whenever the table is loaded
	noRoutes    = "table ip " + routesTable + " {}\ndelete table ip " + routesTable + "\n"

	// buckets is into how many shares a Service's clients are hashed, and so how many nodes get some at most. All nodes
	// must hash alike, those of other versions too: then connections go where they went when another one has the addresses.
	buckets = 256
	seed    = 0x6b756f72

	// flow names a connection of TCP in the map that has the node of each.
	flow = "ip saddr . tcp sport . ip daddr . tcp dport"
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
		return noRoutes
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
			fmt.Fprintf(&chains, toNode, n, flow)
		}
	}
	return fmt.Sprintf(routesText, routesTable, flow, &chains, &shares, routesChain, list(addresses), pods)
}

// routesText is the table. What is not plain to see there:
//   - A connection of TCP stays with its node when that gets no new ones any more. It is forgotten at the client's FIN or RST, after an
//     hour of silence, and never noted when the map is full: then its hash counts, as for other protocols.
//   - The 0.0.0.0 is for nft's grammar. It is written only if a connection is forgotten between two statements; packets
//     that then come back by lo must not go round again.
//   - dup does not mind a TTL that is used up, and two holders may send to each other.
//   - This node's own connections are known to conntrack, after which the chain comes.
const routesText = `table ip %[1]s {
	map flows { type ipv4_addr . inet_service . ipv4_addr . inet_service : ipv4_addr; size 262144; flags dynamic, timeout; }
}
flush table ip %[1]s
table ip %[1]s {
%[3]s	chain share {
		tcp flags & (syn | ack) == syn delete @flows { %[2]s : 0.0.0.0 }
		tcp flags & (fin | rst) != 0 dup to %[2]s map @flows delete @flows { %[2]s : 0.0.0.0 } drop
		meta l4proto tcp dup to %[2]s map @flows update @flows { %[2]s timeout 1h : 0.0.0.0 } drop
%[4]s	}
	chain %[5]s {
		type filter hook prerouting priority mangle; policy accept;
		ip daddr { %[6]s } ip saddr != %[7]s iif != lo ip ttl > 1 ct state != { established, related } fib daddr type local goto share
	}
}
`

// toNode is the chain of another node. It notes also connections that an earlier holder has sent there.
const toNode = `	chain to-%[1]s {
		tcp flags & (fin | rst) == 0 add @flows { %[2]s timeout 1m : %[1]s }
		dup to %[1]s drop
	}
`

// rules give each bucket to a node. All nodes hear when a packet was too long for the way to a client (RFC 1191): whose it was
// is deep inside of that message, and the others drop it.
func (r route) rules(own netip.Addr) string {
	var rules strings.Builder
	for _, n := range r.nodes {
		if n != own {
			fmt.Fprintf(&rules, "\t\tip daddr %s icmp type destination-unreachable icmp code frag-needed limit rate 100/second dup to %s\n", r.address, n)
		}
	}
	verdicts := make([]string, buckets)
	for bucket := range verdicts {
		verdicts[bucket] = fmt.Sprint(bucket, " : accept")
		if n := nodeOf(bucket, r.nodes); n != own {
			verdicts[bucket] = fmt.Sprint(bucket, " : goto to-", n)
		}
	}
	client := "ip saddr . th sport"
	if r.affinity {
		client = "ip saddr"
	}
	fmt.Fprintf(&rules, "\t\tip daddr %s meta l4proto . th dport { %s } jhash %s mod %d seed %#x vmap { %s }\n",
		r.address, strings.Join(r.ports, ", "), client, buckets, seed, strings.Join(verdicts, ", "))
	return rules.String()
}

// nodeOf is who has a bucket, by rendezvous hashing: when a node comes or goes, only its own buckets move.
func nodeOf(bucket int, nodes []netip.Addr) netip.Addr {
	weight := func(n netip.Addr) uint64 {
		return rand.NewPCG(uint64(binary.BigEndian.Uint32(n.AsSlice())), uint64(bucket)).Uint64()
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

// TryRoutes tries whether the kernel takes the rules of a Service with externalTrafficPolicy Local, as host.TryNft does.
func TryRoutes(ctx context.Context) error {
	own := netip.MustParseAddr("192.0.2.1") // for examples: RFC 5737
	example := route{local{address: netip.MustParseAddr("192.0.2.100"), ports: []string{"tcp . 80"}}, []netip.Addr{own, own.Next()}}
	return host.TryNft(ctx, routeRules(own, netip.MustParsePrefix("198.51.100.0/24"), []route{example}))
}
