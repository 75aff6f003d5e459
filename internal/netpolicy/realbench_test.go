//go:build lab

package netpolicy

import (
	"testing"

	"kuorum/internal/testnet"
)

// BenchmarkRealLoad has a kernel without any rules keep 1,000 policies of 1,000 pods, from their compilation
// to the end of nft.
func BenchmarkRealLoad(b *testing.B) {
	w, n := large(1000), testnet.New(b).Namespace
	for b.Loop() {
		load(b, n, Compile(w, IPv4Only, Rules{}).Script())
	}
}

// BenchmarkRealOneMore is what a new pod waits for there: one comes, and goes again.
func BenchmarkRealOneMore(b *testing.B) {
	few, more := oneMore()
	n := testnet.New(b).Namespace
	has := Compile(few, IPv4Only, Rules{})
	load(b, n, has.Script())
	b.ResetTimer()
	for b.Loop() {
		next := Compile(more, IPv4Only, has)
		step(b, n, has, next)
		has, few, more = next, more, few
	}
}
