package nftable

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Hook is where on their way packets enter a chain.
type Hook uint32

// The hooks, by the kernel's numbers.
const (
	Prerouting Hook = iota // all that come in, before a route is looked for
	Input                  // those that are for this machine
	Forward                // those that it passes on
	Output                 // those that it sends itself
)

// String is what nft calls it.
func (h Hook) String() string { return [...]string{"prerouting", "input", "forward", "output"}[h] }

// AddBaseChain makes a chain that filters packets at a hook, after those with a lower priority. It accepts what no rule drops.
func (x *Transaction) AddBaseChain(name string, hook Hook, priority int32) {
	declaration := fmt.Sprintf("%s { type filter hook %s priority %d; policy accept; }", name, hook, priority)
	x.add("add chain", declaration, func(conn *nftables.Conn, t *nftables.Table) {
		conn.AddChain(&nftables.Chain{
			Table: t, Name: name, Type: nftables.ChainTypeFilter, Policy: new(nftables.ChainPolicyAccept),
			Hooknum: new(nftables.ChainHook(hook)), Priority: new(nftables.ChainPriority(priority)),
		})
	})
}

// AddChain makes a chain that rules and maps can lead to.
func (x *Transaction) AddChain(name string) {
	x.add("add chain", name, func(conn *nftables.Conn, t *nftables.Table) { conn.AddChain(&nftables.Chain{Table: t, Name: name}) })
}

// FlushChain removes the rules of a chain.
func (x *Transaction) FlushChain(name string) {
	x.add("flush chain", name, func(conn *nftables.Conn, t *nftables.Table) { conn.FlushChain(&nftables.Chain{Table: t, Name: name}) })
}

// DeleteChain removes a chain that nothing leads to any more.
func (x *Transaction) DeleteChain(name string) {
	x.add("delete chain", name, func(conn *nftables.Conn, t *nftables.Table) { conn.DelChain(&nftables.Chain{Table: t, Name: name}) })
}

const addRule = "add rule"

// AddRule appends a rule to a chain. A packet goes through its terms in order, until one does not match; the last is its verdict.
func (x *Transaction) AddRule(chain string, terms ...Term) {
	words := []string{chain}
	for _, term := range terms {
		words = append(words, term.words)
	}
	family := x.Table.Family
	x.add(addRule, strings.Join(words, " "), func(conn *nftables.Conn, t *nftables.Table) {
		conn.AddRule(&nftables.Rule{Table: t, Chain: &nftables.Chain{Name: chain}, Exprs: expressions(family, terms)})
	})
}

// expressions are those of all terms. Before the first that reads a header the packet is asked whether it has such a one:
// the kernel would take any bytes at that place.
func expressions(f Family, terms []Term) (all []expr.Any) {
	var known []header
	if f == IP6 {
		known = append(known, network(IPv6))
	}
	for _, term := range terms {
		for _, h := range term.headers {
			if !slices.Contains(known, h) {
				known, all = append(known, h), append(all, h.expressions()...)
			}
		}
		all = append(all, term.expressions...)
	}
	return all
}

// Accept is the verdict that lets a packet go on to the next base chain.
func Accept() Term { return verdict("accept", expr.Verdict{Kind: expr.VerdictAccept}) }

// Drop is the verdict that ends a packet's way.
func Drop() Term { return verdict("drop", expr.Verdict{Kind: expr.VerdictDrop}) }

// Reset is the verdict that answers a packet of TCP as if nobody listened.
func Reset() Term {
	const tcpReset = 1 // NFT_REJECT_TCP_RST
	return Term{"reject with tcp reset", []header{transport(TCP)}, []expr.Any{&expr.Reject{Type: tcpReset}}}
}

// Return goes on after the Jump that has led to this chain.
func Return() Term { return verdict("return", expr.Verdict{Kind: expr.VerdictReturn}) }

// Jump asks another chain, and goes on with the next rule if that has no verdict.
func Jump(chain string) Term {
	return verdict("jump "+chain, expr.Verdict{Kind: expr.VerdictJump, Chain: chain})
}

func verdict(words string, v expr.Verdict) Term {
	return Term{words: words, expressions: []expr.Any{&v}}
}

// Lead is the verdict that a map has for a field of the packet; without one the next rule follows.
func Lead(f Field, by string) Term {
	return f.term("vmap @"+by, &expr.Lookup{SourceRegister: register, SetName: by, IsDestRegSet: true})
}
