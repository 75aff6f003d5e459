package cli

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
)

// TestNodeTarget: a worker's own files are enough to ask all agents, and each
// of those it needs is missed.
// TestNodeWorksOnItsOwnClusterOnly: all clusters have a cp3 to remove.
func TestNodeWorksOnItsOwnClusterOnly(t *testing.T) {
	spec, err := cluster.New("prod", 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := (membership.Disk{Name: "cp1", Spec: spec}).Write(dir); err != nil {
		t.Fatal(err)
	}
	for named, may := range map[string]bool{"": true, "prod": true, "test": false} {
		byVariable, _, _ := testApp(t, map[string]string{"KUORUM_CLUSTER": named})
		byFlag, _, _ := testApp(t, nil)
		byFlag.cluster = named
		for _, a := range []*app{byVariable, byFlag} {
			if err := a.meansOwn(dir); (err == nil) != may {
				t.Errorf("%q: %v", named, err)
			}
		}
	}
}

func TestNodeTarget(t *testing.T) {
	spec, err := cluster.New("demo", 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	files, err := set.NodeFiles(spec, spec.Spec.Nodes[1], time.Now())
	if err != nil {
		t.Fatal(err)
	}
	text, err := spec.YAML()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, f := range append(files, pki.File{Path: "cluster.yaml", Data: text, Mode: 0o644}) {
		path := filepath.Join(dir, f.Path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, f.Data, f.Mode); err != nil {
			t.Fatal(err)
		}
	}
	got, err := nodeTarget(dir)
	if err != nil || got.spec.Metadata.Name != "demo" {
		t.Fatalf("a worker cannot ask: %v", err)
	}
	for _, name := range []string{"cluster.yaml", "pki/agent-ca.crt", "pki/agent.crt", "pki/agent.key"} {
		path := filepath.Join(dir, name)
		if err := os.Rename(path, path+".away"); err != nil {
			t.Fatal(err)
		}
		if _, err := nodeTarget(dir); err == nil {
			t.Errorf("nobody misses %s", name)
		}
		if err := os.Rename(path+".away", path); err != nil {
			t.Fatal(err)
		}
	}
}

// TestLookFollowsTheQuorum: a machine whose cluster.yaml is from before others joined does not take
// them for strangers, and is not misled by one whose is.
func TestLookFollowsTheQuorum(t *testing.T) {
	old, err := cluster.New("demo", 3, 0)
	if err != nil {
		t.Fatal(err)
	}
	newer, err := cluster.New("demo", 5, 0)
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		own     *cluster.Spec
		follow  []*cluster.Spec // each server, in order
		refusal error
		want    *cluster.Spec
	}{
		"nothing has changed":    {old, []*cluster.Spec{old, old, old}, errors.New("it is asked all the same"), old},
		"two have joined":        {old, []*cluster.Spec{old, newer, newer}, nil, newer},
		"there is no quorum":     {old, []*cluster.Spec{old, newer, newer}, errors.New("no leader"), old},
		"one is not up to date":  {newer, []*cluster.Spec{old, newer, newer, newer, newer}, nil, newer},
		"one of two, one is off": {old, []*cluster.Spec{old, newer, nil}, nil, newer},
	} {
		served := map[bool]*cluster.Spec{true: newer, false: old}[tc.own == old]
		agents := agentsOf(t, func(string, agent.LeadOrder) (any, error) { return served, tc.refusal })
		var by func(*cluster.Spec) target
		by = func(spec *cluster.Spec) target {
			return target{spec: spec, by: by, agents: agents, reports: func(context.Context) (all []cluster.NodeReport, err error) {
				for i, n := range spec.Servers() {
					r := cluster.NodeReport{Name: n.Name, Role: n.Role, Address: n.Address}
					if i < len(tc.follow) && tc.follow[i] != nil {
						r.Status = &cluster.NodeStatus{Config: tc.follow[i].Digest()}
					}
					all = append(all, r)
				}
				return all, nil
			}}
		}
		got, reports, err := by(tc.own).look(t.Context())
		if err != nil || got.spec.Digest() != tc.want.Digest() || len(reports) != len(tc.want.Servers()) {
			t.Errorf("%s: by %d servers, %d reports, %v; want %d", name, len(got.spec.Servers()), len(reports), err, len(tc.want.Servers()))
		}
		if got, s, err := answers(t.Context(), by(tc.own)); err != nil || got.spec.Digest() != tc.want.Digest() || len(s.Nodes) != len(reports) {
			t.Errorf("%s: leads are moved by %d servers, %d answers, %v", name, len(got.spec.Servers()), len(s.Nodes), err)
		}
	}
}

// TestOwnEtcd: etcdctl on a node asks its own member, or all where it has none.
func TestOwnEtcd(t *testing.T) {
	spec, err := cluster.NewApart("demo", 2, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	external := *spec
	external.Spec.Etcd = cluster.Etcd{External: cluster.ExternalEtcd{Endpoints: []string{"https://10.0.0.1:2379"}}}
	external.Spec.Nodes = spec.Servers()
	dir := t.TempDir()
	if err := (membership.Disk{Spec: &external, Name: "cp1"}).Write(dir); err != nil {
		t.Fatal(err)
	}
	endpoints, keys := ownEtcd(dir)
	if strings.Join(endpoints, " ") != "https://10.0.0.1:2379" || keys.Key != dir+"/pki/etcd-external/client.key" {
		t.Errorf("somebody else's etcd is asked at %v with %+v", endpoints, keys)
	}
	for name, want := range map[string]string{
		"e2": component.EtcdClient, "cp1": "https://198.18.0.51:2379 https://198.18.0.52:2379", "": component.EtcdClient,
	} {
		dir := t.TempDir()
		if name != "" {
			if err := (membership.Disk{Spec: spec, Name: name}).Write(dir); err != nil {
				t.Fatal(err)
			}
		}
		endpoints, keys := ownEtcd(dir)
		if got := strings.Join(endpoints, " "); got != want || keys.Cert != dir+"/pki/etcd/agent-client.crt" {
			t.Errorf("%q asks %s, want %s, with %+v", name, got, want, keys)
		}
	}
}
