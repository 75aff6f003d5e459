package export

import (
	"testing"

	"k8s.io/apimachinery/pkg/util/yaml"
)

// TestNamesAreText: 101 and no are names as any other, and YAML would read them as something else.
func TestNamesAreText(t *testing.T) {
	p := Plan{Spec: parse(t, `{nodes: [{name: "101", role: server}, {name: "no", role: worker}]}`)}
	p.Spec.Metadata.Name = "2026"
	files := filesOf(t, p, Kinds()...)
	init := documents(t, find(t, files, "kubeadm/101/etc/kubernetes/kubeadm.yaml"))
	if name := init[0]["nodeRegistration"].(map[string]any)["name"]; name != "101" || init[1]["clusterName"] != "2026" {
		t.Errorf("kubeadm reads %v of %v", name, init[1]["clusterName"])
	}
	var inventory struct {
		All struct{ Hosts map[string]any }
	}
	if err := yaml.Unmarshal(find(t, files, "ansible/inventory.yaml").Data, &inventory); err != nil || inventory.All.Hosts["no"] == nil {
		t.Errorf("Ansible knows %v, %v", inventory.All.Hosts, err)
	}
}

// TestKubespraysEndpoint: nodes look for the API by its name, which they must be told.
func TestKubespraysEndpoint(t *testing.T) {
	for name, want := range map[string]any{"name": "api.example.org", "address": nil, "vip": nil} {
		var inventory struct {
			All struct{ Vars map[string]any }
		}
		if err := yaml.Unmarshal(find(t, filesOf(t, plans(t)[name], Ansible), "ansible/inventory.yaml").Data, &inventory); err != nil {
			t.Fatal(err)
		}
		if got := inventory.All.Vars["apiserver_loadbalancer_domain_name"]; got != want {
			t.Errorf("%s: %v instead of %v", name, got, want)
		}
	}
}

// TestAddressesSurviveKubespray, which puts them into a file of YAML, between quotes in which a backslash is special.
func TestAddressesSurviveKubespray(t *testing.T) {
	for name, p := range plans(t) {
		var inventory struct {
			All struct{ Vars map[string]any }
		}
		if err := yaml.Unmarshal(find(t, filesOf(t, p, Ansible), "ansible/inventory.yaml").Data, &inventory); err != nil {
			t.Fatal(err)
		}
		addresses, ok := inventory.All.Vars["flannel_interface_regexp"].(string)
		if ok != p.Spec.ConnectsPods() {
			t.Errorf("%s: it has %q", name, addresses)
		}
		var list []string
		if err := yaml.Unmarshal([]byte(`- "--iface-regex=`+addresses+`"`), &list); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
