//go:build lab

package network

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
	"kuorum/internal/podnet"
	"kuorum/internal/testnet"
)

// Of the pods, whose sandboxes are all on this one machine, and of the policies there are so many, in so many namespaces.
const many, teams = 1000, 50

// BenchmarkPolicies has a process keep 1,000 policies of 1,000 pods as an agent does: on a machine of its own, and with the thrifty settings
// of a lab. s-all is from its start until one more pod may run; ms-pod is of each further one, from the call of the CNI plugin until its answer, so with host-local.
func BenchmarkPolicies(b *testing.B) {
	b.Run("machine", func(b *testing.B) { policies(b) })
	b.Run("lab", func(b *testing.B) { policies(b, component.SmallHeap, "GOMAXPROCS=1") })
}

func policies(b *testing.B, env ...string) {
	b.Helper()
	dir := b.TempDir()
	if err := syscall.Mount("run", dir, "tmpfs", 0, ""); err != nil { // as /run is
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	cmd := testnet.New(b).Role("policies", dir)
	cmd.Env = append(cmd.Environ(), env...)
	keeper := testnet.Talk(b, cmd)
	next := func() time.Duration {
		said := keeper.Next(time.Minute)
		took, err := time.ParseDuration(said)
		if err != nil {
			b.Fatalf("a pod may not run: %s", said)
		}
		return took
	}
	all := next()
	var pods []time.Duration
	for b.Loop() {
		fmt.Fprintln(keeper.In)
		pods = append(pods, next())
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid))
	if err != nil {
		b.Fatal(err)
	}
	var kiB float64
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	if _, err := fmt.Sscan(peak, &kiB); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(all.Seconds(), "s-all")
	b.ReportMetric(percentile(pods, 50)/1000, "ms-pod")
	b.ReportMetric(percentile(pods, 99)/1000, "ms-p99-pod")
	b.ReportMetric(kiB*1024/1e6, "MB-resident-at-most")
}

// keepPolicies has a directory for its argument. It prints how long the first new pod took, and one more for each line that it reads.
func keepPolicies(args []string) error {
	gate, api := podnet.Gate(filepath.Join(args[0], "pods")), &simulated{}
	config := fmt.Appendf(nil, `{"cniVersion":"1.0.0","name":"kuorum","ipam":{"dataDir":"%s.addresses","subnet":"10.244.128.0/17"}}`, gate)
	if err := errors.Join(os.Mkdir(string(gate), 0o700), os.WriteFile(string(gate)+".conf", config, 0o600)); err != nil {
		return err
	}
	for i := range many {
		box := podnet.Sandbox{Namespace: team(i), Name: fmt.Sprint("app-", i), Container: fmt.Sprint(i), Address: podAddress(i)}
		text, _ := json.Marshal(box) // strings
		if err := os.WriteFile(filepath.Join(string(gate), box.Address.String()), text, 0o600); err != nil {
			return err
		}
	}
	ctx, begun := context.Background(), time.Now()
	keeper := podnet.New(podnet.Config{
		Node: "here", DNS: netip.MustParseAddr("169.254.20.10"), VXLAN: 8472, Gate: gate, API: api,
		Balancer: func() netpolicy.Balancer { return netpolicy.Balancer{} }, Log: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
	go func() { _ = keeper.Run(ctx) }() // the first pod fails with it
	for i, orders := many, bufio.NewScanner(os.Stdin); ; i++ {
		if err := add(ctx, gate, i); err != nil {
			return err
		}
		fmt.Fprintln(os.Stdout, time.Since(begun))
		if !orders.Scan() {
			return keeper.Err()
		}
		api.schedule(i + 1)
		<-time.After(100 * time.Millisecond) // kubelet takes longer to come to its network
		begun = time.Now()
	}
}

// add calls the CNI plugin for a pod.
func add(ctx context.Context, gate podnet.Gate, pod int) error {
	env := map[string]string{
		"CNI_COMMAND": "ADD", "CNI_CONTAINERID": fmt.Sprint(pod), "CNI_NETNS": "/run/netns/none", "CNI_IFNAME": "eth0", "CNI_PATH": programs,
		"CNI_ARGS": fmt.Sprintf("IgnoreUnknown=1;K8S_POD_NAMESPACE=%s;K8S_POD_NAME=app-%d", team(pod), pod),
	}
	config, err := os.Open(string(gate) + ".conf") // a file, as the plugin's input is: host-local then reads it itself
	if err != nil {
		return err
	}
	defer config.Close()
	return gate.Plugin(ctx, func(name string) string { return env[name] }, config, io.Discard)
}

func team(i int) string { return fmt.Sprint("team-", i%teams) }

func podAddress(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 244, byte(i >> 8 & 0xff), byte(i & 0xff)})
}

func namespaceObject(i int) (namespace, name, object string) {
	return "", team(i), fmt.Sprintf(`{"metadata":{"name":%q,"labels":{"kubernetes.io/metadata.name":%[1]q,"stage":"%d"}}}`, team(i), i%3)
}

// podObject has no address if it is one of those that come. Each pod is selected by one policy, and is a peer in a hundred and two.
func podObject(i int) (namespace, name, object string) {
	address := ""
	if i < many {
		address = podAddress(i).String()
	}
	return team(i), fmt.Sprint("app-", i), fmt.Sprintf(`{"metadata":{"namespace":%q,"name":"app-%d","labels":{"app":"%d","tier":"%d","pod-template-hash":"%[2]d"}},`+
		`"spec":{"nodeName":"here","containers":[{"ports":[{"name":"http","protocol":"TCP","containerPort":8080}]}]},"status":{"phase":"Running","podIP":%[5]q}}`,
		team(i), i, i/teams%20, i/teams%5, address)
}

// policyObject lets a tier in and out, at a port with a name and one without: every second one that of all namespaces.
func policyObject(i int) (namespace, name, object string) {
	peer := fmt.Sprintf(`"podSelector":{"matchLabels":{"tier":"%d"}}`, i%5)
	if i%2 == 0 {
		peer += fmt.Sprintf(`,"namespaceSelector":{"matchExpressions":[{"key":"stage","operator":"NotIn","values":["%d"]}]}`, i)
	}
	const ports = `"ports":[{"protocol":"TCP","port":"http"},{"protocol":"TCP","port":443}]`
	return team(i), fmt.Sprint("policy-", i), fmt.Sprintf(`{"metadata":{"namespace":%q,"name":"policy-%d"},"spec":{"podSelector":{"matchLabels":{"app":"%d"}},`+
		`"policyTypes":["Ingress","Egress"],"ingress":[{"from":[{%s}],%s}],"egress":[{"to":[{%[4]s}],%[5]s}]}}`, team(i), i, i/teams, peer, ports)
}

// simulated is the API, with one pod more than have an address.
type simulated struct {
	mu   sync.Mutex
	pods func(kubeapi.Event) // who follows them
}

func put(namespace, name, object string) kubeapi.Event {
	return kubeapi.Event{Kind: kubeapi.Put, Namespace: namespace, Name: name, Object: []byte(object)}
}

func (s *simulated) Follow(ctx context.Context, collection string, heed func(kubeapi.Event)) {
	var (
		n      int
		object func(int) (string, string, string)
	)
	switch path.Base(collection) {
	case "namespaces":
		n, object = teams, namespaceObject
	case "networkpolicies":
		n, object = many, policyObject
	case "pods":
		n, object = many+1, podObject
		s.mu.Lock()
		s.pods = heed
		s.mu.Unlock()
	}
	heed(kubeapi.Event{Kind: kubeapi.Begun})
	for i := range n {
		heed(put(object(i)))
	}
	heed(kubeapi.Event{Kind: kubeapi.Synced})
	<-ctx.Done()
}

func (s *simulated) schedule(pod int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pods(put(podObject(pod)))
}

func (*simulated) List(_ context.Context, policies string, item func(json.RawMessage) error) error {
	for i := range many {
		if path.Base(path.Dir(policies)) != team(i) {
			continue
		}
		if err := item(put(policyObject(i)).Object); err != nil {
			return err
		}
	}
	return nil
}

func (*simulated) Create(_ context.Context, _, event string, _ any) error {
	return fmt.Errorf("no Event was expected: %s", event)
}
