package membership

import (
	"context"
	"slices"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/keyring"
	"kuorum/internal/pki"
)

// Renewal is the request of a node that is no server for new certificates.
type Renewal struct {
	Name     string            `json:"name"`
	Requests map[string][]byte `json:"requests"`
}

// Sign signs a node's requests, as spec has that node. That it is this very node which asks
// is for the caller of Sign to know. It asks nobody.
func (s *Service) Sign(spec *cluster.Spec, r Renewal) (Admission, error) {
	node, ok := spec.Node(r.Name)
	if !ok {
		return Admission{}, unknownNode(spec, r.Name)
	}
	set, err := keyring.Keys(s.Dir)
	if err != nil {
		return Admission{}, err
	}
	set.LeafLife = time.Duration(spec.Spec.Certificates.Life)
	certificates, err := set.SignRequests(spec, node, r.Requests, time.Now())
	return Admission{Spec: spec, Certificates: certificates, Trust: set.Trust()}, err
}

// AskRenewal returns new files for a node that is no server when one of the
// certificates in have is due, or does not name where the node is, and nothing
// otherwise. It makes new keys and asks one server after the other to sign.
func AskRenewal(ctx context.Context, agents *agent.Client, spec *cluster.Spec, node cluster.Node, have map[string][]byte) ([]pki.File, error) {
	if !anyDue(node.Role, have, time.Now()) && atHome(spec, node, have) {
		return nil, nil
	}
	return AskRenewalNow(ctx, agents, spec, node)
}

// AskRenewalNow is AskRenewal whatever the node has. The files of the
// authorities are among those it returns: all that the server trusts.
func AskRenewalNow(ctx context.Context, agents *agent.Client, spec *cluster.Spec, node cluster.Node) ([]pki.File, error) {
	keys, err := pki.NewNodeKeys(node.Role)
	if err != nil {
		return nil, err
	}
	requests, err := keys.Requests()
	if err != nil {
		return nil, err
	}
	var signed Admission
	var early error
	servers := agent.Servers{Client: agents.With(pki.ServersTLS), Nodes: spec.Servers(), Patience: checkPatience, Accept: func() error {
		if early = countNow(node, signed.Certificates, time.Now()); early != nil {
			signed = Admission{} // or the next answer is read on top of it
		}
		return early
	}}
	err = servers.Call(ctx, RenewPath, Renewal{Name: node.Name, Requests: requests}, &signed)
	if early != nil {
		return nil, early
	}
	if err != nil {
		do := "kuorum status; a node whose certificates have ended: kuorum leave --force, then kuorum join"
		if node.Role == cluster.RoleEtcd { // which moves its data away, and no node joins without a quorum
			do += ". But if the other etcd nodes are no quorum without it, set the clocks of all machines back to a day on which the certificates counted, until they are renewed"
		}
		return nil, &cluster.Problem{What: "the certificates of " + node.Name + " are not renewed", Err: err, Do: do}
	}
	return keys.Files(signed.Spec, node, signed.Certificates, signed.Trust)
}

// countNow refuses certificates of a server whose clock is ahead by more than they are dated back: those that
// the node has are of more use.
func countNow(node cluster.Node, certificates map[string][]byte, now time.Time) error {
	for _, data := range certificates {
		if from, _, err := pki.Validity(data); err == nil && now.Before(from) {
			return &cluster.Problem{
				What: "the certificates of " + node.Name + " are not renewed",
				Why:  "new ones would count from " + from.UTC().Format(time.DateTime) + " on: a server's clock is ahead, or this machine's behind",
				Do:   "set the clocks, see kuorum status; the node keeps the certificates that it has",
			}
		}
	}
	return nil
}

// atHome tells whether a node's certificates name the address of node, and none
// but that and, while it moves, earlier ones.
func atHome(spec *cluster.Spec, node cluster.Node, have map[string][]byte) bool {
	paths := []string{"pki/agent.crt"}
	switch node.Role {
	case cluster.RoleServer, cluster.RoleWorker:
		paths = append(paths, "pki/kubelet.crt")
	case cluster.RoleEtcd:
		paths = append(paths, "pki/etcd/server.crt", "pki/etcd/peer.crt")
	case cluster.RoleBalancer:
	}
	now, _ := spec.Node(node.Name)
	return !slices.ContainsFunc(paths, func(path string) bool { return !pki.MadeOutTo(have[path], node.Address, now.Moved.From...) })
}

// anyDue looks at what a node of that role has signed, and at nothing else that may lie there.
func anyDue(role cluster.Role, have map[string][]byte, now time.Time) bool {
	return slices.ContainsFunc(pki.LeafPaths(role), func(name string) bool {
		from, until, err := pki.Validity(have[name])
		return err != nil || pki.Due(from, until, now)
	})
}
