//go:build lab

package addresspool

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
	"kuorum/internal/pki"
	"kuorum/internal/testnet"
)

const bundle = "../../build/bundle/bin/"

// realAPI is an API server with an etcd of its own, on the loopback.
func realAPI(t *testing.T) *kubeapi.Client {
	t.Helper()
	set, err := pki.NewSet(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	spec, err := cluster.New("demo", 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	files, err := set.NodeFiles(spec, spec.Spec.Nodes[0], time.Now())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, f := range files {
		path := filepath.Join(dir, f.Path)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, f.Data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ports := freePorts(t, 3)
	start := func(name string, args ...string) {
		cmd := exec.CommandContext(t.Context(), bundle+name, args...)
		log, err := os.Create(filepath.Join(dir, name+".log"))
		if err != nil {
			t.Fatal(err)
		}
		cmd.Stdout, cmd.Stderr = log, log
		testnet.Start(t, cmd)
		t.Cleanup(func() {
			if text, err := os.ReadFile(log.Name()); err == nil && t.Failed() {
				t.Logf("%s:\n%s", name, text[max(0, len(text)-4000):])
			}
		})
	}
	client, peer := "http://127.0.0.1:"+ports[0], "http://127.0.0.1:"+ports[1]
	start("etcd", "--data-dir="+filepath.Join(dir, "data"), "--unsafe-no-fsync", "--listen-client-urls="+client, "--advertise-client-urls="+client,
		"--listen-peer-urls="+peer, "--initial-advertise-peer-urls="+peer, "--initial-cluster=default="+peer)
	key := func(name string) string { return filepath.Join(dir, "pki", name) }
	start("kube-apiserver", "--etcd-servers="+client, "--bind-address=127.0.0.1", "--secure-port="+ports[2], "--service-cluster-ip-range=10.96.0.0/16",
		"--client-ca-file="+key("ca.crt"), "--tls-cert-file="+key("apiserver.crt"), "--tls-private-key-file="+key("apiserver.key"),
		"--service-account-issuer=https://kubernetes", "--service-account-key-file="+key("sa.pub"), "--service-account-signing-key-file="+key("sa.key"),
		"--authorization-mode=RBAC", "--endpoint-reconciler-type=none")
	api, err := kubeapi.New(filepath.Join(dir, "agent.conf"), 5*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	return api.Through("https://127.0.0.1:" + ports[2])
}

// freePorts are ports of the loopback that nobody listened at a moment ago.
func freePorts(t *testing.T, n int) []string {
	t.Helper()
	var ports []string
	for range n {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		_, port, _ := net.SplitHostPort(ln.Addr().String())
		ports = append(ports, port)
	}
	return ports
}

// TestRealAPI: upstream's API server takes what a Keeper writes, and tells it what it must know.
func TestRealAPI(t *testing.T) {
	api := realAPI(t)
	until := func(what string, done func() bool) {
		t.Helper()
		for begin := time.Now(); !done(); pause.For(t.Context(), 50*time.Millisecond) {
			if time.Since(begin) > 30*time.Second {
				t.Fatalf("after 30 s there is still not %s", what)
			}
		}
	}
	// The first Service is its own: before that it has no addresses for others.
	until("an API", func() bool { return api.Get(t.Context(), "/api/v1/namespaces/default/services/kubernetes", nil) == nil })
	ctx, cancel := context.WithCancel(t.Context())
	over := make(chan struct{})
	go func() {
		defer close(over)
		Keeper{Pool: pool(1), API: api, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}.Run(ctx)
	}()
	defer func() {
		cancel()
		<-over
	}()

	const services = "/api/v1/namespaces/default/services"
	expose := func(name string) {
		t.Helper()
		body := fmt.Sprintf(`{"apiVersion":"v1","kind":"Service","metadata":{"name":%q},"spec":{"type":"LoadBalancer","ports":[{"port":80}]}}`, name)
		if err := api.Create(t.Context(), services, body, nil); err != nil {
			t.Fatal(err)
		}
	}
	has := func(name string) func() bool {
		return func() bool {
			var s struct {
				Status struct {
					LoadBalancer struct{ Ingress []struct{ IP, IPMode string } }
				}
			}
			err := api.Get(t.Context(), services+"/"+name, &s)
			return err == nil && fmt.Sprint(s.Status.LoadBalancer.Ingress) == "[{192.0.2.1 VIP}]"
		}
	}
	expose("first")
	until("an address", has("first"))
	expose("second")
	until("an event", func() bool {
		var events struct {
			Items []struct {
				Message        string
				InvolvedObject struct{ Name string }
			}
		}
		// An API server that has just started may make one of its own, about the Service's ClusterIP.
		err := api.Get(t.Context(), "/api/v1/namespaces/default/events?fieldSelector=reason%3DNoAddress", &events)
		return err == nil && len(events.Items) == 1 && events.Items[0].InvolvedObject.Name == "second" && strings.Contains(events.Items[0].Message, "in use")
	})
	if err := api.Patch(t.Context(), services+"/first", kubeapi.MergePatch, `{"spec":{"type":"ClusterIP"}}`); err != nil {
		t.Fatal(err)
	}
	until("the address of one that wants it no more", has("second"))
}
