// Package addresspool gives Services of type LoadBalancer their addresses, and has one node
// after the other answer there (ADR 0038). The agents of the servers do the first, by a Keeper, and
// the balancer process of each node that leads packets to Services the second, by Hold.
package addresspool

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

const (
	gather    = 20 * time.Millisecond // changes that come within this time are seen together
	regularly = 10 * time.Minute      // also tells again what its readers may have missed
	again     = 250 * time.Millisecond
	failing   = 10 * time.Second // at most, after an error
)

// API is what a Keeper uses of a kubeapi.Client.
type API interface {
	Follower
	Get(ctx context.Context, path string, into any) error
	List(ctx context.Context, path string, item func(json.RawMessage) error) error
	Create(ctx context.Context, path, body string, into any) error
	Update(ctx context.Context, path, body string) error
	Patch(ctx context.Context, path, kind, body string) error
}

// Keeper gives addresses on behalf of one server. All servers have one: what one has written
// the others find to be right.
type Keeper struct {
	Pool []netip.Addr
	API  API
	Log  *slog.Logger
}

// Run keeps the addresses until ctx ends. What fails is tried again.
func (k Keeper) Run(ctx context.Context) {
	wake := make(chan struct{}, 1)
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() {
		k.API.Follow(ctx, servicesPath, func(e kubeapi.Event) {
			if e.Kind != kubeapi.Begun && e.Kind != kubeapi.Failed {
				poke(wake)
			}
		})
	})
	next := time.AfterFunc(regularly, func() { poke(wake) })
	defer next.Stop()
	said, since := map[string]string{}, time.Now()
	for failures := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-wake:
		}
		pause.For(ctx, gather)
		if time.Since(since) >= regularly { // Events are forgotten
			said, since = map[string]string{}, time.Now()
		}
		err := k.turn(ctx, said, func() bool { return len(wake) > 0 })
		if err == nil {
			failures = 0
			next.Reset(regularly)
			continue
		}
		next.Reset(min(again<<min(failures, 10), failing))
		failures++
		if failures == 3 && ctx.Err() == nil { // fewer are no news: another server was quicker, or etcd elects its leader
			k.Log.Warn("cannot give Services their addresses, will try again", "reason", err)
		}
	}
}

func poke(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default: // it is awake
	}
}

// turn gives and takes back what is to be. An address has one owner, whatever others do meanwhile, since
// the ledger is one object:
//   - It is written only if nobody has written it since it was read.
//   - The Services are read after it, so that none can be missing that is in it.
//   - It is written before a Service is told its address, also if it stays the same: somebody may be about to
//     take that back, since he has seen the Service when it wanted none.
//
// said are the reasons that it has given to those that get none, by their owners. The next turn gives the others, when it
// is called for meanwhile.
func (k Keeper) turn(ctx context.Context, said map[string]string, called func() bool) error {
	was, err := k.readLedger(ctx)
	if err != nil {
		return err
	}
	services, err := k.readServices(ctx)
	if err != nil {
		return err
	}
	next, refused := Decide(k.Pool, was.ledger, services)
	untold := func(s Service) bool { return !slices.Equal(s.Has, news(s, next, services)) }
	if !maps.Equal(was.ledger, next) || slices.ContainsFunc(services, untold) {
		if err := k.writeLedger(ctx, was.version, next); err != nil {
			return err
		}
	}
	var errs []error
	for _, s := range services {
		if untold(s) {
			errs = append(errs, k.tell(ctx, s, news(s, next, services)))
		}
	}
	for _, s := range services {
		why := refused[s.owner()]
		if why == "" || why == said[s.owner()] {
			continue
		}
		if called() { // by somebody who waits for an address
			break
		}
		if err := k.explain(ctx, s, why); err != nil {
			errs = append(errs, err)
			continue
		}
		said[s.owner()] = why
	}
	return errors.Join(errs...)
}

// news are the addresses that the status of s shall tell: those of the ledger, but no new one that another's
// still tells. The change of that one wakes the Keeper again.
func news(s Service, ledger Ledger, all []Service) []netip.Addr {
	return slices.DeleteFunc(ledger.of(s.owner()), func(a netip.Addr) bool {
		return !slices.Contains(s.Has, a) && slices.ContainsFunc(all, func(other Service) bool { return other.owner() != s.owner() && slices.Contains(other.Has, a) })
	})
}

// tell writes the status of a Service. It fails with kubeapi.ErrConflict if that has changed since it was
// read: it may have no right to the address any more.
func (k Keeper) tell(ctx context.Context, s Service, addresses []netip.Addr) error {
	err := k.writeStatus(ctx, s, addresses)
	if errors.Is(err, kubeapi.ErrNotFound) {
		return nil // it has just gone, and wakes the Keeper by that
	}
	if err == nil {
		k.Log.Info("the address of a Service has changed", "namespace", s.Namespace, "service", s.Name, "addresses", addresses, "before", s.Has)
	}
	return err
}

// explain makes an Event, which `kubectl describe service` shows. All servers make the same one, and so it
// is there once: its name says what it is about.
func (k Keeper) explain(ctx context.Context, s Service, why string) error {
	err := k.createEvent(ctx, s, why)
	if errors.Is(err, kubeapi.ErrConflict) {
		return nil
	}
	if err != nil && !errors.Is(err, kubeapi.ErrForbidden) { // a namespace that is being deleted takes none, however often it is asked
		return err
	}
	k.Log.Warn("a Service has no address", "namespace", s.Namespace, "service", s.Name, "reason", why)
	return nil
}
