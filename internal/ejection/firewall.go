package ejection

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"strconv"
	"sync"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/nftable"
	"kuorum/internal/pause"
)

const (
	// lasts is when the kernel forgets a refusal: an API server must not depend on an agent that has died or stands still.
	lasts       = 15 * time.Second
	lookupWait  = time.Second
	lookupEvery = time.Minute
	// beforeNAT is a priority at which packets for a member that has moved still have the address that was dialled (ADR 0021).
	beforeNAT = -150
)

// Firewall stands between one program of this machine and members of etcd. All others reach them as ever: the probes, and
// whoever comes with etcdctl to see what is wrong.
type Firewall struct {
	Group   uint32           // that the program runs with, and no other
	Process func() (pid int) // 0: it does not run
	// Lookup is net.Resolver.LookupNetIP, or does the same.
	Lookup func(ctx context.Context, network, host string) ([]netip.Addr, error)

	mu    sync.Mutex
	known map[string][]netip.Addr // the last answer for each name
}

// Learn looks the endpoints up at once and each minute, until ctx ends. What takes a member away may take the nameserver too, which
// the program does not need for the connections that it has.
func (f *Firewall) Learn(ctx context.Context, endpoints []string) {
	for ; ctx.Err() == nil; pause.For(ctx, lookupEvery) {
		for _, endpoint := range endpoints {
			_, _ = f.resolve(ctx, endpoint) // Refuse tells what is wrong
		}
	}
}

// Refuse ends the program's connections with these endpoints, and refuses it new ones for 15 s or until the next call. With none it leaves nothing in the
// kernel. It does all that it can, and tells the rest. It needs CAP_NET_ADMIN and CAP_SYS_PTRACE, and blocks while names are looked up or somebody else changes nftables.
func (f *Firewall) Refuse(ctx context.Context, endpoints []string) error {
	var members []netip.AddrPort
	var failed []error
	for _, endpoint := range endpoints {
		member, err := f.resolve(ctx, endpoint)
		if err != nil {
			failed = append(failed, fmt.Errorf("cannot tell where %s is: %w", endpoint, err))
			continue
		}
		members = append(members, member)
	}
	failed = append(failed, f.rules(members).Commit(0))
	// The rules end a connection with the next packet that it sends. That costs a request, and a watch sends none.
	for _, member := range members {
		failed = append(failed, host.ResetOwned(f.Process(), member))
	}
	return errors.Join(failed...)
}

func (f *Firewall) rules(members []netip.AddrPort) nftable.Transaction {
	x := nftable.Transaction{Table: nftable.Table{Family: nftable.Inet, Name: "kuorum-etcd-ejected"}}
	x.DeleteTable()
	if len(members) == 0 {
		return x
	}
	key := []nftable.Field{nftable.IPv4.Destination(), nftable.TCP.Port()}
	x.AddTable()
	x.AddSet("ejected", nftable.Set{Key: key, Timeout: lasts, Comment: "members of etcd that do not serve, while others do"})
	for _, member := range members {
		x.AddElements("ejected", []string{fmt.Sprint(member.Addr(), " . ", member.Port())})
	}
	x.AddBaseChain("out", nftable.Output, beforeNAT)
	x.AddRule("out", nftable.IsReset(), nftable.Accept()) // a member that stops waits until its clients are gone
	x.AddRule("out", nftable.SentBy(f.Group), nftable.In("ejected", key...), nftable.Reset())
	return x
}

// resolve fails for a name with several addresses: the probes have met one of them, and the others may serve.
func (f *Firewall) resolve(ctx context.Context, endpoint string) (netip.AddrPort, error) {
	u, err := url.Parse(endpoint)
	if err != nil {
		return netip.AddrPort{}, err
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	if err != nil {
		return netip.AddrPort{}, errors.New("it has no port")
	}
	addresses, err := f.addresses(ctx, u.Hostname())
	if err != nil {
		return netip.AddrPort{}, err
	}
	for _, other := range addresses {
		if other != addresses[0] {
			return netip.AddrPort{}, fmt.Errorf("it has several addresses: %v", addresses)
		}
	}
	return netip.AddrPortFrom(addresses[0].Unmap(), uint16(port)), nil
}

// addresses are those that a name has, or else had last.
func (f *Firewall) addresses(ctx context.Context, name string) ([]netip.Addr, error) {
	limited, cancel := context.WithTimeout(ctx, lookupWait)
	defer cancel()
	now, err := f.Lookup(limited, "ip4", name)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.known == nil {
		f.known = map[string][]netip.Addr{}
	}
	if err == nil {
		f.known[name] = now
	}
	if last, ok := f.known[name]; ok {
		return last, nil
	}
	return nil, err
}
