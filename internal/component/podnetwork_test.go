package component

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestParseSubnet(t *testing.T) {
	for _, tc := range []struct {
		name, text, subnet string
		mtu                int
	}{
		{"as flannel writes it", "FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_SUBNET=10.244.2.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=false\n", "10.244.2.0/24", 1450},
		{"blanks and order", " FLANNEL_MTU=1500 \n\nFLANNEL_SUBNET=10.1.0.1/26", "10.1.0.0/26", 1500},
		{"empty", "", "", 0},
		{"half written", "FLANNEL_NETWORK=10.244.0.0/16\nFLANNEL_SUB", "", 0},
		{"no MTU yet", "FLANNEL_SUBNET=10.244.2.1/24\n", "", 0},
		{"not a number", "FLANNEL_SUBNET=10.244.2.1/24\nFLANNEL_MTU=big\n", "", 0},
		{"not a range", "FLANNEL_SUBNET=10.244.2.1\nFLANNEL_MTU=1450\n", "", 0},
		{"with IPv6", "FLANNEL_SUBNET=10.244.2.1/24\nFLANNEL_IPV6_SUBNET=fd00:0:0:2::1/64\nFLANNEL_MTU=1430\n", "10.244.2.0/24 fd00:0:0:2::/64", 1430},
		{"IPv6 is no range", "FLANNEL_SUBNET=10.244.2.1/24\nFLANNEL_IPV6_SUBNET=\nFLANNEL_MTU=1430\n", "", 0},
	} {
		subnets, mtu, err := ParseSubnet([]byte(tc.text))
		if tc.subnet == "" {
			if err == nil {
				t.Errorf("%s: read as %s", tc.name, subnets)
			}
			continue
		}
		if err != nil || strings.Trim(fmt.Sprint(subnets), "[]") != tc.subnet || mtu != tc.mtu {
			t.Errorf("%s: got %s, %d, %v", tc.name, subnets, mtu, err)
		}
	}
}

// FuzzParseSubnet: whatever is in the file, what is read can be given to CNI.
func FuzzParseSubnet(f *testing.F) {
	f.Add([]byte("FLANNEL_SUBNET=10.244.2.1/24\nFLANNEL_MTU=1450\n"))
	f.Add([]byte("FLANNEL_SUBNET=fe80::1%eth0/64\nFLANNEL_MTU=-1"))
	f.Add([]byte("=\n==\nFLANNEL_SUBNET"))
	f.Fuzz(func(t *testing.T, data []byte) {
		subnets, mtu, err := ParseSubnet(data)
		if err != nil {
			return
		}
		if subnets[0] != subnets[0].Masked() || !json.Valid(CNI(subnets, mtu)) {
			t.Errorf("%q gives %s and %s", data, subnets, CNI(subnets, mtu))
		}
	})
}

func TestCNI(t *testing.T) {
	var got struct {
		CNIVersion string
		Plugins    []struct {
			Type   string
			MTU    int
			IPMasq *bool
			IPAM   struct {
				Type   string
				Ranges [][]struct{ Subnet netip.Prefix }
			}
		}
	}
	subnet := netip.MustParsePrefix("10.244.3.0/24")
	if err := json.Unmarshal(CNI([]netip.Prefix{subnet}, 1450), &got); err != nil {
		t.Fatal(err)
	}
	first := got.Plugins[0]
	if first.Type != "ptp" || first.MTU != 1450 || first.IPMasq == nil || *first.IPMasq || first.IPAM.Ranges[0][0].Subnet != subnet {
		t.Errorf("got %+v", first)
	}
}

// TestHostPorts: a pod with hostPort 53 has taken what other pods asked the machine's DNS.
func TestHostPorts(t *testing.T) {
	subnets := []netip.Prefix{netip.MustParsePrefix("10.244.3.0/24")}
	for want, services := range map[string][]string{
		"ip daddr != { 169.254.0.0/16 }":                                       nil,
		"ip daddr != { 169.254.0.0/16, 198.18.0.40, 198.18.0.50-198.18.0.59 }": {"198.18.0.40", "198.18.0.50-198.18.0.59"},
	} {
		var got struct {
			Plugins []struct {
				Type         string
				ConditionsV4 []string
			}
		}
		if err := json.Unmarshal(CNI(subnets, 1450, services...), &got); err != nil {
			t.Fatal(err)
		}
		if p := got.Plugins[1]; p.Type != "portmap" || !slices.Equal(p.ConditionsV4, []string{want}) {
			t.Errorf("with Services at %q: got %+v, want %q", services, p, want)
		}
	}
}

// TestPodNetworkOfSomebodyElse: nothing of kuorum's is in the way of another CNI plugin.
func TestPodNetworkOfSomebodyElse(t *testing.T) {
	m := testMachine(t, "w1")
	m.Spec.Spec.Network.Backend = "none"
	for _, c := range For(m) {
		if c.Name == "flannel" {
			t.Error("flannel connects the pods as well")
		}
	}
	for _, port := range Ports(m.Spec, m.Node) {
		if port.Program == "flannel" || port.Program == "VXLAN" {
			t.Errorf("%s has a port", port.Program)
		}
	}
	if text := string(containerdConfig(m)); !strings.Contains(text, "bin_dirs = ['/bundle/bin', '/opt/cni/bin']") {
		t.Errorf("plugins are not looked for where others install theirs:\n%s", text)
	}
}
