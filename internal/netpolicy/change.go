package netpolicy

import (
	"slices"
	"strings"

	"kuorum/internal/nftable"
)

// Whole is for any kernel: afterwards it has these rules and no others of ours, whatever it had before.
func (r Rules) Whole() nftable.Transaction {
	x := nftable.Transaction{Table: r.family.Table()}
	x.DeleteTable()
	r.follow(&x, Rules{})
	return x
}

// Change is for a kernel that has the rules before: afterwards it has r. It is empty where nothing changes.
func (r Rules) Change(before Rules) nftable.Transaction {
	if len(before.sets) > 0 && r.vxlan != before.vxlan {
		return r.Whole() // that is in the chains of base
	}
	x := nftable.Transaction{Table: r.family.Table()}
	r.follow(&x, before)
	return x
}

// Uses is what nftable.Table.Uses counts in a kernel that has r. One that counts less has lost a rule, or a pod's way to its policies.
func (r Rules) Uses() int {
	if len(r.sets) == 0 {
		return 0
	}
	var base nftable.Transaction
	r.base(&base)
	uses := base.Rules()
	for _, lines := range r.chains {
		for _, l := range lines {
			uses++
			if l.verdict.jumps() {
				uses++
			}
		}
	}
	for _, s := range r.sets {
		if s.Leads {
			uses += len(s.elements)
		}
	}
	return uses
}

// follow adds the commands that lead from the rules before to r.
func (r Rules) follow(x *nftable.Transaction, before Rules) {
	switch {
	case len(r.sets) == 0 && len(before.sets) == 0:
		return
	case len(r.sets) == 0:
		x.DeleteTable()
		return
	case len(before.sets) == 0:
		x.AddTable()
	}
	changed, gone := altered(r.chains, before.chains, sameLines), missing(before.chains, r.chains)
	r.declare(x, before, changed)
	if len(before.sets) == 0 {
		r.base(x)
	}
	r.fill(x, before, changed, gone)
	for _, name := range gone {
		x.DeleteChain(name)
	}
	for _, name := range missing(before.sets, r.sets) {
		x.DeleteSet(name)
	}
}

// declare makes the sets and chains that are new, without anything in them.
func (r Rules) declare(x *nftable.Transaction, before Rules, changed []string) {
	for _, name := range missing(r.sets, before.sets) {
		x.AddSet(name, r.sets[name].Set)
	}
	for _, name := range changed {
		if _, known := before.chains[name]; !known {
			x.AddChain(name)
		}
	}
}

// fill gives chains and sets what they are to have. Chains that go are emptied, so that they refer to nothing.
func (r Rules) fill(x *nftable.Transaction, before Rules, changed, gone []string) {
	for _, name := range gone {
		x.FlushChain(name)
	}
	for _, name := range changed {
		if _, known := before.chains[name]; known {
			x.FlushChain(name)
		}
		for _, l := range r.chains[name] {
			x.AddRule(name, l.terms(r.family.ip())...)
		}
	}
	for _, name := range altered(r.sets, before.sets, sameElements) {
		gone, come := differ(before.sets[name].elements, r.sets[name].elements)
		x.DeleteElements(name, gone) // first: a map's element may go to lead elsewhere
		x.AddElements(name, come)
	}
}

// missing are the names, in order, that are in one but not in other.
func missing[V any](one, other map[string]V) []string {
	return altered(one, other, func(V, V) bool { return true })
}

// altered are the names, in order, that are in one and that other lacks, or has for something else.
func altered[V any](one, other map[string]V, same func(a, b V) bool) (names []string) {
	for name, is := range one {
		if was, ok := other[name]; !ok || !same(is, was) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// differ finds what is in one only of two lists, which are in order.
func differ(before, after []string) (gone, come []string) {
	for len(before) > 0 && len(after) > 0 {
		switch order := strings.Compare(before[0], after[0]); {
		case order < 0:
			gone, before = append(gone, before[0]), before[1:]
		case order > 0:
			come, after = append(come, after[0]), after[1:]
		default:
			before, after = before[1:], after[1:]
		}
	}
	return append(gone, before...), append(come, after...)
}

// identical tells whether two slices are one and the same, as most are from one Compile to the next: nobody changes any.
func identical[T any](a, b []T) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

func sameLines(a, b []line) bool { return identical(a, b) || slices.Equal(a, b) }

func sameElements(a, b set) bool {
	return identical(a.elements, b.elements) || slices.Equal(a.elements, b.elements)
}
