package addresspool

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"kuorum/internal/host"
)

const (
	table       = "kuorum-services"
	nftPatience = 10 * time.Second                                               // on a busy machine
	noGuard     = "table $ip " + table + " {}\ndelete table $ip " + table + "\n" // adding first: deleting what is not there is an error
)

// guard are rules, for spell, by which addresses of Services, of one family, lead to Services and nowhere else: what
// kube-proxy has not led on would otherwise reach the node's own programs. Answers to connections that
// the node itself has begun from there pass, and so does ping. What a holder has sent here by link does not go back to it.
func guard(addresses []netip.Addr, link string) string {
	return noGuard + fmt.Sprintf(`table $ip %[1]s {
	chain in {
		type filter hook input priority filter; policy accept;
		$ip daddr != { %[2]s } accept
		ct state != new accept
		meta l4proto $icmp accept
		meta l4proto tcp reject with tcp reset
		reject
	}
	chain on {
		type filter hook forward priority filter + 1; policy accept;
		$ip daddr { %[2]s } iifname %[3]q drop
	}
}
`, table, list(addresses), link)
}

// loadAll loads rules for each of p's families, as load does.
func (p Place) loadAll(ctx context.Context, rules func(Place) string) error {
	var all strings.Builder
	for _, f := range p.families() {
		all.WriteString(spell(f.Addresses[0], rules(f)))
	}
	return load(ctx, all.String())
}

// load gives rules to the kernel, by the program nft, in one transaction. It blocks for nftPatience at most.
func load(ctx context.Context, rules string) error {
	ctx, cancel := context.WithTimeout(ctx, nftPatience)
	defer cancel()
	_, err := host.Nft(ctx, rules, "-f", "-")
	return err
}
