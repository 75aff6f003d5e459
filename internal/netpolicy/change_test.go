package netpolicy

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// kernel is a model of what nftables has in our table, and of what it refuses: to take away what is referred
// to, to refer to what is not there, and to add what is.
type kernel struct {
	table  bool
	kinds  map[string]string          // of sets
	sets   map[string]map[string]bool // elements
	chains map[string][]string
}

func (k *kernel) load(script string) error {
	for command := range strings.Lines(script) {
		verb, rest, _ := strings.Cut(strings.TrimSpace(command), " ")
		object, rest, _ := strings.Cut(rest, " ")
		name, body, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(rest, IPv4Only.Table().String()), " "), " ")
		if err := k.do(verb+" "+object, name, body); err != nil {
			return fmt.Errorf("%w: %s", err, command)
		}
	}
	return nil
}

func (k *kernel) do(command, name, body string) error {
	_, isChain := k.chains[name]
	_, isSet := k.sets[name]
	wants := func(ok bool) error {
		if !ok || !k.table {
			return fmt.Errorf("refused")
		}
		return nil
	}
	switch command {
	case "add table":
		if !k.table {
			*k = kernel{true, map[string]string{}, map[string]map[string]bool{}, map[string][]string{}}
		}
		return nil
	case "delete table":
		defer func() { *k = kernel{} }()
		return wants(true)
	case "add set", "add map":
		_, comment, _ := strings.Cut(body, "comment ")
		defer func() { k.kinds[name], k.sets[name] = body, map[string]bool{} }()
		return wants(!isSet && len(name) < 256 && len(comment) < 128)
	case "add chain":
		defer func() { k.chains[name] = []string{body} }()
		return wants(!isChain)
	case "flush chain":
		defer func() { k.chains[name] = k.chains[name][:1] }()
		return wants(isChain)
	case "add rule":
		defer func() { k.chains[name] = append(k.chains[name], body) }()
		return wants(isChain && k.knows(body))
	case "delete set":
		defer func() { delete(k.sets, name); delete(k.kinds, name) }()
		return wants(isSet && !k.refers("@"+name))
	case "delete chain":
		defer func() { delete(k.chains, name) }()
		return wants(isChain && len(k.chains[name]) == 1 && !k.refers(name))
	case "add element", "delete element":
		return wants(isSet && k.change(k.sets[name], strings.HasPrefix(command, "add"), body))
	}
	return fmt.Errorf("unknown")
}

// change is false if an element is there that is to be added, or the other way round.
func (k *kernel) change(set map[string]bool, add bool, body string) bool {
	for element := range strings.SplitSeq(strings.Trim(body, "{ }"), ", ") {
		key, _, _ := strings.Cut(element, " : ")
		known := false
		for other := range set {
			known = known || other == key || strings.HasPrefix(other, key+" : ")
		}
		if known == add || !k.knows(element) {
			return false
		}
		if add {
			set[element] = true
		} else {
			delete(set, element)
		}
	}
	return true
}

// knows is whether all is there that a rule or element refers to.
func (k *kernel) knows(text string) bool {
	words := strings.Fields(text)
	for i, word := range words {
		if set, ok := strings.CutPrefix(word, "@"); ok && k.sets[set] == nil {
			return false
		}
		if (word == "jump" || word == "goto") && k.chains[words[i+1]] == nil {
			return false
		}
	}
	return true
}

func (k *kernel) refers(word string) bool {
	names := func(text string) bool { return slices.Contains(strings.Fields(text), word) }
	for _, rules := range k.chains {
		if slices.ContainsFunc(rules, names) {
			return true
		}
	}
	for _, elements := range k.sets {
		if slices.ContainsFunc(slices.Collect(maps.Keys(elements)), names) {
			return true
		}
	}
	return false
}

// next is another cluster, or the same with something else in it.
func (d dice) next(c cluster) cluster {
	other := d.cluster()
	switch d.IntN(9) {
	case 0:
		return other
	case 1:
		c.pods = other.pods
	case 2:
		c.policies = other.policies
	case 3:
		c.namespaces = other.namespaces
	case 4:
		c.pods = c.pods[:max(len(c.pods)-1, 0)]
	case 5:
		c.pods = d.alter(c.pods)
	case 6:
		c.namespaces = maps.Clone(c.namespaces)
		delete(c.namespaces, d.namespace())
	case 7:
		c.balancer = other.balancer
	default:
		c.policies = c.policies[:max(len(c.policies)-1, 0)]
	}
	return c
}

// alter gives one of the pods other labels or ports, or moves it to another machine.
func (d dice) alter(pods []Pod) []Pod {
	if len(pods) == 0 {
		return nil
	}
	pods = slices.Clone(pods)
	switch p := &pods[d.IntN(len(pods))]; d.IntN(3) {
	case 0:
		p.Labels = d.labels()
	case 1:
		p.Ports = []NamedPort{{d.portName(), d.protocol(), d.port()}}
	default:
		p.Here = !p.Here
	}
	return pods
}

// TestRulesBeforeChangeNothing of those that are made, whatever they are, and stay as they were.
func TestRulesBeforeChangeNothing(t *testing.T) {
	d := dice{rand.New(rand.NewPCG(2, 2)), IPv4Only}
	var before Rules
	c := d.cluster()
	for range 5_000 {
		c = d.next(c)
		w, was := c.world(t), before.Whole().String()
		r := Compile(w, IPv4Only, before)
		if want, got := Compile(w, IPv4Only, Rules{}).Whole().String(), r.Whole().String(); want != got {
			t.Fatalf("(-from nothing +from the rules before):\n%s\nafter\n%s", cmp.Diff(want, got), was)
		}
		if is := before.Whole().String(); is != was {
			t.Fatalf("the rules before have changed (-was +is):\n%s", cmp.Diff(was, is))
		}
		before = r
	}
}

// TestRulesBeforeOfAnotherFamily are not kept: neither ranges nor the types of sets would fit.
func TestRulesBeforeOfAnotherFamily(t *testing.T) {
	w := wide()
	w.Pods = append(w.Pods, Pod{Namespace: "shop", Address: netip.MustParseAddr("fd00::1"), Here: true})
	if want, got := Compile(w, IPv6, Rules{}).Whole().String(), Compile(w, IPv6, Compile(w, IPv4, Rules{})).Whole().String(); want != got {
		t.Errorf("the script has %d letters, want %d", len(got), len(want))
	}
}

// TestChangeLeadsToTheSameAsWhole from whatever was there before.
func TestChangeLeadsToTheSameAsWhole(t *testing.T) {
	d := dice{rand.New(rand.NewPCG(1, 1)), IPv4Only}
	var changed, replaced kernel
	var before Rules
	c := d.cluster()
	for range 1_000 {
		c = d.next(c)
		r := Compile(c.world(t), IPv4Only, before)
		change := r.Change(before).String()
		if err := changed.load(change); err != nil {
			t.Fatalf("%v\nin\n%s\nafter\n%s", err, change, before.Whole().String())
		}
		if err := replaced.load(r.Whole().String()); err != nil {
			t.Fatalf("%v\nin\n%s", err, r.Whole().String())
		}
		if diff := cmp.Diff(replaced, changed, cmp.AllowUnexported(kernel{})); diff != "" {
			t.Fatalf("the kernel's state (-by Whole +by Change):\n%s\nafter\n%s", diff, change)
		}
		if again := Compile(c.world(t), IPv4Only, Rules{}).Change(r).String(); again != "" {
			t.Fatalf("nothing changes, but is loaded:\n%s", again)
		}
		before = r
	}
}

// TestOneMorePodIsElementsOnly: no rule changes for it, so it costs little in a large table.
func TestOneMorePodIsElementsOnly(t *testing.T) {
	change := Compile(large(1001), IPv4Only, Rules{}).Change(Compile(large(1000), IPv4Only, Rules{})).String()
	if change == "" {
		t.Fatal("nothing changes")
	}
	for command := range strings.Lines(change) {
		if !strings.HasPrefix(command, "add element ") || strings.Contains(command, ",") {
			t.Errorf("more than an element: %.200s", command)
		}
	}
}

// wide has a policy with a rule of 1,000 peers and 1,000 ports, which is an object of some 60 KB.
func wide() World {
	var r Rule
	for i := range 1000 {
		r.From = append(r.From, Peer{IPBlock: &IPBlock{CIDR: fmt.Sprintf("10.%d.%d.0/24", i/250, i%250)}})
		r.Ports = append(r.Ports, Port{Port: float64(i + 1)})
	}
	return World{
		Pods:     []Pod{{Namespace: "shop", Address: netip.MustParseAddr("10.0.0.1"), Here: true}},
		Policies: []Policy{{Metadata{Namespace: "shop", Name: "wide"}, PolicySpec{PolicyTypes: []string{"Ingress"}, Ingress: []Rule{r}}}},
	}
}

// TestManyPeersAndPorts are no rule for each pair of them: who may write one policy could have all machines load none.
func TestManyPeersAndPorts(t *testing.T) {
	if rules := strings.Count(Compile(wide(), IPv4Only, Rules{}).Whole().String(), "add rule"); rules > 2100 {
		t.Errorf("1,000 peers and 1,000 ports are %d rules", rules)
	}
}

// TestTwoPodsOfOneAddress are there for a moment when one is deleted and the other has come. The kernel takes a key of a map
// once only.
func TestTwoPodsOfOneAddress(t *testing.T) {
	address := netip.MustParseAddr("10.0.0.1")
	w := World{Pods: []Pod{{Namespace: "shop", Name: "a", Address: address, Here: true}, {Namespace: "blog", Name: "b", Address: address, Here: true}}}
	for _, namespace := range []string{"shop", "blog"} {
		w.Policies = append(w.Policies, Policy{
			Metadata{Namespace: namespace, Name: "none"},
			PolicySpec{PolicyTypes: []string{"Ingress"}, Ingress: []Rule{{From: []Peer{{NamespaceSelector: &Selector{}}}}}},
		})
	}
	if err := new(kernel).load(Compile(w, IPv4Only, Rules{}).Whole().String()); err != nil {
		t.Error(err)
	}
}

// TestLongSelectors have names that nft takes, and that differ.
func TestLongSelectors(t *testing.T) {
	long := strings.Repeat("a", 63)
	var peers []Peer
	for _, last := range []string{"a", "b"} {
		s := &Selector{MatchExpressions: []Expression{{long + "/" + long, "In", []string{long, long + last}}}}
		peers = append(peers, Peer{NamespaceSelector: s, PodSelector: s})
	}
	r := Compile(World{
		Pods:     []Pod{{Namespace: "shop", Address: netip.MustParseAddr("10.0.0.1"), Here: true}},
		Policies: []Policy{{Metadata{Namespace: "shop", Name: "long"}, PolicySpec{PolicyTypes: []string{"Ingress"}, Ingress: []Rule{{From: peers}}}}},
	}, IPv4Only, Rules{})

	if err := new(kernel).load(r.Whole().String()); err != nil {
		t.Error(err)
	}
	if got := r.chains["ingress/shop/long"]; len(got) != 2 || got[0].pods == got[1].pods {
		t.Errorf("the two peers are %v", got)
	}
}

const wellRead = `add table inet kuorum-policy
delete table inet kuorum-policy
add table inet kuorum-policy
add map inet kuorum-policy egress-pods { type ipv4_addr : verdict; }
add map inet kuorum-policy ingress-pods { type ipv4_addr : verdict; }
add set inet kuorum-policy itself { type ipv4_addr . ipv4_addr; }
add set inet kuorum-policy pods/team-notin-a-b/app-web_2046b21193580d44 { type ipv4_addr; comment "namespaces team notin (a,b), pods app=web"; }
add set inet kuorum-policy ports/tcp/http { type ipv4_addr . inet_service; }
add chain inet kuorum-policy egress-pods/shop/long-long-long-long-long-long-long-long-long-long-long-long-long-l_ff9c924f982780a4
add chain inet kuorum-policy egress-ports/shop/web/0
add chain inet kuorum-policy egress/shop/long-long-long-long-long-long-long-long-long-long-long-long-long-long-l_98f74a8bbc283e48
add chain inet kuorum-policy egress/shop/web
add chain inet kuorum-policy sources { type filter hook prerouting priority -300; policy accept; }
add chain inet kuorum-policy egress { type filter hook forward priority 0; policy accept; }
add chain inet kuorum-policy egress-node { type filter hook input priority 0; policy accept; }
add chain inet kuorum-policy ingress { type filter hook forward priority 1; policy accept; }
add rule inet kuorum-policy sources iifname != "veth*" accept
add rule inet kuorum-policy sources meta nfproto ipv6 drop
add rule inet kuorum-policy sources ip saddr 0.0.0.0 drop
add rule inet kuorum-policy sources fib saddr . iif oif missing drop
add rule inet kuorum-policy egress udp dport 8472 iifname "veth*" oifname != "veth*" oifname != "flannel*" drop
add rule inet kuorum-policy egress-node udp dport 8472 iifname "veth*" drop
add rule inet kuorum-policy egress-node udp dport 8472 iifname "flannel*" drop
add rule inet kuorum-policy egress ct state established,related accept
add rule inet kuorum-policy egress ip saddr . ip daddr @itself accept
add rule inet kuorum-policy egress ip saddr vmap @egress-pods
add rule inet kuorum-policy egress-node ct state established,related accept
add rule inet kuorum-policy egress-node ip saddr vmap @egress-pods
add rule inet kuorum-policy ingress ct state established,related accept
add rule inet kuorum-policy ingress ip saddr . ip daddr @itself accept
add rule inet kuorum-policy ingress ip daddr vmap @ingress-pods
add rule inet kuorum-policy egress-pods/shop/long-long-long-long-long-long-long-long-long-long-long-long-long-l_ff9c924f982780a4 jump egress/shop/long-long-long-long-long-long-long-long-long-long-long-long-long-long-l_98f74a8bbc283e48
add rule inet kuorum-policy egress-pods/shop/long-long-long-long-long-long-long-long-long-long-long-long-long-l_ff9c924f982780a4 jump egress/shop/web
add rule inet kuorum-policy egress-pods/shop/long-long-long-long-long-long-long-long-long-long-long-long-long-l_ff9c924f982780a4 drop
add rule inet kuorum-policy egress-ports/shop/web/0 ip daddr . tcp dport @ports/tcp/http accept
add rule inet kuorum-policy egress-ports/shop/web/0 udp dport 53 accept
add rule inet kuorum-policy egress-ports/shop/web/0 tcp dport 1000-2000 accept
add rule inet kuorum-policy egress-ports/shop/web/0 meta l4proto sctp accept
add rule inet kuorum-policy egress/shop/web ip daddr @pods/team-notin-a-b/app-web_2046b21193580d44 jump egress-ports/shop/web/0
add rule inet kuorum-policy egress/shop/web ip daddr 10.0.0.0/16 jump egress-ports/shop/web/0
add rule inet kuorum-policy egress/shop/web ip daddr 10.2.0.0-10.255.255.255 jump egress-ports/shop/web/0
add element inet kuorum-policy egress-pods { 10.0.0.1 : goto egress-pods/shop/long-long-long-long-long-long-long-long-long-long-long-long-long-l_ff9c924f982780a4 }
add element inet kuorum-policy itself { 10.0.0.1 . 10.0.0.1 }
add element inet kuorum-policy pods/team-notin-a-b/app-web_2046b21193580d44 { 10.0.0.1, 10.0.0.2 }
add element inet kuorum-policy ports/tcp/http { 10.0.0.2 . 8080 }
`

const wellReadSix = `add table ip6 kuorum-policy
delete table ip6 kuorum-policy
add table ip6 kuorum-policy
add map ip6 kuorum-policy egress-pods { type ipv6_addr : verdict; }
add map ip6 kuorum-policy ingress-pods { type ipv6_addr : verdict; }
add set ip6 kuorum-policy itself { type ipv6_addr . ipv6_addr; }
add chain ip6 kuorum-policy egress-pods/blog/elsewhere
add chain ip6 kuorum-policy egress/blog/elsewhere
add chain ip6 kuorum-policy sources { type filter hook prerouting priority -300; policy accept; }
add chain ip6 kuorum-policy egress { type filter hook forward priority 0; policy accept; }
add chain ip6 kuorum-policy egress-node { type filter hook input priority 0; policy accept; }
add chain ip6 kuorum-policy ingress { type filter hook forward priority 1; policy accept; }
add rule ip6 kuorum-policy sources iifname != "veth*" accept
add rule ip6 kuorum-policy sources ip6 saddr fe80::/10 icmpv6 type 135-136 accept
add rule ip6 kuorum-policy sources ip6 saddr fe80::/10 drop
add rule ip6 kuorum-policy egress-node icmpv6 type 135-136 accept
add rule ip6 kuorum-policy sources ip6 saddr :: drop
add rule ip6 kuorum-policy sources fib saddr . iif oif missing drop
add rule ip6 kuorum-policy egress udp dport 8472 iifname "veth*" oifname != "veth*" oifname != "flannel*" drop
add rule ip6 kuorum-policy egress-node udp dport 8472 iifname "veth*" drop
add rule ip6 kuorum-policy egress-node udp dport 8472 iifname "flannel*" drop
add rule ip6 kuorum-policy egress ct state established,related accept
add rule ip6 kuorum-policy egress ip6 saddr . ip6 daddr @itself accept
add rule ip6 kuorum-policy egress ip6 saddr vmap @egress-pods
add rule ip6 kuorum-policy egress-node ct state established,related accept
add rule ip6 kuorum-policy egress-node ip6 saddr vmap @egress-pods
add rule ip6 kuorum-policy ingress ct state established,related accept
add rule ip6 kuorum-policy ingress ip6 saddr . ip6 daddr @itself accept
add rule ip6 kuorum-policy ingress ip6 daddr vmap @ingress-pods
add rule ip6 kuorum-policy egress-pods/blog/elsewhere jump egress/blog/elsewhere
add rule ip6 kuorum-policy egress-pods/blog/elsewhere drop
add element ip6 kuorum-policy egress-pods { fd00::1 : goto egress-pods/blog/elsewhere }
add element ip6 kuorum-policy itself { fd00::1 . fd00::1 }
`

// TestRulesReadWell: people look at the table when a connection fails.
func TestRulesReadWell(t *testing.T) {
	web := Selector{MatchLabels: map[string]string{"app": "web"}}
	long := strings.Repeat("long-", 40)
	w := World{
		VXLAN:      8472,
		Namespaces: map[string]map[string]string{"shop": {"kubernetes.io/metadata.name": "shop"}, "blog": {"kubernetes.io/metadata.name": "blog"}},
		Pods: []Pod{
			{Namespace: "shop", Name: "web-1", Labels: web.MatchLabels, Address: netip.MustParseAddr("10.0.0.1"), Here: true},
			{Namespace: "blog", Name: "six", Labels: web.MatchLabels, Address: netip.MustParseAddr("fd00::1"), Here: true},
			{Namespace: "blog", Name: "web-1", Labels: web.MatchLabels, Address: netip.MustParseAddr("10.0.0.2"), Ports: []NamedPort{{"http", "TCP", 8080}}},
		},
		Policies: []Policy{
			{Metadata{Namespace: "shop", Name: "web"}, PolicySpec{PodSelector: web, PolicyTypes: []string{"Egress"}, Egress: []Rule{{
				To: []Peer{
					{PodSelector: &web, NamespaceSelector: &Selector{MatchExpressions: []Expression{{"team", "NotIn", []string{"b", "a"}}}}},
					{IPBlock: &IPBlock{"10.0.0.0/8", []string{"10.1.0.0/16"}}},
				},
				Ports: []Port{{Port: "http"}, {Protocol: "UDP", Port: 53.0}, {Port: 1000.0, EndPort: 2000}, {Protocol: "SCTP"}},
			}}}},
			{Metadata{Namespace: "shop", Name: long}, PolicySpec{PolicyTypes: []string{"Egress"}}},
			{Metadata{Namespace: "blog", Name: "elsewhere"}, PolicySpec{PolicyTypes: []string{"Egress"}}},
		},
	}
	if diff := cmp.Diff(wellRead, Compile(w, IPv4Only, Rules{}).Whole().String()); diff != "" {
		t.Errorf("the script (-want +got):\n%s", diff)
	}
	// Where pods have IPv6 that is left to the other table.
	if diff := cmp.Diff(strings.Replace(wellRead, "add rule inet kuorum-policy sources meta nfproto ipv6 drop\n", "", 1), Compile(w, IPv4, Rules{}).Whole().String()); diff != "" {
		t.Errorf("the script beside that of IPv6 (-want +got):\n%s", diff)
	}
	w.Policies = w.Policies[2:]
	if diff := cmp.Diff(wellReadSix, Compile(w, IPv6, Rules{}).Whole().String()); diff != "" {
		t.Errorf("the script of IPv6 (-want +got):\n%s", diff)
	}
}
