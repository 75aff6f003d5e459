//go:build lab

package lab_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	typed "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"kuorum/internal/host"
)

// TestPodsLeaveAServerThatDoesNotWork: one whose etcd hangs answers pings, so that client-go would watch there in vain for as long as that lasts.
func TestPodsLeaveAServerThatDoesNotWork(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	leader := l.awaitEtcd(t, "healthy").Leader
	network := l.podNetwork(t, leader)
	watches := make([]watch.Interface, 24) // so many that each server has some
	for i := range watches {
		eventually(t, left, func() (err error) {
			watches[i], err = l.clientIn(t, network).ConfigMaps("default").Watch(t.Context(), metav1.ListOptions{FieldSelector: "metadata.name=news", ResourceVersion: "0"})
			return err
		})
	}
	t.Cleanup(func() {
		l.run(t, "fault", "heal", "--all")
		l.awaitReady(t)
		l.kubectl(t, "delete", "configmap", "news", "--ignore-not-found")
	})
	l.run(t, "fault", "pause", others(leader)[0]+"/etcd")
	begun, limit, ended := time.Now(), time.After(2*left), 0
	l.on(t, leader, "kuorum", "kubectl", "--server", "https://"+addressOf(leader)+":6444", "create", "configmap", "news")
	for i, w := range watches {
		select {
		case e := <-w.ResultChan():
			if e.Type != watch.Added {
				ended++
			}
		case <-limit:
			t.Fatalf("watch %d neither tells the news nor ends", i)
		}
	}
	if ended == len(watches) {
		t.Error("those at the other servers have ended too")
	}
	t.Logf("%d of %d watches were ended, within %v", ended, len(watches), time.Since(begun).Round(time.Millisecond))
}

// TestPoliciesNameTheAPIServers, as the endpoints of the Service kubernetes have them, wherever pods are really led.
func TestPoliciesNameTheAPIServers(t *testing.T) {
	const policy = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: api}, spec: {podSelector: {}, policyTypes: [Egress], egress: [%s]}}"
	l := threeServers(t)
	deployHello(t, l)
	network := l.podNetwork(t, "cp1")
	t.Cleanup(func() { l.kubectl(t, "delete", "networkpolicy", "api", "--ignore-not-found") })
	for _, tc := range []struct {
		rule    string
		reaches bool
	}{
		{"{ports: [{port: 1, endPort: 6443}]}", false},
		{"{to: [{ipBlock: {cidr: 198.18.0.12/31}}], ports: [{port: 6444}]}", true},
	} {
		l.kubectl(t, "apply", "-f", fileOf(t, "---\n"+fmt.Sprintf(policy, tc.rule)))
		eventually(t, left, func() error {
			for address, want := range map[string]bool{serviceOfAPI: tc.reaches, "198.18.0.11:6443": !tc.reaches} {
				conn, err := network.dial(t.Context(), "tcp", address)
				if got := err == nil && conn.Close() == nil; got != want {
					return fmt.Errorf("with the rule %s a pod reaches %s: %v", tc.rule, address, got)
				}
			}
			return nil
		})
	}
}

// TestPodsOfANodeWithAnotherAddress, as DHCP may give it, keep the API though its balancer listens at the old one.
func TestPodsOfANodeWithAnotherAddress(t *testing.T) {
	besideShared(t)
	l := ownLab(t, "astray", "--servers", "1", "--workers", "1")
	l.awaitReady(t)
	l.on(t, "w1", "sh", "-ec", `route=$(ip route show default); ip -4 address flush dev eth0; ip address add 198.18.0.77/24 dev eth0; ip route add $route`)
	patiently(t, 30*time.Second, func() error {
		if r := try(t, "-c", l.name, "lab", "console", "w1", "--", "sh", "-c", askService); r.code != 0 {
			return errors.New(r.talk)
		}
		return nil
	})
}

const (
	serviceOfAPI = "10.96.0.1:443"
	// askService succeeds if an API server answers there, whatever it says.
	askService = "curl -ksS -m 3 -o /dev/null https://" + serviceOfAPI
)

// podNetwork is the path of a pod's network namespace.
type podNetwork string

// podNetwork is that of the pod of hello on a node.
func (l *lab) podNetwork(t *testing.T, node string) podNetwork {
	t.Helper()
	pod := l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName="+node, "-o", "jsonpath={.items[0].metadata.name}")
	processes, _ := filepath.Glob("/proc/[0-9]*") // the pattern is good
	for _, dir := range processes {
		if environ, err := os.ReadFile(dir + "/environ"); err == nil && bytes.Contains(environ, []byte("POD="+pod+"\x00")) {
			return podNetwork(dir + "/ns/net")
		}
	}
	t.Fatalf("pod %s has no process", pod)
	return ""
}

// dial connects as the pod would, within a second.
func (n podNetwork) dial(ctx context.Context, kind, address string) (net.Conn, error) {
	return n.dialWithin(ctx, time.Second, kind, address)
}

func (n podNetwork) dialWithin(ctx context.Context, limit time.Duration, kind, address string) (net.Conn, error) {
	pod, err := os.Open(string(n))
	if err != nil {
		return nil, err
	}
	defer pod.Close()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return host.DialIn(ctx, pod, kind, address)
}

// resolver asks the cluster's DNS as the pod would.
func (n podNetwork) resolver() *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, kind, _ string) (net.Conn, error) {
		return n.dial(ctx, kind, "169.254.20.10:53")
	}}
}

// get asks for a page as the pod would, on a new connection, and needs no API for that. host may be a name.
func (n podNetwork) get(ctx context.Context, host, port string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	found, err := n.resolver().LookupIP(ctx, "ip4", host)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(found[0].String(), port), nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Transport{DialContext: n.dial, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// keep has the pod connect to a server of HTTP. ask is answered on that very connection, or fails the test.
func (n podNetwork) keep(t *testing.T, address string) (ask func(*testing.T)) {
	t.Helper()
	conn, err := n.dialWithin(t.Context(), 10*time.Second, "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	answers := bufio.NewReader(conn)
	ask = func(t *testing.T) {
		t.Helper()
		_ = conn.SetDeadline(time.Now().Add(5 * time.Second)) // the read fails if these do
		_, _ = conn.Write([]byte("GET / HTTP/1.1\r\nHost: hello\r\n\r\n"))
		resp, err := http.ReadResponse(answers, nil)
		if err != nil {
			t.Fatalf("the connection with %s is harmed: %v", address, err)
		}
		_ = resp.Body.Close() // which reads it to its end
	}
	ask(t)
	return ask
}

// clientIn is an administrator in a pod, with a connection of its own.
func (l *lab) clientIn(t *testing.T, network podNetwork) *typed.CoreV1Client {
	t.Helper()
	return typed.NewForConfigOrDie(l.configIn(t, network, serviceOfAPI))
}

// configIn is that of an administrator in a network, who knows the API at HOST:PORT.
func (l *lab) configIn(t *testing.T, network podNetwork, address string) *rest.Config {
	t.Helper()
	config, err := clientcmd.BuildConfigFromFlags("https://"+address, filepath.Join(tests.dir, "labs", l.name, "admin.conf"))
	if err != nil {
		t.Fatal(err)
	}
	config.Dial = func(ctx context.Context, kind, address string) (net.Conn, error) {
		conn, err := network.dial(ctx, kind, address)
		if err == nil {
			t.Cleanup(func() { _ = conn.Close() }) // it would keep the namespace
		}
		return conn, err
	}
	config.Proxy = http.ProxyURL(nil)
	return config
}
