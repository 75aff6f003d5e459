package podnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/attachment"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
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

// chain is one of nftables, and of this machine.
type chain struct {
	table nftable.Table
	name  string
}

func chainOf(f nftable.Family, table, name string) chain {
	return chain{nftable.Table{Family: f, Name: table}, name}
}

func (c chain) rules() (int, error) { return c.table.Rules(0, c.name) }

// writer is a component that keeps a table of nftables for each family. It writes what has changed, or all of it once
// in a while, and does not notice that somebody has removed any.
type writer struct {
	name   string
	tables map[nftable.Family]string
	chains map[string]int // that are the same whatever pods and Services there are, with how many rules the pinned release writes at least
}

func kubeProxy() writer {
	return writer{"kube-proxy", map[nftable.Family]string{nftable.IP: "kube-proxy", nftable.IP6: "kube-proxy"}, map[string]int{
		"filter-prerouting-pre-dnat": 1, "filter-output-pre-dnat": 1, "filter-input": 2, "filter-forward": 2, "filter-output": 2,
		"nat-prerouting": 1, "nat-output": 1, "nat-postrouting": 1, "services": 3, "masquerading": 2, "reject-chain": 1,
		"service-endpoints-check": 1, "nodeport-endpoints-check": 1, "cluster-ips-check": 1, "firewall-check": 1,
	}}
}

func flannel() writer {
	return writer{"flannel", map[nftable.Family]string{nftable.IP: "flannel-ipv4", nftable.IP6: "flannel-ipv6"}, map[string]int{"forward": 2, "postrtg": 6}}
}

// Forget removes the tables of the components, of the CNI plugins and of the agent: this machine is no node any more.
func Forget(ctx context.Context) error {
	list, err := nftable.List(0)
	if err != nil {
		return fmt.Errorf("cannot find the rules of pods and Services: %w", err)
	}
	if err := nft(ctx, removal(list)); err != nil {
		return fmt.Errorf("cannot remove the rules of pods and Services: %w", err)
	}
	return nil
}

// removal is the script that removes a node's tables out of a list.
func removal(list []nftable.Table) string {
	tables := []nftable.Table{{Family: nftable.IP, Name: attachment.HostPortTable}, {Family: nftable.IP6, Name: attachment.HostPortTable}}
	for _, w := range []writer{kubeProxy(), flannel()} {
		for family, name := range w.tables {
			tables = append(tables, nftable.Table{Family: family, Name: name})
		}
	}
	var script strings.Builder
	for _, table := range list {
		if slices.Contains(tables, table) || strings.HasPrefix(table.Name, "kuorum-") {
			fmt.Fprintln(&script, "delete table", table)
		}
	}
	return script.String()
}

// Tables watches that the rules of other components are there, and keeps those that lead the
// Services kube-dns and kubernetes to the machine's own DNS and balancer, those that keep pods off its loopback and its VRRP, and their packets in WireGuard, and those
// by which Services give up an endpoint that does not answer.
type Tables struct {
	DNSService, DNS string // addresses
	APIService      string
	Balancer        netip.AddrPort // the zero value leaves APIService to kube-proxy
	ProxyHealth     netip.AddrPort // where kube-proxy tells it; that port of the loopback leads there
	Network         cluster.Network
	IPv6            bool // the pods of this machine have both families
	// Restore sets what the kernel must do for them, where somebody has changed that.
	Restore func() error
	Writers Components
	Log     *slog.Logger

	mu       sync.Mutex // also while nft runs
	bypasses int        // that have not ended
	rules    *ruleSet   // own, as they are to be now
}

// Components are the processes of a node by their names, as supervise.Supervisor has them.
type Components interface {
	Restart(ctx context.Context, name string, between func(context.Context) error) error
	Runs(name string) (pid int, since time.Time)
	Signal(name string, pid int, sig syscall.Signal) bool
}

// Run looks at once and every few seconds until ctx ends.
func (t *Tables) Run(ctx context.Context) {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	lookouts := t.lookouts()
	// Apart, since pods can do without them, and some kernels must.
	connect := ruleSet{what: "spec.network.connectTimeout, which takes a kernel with CONFIG_NF_CONNTRACK_TIMEOUT", chains: connectChains(t.Network)}
	for {
		for _, l := range lookouts {
			l.look(ctx, t.Log)
		}
		if t.keepOwn(ctx, 0) {
			t.forgetQuestions()
		}
		connect.keep(ctx, t.Log)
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

// forgetQuestions is for resolvers that keep their socket, and have asked the Service kube-dns while no rule led to the DNS: conntrack would send
// their questions nowhere for as long as they ask. kube-proxy sees to that only for Services with endpoints.
func (t *Tables) forgetQuestions() {
	service, err := netip.ParseAddr(t.DNSService)
	if err == nil {
		err = host.ForgetConnections(service)
	}
	if err != nil {
		t.Log.Warn("pods that have asked for names just now may need a new socket", "reason", err)
	}
}

// baseChain is one that no component writes, in nft's words.
type baseChain struct {
	chain
	hook  string
	needs string   // a command that makes what the rules refer to, if anything
	wants []string // rules
}

// keepOwn is keep for own, with so many bypasses more.
func (t *Tables) keepOwn(ctx context.Context, bypasses int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.bypasses += bypasses; bypasses != 0 || t.rules == nil {
		t.rules = t.own()
	}
	return t.rules.keep(ctx, t.Log)
}

func (t *Tables) own() *ruleSet {
	toDNS := []string{fmt.Sprintf("ip daddr %s meta l4proto { tcp, udp } th dport 53 dnat to %s", t.DNSService, t.DNS)}
	toAPI := []string{"accept"}
	if t.Balancer.IsValid() && t.bypasses == 0 {
		toAPI = []string{fmt.Sprintf("ip daddr %s tcp dport 443 dnat to %s", t.APIService, t.Balancer)}
	}
	return &ruleSet{what: "the DNS, the API, the loopback, VRRP, and WireGuard if there is one", chains: append(encryptedOnly(t.Network), []baseChain{
		// These come before kube-proxy's, which refuse what is sent to a Service without endpoints.
		{chain: chainOf(nftable.IP, "kuorum-dns", "prerouting"), hook: "type nat hook prerouting priority -150", wants: toDNS},
		{chain: chainOf(nftable.IP, "kuorum-dns", "output"), hook: "type nat hook output priority -150", wants: toDNS},
		// kube-proxy would leave a connection with its API server, whatever becomes of that (ADR 0054).
		{chain: chainOf(nftable.IP, "kuorum-api", "prerouting"), hook: "type nat hook prerouting priority -150", wants: toAPI},
		{chain: chainOf(nftable.IP, "kuorum-api", "output"), hook: "type nat hook output priority -150", wants: toAPI},
		// The link of a pod with a hostPort has route_localnet, by which it would reach all that listens on the loopback
		// (CVE-2020-8558). kubelet's own rule against that needs iptables. The address of the DNS is on the loopback too, and
		// NetworkPolicies take it for a pod's: whatever listens on all addresses, as sshd does, would answer there.
		{
			chain: chainOf(nftable.IP, "kuorum-loopback", "input"), hook: "type filter hook input priority filter",
			wants: []string{
				fmt.Sprintf("ip daddr %s iif != lo ct state new meta l4proto != icmp th dport != 53 drop", t.DNS),
				"ip daddr != 127.0.0.0/8 accept", "iif lo accept", "ct state established,related accept", "ct status dnat accept", "drop",
			},
		},
		// Whoever watches a node asks kube-proxy at localhost, and load balancers at the node's address. It listens at one address or at all.
		{
			chain: chainOf(nftable.IP, "kuorum-loopback", "output"), hook: "type nat hook output priority -150",
			wants: []string{fmt.Sprintf("ip daddr 127.0.0.1 tcp dport %d dnat to %s", t.ProxyHealth.Port(), t.ProxyHealth)},
		},
		noVRRP(t.Network),
	}...)}
}

// noVRRP drops what pods say in VRRP, but to each other. It would leave in the machine's name, and that protocol has no ports:
// conntrack would take all that its receiver advertises for answers, and the machine's own router would not hear it.
func noVRRP(n cluster.Network) baseChain {
	const drop = "meta l4proto 112 %[1]s saddr %[2]s %[1]s daddr != %[2]s drop"
	rules := []string{fmt.Sprintf(drop, "ip", n.Pods)}
	if n.DualStack() {
		rules = append(rules, fmt.Sprintf(drop, "ip6", n.IPv6.Pods))
	}
	return baseChain{chain: chainOf(nftable.Inet, "kuorum-vrrp", "forward"), hook: "type filter hook forward priority filter", wants: rules}
}

// encryptedOnly drops packets for pods that would leave past WireGuard: before flanneld has made its routes, and when somebody removes them.
func encryptedOnly(n cluster.Network) []baseChain {
	if n.Backend != cluster.BackendWireGuard {
		return nil
	}
	const past = ` oifname != "flannel-wg" oifname != "veth*" oif != lo drop`
	rules := []string{"ip daddr " + n.Pods + past}
	if n.DualStack() {
		rules = append(rules, "ip6 daddr "+n.IPv6.Pods+past)
	}
	return []baseChain{{chain: chainOf(nftable.Inet, "kuorum-wireguard", "postrouting"), hook: "type filter hook postrouting priority filter", wants: rules}}
}

// script makes the chains, in place of whatever is left of them.
func script(chains []baseChain) string {
	var text strings.Builder
	for _, c := range chains {
		fmt.Fprintf(&text, "add table %[1]s\nadd chain %[1]s %[2]s { %[3]s; policy accept; }\nflush chain %[1]s %[2]s\n%[4]s\n", c.table, c.name, c.hook, c.needs)
		for _, rule := range c.wants {
			fmt.Fprintln(&text, "add rule", c.table, c.name, rule)
		}
	}
	return text.String()
}

func (c baseChain) lacks() bool {
	has, err := c.rules()
	return err != nil || has < len(c.wants)
}

// ruleSet is chains that are loaded in one transaction.
type ruleSet struct {
	what   string // they are for
	chains []baseChain
	loaded bool   // what was there before may be of a time when the machine had another address
	failed string // why they were not, as it was logged
}

// keep loads them, unless it has done so and they are there still. It tells whether it has now.
func (s *ruleSet) keep(ctx context.Context, log *slog.Logger) bool {
	if s.loaded && !slices.ContainsFunc(s.chains, baseChain.lacks) {
		return false
	}
	err := nft(ctx, script(s.chains))
	if s.loaded = err == nil; s.loaded {
		s.failed = ""
		return true
	}
	if err.Error() != s.failed && !errors.Is(ctx.Err(), context.Canceled) {
		s.failed = err.Error()
		log.Warn("cannot load rules of nftables", "for", s.what, "reason", err)
	}
	return false
}

// bypassPatience is short: a node that stops needs its time for etcd.
const bypassPatience = 5 * time.Second

// Bypass leaves new connections with the API to kube-proxy, since the balancer is about to stop or has no address, until end is called,
// once, and that of every other Bypass. Both wait for nft, also for a call that Run has begun, and log what fails: Run tries that again. t may be nil: then there are no rules.
func (t *Tables) Bypass(ctx context.Context) (end func()) {
	if t == nil {
		return func() {}
	}
	limited, cancel := context.WithTimeout(ctx, bypassPatience)
	defer cancel()
	t.keepOwn(limited, 1)
	return func() { t.keepOwn(ctx, -1) }
}

// lookout notices that a writer has lost rules of one family.
type lookout struct {
	writer
	family nftable.Family
	rules  func(chain) (int, error)
	// wrote tells whether the process that runs has written them. One that has not is going to.
	wrote   func(context.Context, nftable.Family) bool
	rewrite func(context.Context) error
	tries   int // in a row
}

// maxTries is how often in a row a writer is told for a chain that has some of its rules. Then it counts as wanting no more.
const maxTries = 3

// lookouts are for the families that pods have. kube-proxy writes all of its rules as it starts. flannel is not restarted: it would
// wait for the API, which may be away, and its tunnel would end where it does WireGuard's part itself.
func (t *Tables) lookouts() (all []*lookout) {
	families := []nftable.Family{nftable.IP}
	if t.IPv6 {
		families = append(families, nftable.IP6)
	}
	restart := func(ctx context.Context) error { return t.Writers.Restart(ctx, kubeProxy().name, nil) }
	for _, family := range families {
		all = append(all,
			&lookout{writer: flannel(), family: family, rules: chain.rules, wrote: t.flannelWrote, rewrite: t.hangUpFlannel},
			&lookout{writer: kubeProxy(), family: family, rules: chain.rules, wrote: proxyWrote, rewrite: restart})
	}
	return all
}

// proxyWrote is false without the API too: a new kube-proxy would write nothing then, and not even tell its health.
func proxyWrote(ctx context.Context, f nftable.Family) bool {
	limited, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return component.APIReached()(limited) == nil && component.ProxySynced(limited, map[nftable.Family]string{nftable.IP: "IPv4", nftable.IP6: "IPv6"}[f])
}

// flannelWrote: it writes them as it starts once it has a subnet, and would die of the signal in its first moment.
func (t *Tables) flannelWrote(context.Context, nftable.Family) bool {
	if _, err := os.Stat(component.SubnetFile); err != nil {
		return false
	}
	pid, since := t.Writers.Runs(flannel().name)
	return pid != 0 && time.Since(since) > 2*time.Second
}

func (t *Tables) hangUpFlannel(context.Context) error {
	if pid, _ := t.Writers.Runs(flannel().name); !t.Writers.Signal(flannel().name, pid, syscall.SIGHUP) {
		return errors.New("it does not run")
	}
	return nil
}

// look has the writer write its rules again if it has lost one.
func (l *lookout) look(ctx context.Context, log *slog.Logger) {
	short, empty := l.count()
	if !short {
		l.tries = 0
		return
	}
	if !empty && l.tries >= maxTries || !l.wrote(ctx, l.family) {
		return
	}
	if short, _ := l.count(); !short { // it has written them just now
		return
	}
	log.Warn("somebody has removed rules of a component, which is to write them again", "component", l.name, "family", l.family)
	if err := l.rewrite(ctx); err != nil {
		log.Warn("cannot have it write them, will try again", "component", l.name, "reason", err)
		return
	}
	if !empty {
		l.tries++
	}
}

// count tells whether there surely is a chain with too few rules, and one with none.
func (l *lookout) count() (short, empty bool) {
	for name, least := range l.chains {
		if has, err := l.rules(chainOf(l.family, l.tables[l.family], name)); err == nil {
			short, empty = short || has < least, empty || has == 0
		}
	}
	return short, empty
}
