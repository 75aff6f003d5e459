package component

import (
	"slices"
	"testing"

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
