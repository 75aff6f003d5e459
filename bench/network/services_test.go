//go:build lab

package network

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/testnet"
)

// crowd is how many Services there are. All lead to one port of the machine itself.
const crowd = 10_000

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"services": beAPI, "policies": keepPolicies}))
}

// programs are those of the bundle.
const programs = "../../build/bundle/bin"

// percentile is in microseconds.
func percentile(took []time.Duration, p int) float64 {
	slices.Sort(took)
	return float64(took[len(took)*p/100].Nanoseconds()) / 1e3
}

// client is the address of a pod: what others send to a Service is masqueraded too.
const client = "10.244.0.2"

// BenchmarkFirstPacket is how long a pod takes to connect with one of 10,000 Services: without any rules, by the kube-proxy and the configuration
// of a machine, and by the same in the mode that is upstream's default, which needs Debian's package iptables. The three take turns of a hundred connections.
func BenchmarkFirstPacket(b *testing.B) {
	spec, err := cluster.New("demo", 1, 0)
	if err != nil {
		b.Fatal(err)
	}
	m := component.Machine{Spec: spec, Node: spec.Spec.Nodes[0], Share: component.Share{Machines: 1, Processors: 1}}
	bare, nftables, iptables := newSite(b, m), newSite(b, m), newSite(b, m)
	nftables.proxy(m, "nftables")
	iptables.proxy(m, "iptables")
	took := map[string][]time.Duration{}
	for i := 0; b.Loop(); {
		var services []string
		for ; len(services) < 100; i++ {
			services = append(services, serviceAddress(i*7919%crowd)+":80")
		}
		took["no-rules"] = append(took["no-rules"], bare.connect(10*time.Second, slices.Repeat([]string{m.Node.Address + ":7000"}, len(services))...)...)
		took["nftables"] = append(took["nftables"], nftables.connect(10*time.Second, services...)...)
		took["iptables"] = append(took["iptables"], iptables.connect(10*time.Second, services...)...)
	}
	b.ReportMetric(0, "ns/op")
	for name, all := range took {
		b.ReportMetric(percentile(all, 50), "µs-"+name)
		b.ReportMetric(percentile(all, 99), "µs-p99-"+name)
	}
	b.ReportMetric(percentile(took["iptables"], 50)/percentile(took["nftables"], 50), "times")
}

// site is a machine with the API, the client, and the endpoint of all Services.
type site struct {
	testnet.Namespace
	b   *testing.B
	api *testnet.Child
}

func newSite(b *testing.B, m component.Machine) site {
	b.Helper()
	n := testnet.New(b).Namespace
	n.Run("ip", "address", "add", m.Node.Address+"/32", "dev", "lo")
	n.Run("ip", "address", "add", client+"/32", "dev", "lo")
	n.Run("ip", "route", "add", "default", "dev", "sw0", "src", client) // or nothing is sent that could be led elsewhere
	api := testnet.Talk(b, n.Role("services", m.Node.Name, m.Node.Address))
	if said := api.Next(10 * time.Second); said != "ready" {
		b.Fatalf("the API says %q", said)
	}
	return site{n, b, api}
}

// proxy starts kube-proxy, and waits for its rules.
func (s site) proxy(m component.Machine, mode string) {
	s.b.Helper()
	dir := s.b.TempDir()
	config, access := filepath.Join(dir, "config"), filepath.Join(dir, "access")
	text := strings.NewReplacer("mode: nftables", "mode: "+mode, component.EtcDir+"/kube-proxy.conf", access).Replace(proxyConfig(m))
	if err := errors.Join(os.WriteFile(config, []byte(text), 0o600), os.WriteFile(access, []byte(accessToAPI), 0o600)); err != nil {
		s.b.Fatal(err)
	}
	proxy := s.Command(s.b.Context(), programs+"/kube-proxy", "--config="+config)
	proxy.Stderr = s.b.Output()
	testnet.Start(s.b, proxy)
	s.connect(2*time.Minute, serviceAddress(crowd-1)+":80")
}

// connect tells how long each connection took, one after the other. Each is tried again and again for so long.
func (s site) connect(within time.Duration, to ...string) (all []time.Duration) {
	s.b.Helper()
	fmt.Fprintln(s.api.In, within, strings.Join(to, " "))
	said := s.api.Next(within + time.Second)
	for word := range strings.FieldsSeq(said) {
		took, err := time.ParseDuration(word)
		if err != nil {
			s.b.Fatalf("no connection: %s", said)
		}
		all = append(all, took)
	}
	return all
}

func proxyConfig(m component.Machine) string {
	all := component.For(m)
	return string(all[slices.IndexFunc(all, func(c component.Component) bool { return c.Name == "kube-proxy" })].Files[0].Data)
}

const accessToAPI = `apiVersion: v1
kind: Config
clusters: [{name: a, cluster: {server: "http://127.0.0.1:8080"}}]
contexts: [{name: a, context: {cluster: a}}]
current-context: a
`

func serviceAddress(i int) string { return fmt.Sprintf("10.96.%d.%d", 1+i/250, 1+i%250) }

// beAPI is what kube-proxy asks, and who listens where the Services lead to. It follows a line of site.connect with one of the times.
func beAPI(args []string) error {
	node, address := args[0], args[1]
	api, err := net.Listen("tcp", "127.0.0.1:8080")
	if err != nil {
		return err
	}
	behind, err := listen(netip.MustParseAddrPort(address + ":7000"))
	if err != nil {
		return err
	}
	server := http.Server{Handler: objects(node, address), ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(api) }() // it ends with this process
	fmt.Fprintln(os.Stdout, "ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		limit, err := time.ParseDuration(words[0])
		if err != nil {
			return err
		}
		var took []string
		for _, to := range words[1:] {
			took = append(took, tryToConnect(netip.MustParseAddrPort(to), limit, behind))
		}
		fmt.Fprintln(os.Stdout, strings.Join(took, " "))
	}
	return nil
}

func tryToConnect(to netip.AddrPort, limit time.Duration, behind int) string {
	for end := time.Now().Add(limit); ; {
		took, err := connect(to, behind)
		if err == nil {
			return took.String()
		}
		if time.Now().After(end) {
			return err.Error()
		}
		<-time.After(10 * time.Millisecond)
	}
}

// listen makes a socket that nobody waits at: to wake somebody would take longer than all that is measured.
func listen(at netip.AddrPort) (int, error) {
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	return socket, errors.Join(syscall.Bind(socket, &syscall.SockaddrInet4{Port: int(at.Port()), Addr: at.Addr().As4()}), syscall.Listen(socket, 1))
}

// connect blocks in the kernel, where the other end is too: what it takes is the three packets of a handshake.
func connect(to netip.AddrPort, behind int) (time.Duration, error) {
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = syscall.Close(socket) }()
	begun := time.Now()
	err = syscall.Connect(socket, &syscall.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()})
	took := time.Since(begun)
	if err != nil {
		return 0, err
	}
	accepted, _, err := syscall.Accept(behind)
	if err != nil {
		return 0, err
	}
	return took, syscall.Close(accepted)
}

// objects answers lists and watches of a node, the Services and their EndpointSlices, of which none ever changes.
func objects(node, address string) http.Handler {
	all := map[string][]string{"nodes": {fmt.Sprintf(`{"kind":"Node","apiVersion":"v1","metadata":{"name":%q,"resourceVersion":"1"},"spec":{"podCIDR":"10.244.0.0/24"},"status":{"addresses":[{"type":"InternalIP","address":%q}]}}`, node, address)}}
	for i := range crowd {
		all["services"] = append(all["services"], fmt.Sprintf(`{"kind":"Service","apiVersion":"v1","metadata":{"name":"s%d","namespace":"default","resourceVersion":"1"},`+
			`"spec":{"type":"ClusterIP","clusterIP":%[2]q,"clusterIPs":[%[2]q],"ipFamilies":["IPv4"],"ipFamilyPolicy":"SingleStack","sessionAffinity":"None","internalTrafficPolicy":"Cluster","ports":[{"protocol":"TCP","port":80,"targetPort":7000}]}}`, i, serviceAddress(i)))
		all["endpointslices"] = append(all["endpointslices"], fmt.Sprintf(`{"kind":"EndpointSlice","apiVersion":"discovery.k8s.io/v1","metadata":{"name":"s%d","namespace":"default","resourceVersion":"1","labels":{"kubernetes.io/service-name":"s%[1]d"}},`+
			`"addressType":"IPv4","endpoints":[{"addresses":[%[2]q],"conditions":{"ready":true,"serving":true},"nodeName":%[3]q}],"ports":[{"name":"","protocol":"TCP","port":7000}]}`, i, address, node))
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		resource, query := path.Base(r.URL.Path), r.URL.Query()
		if resource == node {
			fmt.Fprint(w, all["nodes"][0])
			return
		}
		if watch, _ := strconv.ParseBool(query.Get("watch")); !watch {
			fmt.Fprintf(w, `{"metadata":{"resourceVersion":"1"},"items":[%s]}`, strings.Join(all[resource], ","))
			return
		}
		if query.Get("sendInitialEvents") == "true" {
			w.WriteHeader(http.StatusUnprocessableEntity) // it lists then
			fmt.Fprint(w, `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Invalid","code":422}`)
			return
		}
		w.WriteHeader(http.StatusOK)
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
}
