// Package labpki is the host's part in the PKI of a lab. The host reads the authorities from the servers' disks, and
// so can let in whom no server would hear any more: its own clients, and nodes whose certificates have ended (ADR 0071).
package labpki

import (
	"bytes"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/keyring"
	"kuorum/internal/kubeconfig"
	"kuorum/internal/pki"
)

// Youngest returns the keys of the first server that signs with the youngest authority, and which that is: one that was
// removed while it was off has missed what came after. Servers are named by their /etc/kuorum, as the host sees it.
// The error is that none can be read.
func Youngest(servers []string) (youngest *pki.Set, of string, err error) {
	err = errors.New("it has no server whose keys can be read")
	for _, dir := range servers {
		set, unread := keyring.Keys(dir)
		err = errors.Join(err, unread)
		if unread == nil && (youngest == nil || set.Cluster.NotAfter().After(youngest.Cluster.NotAfter())) {
			youngest, of = set, dir
		}
	}
	if youngest == nil {
		return nil, "", err
	}
	return youngest, of, nil
}

// Host is where the host keeps what it has of one lab.
type Host struct {
	Authorities string // a directory
	Clients     string // another
	Kubeconfig  string // the administrator's file
	Server      string // the API's URL in that
	Context     string // and the name of its context
}

func (h Host) client(name string) string { return filepath.Join(h.Clients, name) }

// Write keeps the authorities, and makes what the host's own clients use anew by them.
func (h Host) Write(set *pki.Set, now time.Time) error {
	for name, data := range set.Files() {
		if err := host.WriteFile(filepath.Join(h.Authorities, name), data, 0o600); err != nil {
			return err
		}
	}
	return h.writeClients(set, now)
}

// LetIn is Write if servers with that set would not let the host's own clients in, or not for long: the authorities were
// replaced from inside of a machine, the clients' certificates are old, or `kubectl config` has changed theirs.
func (h Host) LetIn(set *pki.Set, now time.Time) error {
	good := h.clientCounts("endpoint", "ca.crt", set.Cluster, now) && h.clientCounts("agent", "agent-ca.crt", set.Agents, now) && h.reachesEtcd(set, now)
	if good && (kubeconfig.File{Path: h.Kubeconfig}).LeadsTo(h.Server) {
		return nil
	}
	return h.Write(set, now)
}

// reachesEtcd is clientCounts for etcd. Where somebody else runs that, he replaces the servers' files, and the host follows.
func (h Host) reachesEtcd(set *pki.Set, now time.Time) bool {
	e := set.External
	if e == nil {
		return h.clientCounts("etcd", "etcd-ca.crt", set.Etcd, now)
	}
	has := func(name string, want []byte) bool {
		data, err := os.ReadFile(h.client(name))
		return err == nil && bytes.Equal(data, want)
	}
	return has("etcd-ca.crt", e.CA) && has("etcd.crt", e.Client.Cert) && has("etcd.key", e.Client.Key)
}

// clientCounts tells whether one of the host's own clients trusts what an
// authority's servers do, was signed by it, and is not due to be renewed.
func (h Host) clientCounts(name, ca string, by *pki.Authority, now time.Time) bool {
	trusted, err := os.ReadFile(h.client(ca))
	if err != nil || !bytes.Equal(trusted, by.Bundle()) {
		return false
	}
	pair, err := tls.LoadX509KeyPair(h.client(name+".crt"), h.client(name+".key"))
	if err != nil || pki.Due(pair.Leaf.NotBefore, pair.Leaf.NotAfter, now) {
		return false
	}
	signers, err := pki.Authorities(by.Pair().Cert)
	return err == nil && hex.EncodeToString(pair.Leaf.AuthorityKeyId) == signers[0]
}

// writeClients makes what the host's own clients use: the administrator's
// kubeconfig, and certificates for etcd, for the agents' API and for the
// forwarder, which asks API servers how they are.
func (h Host) writeClients(set *pki.Set, now time.Time) error {
	admin, err := set.AdminPair(now)
	if err != nil {
		return err
	}
	config, err := pki.Kubeconfig(h.Server, h.Context, admin, set.Cluster.Bundle())
	if err != nil {
		return err
	}
	etcd, err := set.EtcdClientPair("kuorum-admin", now)
	if err != nil {
		return err
	}
	etcdCA := set.Etcd.Bundle()
	if set.External != nil {
		etcd, etcdCA = set.External.Client, set.External.CA
	}
	agent, err := set.AgentClientPair("kuorum-admin", now)
	if err != nil {
		return err
	}
	endpoint, err := set.EndpointPair(now)
	if err != nil {
		return err
	}
	return errors.Join(
		host.WriteFile(h.Kubeconfig, config, 0o600),
		host.WriteFile(h.client("ca.crt"), set.Cluster.Bundle(), 0o644),
		host.WriteFile(h.client("endpoint.crt"), endpoint.Cert, 0o600),
		host.WriteFile(h.client("endpoint.key"), endpoint.Key, 0o600),
		host.WriteFile(h.client("etcd-ca.crt"), etcdCA, 0o644),
		host.WriteFile(h.client("etcd.crt"), etcd.Cert, 0o600),
		host.WriteFile(h.client("etcd.key"), etcd.Key, 0o600),
		host.WriteFile(h.client("agent-ca.crt"), set.Agents.Bundle(), 0o644),
		host.WriteFile(h.client("agent.crt"), agent.Cert, 0o600),
		host.WriteFile(h.client("agent.key"), agent.Key, 0o600),
	)
}
