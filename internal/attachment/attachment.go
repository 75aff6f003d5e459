// Package attachment brings back what the CNI plugins have made once, as a pod started, when somebody has removed it: the pod's link,
// the route to it, and the rules of its hostPorts. For those portmap is called again, as the container runtime has called it then (ADR 0075, 0078).
package attachment

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/nftable"
	"kuorum/internal/pause"
)

const (
	lookEvery = 5 * time.Second
	// ending is longer than a pod that ends is in the cache without its rules or its link, as a rule.
	ending = time.Second
)

// Keeper looks after the pods of one machine.
type Keeper struct {
	cache      string
	addresses  string // the directory of host-local
	unfinished string // the directory of marks
	log        *slog.Logger
	// These four are the kernel, as package host has it.
	destinations func() ([]netip.Prefix, error)
	route        func(link string, own, to netip.Addr) (bool, error)
	addVeth      func(host.Veth) error
	removeLinks  func(name string) error
	// owners has the ID of its pod for each rule of that family.
	owners func(nftable.Family) ([]string, error)
	call   func(ctx context.Context, plugin, command string, p pod) error

	restored map[string]pod // by ID, until they have left the cache
	failed   string         // as it was logged
}

// New is the Keeper that calls the CNI plugins in one directory, and reads the records of host-local in another. In the directory unfinished, which a
// boot must remove, it tells the next Keeper of links that are not whole. New touches nothing.
func New(plugins, addresses, unfinished string, log *slog.Logger) *Keeper {
	return &Keeper{
		cache: cache, addresses: addresses, unfinished: unfinished, log: log,
		destinations: host.Destinations, route: host.RouteByLink, addVeth: host.AddVeth, removeLinks: host.RemoveLinks,
		owners: owners, call: pluginDir(plugins).call, restored: map[string]pod{},
	}
}

// Run looks at once and every few seconds until ctx ends. What fails is logged, and tried again.
func (k *Keeper) Run(ctx context.Context) {
	for more := true; more; more = pause.For(ctx, lookEvery) {
		pods := cached(k.cache)
		switch err := errors.Join(k.keepLinks(ctx, pods), k.keepPorts(ctx, withPorts(pods))); {
		case err == nil:
			k.failed = ""
		case err.Error() != k.failed && ctx.Err() == nil:
			k.failed = err.Error()
			k.log.Warn("pods may not be reached, will try again", "reason", err)
		}
	}
}

func (k *Keeper) keepPorts(ctx context.Context, pods []pod) error {
	swept := k.sweep(ctx, pods)
	lost, err := k.lacking(pods)
	if err != nil {
		return errors.Join(swept, err)
	}
	lost, err = k.lacking(k.lasting(ctx, lost))
	errs := []error{swept, err}
	for _, p := range lost {
		err := k.restore(ctx, p)
		if errs = append(errs, err); err == nil {
			k.log.Warn("somebody had removed the rules of a pod's hostPorts, which are back", "sandbox", p.ID)
		}
	}
	return errors.Join(errs...)
}

// lasting are those of the pods that have not ended a moment later, for which it waits if there are any.
func (k *Keeper) lasting(ctx context.Context, pods []pod) []pod {
	if len(pods) == 0 || !pause.For(ctx, ending) {
		return nil
	}
	return slices.DeleteFunc(cached(k.cache), func(p pod) bool { return !p.among(pods) })
}

// lacking are those of the pods that have fewer rules than they should. Without pods the kernel is not asked.
func (k *Keeper) lacking(pods []pod) (lost []pod, err error) {
	if len(pods) == 0 {
		return nil, nil
	}
	has := map[nftable.Family]map[string]int{nftable.IP: {}, nftable.IP6: {}}
	for family, rules := range has {
		ids, err := k.owners(family)
		if err != nil {
			return nil, err
		}
		for _, id := range ids {
			rules[id]++
		}
	}
	for _, p := range pods {
		if has[nftable.IP][p.ID] < p.rules(nftable.IP) || has[nftable.IP6][p.ID] < p.rules(nftable.IP6) {
			lost = append(lost, p)
		}
	}
	return lost, nil
}

func (k *Keeper) restore(ctx context.Context, p pod) error {
	k.restored[p.ID] = p
	return k.repeat(ctx, portmap, p)
}

// repeat first has the plugin remove what is left of its work: it would add that a second time.
func (k *Keeper) repeat(ctx context.Context, plugin string, p pod) error {
	if err := k.call(ctx, plugin, "DEL", p); err != nil {
		return err
	}
	return k.call(ctx, plugin, "ADD", p)
}

// sweep removes the rules of restored pods that have ended. The runtime may have done so just before they came back, and they
// would hide those of the next pod with that port.
func (k *Keeper) sweep(ctx context.Context, living []pod) error {
	for id, p := range k.restored {
		if p.among(living) {
			continue
		}
		if err := k.call(ctx, portmap, "DEL", p); err != nil {
			return err
		}
		delete(k.restored, id)
	}
	return nil
}
