package addresspool

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// Service is one of type LoadBalancer that is left to the cluster itself.
type Service struct {
	Namespace, Name, UID string
	Version              string // of the object, as it was read
	Created              string // as the API writes it: the order of texts is that of time
	// Asks is the address that it must have, as its author has written it; empty: any.
	Asks string
	// OnlyIPv6 and DualStack tell its families; with neither it has IPv4 only.
	OnlyIPv6, DualStack bool
	// Has are the addresses that its status tells.
	Has []netip.Addr
}

// owner is by what a Ledger knows s. One that is made anew under its name is another.
func (s Service) owner() string { return s.Namespace + "/" + s.Name + "/" + s.UID }

// singles are s as Services of one family each, which want an address. What it asks for binds that one's family alone, unless
// the pool has no such address.
func (s Service) singles(pool []netip.Addr) []Service {
	if !s.DualStack || !slices.ContainsFunc(pool, netip.Addr.Is6) {
		return []Service{s}
	}
	four, six := s, s
	six.OnlyIPv6 = true
	switch asks := parse(s.Asks); {
	case !slices.Contains(pool, asks):
	case asks.Is4():
		six.Asks = ""
	default:
		four.Asks = ""
	}
	return []Service{four, six}
}

// takes tells whether s, one of singles, may have that address.
func (s Service) takes(a netip.Addr) bool {
	return s.OnlyIPv6 == a.Is6() && (s.Asks == "" || parse(s.Asks) == a)
}

// Ledger says whose an address is: nobody else's.
type Ledger map[netip.Addr]string

// of are the addresses of an owner, of which there should be one of a family.
func (l Ledger) of(owner string) []netip.Addr {
	var all []netip.Addr
	for a, who := range l {
		if who == owner {
			all = append(all, a)
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return all
}

// Decide is the ledger as it should be for all Services that there are, and why some of
// them lack an address, by their owners.
//
// Who has an address keeps it as long as it may. Where the ledger knows nothing, since it was lost, the
// Services' status counts. Then come those that ask for a certain one, and at last who takes any;
// the oldest first each time.
func Decide(pool []netip.Addr, ledger Ledger, services []Service) (next Ledger, refused map[string]string) {
	next, refused = Ledger{}, map[string]string{}
	var waiting []Service
	for _, s := range services {
		waiting = append(waiting, s.singles(pool)...)
	}
	slices.SortStableFunc(waiting, func(a, b Service) int {
		return cmp.Or(cmp.Compare(a.Created, b.Created), cmp.Compare(a.owner(), b.owner()))
	})
	claims := []func(Service) []netip.Addr{
		func(s Service) []netip.Addr { return ledger.of(s.owner()) },
		func(s Service) []netip.Addr { return s.Has },
		func(s Service) []netip.Addr { return []netip.Addr{parse(s.Asks)} },
		func(Service) []netip.Addr { return pool },
	}
	for _, claim := range claims {
		waiting = slices.DeleteFunc(waiting, func(s Service) bool {
			for _, a := range claim(s) {
				if next[a] == "" && s.takes(a) && slices.Contains(pool, a) {
					next[a] = s.owner()
					return true
				}
			}
			return false
		})
	}
	for _, s := range waiting {
		refused[s.owner()] = s.reason(pool)
	}
	return next, refused
}

// reason is why s has no address of the pool.
func (s Service) reason(pool []netip.Addr) string {
	const field = "spec.network.loadBalancers in cluster.yaml"
	its := slices.DeleteFunc(slices.Clone(pool), func(a netip.Addr) bool { return a.Is6() != s.OnlyIPv6 })
	switch {
	case s.OnlyIPv6 && len(its) == 0:
		return "there are addresses of IPv4 only, and this Service has none. Use ipFamilyPolicy PreferDualStack, with IPv4 among ipFamilies"
	case s.Asks == "" && len(its) < len(pool):
		return fmt.Sprintf("all %d addresses of %s that are of the family of %s are in use", len(its), field, its[0])
	case s.Asks == "":
		return fmt.Sprintf("all %d addresses of %s are in use", len(pool), field)
	case !slices.Contains(pool, parse(s.Asks)):
		// The API takes any text there, and Events count against nobody's quota.
		return fmt.Sprintf("loadBalancerIP %.64q is none of %s", s.Asks, field)
	case !slices.Contains(its, parse(s.Asks)):
		return fmt.Sprintf("loadBalancerIP %s is of none of this Service's ipFamilies", s.Asks)
	}
	return fmt.Sprintf("loadBalancerIP %s is another Service's", s.Asks)
}

// parse is the zero address for what is none.
func parse(text string) netip.Addr {
	a, _ := netip.ParseAddr(text)
	return a
}
