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
// Service kube-dns to the machine's own DNS.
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
			t.lead(ctx, list)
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

const dnsTable = "table ip kuorum-dns"

// lead loads the rules for kube-dns unless they are there. They come before kube-proxy's, which refuse
// what is sent to a Service without endpoints.
func (t Tables) lead(ctx context.Context, list []string) {
	if slices.Contains(list, dnsTable) {
		return
	}
	rule := fmt.Sprintf("policy accept; ip daddr %s meta l4proto { tcp, udp } th dport 53 dnat to %s", t.Service, t.DNS)
	script := fmt.Sprintf("%s {\n\tchain prerouting { type nat hook prerouting priority -150; %[2]s; }\n\tchain output { type nat hook output priority -150; %[2]s; }\n}\n", dnsTable, rule)
	if err := nft(ctx, script); err != nil && ctx.Err() == nil {
		t.Log.Warn("cannot lead the Service kube-dns to this machine's DNS, will try again", "reason", err)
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
