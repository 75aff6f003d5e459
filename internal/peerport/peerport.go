// Package peerport keeps the port at which an etcd hears its peers shut until it answers there (ADR 0057).
//
// A member listens first, then asks each peer in turn for the hash of its data, and only then answers. Members that start
// together wait for each other, 7 s for each peer. One that is refused goes on at once, as with a peer that is not started yet.
package peerport

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"kuorum/internal/nftable"
	"kuorum/internal/pause"
)

const (
	lookEvery  = 20 * time.Millisecond // peers try again every 100 ms
	renewEvery = 500 * time.Millisecond
	// lasts is when the kernel opens the port by itself: a member must not depend on an agent that has died or stands still.
	lasts = 2 * time.Second
	// longest is when it opens whatever the member does: a firewall may be before its metrics.
	longest = time.Minute
)

// Port is that of this machine's member.
type Port struct {
	Address netip.AddrPort // of IPv4
	// Metrics is HOST:PORT of the listener that etcd opens last, when it serves its peers. It needs no quorum for that.
	Metrics string
	Log     *slog.Logger
}

// Shut has the kernel refuse connections from its return on, until the member serves, ctx ends, or open is called; for a minute at most.
// The caller must call open, which returns when nothing is left in the kernel. What fails is logged: it costs only time. Both need
// CAP_NET_ADMIN, and block while somebody else changes nftables.
func (p Port) Shut(ctx context.Context) (open func()) {
	if err := p.refusal().Commit(0); err != nil {
		p.Log.WarnContext(ctx, "members of etcd that start together with this one may wait for it", "error", err)
		return func() {}
	}
	ctx, cancel := context.WithTimeout(ctx, longest)
	var keeping sync.WaitGroup
	keeping.Go(func() {
		p.keepShut(ctx)
		if err := removal().Commit(0); err != nil {
			p.Log.WarnContext(ctx, "peers reach etcd a moment later", "error", err)
		}
	})
	return func() {
		cancel()
		keeping.Wait()
	}
}

// keepShut returns when the member serves, or ctx ends.
func (p Port) keepShut(ctx context.Context) {
	for renewed := time.Now(); !p.serves(ctx); {
		if time.Since(renewed) >= renewEvery {
			_, renewed = p.refusal().Commit(0), time.Now() // else it opens early
		}
		if !pause.For(ctx, lookEvery) {
			return
		}
	}
}

func (p Port) serves(ctx context.Context) bool {
	conn, err := (&net.Dialer{Timeout: lasts}).DialContext(ctx, "tcp", p.Metrics)
	if err == nil {
		_ = conn.Close() // nothing was said
	}
	return err == nil
}

func removal() nftable.Transaction {
	x := nftable.Transaction{Table: nftable.Table{Family: nftable.Inet, Name: "kuorum-etcd-starts"}}
	x.DeleteTable()
	return x
}

func (p Port) refusal() nftable.Transaction {
	x, key := removal(), []nftable.Field{nftable.IPv4.Destination(), nftable.TCP.Port()}
	x.AddTable()
	x.AddSet("shut", nftable.Set{Key: key, Timeout: lasts, Comment: "etcd starts, and does not answer its peers yet"})
	x.AddElements("shut", []string{fmt.Sprint(p.Address.Addr(), " . ", p.Address.Port())})
	x.AddBaseChain("in", nftable.Input, 0)
	x.AddRule("in", nftable.In("shut", key...), nftable.Reset())
	return x
}
