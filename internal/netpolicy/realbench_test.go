//go:build lab

package netpolicy

import (
	"net/netip"
	"testing"

	"kuorum/internal/host"
	"kuorum/internal/nftable"
	"kuorum/internal/testnet"
)

// ways runs a benchmark by netlink, as an agent loads rules, and by nft, each in a kernel without any rules.
func ways(b *testing.B, run func(b *testing.B, send func(nftable.Transaction))) {
	b.Helper()
	b.Run("netlink", func(b *testing.B) {
		n := testnet.New(b).Namespace
		run(b, func(x nftable.Transaction) { commit(b, n, x) })
	})
	b.Run("nft", func(b *testing.B) {
		n := testnet.New(b).Namespace
		run(b, func(x nftable.Transaction) { load(b, n, x.String()) })
	})
}

// BenchmarkRealLoad has a kernel keep 1,000 policies of 1,000 pods, from their compilation on.
func BenchmarkRealLoad(b *testing.B) {
	w := large(1000)
	ways(b, func(b *testing.B, send func(nftable.Transaction)) {
		for b.Loop() {
			send(Compile(w, IPv4Only, Rules{}).Whole())
		}
	})
}

// BenchmarkRealLook is what it costs an agent, every few seconds, to see that they are all there.
func BenchmarkRealLook(b *testing.B) {
	n, r := testnet.New(b).Namespace, Compile(large(1000), IPv4Only, Rules{})
	commit(b, n, r.Whole())
	for b.Loop() {
		if uses, err := IPv4Only.Table().Uses(n.Descriptor()); uses != r.Uses() || err != nil {
			b.Fatalf("the kernel counts %d uses (%v), want %d", uses, err, r.Uses())
		}
	}
}

// BenchmarkRealOneMore is what a new pod waits for there, with the look at conntrack: one comes, and goes again.
func BenchmarkRealOneMore(b *testing.B) {
	few, more := oneMore()
	comeAndGo(b, few, more)
}

// BenchmarkRealFirstOfItsPolicy is the same for a pod that brings chains with it.
func BenchmarkRealFirstOfItsPolicy(b *testing.B) {
	few := large(1000)
	more := few
	few.Pods = more.Pods[:999]
	comeAndGo(b, few, more)
}

func comeAndGo(b *testing.B, few, more World) {
	b.Helper()
	nobody := netip.MustParseAddr("240.0.0.1") // conntrack's table is one for all namespaces, and is read whole
	ways(b, func(b *testing.B, send func(nftable.Transaction)) {
		has := Compile(few, IPv4Only, Rules{})
		send(has.Whole())
		for w, other := more, few; b.Loop(); w, other = other, w {
			next := Compile(w, IPv4Only, has)
			send(next.Change(has))
			has = next
			if err := host.ForgetConnections(nobody); err != nil {
				b.Fatal(err)
			}
		}
	})
}
