package attachment

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"kuorum/internal/host"
)

// result is what ptp has answered for a pod (CNI specification 1.0, section 5).
type result struct {
	Interfaces []struct{ Name, MAC, Sandbox string }
	IPs        []host.PeerAddress
}

// result is empty where it cannot be read.
func (p pod) result() (r result) {
	if json.Unmarshal(p.Result, &r) != nil {
		return result{}
	}
	return r
}

// link is the machine's end of the pod's: ptp names it first, and the pod's end next.
func (r result) link() string {
	if len(r.Interfaces) < 2 || r.Interfaces[0].Sandbox != "" {
		return ""
	}
	return r.Interfaces[0].Name
}

// veth is the pod's link as ptp has made it.
func (p pod) veth() (host.Veth, error) {
	r := p.result()
	if r.link() == "" {
		return host.Veth{}, errors.New("ptp has named no link")
	}
	var asked struct{ MTU int }
	request, err := p.request(ptp)
	if err == nil {
		err = json.Unmarshal(request, &asked)
	}
	own, errOwn := net.ParseMAC(r.Interfaces[0].MAC)
	peer, errPeer := net.ParseMAC(r.Interfaces[1].MAC)
	v := host.Veth{Name: r.link(), Peer: p.Link, MAC: own, PeerMAC: peer, MTU: asked.MTU, Namespace: p.Namespace, Addresses: r.IPs}
	return v, errors.Join(err, errOwn, errPeer)
}

// keepLinks looks at the routes only, which go with their links: the kernel tells all of them at once.
func (k *Keeper) keepLinks(ctx context.Context, pods []pod) error {
	if len(pods) == 0 {
		return nil
	}
	pods, errs := k.removeUnfinished(pods)
	routed, err := k.destinations()
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	var lost []pod
	for _, p := range pods {
		switch made, err := k.keepRoutes(p.result(), routed); {
		case errors.Is(err, host.ErrNoLink):
			lost = append(lost, p)
		case err != nil:
			errs = append(errs, fmt.Errorf("cannot make the route to the sandbox %s: %w", p.ID, err))
		case made:
			k.log.Warn("somebody had removed the route to a pod, which is back", "sandbox", p.ID)
		}
	}
	for _, p := range k.lasting(ctx, lost) {
		if !p.holdsAddresses(k.addresses) {
			continue
		}
		if err := k.attach(ctx, p); err != nil {
			errs = append(errs, fmt.Errorf("cannot attach the sandbox %s again: %w", p.ID, err))
			continue
		}
		k.log.Warn("somebody had removed the link of a pod, which is back", "sandbox", p.ID)
	}
	return errors.Join(errs...)
}

// keepRoutes makes those to a pod's addresses that are not among routed, and tells whether it has made any.
func (k *Keeper) keepRoutes(r result, routed []netip.Prefix) (some bool, err error) {
	for _, ip := range r.IPs {
		address := ip.Address.Addr()
		if r.link() == "" || slices.Contains(routed, netip.PrefixFrom(address, address.BitLen())) {
			continue
		}
		made, failed := k.route(r.link(), ip.Gateway, address)
		some, err = some || made, errors.Join(err, failed)
	}
	return some, err
}

// holdsAddresses reads the records of host-local in dir. ptp gives a pod's addresses back before it removes the link, and
// the runtime may die before it removes the pod's file.
func (p pod) holdsAddresses(dir string) bool {
	return !slices.ContainsFunc(p.result().IPs, func(ip host.PeerAddress) bool {
		record, _ := os.ReadFile(filepath.Join(dir, ip.Address.Addr().String())) // without one it is nobody's
		return !strings.HasPrefix(string(record), p.ID+"\r\n")
	})
}

// attach gives a pod its link again, with what the later plugins have done to that. portmap finds the link by the routes.
func (k *Keeper) attach(ctx context.Context, p pod) error {
	if err := k.makeLink(ctx, p); err != nil {
		return err
	}
	if _, err := k.keepRoutes(p.result(), nil); err != nil || !p.hasPorts() {
		return err
	}
	return k.restore(ctx, p)
}

// makeLink leaves none without its addresses and limits, unless that is marked: the next look tries again.
func (k *Keeper) makeLink(ctx context.Context, p pod) error {
	v, err := p.veth()
	if err != nil {
		return err
	}
	_ = host.WriteFile(k.mark(p), nil, 0o600) // a machine without room for that repairs all the same
	if err = k.addVeth(v); err == nil && p.Capabilities.Bandwidth != nil {
		err = k.repeat(ctx, bandwidth, p)
	}
	if err != nil {
		return errors.Join(err, k.discard(p))
	}
	_ = os.Remove(k.mark(p)) // if it stays, the link is made once more
	return nil
}

// mark is the file that is there while a pod's link may lack addresses or limits. Such a link looks whole.
func (k *Keeper) mark(p pod) string { return filepath.Join(k.unfinished, p.ID) }

// discard removes a pod's link, and then its mark.
func (k *Keeper) discard(p pod) error {
	if err := k.removeLinks(p.result().link()); err != nil {
		return fmt.Errorf("cannot remove the unfinished link of the sandbox %s: %w", p.ID, err)
	}
	_ = os.Remove(k.mark(p)) // as in makeLink
	return nil
}

// removeUnfinished removes the links that are marked, as by a Keeper that was killed. It returns the pods without those whose link stays.
func (k *Keeper) removeUnfinished(pods []pod) (rest []pod, errs []error) {
	for _, p := range pods {
		if _, err := os.Stat(k.mark(p)); err == nil && p.result().link() != "" {
			if err := k.discard(p); err != nil {
				errs = append(errs, err)
				continue
			}
		}
		rest = append(rest, p)
	}
	return rest, errs
}
