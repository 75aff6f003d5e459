package addresspool

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// pool is that many addresses from 192.0.2.1 on.
func pool(n int) []netip.Addr {
	var all []netip.Addr
	for i := range n {
		all = append(all, netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)}))
	}
	return all
}

func TestDecide(t *testing.T) {
	first := pool(1)[0]
	one, two := Service{Name: "one", Created: "1"}, Service{Name: "two", Created: "2"}
	with := func(s Service, change func(*Service)) Service {
		change(&s)
		return s
	}
	for name, tc := range map[string]struct {
		ledger   Ledger
		services []Service
		want     map[string]string // addresses by names
		why      string
	}{
		"the older one is first": {services: []Service{two, one}, want: map[string]string{"one": "192.0.2.1", "two": "192.0.2.2"}},
		"who has one keeps it":   {ledger: Ledger{first: two.owner()}, services: []Service{one, two}, want: map[string]string{"one": "192.0.2.2", "two": "192.0.2.1"}},
		"one that has gone":      {ledger: Ledger{first: one.owner()}, services: []Service{two}, want: map[string]string{"two": "192.0.2.1"}},
		"made anew under its name": {
			ledger:   Ledger{first: with(one, func(s *Service) { s.UID = "old" }).owner()},
			services: []Service{one}, want: map[string]string{"one": "192.0.2.1"},
		},
		"no ledger any more": {
			services: []Service{one, with(two, func(s *Service) { s.Has = []netip.Addr{first} })},
			want:     map[string]string{"one": "192.0.2.2", "two": "192.0.2.1"},
		},
		"asks for a free one": {
			services: []Service{one, with(two, func(s *Service) { s.Asks = "192.0.2.1" })},
			want:     map[string]string{"one": "192.0.2.2", "two": "192.0.2.1"},
		},
		"asks for another's": {
			ledger:   Ledger{first: one.owner()},
			services: []Service{one, with(two, func(s *Service) { s.Asks = "192.0.2.1" })},
			want:     map[string]string{"one": "192.0.2.1"}, why: "loadBalancerIP 192.0.2.1 is another Service's",
		},
		"asks for one from elsewhere": {
			services: []Service{with(one, func(s *Service) { s.Asks = "203.0.113.1" })}, why: `loadBalancerIP "203.0.113.1" is none of spec.network.loadBalancers`,
		},
		"asks for nonsense": {services: []Service{with(one, func(s *Service) { s.Asks = "any" })}, why: `loadBalancerIP "any" is none of`},
		"asks for a megabyte": {
			services: []Service{with(one, func(s *Service) { s.Asks = strings.Repeat("x", 1<<20) })}, why: `loadBalancerIP "` + strings.Repeat("x", 64) + `" is none of`,
		},
		"asks for another than it has": {
			ledger:   Ledger{first: one.owner()},
			services: []Service{with(one, func(s *Service) { s.Asks = "192.0.2.2" })}, want: map[string]string{"one": "192.0.2.2"},
		},
		"IPv6 only": {
			ledger:   Ledger{first: one.owner()},
			services: []Service{with(one, func(s *Service) { s.OnlyIPv6 = true })}, why: "there are addresses of IPv4 only",
		},
		"too many": {
			services: []Service{one, two, {Name: "three", Created: "3"}},
			want:     map[string]string{"one": "192.0.2.1", "two": "192.0.2.2"}, why: "all 2 addresses of spec.network.loadBalancers",
		},
	} {
		t.Run(name, func(t *testing.T) {
			ledger, refused := Decide(pool(2), tc.ledger, tc.services)
			got := map[string]string{}
			for a, owner := range ledger {
				got[strings.Split(owner, "/")[1]] = a.String()
			}
			if diff := cmp.Diff(tc.want, got, cmpopts.EquateEmpty()); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
			if why := fmt.Sprint(slices.Collect(maps.Values(refused))); !strings.Contains(why, tc.why) || (tc.why == "") != (len(refused) == 0) {
				t.Errorf("refused for %s, want %q", why, tc.why)
			}
		})
	}
}

// TestDecideOfTwoFamilies: a Service has an address of each family that both it and the pool have.
func TestDecideOfTwoFamilies(t *testing.T) {
	both := append(pool(2), parse("2001:db8::1"), parse("2001:db8::2"))
	for name, tc := range map[string]struct {
		pool      []netip.Addr
		service   Service
		want, why string
	}{
		"IPv4":                        {both, Service{}, "[192.0.2.1]", ""},
		"IPv6":                        {both, Service{OnlyIPv6: true}, "[2001:db8::2]", ""},
		"both":                        {both, Service{DualStack: true}, "[192.0.2.1 2001:db8::2]", ""},
		"both, of a pool of IPv4":     {pool(2), Service{DualStack: true}, "[192.0.2.1]", ""},
		"one family is used up":       {both[:3], Service{DualStack: true}, "[192.0.2.1]", "of the family of 2001:db8::1 are in use"},
		"asks for one of IPv4":        {both, Service{DualStack: true, Asks: "192.0.2.2"}, "[192.0.2.2 2001:db8::2]", ""},
		"asks in other letters":       {both, Service{DualStack: true, Asks: "2001:DB8:0::2"}, "[192.0.2.1 2001:db8::2]", ""},
		"asks for another's":          {both, Service{DualStack: true, Asks: "2001:db8::1"}, "[192.0.2.1]", "is another Service's"},
		"asks for one from elsewhere": {both, Service{DualStack: true, Asks: "2001:db8::9"}, "[]", "is none of"},
		"asks for the other family":   {both, Service{Asks: "2001:db8::2"}, "[]", "none of this Service's ipFamilies"},
		"has given a family up":       {both, Service{Has: []netip.Addr{both[1], both[3]}}, "[192.0.2.2]", ""},
	} {
		other := Service{Name: "other", OnlyIPv6: true}
		ledger, refused := Decide(tc.pool, Ledger{both[2]: other.owner()}, []Service{tc.service, other})
		got, why := fmt.Sprint(ledger.of(tc.service.owner())), refused[tc.service.owner()]
		if got != tc.want || !strings.Contains(why, tc.why) || (why == "") != (tc.why == "") {
			t.Errorf("%s: it has %s, and is told %q", name, got, why)
		}
	}
}

// TestDecideWhateverThereIs: whatever Services, ledger and pool there are, everybody who may have an address
// has one as long as there are some, nobody's changes without need, and a second look changes nothing.
func TestDecideWhateverThereIs(t *testing.T) {
	for seed := range uint64(20_000) {
		r := rand.New(rand.NewPCG(seed, 1))
		all, ledger := pool(r.IntN(6)), Ledger{}
		some := func() netip.Addr { return pool(8)[r.IntN(8)] }
		var services []Service
		for i := range r.IntN(9) {
			s := Service{Namespace: "n", Name: fmt.Sprint("s", i), UID: fmt.Sprint(r.IntN(2)), Created: fmt.Sprint(r.IntN(4)), OnlyIPv6: r.IntN(6) == 0}
			if r.IntN(3) == 0 {
				s.Asks = some().String()
			}
			for range r.IntN(3) {
				s.Has = append(s.Has, some())
			}
			services = append(services, s)
			if r.IntN(2) == 0 {
				ledger[some()] = s.owner()
			}
		}
		next, refused := Decide(all, ledger, services)
		if wrong := unfair(all, ledger, services, next, refused); wrong != "" {
			t.Fatalf("seed %d: %s\npool %v\nledger %v\nservices %+v\ngot %v, %v", seed, wrong, all, ledger, services, next, refused)
		}
		r.Shuffle(len(services), func(i, j int) { services[i], services[j] = services[j], services[i] })
		if later, still := Decide(all, next, services); !maps.Equal(later, next) || !maps.Equal(still, refused) {
			t.Fatalf("seed %d: a second look changes %v to %v, and %v to %v", seed, next, later, refused, still)
		}
	}
}

// unfair is what is wrong with a decision.
func unfair(pool []netip.Addr, ledger Ledger, services []Service, next Ledger, refused map[string]string) string {
	free := slices.DeleteFunc(slices.Clone(pool), func(a netip.Addr) bool { return next[a] != "" })
	had := 0
	for _, s := range services {
		has, why := next.of(s.owner()), refused[s.owner()]
		before := slices.DeleteFunc(ledger.of(s.owner()), func(a netip.Addr) bool { return !s.takes(a) || !slices.Contains(pool, a) })
		had += len(has)
		switch {
		case len(has) > 1 || (len(has) == 1) != (why == ""):
			return fmt.Sprintf("%s has %v, and is refused for %q", s.Name, has, why)
		case len(has) == 1 && (!s.takes(has[0]) || !slices.Contains(pool, has[0])):
			return s.Name + " has what it may not have"
		case len(before) > 0 && !slices.Equal(has, before[:1]):
			return s.Name + " has lost its address"
		case len(has) == 0 && slices.ContainsFunc(free, s.takes):
			return s.Name + " has none, and could"
		}
	}
	if had != len(next) {
		return "somebody has an address who is not there"
	}
	return ""
}
