package podnet

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/nftable"
)

// nftPatience is for the largest clusters on the slowest machines: most calls take milliseconds.
const nftPatience = time.Minute

func nft(ctx context.Context, script string) error {
	ctx, cancel := context.WithTimeout(ctx, nftPatience)
	defer cancel()
	_, err := host.Nft(ctx, script, "-f", "-")
	return err
}

// listTables is what nft calls those that there are, such as "table ip kube-proxy".
func listTables() (list []string, err error) {
	tables, err := nftable.List(0)
	for _, t := range tables {
		list = append(list, "table "+t.String())
	}
	return list, err
}

// writers are the components that keep tables of nftables, with what nft calls these. They write what has
// changed, or all of it once in a while, and do not notice that somebody has removed it.
func writers() map[string][]string {
	return map[string][]string{
		"kube-proxy": {"table ip kube-proxy", "table ip6 kube-proxy"},
		"flannel":    {"table ip flannel-ipv4", "table ip6 flannel-ipv6"},
	}
}

// Forget removes the tables of the components, of the CNI plugins and of the agent: this machine is no node any more.
func Forget(ctx context.Context) error {
	list, err := listTables()
	if err != nil {
		return fmt.Errorf("cannot find the rules of pods and Services: %w", err)
	}
	if err := nft(ctx, removal(list)); err != nil {
		return fmt.Errorf("cannot remove the rules of pods and Services: %w", err)
	}
	return nil
}

// removal is the script that removes a node's tables out of a list.
func removal(list []string) string {
	tables := []string{"table ip cni_hostport", "table ip6 cni_hostport"}
	for _, own := range writers() {
		tables = append(tables, own...)
	}
	var script strings.Builder
	for _, table := range list {
		if slices.Contains(tables, table) || strings.Contains(table, " kuorum-") {
			fmt.Fprintln(&script, "delete", table)
		}
	}
	return script.String()
}

// Tables watches that the rules of other components are there, and keeps those that lead the
// Service kube-dns to the machine's own DNS, and those that keep pods off its loopback.
type Tables struct {
	Service, DNS string // addresses
	// Restore sets what the kernel must do for them, where somebody has changed that.
	Restore func() error
	// Restart starts a component anew, which writes all of its rules.
	Restart func(ctx context.Context, component string) error
	Log     *slog.Logger
}

// Run looks at once and every few seconds until ctx ends.
func (t Tables) Run(ctx context.Context) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	seen := map[string]bool{}
	for {
		if list, err := listTables(); err == nil {
			t.look(ctx, list, seen)
			t.load(ctx, list)
		}
		if err := t.Restore(); err != nil {
			t.Log.Warn("pods may have no DNS or no way out, will try again", "reason", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// own are the chains of the tables that no component writes, by what nft calls those.
func (t Tables) own() map[string]string {
	toDNS := fmt.Sprintf("policy accept; ip daddr %s meta l4proto { tcp, udp } th dport 53 dnat to %s", t.Service, t.DNS)
	return map[string]string{
		// These come before kube-proxy's, which refuse what is sent to a Service without endpoints.
		"table ip kuorum-dns": fmt.Sprintf("chain prerouting { type nat hook prerouting priority -150; %[1]s; }\n"+
			"chain output { type nat hook output priority -150; %[1]s; }", toDNS),
		// The link of a pod with a hostPort has route_localnet, by which it would reach all that listens on the loopback
		// (CVE-2020-8558). kubelet's own rule against that needs iptables.
		"table ip kuorum-loopback": "chain input { type filter hook input priority filter; policy accept; " +
			"ip daddr != 127.0.0.0/8 accept; iif lo accept; ct state established,related accept; ct status dnat accept; drop; }",
	}
}

// load loads those of its own tables that are not there.
func (t Tables) load(ctx context.Context, list []string) {
	for table, chains := range t.own() {
		if slices.Contains(list, table) {
			continue
		}
		if err := nft(ctx, table+" {\n"+chains+"\n}\n"); err != nil && ctx.Err() == nil {
			t.Log.Warn("cannot load rules, will try again", "table", table, "reason", err)
		}
	}
}

// look restarts who has lost a table. seen has the tables that have been there since their components were
// started.
func (t Tables) look(ctx context.Context, list []string, seen map[string]bool) {
	for component, tables := range writers() {
		if slices.ContainsFunc(tables, func(table string) bool { return seen[table] && !slices.Contains(list, table) }) {
			t.Log.Warn("somebody has removed the rules of a component, which starts anew", "component", component)
			if err := t.Restart(ctx, component); err != nil {
				t.Log.Warn("cannot restart it, will try again", "component", component, "reason", err)
				continue
			}
		}
		for _, table := range tables {
			seen[table] = slices.Contains(list, table)
		}
	}
}
