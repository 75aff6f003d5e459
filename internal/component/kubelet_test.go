package component

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/util/yaml"

	"kuorum/internal/cluster"
)

// TestNodeRegistersWithZoneAndTaints: a taint that came later would let pods in first.
func TestNodeRegistersWithZoneAndTaints(t *testing.T) {
	spec := &cluster.Spec{Spec: cluster.Body{Nodes: []cluster.Node{
		{Name: "a", Role: cluster.RoleServer, Zone: "x", Labels: map[string]string{"disktype": "ssd"}, Taints: []string{cluster.ControlPlaneTaint, "dedicated=db:NoExecute"}},
		{Name: "b", Role: cluster.RoleServer},
	}}}
	spec.Default()
	if err := spec.Validate(); err != nil {
		t.Fatal(err)
	}
	k := kubelet(Machine{Spec: spec, Node: spec.Spec.Nodes[0], Resolver: "/run/real.conf"})
	if want := "--node-labels=disktype=ssd,topology.kubernetes.io/zone=x"; !slices.Contains(k.Args, want) {
		t.Errorf("%q has no %s", k.Args, want)
	}
	type taint struct{ Key, Value, Effect string }
	var config struct {
		RegisterWithTaints []taint
		ResolvConf         string
	}
	if err := yaml.Unmarshal(k.Files[0].Data, &config); err != nil {
		t.Fatal(err)
	}
	if config.ResolvConf != "/run/real.conf" {
		t.Errorf("pods ask the name servers of %s", config.ResolvConf)
	}
	want := []taint{{"node-role.kubernetes.io/control-plane", "", "NoSchedule"}, {"dedicated", "db", "NoExecute"}}
	if diff := cmp.Diff(want, config.RegisterWithTaints); diff != "" {
		t.Errorf("taints (-want +got):\n%s", diff)
	}
}

// TestNodeLifecycle: three programs must agree, or nodes that live are missed between two heartbeats.
func TestNodeLifecycle(t *testing.T) {
	m := testMachine(t, "cp1")
	m.Spec.Spec.Kubernetes.NodeLifecycle = cluster.NodeLifecycle{GracePeriod: cluster.Duration(20 * time.Second), Toleration: cluster.Duration(time.Minute)}
	for name, flags := range map[string][]string{
		cluster.ControllerManagerName: {"--node-monitor-grace-period=20s", "--node-monitor-period=2s"},
		"kube-apiserver":              {"--default-not-ready-toleration-seconds=60", "--default-unreachable-toleration-seconds=60"},
	} {
		for _, flag := range flags {
			if args := find(t, m, name).Args; !slices.Contains(args, flag) {
				t.Errorf("%s is not told %s: %q", name, flag, args)
			}
		}
	}
	if config := string(find(t, m, "kubelet").Files[0].Data); !strings.Contains(config, "\nnodeLeaseDurationSeconds: 16\n") {
		t.Errorf("kubelet is told\n%s", config)
	}
}
