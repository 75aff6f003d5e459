// Package netpolicy turns NetworkPolicies into rules of nftables: which pods of a
// machine may speak with whom. It is arithmetic alone: nobody is asked, and nothing
// is written to the kernel.
//
// Sets have the addresses of the pods that a selector means, and chains the rules of a policy;
// both are there once, however many pods and policies share them. So a pod that comes or goes
// changes elements, and no rule.
package netpolicy

import (
	"fmt"
	"net/netip"
	"slices"
)

// Policy is a NetworkPolicy (networking.k8s.io/v1) as the API has it in JSON, and what
// counts of it here.
type Policy struct {
	Metadata Metadata   `json:"metadata"`
	Spec     PolicySpec `json:"spec"`
}

// Metadata names an object.
type Metadata struct {
	Namespace string            `json:"namespace"`
	Name      string            `json:"name"`
	UID       string            `json:"uid"`
	Labels    map[string]string `json:"labels"`
}

// PolicySpec is what a policy asks for. The API server has validated it and filled in PolicyTypes.
type PolicySpec struct {
	PodSelector Selector `json:"podSelector"`
	PolicyTypes []string `json:"policyTypes"` // Ingress, Egress
	Ingress     []Rule   `json:"ingress"`
	Egress      []Rule   `json:"egress"`
}

// Rule lets peers through, to some ports. Without peers it is everybody, without ports it is all
// of them.
type Rule struct {
	From  []Peer `json:"from"`
	To    []Peer `json:"to"`
	Ports []Port `json:"ports"`
}

// Peer is either a range of addresses or pods: those that PodSelector means, in the namespaces that
// NamespaceSelector means, or in the policy's own without one.
type Peer struct {
	PodSelector       *Selector `json:"podSelector"`
	NamespaceSelector *Selector `json:"namespaceSelector"`
	IPBlock           *IPBlock  `json:"ipBlock"`
}

// IPBlock is a range without parts of it.
type IPBlock struct {
	CIDR   string   `json:"cidr"`
	Except []string `json:"except"`
}

// Port is a port, a range that ends at EndPort, a name that each pod has for one of its own, or,
// without Port, all of a protocol.
type Port struct {
	Protocol string `json:"protocol"` // TCP, UDP or SCTP; empty: TCP
	Port     any    `json:"port"`     // nil, a number (float64) or a name (string)
	EndPort  uint16 `json:"endPort"`
}

// Selector means objects by their labels. An empty one means all.
type Selector struct {
	MatchLabels      map[string]string `json:"matchLabels"`
	MatchExpressions []Expression      `json:"matchExpressions"`
}

// Expression is one condition of a selector.
type Expression struct {
	Key      string   `json:"key"`
	Operator string   `json:"operator"` // In, NotIn, Exists, DoesNotExist
	Values   []string `json:"values"`
}

// Pod is what counts of a pod, with one address: who has two is there twice. Those that use their node's network, or have ended, are none.
type Pod struct {
	Namespace, Name string
	Labels          map[string]string
	Address         netip.Addr
	Ports           []NamedPort
	Here            bool // on this machine: policies are kept here that select it
}

// NamedPort is a port of a pod's container.
type NamedPort struct {
	Name     string
	Protocol string // TCP, UDP or SCTP
	Port     int
}

// World is all that policies speak of.
type World struct {
	Policies   []Policy
	Pods       []Pod
	Namespaces map[string]map[string]string // labels, by name
	VXLAN      uint16                       // the port at which machines take the packets of each other's pods; 0: there is none
	Balancer   Balancer
}

// What one policy may have: who may write any could else keep every node busy, and nobody's pods would start meanwhile.
const (
	// mostSets is of selectors and names of ports. Each becomes a set of pods of all machines.
	mostSets = 1000
	// mostPairs is of a peer and a port. A packet is held against all ports for each peer that it fits, and older kernels
	// go that way at each load. As many peers are loaded in 2 s.
	mostPairs = 50000
)

// Excess fails if a policy is larger than is taken.
func (w World) Excess() error {
	for _, p := range w.Policies {
		sets, pairs := 0, 0
		for _, r := range slices.Concat(p.Spec.Ingress, p.Spec.Egress) {
			moreSets, morePairs := r.size()
			sets, pairs = sets+moreSets, pairs+morePairs
		}
		switch {
		case sets > mostSets:
			return fmt.Errorf("it has %d selectors and names of ports, and may have %d", sets, mostSets)
		case pairs > mostPairs:
			return fmt.Errorf("it has %d pairs of a peer and a port, and may have %d; an exception of an ipBlock counts as a peer", pairs, mostPairs)
		}
	}
	return nil
}

// size is what a rule comes to at most.
func (r Rule) size() (sets, pairs int) {
	parties := 0
	for _, peer := range slices.Concat(r.From, r.To) {
		parties++
		if peer.IPBlock == nil {
			sets++
			continue
		}
		parties += len(peer.IPBlock.Except) // each may cut a range in two
	}
	for _, port := range r.Ports {
		if _, named := port.Port.(string); named {
			sets++
		}
	}
	return sets, max(1, parties) * max(1, len(r.Ports))
}
