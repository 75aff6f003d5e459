package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
)

// world is what policies speak of, as far as it is known, and the pods of this machine in it that
// have a sandbox; known tells whether it is complete. The mutex is held.
func (k *Keeper) world(boxes []Sandbox) (w netpolicy.World, here map[Sandbox]netpolicy.Pod, known bool) {
	k.forgive()
	if len(k.policies.Known) == 0 {
		return w, nil, k.policies.Synced
	}
	if !k.policies.Synced || !k.pods.Synced || !k.namespaces.Synced {
		return w, nil, false
	}
	w.Policies = make([]netpolicy.Policy, 0, len(k.policies.Known))
	for which, p := range k.policies.Known {
		w.Policies = append(w.Policies, k.kept(which, p))
	}
	w.Namespaces = make(map[string]map[string]string, len(k.namespaces.Known))
	for which, labels := range k.namespaces.Known {
		w.Namespaces[which.Name] = *labels
	}
	w.VXLAN, w.Balancer = k.VXLAN, k.balancer
	here = k.inside(boxes)
	w.Pods = make([]netpolicy.Pod, 0, len(k.pods.Known)+1)
	add := func(p netpolicy.Pod, address netip.Addr) {
		if p.Address = address; address.IsValid() {
			w.Pods = append(w.Pods, p)
		}
	}
	boxed, taken := make(map[kubeapi.Key]bool, len(here)), make(map[netip.Addr]bool, len(boxes)+1)
	for box, p := range here {
		boxed[box.id()] = true
		add(p, box.Address)
		add(p, box.IPv6)
	}
	for _, box := range boxes {
		taken[box.Address], taken[box.IPv6] = true, true
	}
	for which, p := range k.pods.Known {
		if p.Here && boxed[which] {
			continue
		}
		for _, address := range []netip.Addr{p.Address, p.ipv6} {
			if !taken[address] { // What the API says of this machine's addresses may be out of date.
				add(p.Pod, address)
			}
		}
	}
	w.Pods = append(w.Pods, dnsServer(k.DNS))
	return w.Lean(), here, true
}

// inside says which pod is in each sandbox, with the address that it has there. One whose object has gone is as it was last:
// its processes run until the runtime takes the sandbox away, and kubelet may be late, or hang.
func (k *Keeper) inside(boxes []Sandbox) map[Sandbox]netpolicy.Pod {
	here := make(map[Sandbox]netpolicy.Pod, len(boxes))
	for _, box := range boxes {
		pod, ok := k.loaded[box]
		if p := k.pods.Known[box.id()]; p != nil && p.in(box) {
			pod, ok = p.Pod, true
		}
		if ok {
			pod.Address = box.Address
			here[box] = pod
		}
	}
	return here
}

// in tells whether the sandbox is this pod's, and not that of another one of this name.
func (p *pod) in(box Sandbox) bool { return p.Here && (box.UID == "" || box.UID == p.uid) }

// dnsServer is a machine's own DNS server as the pod that policies mean when they let pods ask for
// names: a cluster's DNS is in pods like this one elsewhere.
func dnsServer(address netip.Addr) netpolicy.Pod {
	return netpolicy.Pod{
		Namespace: "kube-system", Name: "node-local-dns", Labels: map[string]string{"k8s-app": "kube-dns"}, Address: address,
		Ports: []netpolicy.NamedPort{{Name: "dns", Protocol: "UDP", Port: 53}, {Name: "dns-tcp", Protocol: "TCP", Port: 53}},
	}
}

// missing is why a new pod must not run yet; nil: the kernel has its policies.
func (k *Keeper) missing(box Sandbox) error {
	_, loaded := k.loaded[box]
	current, arriving := k.arriving[box]
	late := policySet(k.policies.Known).behind(current)
	switch p := k.pods.Known[box.id()]; {
	case k.astray(box):
		return fmt.Errorf("its address %s is of a range that is not this node's any more: flannel learns of the new one within a minute", box.Address)
	case !k.policies.Synced:
		return unheard("NetworkPolicies", k.policies.Failed)
	case late != nil:
		return late
	case len(k.policies.Known) == 0 || loaded && !arriving:
		return nil
	case k.failed != nil:
		return fmt.Errorf("the rules of the NetworkPolicies cannot be loaded: %w", k.failed)
	case !k.pods.Synced:
		return unheard("pods", k.pods.Failed)
	case !k.namespaces.Synced:
		return unheard("namespaces", k.namespaces.Failed)
	case p == nil || !p.in(box):
		return errors.New("the API server has not told this machine's agent of the pod yet")
	}
	return errors.New("the rules of the NetworkPolicies are being loaded")
}

// astray tells whether the address is none of this node's. A Node that was deleted and made anew has another range, most
// probably, which the pod network learns later, and pods keep their addresses for life.
func (k *Keeper) astray(box Sandbox) bool {
	ranges := k.ranges.Known[kubeapi.Key{Name: k.Node}]
	return ranges != nil && !slices.ContainsFunc(*ranges, func(r netip.Prefix) bool { return r.Contains(box.Address) })
}

func unheard(what string, why error) error {
	if why == nil {
		return fmt.Errorf("the API server has not told this machine's agent of its %s yet", what)
	}
	return fmt.Errorf("the API server does not tell this machine's agent of its %s: %w", what, why)
}
