package netpolicy

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"kuorum/internal/nftable"
)

// lets is what the kernel does with a packet that begins a connection.
func (r Rules) lets(p packet) bool {
	if slices.Contains(r.sets["itself"].elements, p.from.String()+" . "+p.to.String()) {
		return true
	}
	return r.passes("egress-pods", p.from, p) && r.passes("ingress-pods", p.to, p)
}

func (r Rules) passes(isolated string, pod netip.Addr, p packet) bool {
	for _, element := range r.sets[isolated].elements {
		if chain, ok := strings.CutPrefix(element, pod.String()+" : goto "); ok {
			return r.verdict(chain, p) != drop
		}
	}
	return true
}

// verdict is accept, drop, or nothing if the chain has none for the packet.
func (r Rules) verdict(chain string, p packet) verdict {
	for _, l := range r.chains[chain] {
		if !r.matches(l, p) {
			continue
		}
		if l.verdict == accept || l.verdict == drop {
			return l.verdict
		}
		if l.verdict == abstain {
			break
		}
		if v := r.verdict(string(l.verdict), p); v != "" {
			return v
		}
	}
	return ""
}

func (r Rules) matches(l line, p packet) bool {
	other := p.to
	if l.source {
		other = p.from
	}
	has := func(set, element string) bool { return slices.Contains(r.sets[set].elements, element) }
	switch {
	case l.pods != "" && !has(l.pods, other.String()),
		l.block.First.IsValid() && (other.Less(l.block.First) || l.block.Last.Less(other)),
		l.protocol != 0 && !strings.EqualFold(l.protocol.String(), p.protocol),
		l.translated && !p.led,
		l.first != 0 && (p.port < int(l.first) || p.port > int(l.last)):
		return false
	}
	return l.named == "" || has(l.named, p.to.String()+" . "+strconv.Itoa(p.port))
}

// judge compares the rules with the oracle, and returns how many of the packets pass.
func judge(t *testing.T, d dice, packets int) (passed int) {
	t.Helper()
	c := d.cluster()
	w := c.world(t)
	r := Compile(w, d.family, Rules{})
	for range packets {
		p := d.packet(c)
		if at := c.balancer.Address; d.IntN(5) == 0 {
			p = packet{from: p.from, to: at.Addr(), protocol: "TCP", port: int(at.Port()), led: d.IntN(3) > 0}
		}
		want := c.allows(p)
		if got := r.lets(p); got != want {
			t.Fatalf("%+v passes: %v, want %v, in\n%+v\nwith the rules\n%s", p, got, want, w, r.Whole())
		}
		if want {
			passed++
		}
	}
	return passed
}

// TestCompileMeansWhatTheAPISays in 10,000 small clusters, half of them with IPv6.
func TestCompileMeansWhatTheAPISays(t *testing.T) {
	const clusters, packets = 10_000, 10
	passed := 0
	for seed := range uint64(clusters) {
		passed += judge(t, dice{rand.New(rand.NewPCG(seed, 0)), oneFamily(seed)}, packets)
	}
	if share := float64(passed) / clusters / packets; share < 0.1 || share > 0.9 {
		t.Errorf("%.0f%% of the packets pass: that tries one answer only", 100*share)
	}
}

func oneFamily(seed uint64) Family { return []Family{IPv4Only, IPv6}[seed%2] }

// throws are a byte for each choice of the dice, so that a small change of them is a small change of the cluster. Chance does the rest.
type throws struct {
	chosen []byte
	rest   rand.Source
}

func (s *throws) Uint64() uint64 {
	if len(s.chosen) == 0 {
		return s.rest.Uint64()
	}
	throw := uint64(s.chosen[0])
	s.chosen = s.chosen[1:]
	return throw * 0x0101010101010101 // some choices take the highest bits, some the lowest
}

func FuzzCompile(f *testing.F) {
	f.Add(uint64(0), []byte("the fuzzer makes pods, policies and packets of these"))
	f.Add(uint64(1), []byte{0, 255, 128, 7, 200, 90})
	f.Fuzz(func(t *testing.T, seed uint64, chosen []byte) {
		judge(t, dice{rand.New(&throws{chosen, rand.NewPCG(seed, 0)}), oneFamily(seed)}, 50)
	})
}

// TestPodOfAnUnknownNamespace: pods and namespaces come by two watches, of which one may be late.
func TestPodOfAnUnknownNamespace(t *testing.T) {
	db, guest := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")
	trusted := Selector{MatchExpressions: []Expression{{"trust", "NotIn", []string{"none"}}}}
	w := World{
		Namespaces: map[string]map[string]string{"shop": {"kubernetes.io/metadata.name": "shop"}},
		Pods:       []Pod{{Namespace: "shop", Name: "db", Address: db, Here: true}, {Namespace: "guest", Name: "g", Address: guest}},
		Policies: []Policy{{Metadata{Namespace: "shop", Name: "db"}, PolicySpec{
			PolicyTypes: []string{"Ingress"}, Ingress: []Rule{{From: []Peer{{NamespaceSelector: &trusted}}}},
		}}},
	}
	if Compile(w, IPv4Only, Rules{}).lets(packet{from: guest, to: db, protocol: "TCP", port: 80}) {
		t.Error("a pod is let in before anybody knows what its namespace is")
	}
	w.Namespaces["guest"] = map[string]string{"kubernetes.io/metadata.name": "guest"}
	if !Compile(w, IPv4Only, Rules{}).lets(packet{from: guest, to: db, protocol: "TCP", port: 80}) {
		t.Error("it is not let in when its namespace is known")
	}
}

// TestRangesAreWhatExceptionsLeave, address by address, at both ends of all addresses. Exceptions overlap, and some lie
// beside their block, which the API would refuse.
func TestRangesAreWhatExceptionsLeave(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 3))
	for range 5_000 {
		end := byte(255 * random.IntN(2))
		at := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{end, end, end, end ^ byte(i)}) }
		prefix := func(least int) string { return netip.PrefixFrom(at(random.IntN(32)), least+random.IntN(5)).String() }
		b := IPBlock{CIDR: prefix(26)}
		for range random.IntN(6) {
			b.Except = append(b.Except, prefix(28))
		}
		ranges := b.ranges(IPv4)
		for i := range 128 {
			within := func(cidr string) bool { return netip.MustParsePrefix(cidr).Contains(at(i)) }
			has := func(r nftable.Range) bool { return !at(i).Less(r.First) && !r.Last.Less(at(i)) }
			if want := within(b.CIDR) && !slices.ContainsFunc(b.Except, within); slices.ContainsFunc(ranges, has) != want {
				t.Fatalf("%v is %v, which has %s: %v", b, ranges, at(i), !want)
			}
		}
	}
}

// TestUnknownProtocolLetsNothingThrough, rather than everything.
func TestUnknownProtocolLetsNothingThrough(t *testing.T) {
	db := netip.MustParseAddr("10.0.0.1")
	w := World{
		Pods:     []Pod{{Namespace: "shop", Name: "db", Address: db, Here: true}},
		Policies: []Policy{{Metadata{Namespace: "shop", Name: "db"}, PolicySpec{PolicyTypes: []string{"Ingress"}, Ingress: []Rule{{Ports: []Port{{Protocol: "DCCP"}}}}}}},
	}
	if Compile(w, IPv4Only, Rules{}).lets(packet{from: db.Next(), to: db, protocol: "TCP", port: 80}) {
		t.Error("TCP is let in")
	}
}

func TestExcess(t *testing.T) {
	blocks := func(n, exceptions int) []Peer {
		return slices.Repeat([]Peer{{IPBlock: &IPBlock{"0.0.0.0/0", make([]string, exceptions)}}}, n)
	}
	ports := func(n int) []Port { return slices.Repeat([]Port{{Port: 80.0}}, n) }
	for name, tc := range map[string]struct {
		rules []Rule
		want  string // empty: it is taken
	}{
		"most selectors":         {[]Rule{{From: make([]Peer, 1000), Ports: ports(1)}}, ""},
		"and the name of a port": {[]Rule{{From: make([]Peer, 1000), Ports: []Port{{Port: "http"}}}}, "1001 selectors"},
		"the ranges of a cloud":  {[]Rule{{To: blocks(10000, 0), Ports: ports(5)}}, ""},
		"and a rule for all":     {[]Rule{{To: blocks(10000, 0), Ports: ports(5)}, {}}, "50001 pairs"},
		"peers that overlap":     {[]Rule{{From: blocks(20000, 0), Ports: ports(30000)}}, "600000000 pairs"},
		"exceptions":             {[]Rule{{From: blocks(2, 25000)}}, "50002 pairs"},
		"ports alone":            {[]Rule{{Ports: ports(50001)}}, "50001 pairs"},
	} {
		half := len(tc.rules) / 2
		err := World{Policies: []Policy{{}, {Spec: PolicySpec{Ingress: tc.rules[:half], Egress: tc.rules[half:]}}}}.Excess()
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: %v, want %q", name, err, tc.want)
		}
	}
}
