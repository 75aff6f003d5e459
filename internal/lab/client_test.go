package lab

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/client-go/tools/clientcmd"

	"kuorum/internal/keyring"
	"kuorum/internal/pki"
)

// TestClients: each of the host's own certificates is of the authority that the
// other side trusts.
func TestClients(t *testing.T) {
	_, l := testLab(t)
	l.checkClients(t)
}

func (l *Lab) checkClients(t *testing.T) {
	t.Helper()
	for pair, authority := range map[string]string{"endpoint": "ca.crt", "agent": "agent-ca.crt", "etcd": "etcd-ca.crt"} {
		loaded, err := tls.LoadX509KeyPair(l.Client(pair+".crt"), l.Client(pair+".key"))
		if err != nil {
			t.Fatal(err)
		}
		ca, err := os.ReadFile(l.Client(authority))
		if err != nil {
			t.Fatal(err)
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(ca)
		_, err = loaded.Leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
		if err != nil {
			t.Errorf("%s is not of %s: %v", pair, authority, err)
		}
	}
	if _, err := l.Agents(); err != nil {
		t.Error(err)
	}
}

// TestFollowAuthorities: what the host has of a lab follows the authorities that
// its servers have, through every phase, and so does the lab's own process.
func TestFollowAuthorities(t *testing.T) {
	_, l := testLab(t)
	d := &daemon{lab: l}
	last, err := d.agentsNow()
	if err != nil {
		t.Fatal(err)
	}
	if again, err := d.agentsNow(); err != nil || again != last {
		t.Errorf("another client for the same files: %v", err)
	}
	server := l.Spec.Servers()[0]
	etc := filepath.Join(l.Disk(server.Name), "etc/kuorum")
	if err := keyring.Begin(etc, time.Now()); err != nil {
		t.Fatal(err)
	}
	for _, phase := range keyring.Phases() {
		if err := keyring.Change(etc, l.Spec, server, keyring.Order{Phase: phase}); err != nil {
			t.Fatal(err)
		}
		if err := l.FollowAuthorities(time.Now()); err != nil {
			t.Fatal(err)
		}
		l.checkClients(t)
		if diff := cmp.Diff(keyring.Trust(etc), keyring.Trust(l.Dir())); diff != "" {
			t.Errorf("%s: the lab has other authorities (-server +lab):\n%s", phase, diff)
		}
		config, err := clientcmd.LoadFromFile(l.Kubeconfig())
		if err != nil {
			t.Fatal(err)
		}
		if ca := config.Clusters[l.Context()].CertificateAuthorityData; !bytes.Equal(ca, readFile(t, l.Client("ca.crt"))) {
			t.Errorf("%s: the kubeconfig trusts others", phase)
		}
		now, err := d.agentsNow()
		if err != nil || now == last {
			t.Errorf("%s: the lab's process asks as before: %v", phase, err)
		}
		last = now
	}
	if err := os.WriteFile(l.Client("agent.crt"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if now, err := d.agentsNow(); err != nil || now != last {
		t.Errorf("while the files are written it cannot ask: %v", err)
	}
	if err := os.RemoveAll(filepath.Join(etc, "pki")); err != nil {
		t.Fatal(err)
	}
	if err := l.FollowAuthorities(time.Now()); err == nil {
		t.Error("a server without keys is followed")
	}
}

// TestUpLetsTheHostIn: what is done to an existing lab while the host does not
// look keeps it out only until the next up, which asks no agent before.
func TestUpLetsTheHostIn(t *testing.T) {
	s, l := testLab(t)
	server := l.Spec.Servers()[0]
	etc := filepath.Join(l.Disk(server.Name), "etc/kuorum")
	up := func() []byte {
		t.Helper()
		u := &Up{Store: s, Spec: l.Spec}
		if err := u.write(t.Context()); err != nil {
			t.Fatal(err)
		}
		return readFile(t, l.Client("agent.crt"))
	}
	last := readFile(t, l.Client("agent.crt"))
	if !bytes.Equal(up(), last) {
		t.Error("certificates that count are made anew")
	}
	for _, test := range []struct {
		name string
		do   func() error
	}{
		{"authorities replaced from inside of a machine", func() error {
			err := keyring.Begin(etc, time.Now())
			for _, phase := range keyring.Phases() {
				err = errors.Join(err, keyring.Change(etc, l.Spec, server, keyring.Order{Phase: phase}))
			}
			return err
		}},
		{"a key of another certificate", func() error { return os.WriteFile(l.Client("agent.key"), readFile(t, l.Client("endpoint.key")), 0o600) }},
		{"a certificate that has expired", func() error {
			set, err := keyring.Keys(etc)
			if err != nil {
				return err
			}
			now := time.Now()
			old, err := set.Agents.Issue(pki.Request{CommonName: "old", Client: true, NotBefore: now.Add(-time.Minute), NotAfter: now.Add(-time.Second)})
			return errors.Join(err, os.WriteFile(l.Client("agent.crt"), old.Cert, 0o600), os.WriteFile(l.Client("agent.key"), old.Key, 0o600))
		}},
	} {
		if err := test.do(); err != nil {
			t.Fatalf("%s: %v", test.name, err)
		}
		broken := readFile(t, l.Client("agent.crt"))
		if last = up(); bytes.Equal(last, broken) {
			t.Errorf("%s: the host is still locked out", test.name)
		}
		l.checkClients(t)
		if diff := cmp.Diff(keyring.Trust(etc), keyring.Trust(l.Dir())); diff != "" {
			t.Errorf("%s: the lab has other authorities (-server +lab):\n%s", test.name, diff)
		}
	}
	if err := os.Remove(filepath.Join(etc, "pki/ca.key")); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(up(), last) {
		t.Error("a server without keys is followed")
	}
}

// TestUpFollowsNoServerThatWasLeftBehind: one that was removed while it was off still takes itself for a server.
func TestUpFollowsNoServerThatWasLeftBehind(t *testing.T) {
	s := Store{Root: t.TempDir()}
	l, err := s.create(nil, newSpec(t, 2, 0), 26443, time.Now().Add(-time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	cp2 := l.Spec.Servers()[1]
	etc := filepath.Join(l.Disk(cp2.Name), "etc/kuorum")
	err = keyring.Begin(etc, time.Now())
	for _, phase := range keyring.Phases() {
		err = errors.Join(err, keyring.Change(etc, l.Spec, cp2, keyring.Order{Phase: phase}))
	}
	if err := errors.Join(err, (&Up{Store: s, Spec: l.Spec}).write(t.Context())); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(keyring.Trust(etc), keyring.Trust(l.Dir())); diff != "" {
		t.Errorf("the lab has other authorities (-cp2 +lab):\n%s", diff)
	}
}
