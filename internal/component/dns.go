package component

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"kuorum/internal/cluster"
)

const (
	// CustomDNS is the ConfigMap of kube-system with what a cluster adds to its DNS, and the
	// directory beside the Corefile with what of it is in service. Name and keys are those of
	// other distributions.
	CustomDNS = "coredns-custom"
	// CustomDNSBind is what a server block of CustomDNS must import to be where the Corefile's own is.
	CustomDNSBind = "kuorum-address"
	// DNSDepth is the line of a Corefile that ends circles of aliases. Only the bundle's CoreDNS knows it.
	DNSDepth = "    depth\n"
	// TrialAddress is where a CoreDNS may be that only tries a configuration.
	TrialAddress = "127.169.20.10"
)

// CustomDNSDir has the files that the running CoreDNS imports.
func CustomDNSDir() string { return component(CustomDNS) }

// coredns answers on every node at the same node-local address, so that a
// node's DNS cannot die with another node.
func coredns(m Machine) Component {
	return Component{
		Name:  "coredns",
		Path:  m.bin("coredns"),
		Args:  []string{"-conf=" + component("Corefile")},
		After: []string{"endpoint", "kubelet"},
		Files: []File{
			OwnCorefile(m),
			// CoreDNS looks for changes every 10 s, and logs each time if it finds nothing to
			// import. No key of a ConfigMap has such a name.
			config(CustomDNS+"/~none.server", []byte(besideThis)),
			config(CustomDNS+"/~none.override", []byte(besideThis)),
		},
		Ready:       DNSReady(),
		HangsAfter:  shortSilence,
		StopTimeout: 5 * time.Second,
	}
}

// OwnCorefile is the file of the CoreDNS that m's pods ask.
func OwnCorefile(m Machine) File {
	return File{Path: component("Corefile"), Data: Corefile(m, m.Spec.Spec.DNS.Address, "127.0.0.1"), Mode: 0o600, Reread: true}
}

// DNSReady tells whether the machine's CoreDNS serves.
func DNSReady() func(context.Context) error {
	return httpReady(fmt.Sprintf("http://127.0.0.1:%d/ready", portDNSReady))
}

// ResolvConf names the servers that a machine asks, see resolv.conf(5).
const ResolvConf = "/etc/resolv.conf"

// maxNameservers is how many the C library reads (MAXNS, resolv.conf(5)).
const maxNameservers = 3

// Nameservers are those of a file like ResolvConf that the CoreDNS of a machine of spec may ask: not itself, for which
// it would end, as it does for a file that names nobody, and no address of a single link, which it cannot ask. Where none
// is left the C library asks 127.0.0.1.
func Nameservers(spec *cluster.Spec, file []byte) []string {
	var list []string
	for line := range strings.Lines(string(file)) {
		words := strings.Fields(line)
		if len(words) < 2 || words[0] != "nameserver" {
			continue
		}
		a, err := netip.ParseAddr(words[1])
		if err != nil || a.Zone() != "" || a.String() == spec.Spec.DNS.Address || a == spec.DNSServiceIP() || len(list) == maxNameservers {
			continue
		}
		list = append(list, a.String())
	}
	if len(list) == 0 {
		return []string{"127.0.0.1"}
	}
	return list
}

const besideThis = "# CoreDNS imports the files beside this one: *.server and *.override.\n"

// Corefile configures a CoreDNS that answers at one address, and tells at another how it is.
// What the cluster adds comes before the upstream servers, so that it can name others for some
// domains. Names of the cluster are not kept, as with kubeadm: a Service that is new would be unknown for half a minute.
// Upstream servers are asked in their order, as by the C library: the first may know names that the next denies, and one
// that fails or refuses is passed over. Each question to them holds a socket for up to seconds: their number is kubeadm's.
func Corefile(m Machine, address, health string) []byte {
	dns := m.Spec.Spec.DNS
	upstream := cmp.Or(strings.Join(dns.Upstream, " "), strings.Join(m.Nameservers, " "), ResolvConf)
	return fmt.Appendf(nil, `(%s) {
    bind %s
%s}
.:53 {
    import %s
    errors
    ready %s:%d
    kubernetes %s in-addr.arpa ip6.arpa {
        kubeconfig %s
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
        ttl 30
    }
    import %s
    forward . %s {
        policy sequential
        failover SERVFAIL REFUSED
        max_concurrent 1000
    }
    cache 30 {
        disable success %s
        disable denial %s
    }
    loop
    reload 10s
    loadbalance
}
import %s
`, CustomDNSBind, address, DNSDepth, CustomDNSBind, health, portDNSReady, dns.Domain, etc("coredns.conf"),
		filepath.Join(CustomDNS, "*.override"), upstream, dns.Domain, dns.Domain, filepath.Join(CustomDNS, "*.server"))
}
