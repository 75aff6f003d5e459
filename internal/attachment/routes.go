package attachment

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// result is what ptp has answered for a pod (CNI specification 1.0, section 5).
type result struct {
	Interfaces []struct{ Name, Sandbox string }
	IPs        []address
}

type address struct {
	Address netip.Prefix
	Gateway netip.Addr
}

// result is empty where it cannot be read.
func (p pod) result() (r result) {
	if json.Unmarshal(p.Result, &r) != nil {
		return result{}
	}
	return r
}

// link is the machine's end of the pod's: ptp names it first.
func (r result) link() string {
	if len(r.Interfaces) == 0 || r.Interfaces[0].Sandbox != "" {
		return ""
	}
	return r.Interfaces[0].Name
}

// keepRoutes makes the routes to those pods again that have none. One that ends loses its route with its link, and gets none then.
func (k *Keeper) keepRoutes(pods []pod) error {
	if len(pods) == 0 {
		return nil
	}
	routed, err := k.destinations()
	if err != nil {
		return err
	}
	var errs []error
	for _, p := range pods {
		r := p.result()
		for _, ip := range r.IPs {
			address := ip.Address.Addr()
			if r.link() == "" || slices.Contains(routed, netip.PrefixFrom(address, address.BitLen())) {
				continue
			}
			made, err := k.route(r.link(), ip.Gateway, address)
			if err != nil {
				errs = append(errs, fmt.Errorf("cannot make the route to the sandbox %s: %w", p.ID, err))
			}
			if made {
				k.log.Warn("somebody had removed the route to a pod, which is back", "sandbox", p.ID, "address", address)
			}
		}
	}
	return errors.Join(errs...)
}
