package cli

import (
	"context"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/component"
)

// TestEtcdctlEnv: the long command line of the CKA exam works as well, and a key that is
// called like a flag is none.
func TestEtcdctlEnv(t *testing.T) {
	keys := component.EtcdFiles{CA: "ca", Cert: "cert", Key: "key"}
	got := etcdctlEnv([]string{"--endpoints=https://a:2379", "--cacert", "/x", "get", "key", "cert"}, []string{"b", "c"}, keys)
	if diff := cmp.Diff(map[string]string{"ETCDCTL_CERT": "cert", "ETCDCTL_KEY": "key", "NO_PROXY": "*"}, got); diff != "" {
		t.Errorf("with flags of its user's (-want +got):\n%s", diff)
	}
	if got := etcdctlEnv([]string{"get", "--prefix", "/"}, []string{"b", "c"}, keys); got["ETCDCTL_ENDPOINTS"] != "b,c" || len(got) != 5 {
		t.Errorf("without: %v", got)
	}
	if got := etcdctlEnv([]string{"--debug", "snapshot", "save", "s.db"}, []string{"b", "c"}, keys); got["ETCDCTL_ENDPOINTS"] != "b" {
		t.Errorf("a snapshot of %v, which etcdctl refuses", got)
	}
}

// TestNoToolAfterAnInterrupt: one that comes while members are asked would have the snapshot taken of any of them.
func TestNoToolAfterAnInterrupt(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	a := &app{context: ctx, process: Process{Env: func(string) string { return "" }}}
	if _, err := a.bundled("etcdctl"); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}
