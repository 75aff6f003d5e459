//go:build lab

package nftable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/testnet"
)

// That each term is what its words mean to nft is for netpolicy's TestRealChange, which has rules of all kinds
// but those of TestRealResetAndTimeout.

func TestMain(m *testing.M) { os.Exit(testnet.Main(m, nil)) }

// friends is a table that lets in whose address is in a set.
func friends(set string) Transaction {
	x := Transaction{Table: Table{Inet, "t"}}
	x.DeleteTable()
	x.AddTable()
	x.AddSet("friends", Set{Key: []Field{IPv4.Source()}})
	x.AddElements("friends", []string{"192.0.2.1"})
	x.AddBaseChain("in", Input, 0)
	x.AddRule("in", In(set, IPv4.Source()), Accept())
	return x
}

func commit(t *testing.T, n testnet.Namespace, x Transaction) {
	t.Helper()
	if err := x.Commit(n.Descriptor()); err != nil {
		t.Fatal(err)
	}
}

// TestRealRefusal: where the kernel refuses a command it follows none, and tells so wherever that is among them.
func TestRealRefusal(t *testing.T) {
	n := testnet.New(t).Namespace
	commit(t, n, friends("friends"))
	before := n.Run("nft", "list", "ruleset")
	missing := []error{fs.ErrNotExist}
	for name, c := range map[string]struct {
		add  func(*Transaction)
		want []error // one of them
	}{
		"the last":                 {func(x *Transaction) { x.AddRule("in", Jump("nowhere")) }, missing},
		"not the last":             {func(x *Transaction) { x.AddRule("in", Jump("nowhere")); x.AddRule("in", Drop()) }, missing},
		"an element that is to go": {func(x *Transaction) { x.DeleteElements("friends", []string{"192.0.2.3"}) }, missing},
		"far from the first": {func(x *Transaction) {
			for range 2 * atATime {
				x.AddRule("in", Drop())
			}
			x.AddRule("in", Jump("nowhere"))
		}, missing},
		"all as a whole": {func(x *Transaction) { // a loop is found when all commands have been followed
			x.AddChain("round")
			x.AddRule("round", Jump("round"))
			x.AddRule("in", Jump("round"))
			x.AddRule("in", Drop())
		}, []error{syscall.EMLINK, syscall.ELOOP}}, // by the kernel's age
	} {
		x := friends("friends")
		x.AddElements("friends", []string{"192.0.2.2"})
		c.add(&x)
		err := x.Commit(n.Descriptor())
		if !slices.ContainsFunc(c.want, func(want error) bool { return errors.Is(err, want) }) {
			t.Errorf("%s is refused with %v, want %v", name, err, c.want)
		}
		if after := n.Run("nft", "list", "ruleset"); after != before {
			t.Errorf("%s was refused, and the kernel has\n%s\nand had\n%s", name, after, before)
		}
	}
}

// TestRealTry changes nothing, whether the kernel would take it or not.
func TestRealTry(t *testing.T) {
	n := testnet.New(t).Namespace
	x := friends("friends")
	x.AddElements("friends", []string{"192.0.2.2"})
	commit(t, n, x)
	before := n.Run("nft", "list", "ruleset")
	for set, want := range map[string]error{"friends": nil, "strangers": fs.ErrNotExist} {
		if err := friends(set).Try(n.Descriptor()); !errors.Is(err, want) {
			t.Errorf("a rule for %s is tried with %v, want %v", set, err, want)
		}
		if after := n.Run("nft", "list", "ruleset"); after != before {
			t.Errorf("after a rule for %s was tried the kernel has\n%s\nand had\n%s", set, after, before)
		}
	}
}

func TestRealCounts(t *testing.T) {
	n, x := testnet.New(t).Namespace, friends("friends")
	x.AddChain("last")
	x.AddRule("last", Drop())
	x.AddRule("in", Jump("last"))
	for command, want := range map[string]struct{ rules, uses int }{
		"list ruleset": {2, 4}, "flush chain inet t last": {2, 3}, "flush chain inet t in": {0, 1},
		"delete chain inet t in": {0, 1}, "flush table inet t": {}, "flush ruleset": {},
	} {
		commit(t, n, x)
		n.Run("nft", command)
		n.Run("nft", "add table inet other; add chain inet other in; add rule inet other in accept")
		n.Run("nft", "add table ip t; add chain ip t in; add rule ip t in accept")
		if rules, err := x.Table.Rules(n.Descriptor(), "in"); rules != want.rules || err != nil {
			t.Errorf("after %s the chain has %d rules (%v), want %d", command, rules, err, want.rules)
		}
		if uses, err := x.Table.Uses(n.Descriptor()); uses != want.uses || err != nil {
			t.Errorf("after %s the table has %d uses (%v), want %d", command, uses, err, want.uses)
		}
	}
}

// TestRealLargeTransaction has more elements for one set than an attribute of netlink holds, and more messages than a socket has
// room for by itself.
func TestRealLargeTransaction(t *testing.T) {
	const sets, elements = 1000, 10_000
	n, x := testnet.New(t).Namespace, Transaction{Table: Table{Inet, "t"}}
	x.AddTable()
	for i := range sets {
		x.AddSet(fmt.Sprint("s", i), Set{Key: []Field{IPv4.Source()}})
		x.AddElements(fmt.Sprint("s", i), []string{"192.0.2.1"})
	}
	var many []string
	for i := range elements {
		many = append(many, fmt.Sprintf("10.0.%d.%d", i>>8, i&255))
	}
	x.AddElements("s0", many)
	commit(t, n, x)
	table := n.Run("nft", "list", "table", "inet", "t")
	if one, each := strings.Count(table, " 10.0."), strings.Count(table, "192.0.2.1"); one != elements || each != sets {
		t.Errorf("the first set has %d elements, and %d sets have theirs", one, each)
	}
}

// TestRealManyRefusals do not cost the square of their number, as they would if the text of each were joined to those before it.
func TestRealManyRefusals(t *testing.T) {
	x := Transaction{Table: Table{Inet, "gone"}}
	for range 10_000 {
		x.AddRule("in", Accept())
	}
	network := testnet.New(t).Descriptor()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	err := x.Commit(network)
	runtime.ReadMemStats(&after)
	if spent := after.TotalAlloc - before.TotalAlloc; !errors.Is(err, fs.ErrNotExist) || spent > 500<<20 {
		t.Errorf("rules for a table that is not there cost %d MiB, and end with %.200v", spent>>20, err)
	}
}

func TestRealList(t *testing.T) {
	n := testnet.New(t).Namespace
	for _, family := range []string{"ip", "ip6", "inet", "arp", "bridge", "netdev"} {
		n.Run("nft", "add", "table", family, "one")
	}
	tables, err := List(n.Descriptor())
	var got strings.Builder
	for _, table := range tables {
		got.WriteString("table " + table.String() + "\n")
	}
	if want := n.Run("nft", "list", "tables"); strings.TrimSpace(got.String()) != strings.TrimSpace(want) || err != nil {
		t.Errorf("there are\n%swant\n%s\n%v", &got, want, err)
	}
}

func TestRealResetAndTimeout(t *testing.T) {
	x, key := friends("friends"), []Field{IPv4.Destination(), TCP.Port()}
	x.AddSet("shut", Set{Key: key, Timeout: 2 * time.Second})
	x.AddRule("in", In("shut", key...), Reset())
	x.AddBaseChain("out", Output, 0)
	x.AddRule("out", SentBy(4321), IsReset(), Accept())
	n := testnet.New(t).Namespace
	commit(t, n, x)
	byNetlink := n.Run("nft", "list", "ruleset")
	n.Run("nft", x.String())
	if byWords := n.Run("nft", "list", "ruleset"); byNetlink != byWords {
		t.Errorf("by netlink the kernel has\n%s\nand by nft\n%s", byNetlink, byWords)
	}
}
