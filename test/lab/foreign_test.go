//go:build lab

package lab_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"kuorum/internal/testnet"
)

// foreignAddress is on the lab's switch, which is no machine of the cluster.
const foreignAddress = "198.18.0.1:7443"

// TestBalancerOfSomebodyElse: a HAProxy with the file of `kuorum lb config` leads clients to a cluster that was made for its
// address, and away from an API server that freezes. The leases of that cluster have names and a namespace of their own.
func TestBalancerOfSomebodyElse(t *testing.T) {
	afterShared(t)
	l := ownLab(t, "foreign", "-f", fileOf(t, fmt.Sprintf(`apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: foreign}
spec:
  endpoint: {type: address, address: %q}
  kubernetes:
    scheduler: {leaderElection: {resourceNamespace: default, resourceName: placing}}
    controllerManager: {leaderElection: {resourceNamespace: default, resourceName: controlling}}
`, foreignAddress)))
	if has := l.holders(t, others("")...); len(has) > 0 {
		t.Errorf("%q have a virtual IP", has)
	}
	t.Run("leases of its own", func(t *testing.T) {
		for what, lease := range map[string]string{"scheduler": "placing", "controller-manager": "controlling"} {
			heir := others(l.leads(t)[what].Leader)[0]
			l.onceWell(t, "leader", "move", what, heir)
			if holder := l.kubectl(t, "get", "lease", lease, "-o", "jsonpath={.spec.holderIdentity}"); node(holder) != heir {
				t.Errorf("the %s was moved to %s, and %q holds the lease %s", what, heir, holder, lease)
			}
		}
	})

	file := filepath.Join(t.TempDir(), "haproxy.cfg")
	text := l.run(t, "lb", "config", "haproxy", "--check", "500ms", "--ca", l.disk("cp1", "etc/kuorum/pki/ca.crt"))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	testnet.Talk(t, l.switchCommand(t, "haproxy", "-db", "-f", file))
	w, end := l.underWritesAt(t, foreignAddress, "foreign")
	w.patience = 10 * time.Second
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
	w.goesOn(t)
	for _, name := range others("") { // the writer is at one of them
		l.run(t, "fault", "pause", name+"/kube-apiserver")
		w.goesOn(t)
		l.run(t, "fault", "heal", "--all")
	}
	end()
}
