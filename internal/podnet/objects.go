package podnet

import (
	"cmp"
	"context"
	"encoding/json"
	"net/netip"
	"sync"

	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
)

const (
	policiesPath   = "/apis/networking.k8s.io/v1/networkpolicies"
	podsPath       = "/api/v1/pods"
	namespacesPath = "/api/v1/namespaces"
)

// nodePath is the collection that has one node only.
func nodePath(name string) string { return "/api/v1/nodes?fieldSelector=metadata.name%3D" + name }

// follow keeps into as the collection at path is, until ctx ends.
func follow[T any](ctx context.Context, k *Keeper, path string, into *kubeapi.Store[T], read func([]byte) (*T, error)) {
	k.API.Follow(ctx, path, func(e kubeapi.Event) {
		k.mu.Lock()
		defer k.mu.Unlock()
		before := into.Failed
		if into.Heed(e, read) {
			k.poke()
		}
		if before == nil && into.Failed != nil {
			k.Log.Info("the NetworkPolicies here stay as they are for now, will try again", "reason", into.Failed)
		}
	})
}

// peers follows whom policies speak of, while there are policies: in a large cluster that is
// most of what a Keeper has in its memory.
type peers struct {
	*Keeper
	cancel  context.CancelFunc // nil: it does not
	running sync.WaitGroup
}

// align begins or ends to follow.
func (p *peers) align(ctx context.Context) {
	p.mu.Lock()
	wanted := len(p.policies.Known) > 0
	p.mu.Unlock()
	if !wanted {
		p.forget()
		return
	}
	if p.cancel != nil {
		return
	}
	ctx, p.cancel = context.WithCancel(ctx)
	p.running.Go(func() { follow(ctx, p.Keeper, podsPath, &p.pods, p.readPod) })
	p.running.Go(func() { follow(ctx, p.Keeper, namespacesPath, &p.namespaces, readNamespace) })
}

func (p *peers) forget() {
	if p.cancel == nil {
		return
	}
	p.cancel()
	p.running.Wait()
	p.cancel = nil
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pods, p.namespaces = kubeapi.Store[pod]{}, kubeapi.Store[map[string]string]{}
}

func readPolicy(object []byte) (*netpolicy.Policy, error) {
	p := new(netpolicy.Policy)
	return p, json.Unmarshal(object, p)
}

func readNamespace(object []byte) (*map[string]string, error) {
	var n struct{ Metadata netpolicy.Metadata }
	err := json.Unmarshal(object, &n)
	return &n.Metadata.Labels, err
}

// readRanges are those of which the pods of a node have their addresses; none before the controller-manager has given it one.
func readRanges(object []byte) (*[]netip.Prefix, error) {
	var n struct {
		Spec struct{ PodCIDRs []netip.Prefix }
	}
	err := json.Unmarshal(object, &n)
	return &n.Spec.PodCIDRs, err
}

// pod is what is kept of a pod. Its address may be missing yet.
type pod struct {
	netpolicy.Pod
	uid  string     // as kubelet has it; of the pods of this machine only
	ipv6 netip.Addr // its other address, if it has two
}

// container is what counts of one in a pod's specification.
type container struct {
	RestartPolicy string
	Ports         []struct {
		Name, Protocol string
		ContainerPort  int
	}
}

// mirrorOf has the UID of a pod that kubelet has from a file; the API's is that of its mirror. Nobody can give it
// to a pod that exists, which would then pass for another one, without policies.
const mirrorOf = "kubernetes.io/config.mirror"

// readPod returns nothing for pods that policies do not know: those that have ended, those
// that use the network of their node, and those elsewhere that have no address.
func (k *Keeper) readPod(object []byte) (*pod, error) {
	var from struct {
		Metadata struct {
			netpolicy.Metadata
			Annotations map[string]string // a field's name would match in any case of letters
		}
		Spec struct {
			NodeName                   string
			HostNetwork                bool
			InitContainers, Containers []container
		}
		Status struct {
			Phase, PodIP string
			PodIPs       []struct{ IP string }
		}
	}
	if err := json.Unmarshal(object, &from); err != nil {
		return nil, err
	}
	unborn := from.Spec.NodeName != k.Node && from.Status.PodIP == ""
	if unborn || from.Spec.HostNetwork || from.Status.Phase == "Succeeded" || from.Status.Phase == "Failed" {
		return nil, nil //nolint:nilnil // nothing is to be kept
	}
	p := &pod{
		Namespace: from.Metadata.Namespace, Name: from.Metadata.Name, Labels: from.Metadata.Labels,
		Here: from.Spec.NodeName == k.Node,
	}
	if p.Here {
		p.uid = cmp.Or(from.Metadata.Annotations[mirrorOf], from.Metadata.UID)
	}
	p.Address, _ = netip.ParseAddr(from.Status.PodIP) // empty until kubelet has told it
	if all := from.Status.PodIPs; len(all) > 1 {
		p.ipv6, _ = netip.ParseAddr(all[1].IP)
	}
	for _, c := range from.Spec.InitContainers {
		if c.RestartPolicy == "Always" { // it runs beside the others
			p.Ports = append(p.Ports, c.named()...)
		}
	}
	for _, c := range from.Spec.Containers {
		p.Ports = append(p.Ports, c.named()...)
	}
	return p, nil
}

func (c container) named() (ports []netpolicy.NamedPort) {
	for _, p := range c.Ports {
		if p.Name != "" {
			ports = append(ports, netpolicy.NamedPort{Name: p.Name, Protocol: p.Protocol, Port: p.ContainerPort})
		}
	}
	return ports
}
