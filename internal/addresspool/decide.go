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
	// OnlyIPv6 tells that it has no IPv4, which all addresses are of.
	OnlyIPv6 bool
	// Has are the addresses that its status tells.
	Has []netip.Addr
}

// owner is by what a Ledger knows s. One that is made anew under its name is another.
func (s Service) owner() string { return s.Namespace + "/" + s.Name + "/" + s.UID }

// takes tells whether s may have that address.
func (s Service) takes(a netip.Addr) bool {
	return !s.OnlyIPv6 && (s.Asks == "" || s.Asks == a.String())
}

// Ledger says whose an address is: nobody else's.
type Ledger map[netip.Addr]string

// of are the addresses of an owner, of which there should be one.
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
// them have no address, by their owners.
//
// Who has an address keeps it as long as it may. Where the ledger knows nothing, since it was lost, the
// Services' status counts. Then come those that ask for a certain one, and at last who takes any;
// the oldest first each time.
func Decide(pool []netip.Addr, ledger Ledger, services []Service) (next Ledger, refused map[string]string) {
	next, refused = Ledger{}, map[string]string{}
	waiting := slices.SortedFunc(slices.Values(services), func(a, b Service) int {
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
	switch {
	case s.OnlyIPv6:
		return "there are addresses of IPv4 only, and this Service has none. Use ipFamilyPolicy PreferDualStack, with IPv4 among ipFamilies"
	case s.Asks == "":
		return fmt.Sprintf("all %d addresses of %s are in use", len(pool), field)
	case !slices.Contains(pool, parse(s.Asks)):
		// The API takes any text there, and Events count against nobody's quota.
		return fmt.Sprintf("loadBalancerIP %.64q is none of %s", s.Asks, field)
	}
	return fmt.Sprintf("loadBalancerIP %s is another Service's", s.Asks)
}

// parse is the zero address for what is none.
func parse(text string) netip.Addr {
	a, _ := netip.ParseAddr(text)
	return a
}
