package export

import (
	"bytes"
	"embed"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/loadbalancer"
	"kuorum/internal/sizing"
)

// site is the cluster as it is built with kubeadm. Its methods are for the templates.
type site struct {
	*cluster.Spec
	// Host and Port are where machines and people find the API.
	Host string
	Port uint16
	// Leads is where the machines' own lists of names lead Host; empty where Host is an
	// address, or a name that others know.
	Leads string

	sizes map[cluster.Role]sizing.Machine
}

// designed is the site as the plan has it, whoever holds the address of the API there.
func designed(p Plan) site {
	return site{Spec: p.Spec, Host: p.Spec.EndpointHost(), Port: p.Spec.EndpointPort(), sizes: p.Sizes}
}

// newSite is the site with an address of the API that works without kuorum.
func newSite(p Plan) site {
	s := designed(p)
	if !s.Foreign() && len(s.Holders()) == 0 {
		// Nobody holds one, or it would lead to the only server. A name does so as well, and
		// can lead elsewhere later.
		s.Host, s.Leads = "api."+s.Metadata.Name+".internal", s.First().Address
	}
	return s
}

// Holders are the machines of which one has the address of the API: keepalived sees to that
// where kuorum's own program would.
func (s site) Holders() []cluster.Node {
	if s.ServersHoldVIP() && len(s.Servers()) > 1 {
		return s.Servers()[:min(len(s.Servers()), loadbalancer.MaxRouters)]
	}
	return s.Balancers()
}

// withPair is the spec with two machines more, which hold the address of the API.
func withPair(s *cluster.Spec) (*cluster.Spec, error) {
	own := *s
	own.Spec.Nodes = slices.Clone(s.Spec.Nodes)
	own.Spec.Endpoint = cluster.Endpoint{Type: cluster.EndpointHAProxy, Address: s.EndpointHost(), VIP: s.Spec.Endpoint.VIP}
	for i := 1; len(own.Balancers()) < 2; i++ {
		name := fmt.Sprintf("lb%d", i)
		if _, taken := own.Node(name); !taken {
			beside := s.Servers()[len(own.Balancers())%len(s.Servers())]
			own.Spec.Nodes = append(own.Spec.Nodes, cluster.Node{Name: name, Role: cluster.RoleBalancer, Zone: beside.Domain()})
		}
	}
	own.Default()
	for _, n := range own.Balancers() {
		if n.Address == "" {
			return nil, &cluster.Problem{
				What: "there is no room for two balancers beside the nodes",
				Why:  "HAProxy and keepalived need machines of their own, which hold the address of the API, " + own.Spec.Endpoint.Address,
				Do:   "use a larger spec.network.nodes, or spec.endpoint {type: address} for a balancer that is there", Exit: cluster.ExitUsage,
			}
		}
	}
	return &own, nil
}

// machine is one to be made.
type machine struct {
	cluster.Node
	// Size is how large it must be, in words.
	Size string
	// Trial is enough to try the steps on one computer: what kubeadm asks for, and little more.
	Trial sizing.Machine
}

// Machines are all of them, in the order of the spec.
func (s site) Machines() []machine {
	trial := map[cluster.Role]sizing.Machine{
		cluster.RoleServer: {CPUs: 2, Memory: 3}, cluster.RoleWorker: {CPUs: 2, Memory: 2}, cluster.RoleEtcd: {CPUs: 2, Memory: 2}, cluster.RoleBalancer: {CPUs: 1, Memory: 1},
	}
	var all []machine
	for _, n := range s.Spec.Spec.Nodes {
		size := "as its work needs, 2 CPUs and 2 GiB at least"
		if m, given := s.sizes[n.Role]; given {
			size = fmt.Sprintf("%s, %d GiB of disk", m, m.Disk)
		}
		all = append(all, machine{n, size, trial[n.Role]})
	}
	return all
}

// resolvers are the name servers of cluster.yaml that a pod can ask. One at localhost is for kuorum's CoreDNS, which is no pod.
func resolvers(s *cluster.Spec) []string {
	return slices.DeleteFunc(slices.Clone(s.Spec.DNS.Upstream), func(text string) bool {
		address, _ := netip.ParseAddr(text)
		return address.IsLoopback()
	})
}

// First is the server that begins the cluster.
func (s site) First() cluster.Node { return s.Servers()[0] }

// API is where machines and people find the API.
func (s site) API() string { return net.JoinHostPort(s.Host, strconv.Itoa(int(s.Port))) }

// Named tells whether the API is at a name, and not at an address.
func (s site) Named() bool {
	_, err := netip.ParseAddr(s.Host)
	return err != nil
}

// StandIn tells whether that name is one for examples, which a design has until somebody says
// the real one.
func (s site) StandIn() bool { return strings.HasSuffix(s.Host, ".example.org") }

// Foreign tells whether nobody in the cluster answers at the address of the API.
func (s site) Foreign() bool { return s.Spec.Spec.Endpoint.Type == cluster.EndpointAddress }

// EtcdURLs are where API servers find an etcd that is not on their machines.
func (s site) EtcdURLs() []string { return component.ClientURLs(s.Spec) }

// Joiners are the other nodes of Kubernetes, servers first.
func (s site) Joiners() []cluster.Node { return append(s.Servers()[1:], s.Workers()...) }

// Life is that of certificates, as people count it.
func (s site) Life() string {
	life := time.Duration(s.Spec.Spec.Certificates.Life)
	if days := life / day; days > 1 && life%day == 0 {
		return fmt.Sprintf("%d days", days)
	}
	return life.String()
}

const day = 24 * time.Hour

// pattern is a regular expression for the addresses of a network, and for no others.
func pattern(network string) string {
	p, _ := netip.ParsePrefix(network) // Validate has seen to it
	bytes, whole := p.Addr().As4(), p.Bits()/8
	var parts []string
	for _, b := range bytes[:whole] {
		parts = append(parts, strconv.Itoa(int(b)))
	}
	if more := p.Bits() % 8; more > 0 {
		var some []string
		for b := range 1 << (8 - more) {
			some = append(some, strconv.Itoa(int(bytes[whole])+b))
		}
		parts = append(parts, "("+strings.Join(some, "|")+")")
	}
	text := "^" + strings.Join(parts, "[.]")
	if len(parts) == len(bytes) {
		return text + "$"
	}
	return text + "[.]"
}

//go:embed templates
var templates embed.FS

// vocabulary is what templates have in common with the code, and with each other.
func vocabulary() template.FuncMap {
	functions := template.FuncMap{
		"quote": strconv.Quote, "indent": indent, "join": strings.Join, "leases": leasesOf, "encryption": encryption, "resolvers": resolvers,
	}
	minor, _, _ := strings.CutLast(kubernetesVersion, ".")
	for name, value := range map[string]string{
		"kubernetes": kubernetesVersion, "kubernetesMinor": minor, "flannel": flannelVersion,
		"noToken": noToken, "noCAHash": noCAHash, "noKey": noKey, "noSubnet": noSubnet, "noMTU": noMTU,
		"pauseImage": component.PauseImage, "prepareScript": prepareScript, "apiServerDir": apiServerDir,
		"programs": programsDir, "kuorum": kuorumPath, "subnetFile": component.SubnetFile,
	} {
		functions[name] = func() string { return value }
	}
	return functions
}

// render fills in a template. Templates and what they are given are ours: one that fails
// is a defect.
func render(name string, data any) []byte {
	t := template.Must(template.New(name).Funcs(vocabulary()).Option("missingkey=error").ParseFS(templates, "templates/"+name))
	var out bytes.Buffer
	if err := t.Execute(&out, data); err != nil {
		panic(fmt.Sprintf("the template %s cannot be filled in: %v", name, err))
	}
	return out.Bytes()
}

// steps is a template of which the sections are numbered, as they are typed one after
// another. Those that a cluster does not need are not there.
func steps(name string, data any) File {
	n := 0
	heading := regexp.MustCompile(`(?m)^## `)
	text := heading.ReplaceAllFunc(render(name, data), func([]byte) []byte {
		n++
		return fmt.Appendf(nil, "## %d. ", n)
	})
	return file("STEPS.md", text)
}

// encryption is the file by which API servers encrypt secrets, with a key that the shell
// draws where it reads the file.
func encryption() string { return string(render("encryption.yaml", nil)) }

// indent puts spaces before each line that is not empty.
func indent(spaces int, text []byte) string {
	var out strings.Builder
	for line := range strings.Lines(string(text)) {
		if line != "\n" {
			out.WriteString(strings.Repeat(" ", spaces))
		}
		out.WriteString(line)
	}
	return out.String()
}
