package labpki

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"kuorum/internal/pki"
)

// TestHostFollowsAnExternalEtcd: its owner gives the servers a new certificate, and nobody else can.
func TestHostFollowsAnExternalEtcd(t *testing.T) {
	t.Parallel()
	now := time.Now()
	dir, set, _ := disk(t, "cp1", now)
	h := Host{Authorities: t.TempDir(), Clients: t.TempDir(), Kubeconfig: filepath.Join(dir, "host.conf"), Server: "https://127.0.0.1:1", Context: "demo"}
	for _, name := range []string{"first", "renewed"} {
		pair, err := set.EtcdClientPair(name, now)
		set.External = &pki.ExternalEtcd{CA: set.Etcd.Bundle(), Client: pair, ID: "1"}
		if err := errors.Join(err, h.LetIn(set, now)); err != nil {
			t.Fatal(err)
		}
		if has, err := os.ReadFile(h.client("etcd.crt")); err != nil || string(has) != string(pair.Cert) {
			t.Errorf("the host has not the %s certificate: %v", name, err)
		}
	}
}
