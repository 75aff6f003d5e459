package zones

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/kubeapi"
	"kuorum/internal/testnet"
)

const (
	coreDNS = "../../build/bundle/bin/coredns"
	port    = "10053" // that of DNS is root's alone
	own     = "169.254.20.10"
	service = "10.96.0.10"
)

// configMap is an API that has one.
type configMap chan func(kubeapi.Event)

func (c configMap) Follow(ctx context.Context, _ string, heed func(kubeapi.Event)) {
	c <- heed
	<-ctx.Done()
}

// kubernetes is an API with the one Service that every cluster has, or none. It returns a kubeconfig for it.
func kubernetes(t *testing.T, services string) string {
	t.Helper()
	lists := map[string]string{
		"services":       `"apiVersion": "v1", "kind": "ServiceList", "items": [` + services + `]`,
		"namespaces":     `"apiVersion": "v1", "kind": "NamespaceList", "items": [{"metadata": {"name": "default"}}]`,
		"endpointslices": `"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSliceList", "items": []`,
	}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch query := r.URL.Query(); {
		case query.Has("sendInitialEvents"):
			w.WriteHeader(http.StatusBadRequest) // it lists then
		case query.Has("watch"):
			<-r.Context().Done()
		default:
			fmt.Fprintf(w, `{"metadata": {"resourceVersion": "1"}, %s}`, lists[filepath.Base(r.URL.Path)])
		}
	}))
	t.Cleanup(api.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	text := "{current-context: c, contexts: [{name: c, context: {cluster: c}}], clusters: [{name: c, cluster: {server: '" + api.URL + "'}}]}"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

const apiService = `{"metadata": {"name": "kubernetes", "namespace": "default"},
	"spec": {"type": "ClusterIP", "clusterIP": "10.96.0.1", "clusterIPs": ["10.96.0.1"], "ports": [{"port": 443}]}}`

// corefile is what kuorum writes, for a cluster with these Services.
func corefile(t *testing.T, address, services string) []byte {
	t.Helper()
	spec, err := cluster.New("demo", 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	spec.Spec.DNS.Upstream = []string{"127.169.20.11"} // nobody
	text := string(component.Corefile(component.Machine{Spec: spec}, address, address))
	return []byte(strings.NewReplacer(".:53", ".:"+port, "reload 10s", "reload 2s",
		filepath.Join(component.EtcDir, "coredns.conf"), kubernetes(t, services)).Replace(text))
}

func newKeeper(t *testing.T) (*Keeper, configMap) {
	t.Helper()
	if _, err := os.Stat(coreDNS); err != nil {
		t.Fatalf("run make bundle first: %v", err)
	}
	api, dir := make(configMap), filepath.Join(t.TempDir(), component.CustomDNS)
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	k := New(Config{
		CoreDNS: coreDNS, Corefile: corefile(t, component.TrialAddress, apiService), Own: []string{own, service},
		Service: Service{Name: "kubernetes.default.svc.cluster.local", Address: netip.MustParseAddr("10.96.0.1")},
		Dir:     dir, Scratch: filepath.Join(t.TempDir(), "trial"), API: api, Log: slog.New(slog.DiscardHandler),
		Ready: func(context.Context) error { return nil }, APIReached: func(context.Context) error { return nil },
	})
	k.OwnCorefile = func() component.File { // it is as it should be
		file := component.File{Path: filepath.Join(dir, "../Corefile"), Mode: 0o600}
		file.Data, _ = os.ReadFile(file.Path)
		return file
	}
	k.pause, k.port = 0, port
	return k, api
}

func zone(name, address string) string {
	return fmt.Sprintf("%s:%s {\n    hosts {\n        %s www.%s\n    }\n}\n", name, port, address, name)
}

// TestWhatIsRefused asks the real CoreDNS.
func TestWhatIsRefused(t *testing.T) {
	k, _ := newKeeper(t)
	resolv := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(resolv, []byte("nameserver "+own+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct{ key, text, want string }{
		"a loop by a file":     {"a.server", "a.test:10053 {\n forward . " + resolv + "\n}", "it would ask itself"},
		"a zone":               {"a.server", zone("a.test", "192.0.2.1"), ""},
		"two, and Windows":     {"a.server", strings.ReplaceAll(zone("a.test", "192.0.2.1")+zone("b.test", "192.0.2.1"), "\n", "\r\n"), ""},
		"a snippet":            {"a.server", "(usual) {\n errors\n}\nb.test:10053 { # of others\n import usual\n}", ""},
		"lines of the block":   {"a.override", "rewrite name a.test b.test\nhosts {\n 192.0.2.1 b.test\n fallthrough\n}\nforward c.test 127.169.20.11", ""},
		"other servers":        {"a.server", "a.test:10053 {\n    errors\n    cache 30\n    forward . 127.169.20.11\n}", ""},
		"a file of others":     {"Corefile", "what }", ""},
		"an unknown word":      {"a.server", zone("a.test", "192.0.2.1") + "b.test:10053 {\n    what is this\n}", "a.server:7 - Error during parsing: Unknown directive 'what'"},
		"half a line":          {"a.override", "forward c.test", "plugin/forward: "},
		"a plugin twice":       {"a.override", "cache 5", "plugin/cache: "},
		"the root zone":        {"a.server", ".:10053 {\n errors\n}", "is already defined"},
		"a place of its own":   {"a.server", "a.test:10053 {\n bind 127.0.0.1\n errors\n}", "a.server: leave out bind"},
		"a place in quotes":    {"a.server", "a.test:10053 {\n \"bind\" 127.0.0.1\n errors\n}", "a.test.:10053 would not be at the address"},
		"no braces":            {"a.server", "a.test:10053\nerrors", "a.test.:10053 would not be at the address"},
		"a block that is open": {"a.override", "hosts {\n 192.0.2.1 b.test", "a.override: the braces of its blocks do not match"},
		"the end of ours":      {"a.override", "}\nb.test:10053 {\n errors", "a.override: the braces of its blocks do not match"},
		"another Service":      {"a.server", "a.test:10053 {\n forward . " + service + "0\n}", ""},
		"a loop by a Service":  {"a.server", "a.test:10053 {\n forward . " + service + "\n}", "it would ask itself"},
		"a loop of the past":   {"a.server", "a.test:10053 {\n # forward . " + own + "\n forward . 127.169.20.11 # not " + own + "\n}", ""},
		"a name for the DNS":   {"a.server", zone("a.test", service), ""},
		"hosts for all names":  {"a.override", "hosts {\n 192.0.2.1 b.test\n}", "pods would find no Service: the answer for kubernetes.default.svc.cluster.local is ServerFailure"},
		"a domain above ours":  {"a.server", "local:10053 {\n template ANY ANY {\n rcode NXDOMAIN\n }\n}", "is NameError, not 10.96.0.1"},
		"one answer for all":   {"a.override", "template IN A {\n answer \"{{ .Name }} 60 IN A 192.0.2.1\"\n}", "is 192.0.2.1, not 10.96.0.1"},
		"a loop":               {"a.server", "a.test:10053 {\n forward . " + own + "\n}", "it would ask itself"},
	} {
		err := k.change(t.Context(), map[string]string{tc.key: tc.text})
		if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: got the error %v, want %q", name, err, tc.want)
		}
	}
	if left, err := os.ReadDir(k.Scratch); err == nil {
		t.Errorf("it leaves %v", left)
	}
}

// served is a CoreDNS as a machine has it.
type served struct {
	*net.Resolver
	address string
}

func serve(t *testing.T, dir string) served {
	t.Helper()
	n := rand.Uint32()
	address := net.IPv4(127, byte(1+n%100), byte(n>>8), byte(1+(n>>16)%250)).String()
	file := filepath.Join(dir, "Corefile")
	if err := os.WriteFile(file, corefile(t, address, apiService), 0o600); err != nil {
		t.Fatal(err)
	}
	testnet.Start(t, exec.CommandContext(t.Context(), coreDNS, "-conf", file))
	resolver := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort(address, port))
	}}
	return served{resolver, address}
}

func (s served) ready(ctx context.Context) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(s.address, "6440")) // it listens when all has begun
	if err != nil {
		return err
	}
	return conn.Close()
}

// await waits until name is at that address, or at none.
func (s served) await(t *testing.T, name, want string) {
	t.Helper()
	ask := func() string {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		found, _ := s.LookupHost(ctx, name+".")
		return strings.Join(found, " ")
	}
	deadline, tick := time.After(30*time.Second), time.NewTicker(100*time.Millisecond)
	defer tick.Stop()
	for got := ask(); got != want; got = ask() {
		select {
		case <-deadline:
			t.Fatalf("%s is at %q, want %q", name, got, want)
		case <-tick.C:
		}
	}
}

// TestZonesInService: a change of the ConfigMap counts, a broken one changes nothing.
func TestZonesInService(t *testing.T) {
	k, api := newKeeper(t)
	k.pause = 5 * time.Second // as much longer than it takes to read them again
	dns := serve(t, filepath.Dir(k.Dir))
	k.Ready, k.Log = dns.ready, slog.New(slog.NewTextHandler(t.Output(), nil))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		k.Run(ctx)
	}()
	defer func() {
		cancel()
		<-done
	}()
	heed := <-api
	put := func(data map[string]string) {
		object, err := json.Marshal(map[string]any{"data": data})
		if err != nil {
			t.Fatal(err)
		}
		heed(kubeapi.Event{Kind: kubeapi.Put, Object: object})
	}
	heed(kubeapi.Event{Kind: kubeapi.Begun})
	put(map[string]string{"a.server": zone("a.test", "192.0.2.1"), "b.override": "hosts {\n 192.0.2.2 b.test\n fallthrough\n}"})
	heed(kubeapi.Event{Kind: kubeapi.Synced})
	dns.await(t, "www.a.test", "192.0.2.1")
	dns.await(t, "b.test", "192.0.2.2")

	before, err := read(k.Dir)
	if err != nil {
		t.Fatal(err)
	}
	put(map[string]string{"a.server": "a.test {", "c.server": zone("c.test", "192.0.2.3")})
	for tick := time.NewTicker(10 * time.Millisecond); k.Err() == nil; {
		<-tick.C // the test's own time is the limit
	}
	after, err := read(k.Dir)
	if diff := cmp.Diff(before, after); err != nil || diff != "" {
		t.Errorf("%v; a broken zone changes what is in service:\n%s", err, diff)
	}
	dns.await(t, "www.a.test", "192.0.2.1")

	put(map[string]string{"c.server": zone("c.test", "192.0.2.3")})
	dns.await(t, "www.c.test", "192.0.2.3")
	dns.await(t, "www.a.test", "")
	if err := k.Err(); err != nil {
		t.Errorf("it still says %v", err)
	}
	heed(kubeapi.Event{Kind: kubeapi.Gone})
	dns.await(t, "www.c.test", "")
}

// TestUnknownIsNoChange: an agent that has not heard from the API leaves what is there.
func TestUnknownIsNoChange(t *testing.T) {
	k, _ := newKeeper(t)
	file := filepath.Join(k.Dir, "a.server")
	if err := host.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []kubeapi.EventKind{kubeapi.Failed, kubeapi.Begun, kubeapi.Failed} {
		k.heed(kubeapi.Event{Kind: kind})
		k.align(t.Context())
	}
	if _, err := os.Stat(file); err != nil {
		t.Errorf("without an API a zone has gone: %v", err)
	}
}

// TestChangeWaitsForTheAPI: the CoreDNS that serves may still know Services that a new one would not. The zones are not blamed.
func TestChangeWaitsForTheAPI(t *testing.T) {
	k, _ := newKeeper(t)
	if err := k.change(t.Context(), map[string]string{"a.server": zone("a.test", "192.0.2.1")}); err != nil {
		t.Fatal(err)
	}
	k.Corefile = corefile(t, component.TrialAddress, "")
	for _, data := range []map[string]string{nil, {"b.server": zone("b.test", "192.0.2.2")}} {
		err := k.change(t.Context(), data)
		if have, _ := read(k.Dir); err == nil || !strings.Contains(err.Error(), "waits for the API") || have["a.server"] == "" {
			t.Errorf("%v: %v, and in service is %v", data, err, have)
		}
	}
	k.heed(kubeapi.Event{Kind: kubeapi.Synced})
	if next := k.align(t.Context()); next >= settled {
		t.Errorf("it looks for the API again after %v only", next)
	}
}

// TestCorrectionReachesACrashLoop: a zone may loop by another resolver, which no trial shows.
func TestCorrectionReachesACrashLoop(t *testing.T) {
	k, _ := newKeeper(t)
	k.pause, k.Ready = time.Hour, func(context.Context) error { return errors.New("nobody listens") }
	var restartedWith map[string]string
	k.Restart = func(context.Context) (err error) {
		restartedWith, err = read(k.Dir)
		return err
	}
	data := map[string]string{"a.server": zone("a.test", "192.0.2.1")}
	if err := k.change(t.Context(), data); !errors.Is(err, errNotReady) {
		t.Errorf("while CoreDNS may begin: %v", err)
	}
	k.waits = k.waits.Add(-k.pause)
	if err := k.change(t.Context(), data); err != nil {
		t.Errorf("when it has not for long: %v", err)
	}
	if len(restartedWith) != 1 {
		t.Error("one that is only slow to begin would never serve the zone: it is not started again")
	}
}

// TestAPIThatComesBack: it is away in the first trial only, and the zones are not blamed for that.
func TestAPIThatComesBack(t *testing.T) {
	k, _ := newKeeper(t)
	dir := t.TempDir()
	program, err := filepath.Abs(coreDNS)
	if err != nil {
		t.Fatal(err)
	}
	k.CoreDNS = filepath.Join(dir, "coredns")
	without := filepath.Join(dir, "Corefile")
	script := fmt.Sprintf("#!/bin/sh\nmkdir %[1]s/tried 2>/dev/null && exec %[2]s -conf %[3]s\nexec %[2]s \"$@\"\n", dir, program, without)
	if err := errors.Join(os.WriteFile(k.CoreDNS, []byte(script), 0o700), os.WriteFile(without, corefile(t, component.TrialAddress, ""), 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := k.change(t.Context(), map[string]string{"a.server": zone("a.test", "192.0.2.1")}); err != nil {
		t.Error(err)
	}
}

// TestZonesThatKeepDNSDown: what CoreDNS took once it may refuse when it starts again, as when a
// server that a zone names is no longer known, or after an upgrade. Names of Services matter more.
func TestZonesThatKeepDNSDown(t *testing.T) {
	k, _ := newKeeper(t)
	install := func(text string) {
		t.Helper()
		if err := host.WriteFile(filepath.Join(k.Dir, "a.server"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	expect := func(when string, want int) {
		t.Helper()
		k.align(t.Context())
		if have, err := read(k.Dir); err != nil || len(have) != want {
			t.Errorf("%s %d files are left, %v", when, len(have), err)
		}
	}
	install("what")
	expect("while CoreDNS serves", 1)
	k.Ready = func(context.Context) error { return errors.New("nobody listens") }
	k.Corefile = corefile(t, component.TrialAddress, "") // that takes no API
	expect("when CoreDNS is down because of them", 0)
	expect("at the next look", 0)
	if k.Err() == nil {
		t.Error("nobody is told")
	}
	good, err := place(zone("a.test", "192.0.2.1"))
	if err != nil {
		t.Fatal(err)
	}
	install(good)
	expect("when CoreDNS is down for another reason", 1)

	resolv := filepath.Join(t.TempDir(), "resolv.conf")
	for _, step := range []struct {
		nameserver string
		left       int
	}{{"192.0.2.1", 1}, {own, 0}} {
		if err := os.WriteFile(resolv, []byte("nameserver "+step.nameserver+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		forwarding, err := place("a.test:" + port + " {\n    forward . " + resolv + "\n}\n")
		if err != nil {
			t.Fatal(err)
		}
		install(forwarding)
		expect("when a file that a zone forwards by has "+step.nameserver, step.left)
	}
}

// TestTroublesAreNoRefusal: a machine with a trouble of its own keeps its zones, since without the API nobody would bring
// them back.
func TestTroublesAreNoRefusal(t *testing.T) {
	for name, script := range map[string]string{
		"no program":                     "",
		"it is killed":                   "echo .:53 on " + component.TrialAddress + "; kill -KILL $$",
		"it begins with no zones either": "echo no memory; exit 1",
	} {
		k, _ := newKeeper(t)
		k.Ready = func(context.Context) error { return errors.New("nobody listens") }
		k.CoreDNS = filepath.Join(t.TempDir(), "coredns")
		if script != "" {
			if err := os.WriteFile(k.CoreDNS, []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if err := host.WriteFile(filepath.Join(k.Dir, "a.server"), []byte(zone("a.test", "192.0.2.1")), 0o600); err != nil {
			t.Fatal(err)
		}
		k.align(t.Context())
		if have, err := read(k.Dir); err != nil || len(have) != 1 || k.Err() != nil {
			t.Errorf("%s: %d files are left, %v, and it says %v", name, len(have), err, k.Err())
		}
	}
}

// TestCircleOfAliases: the target of a wildcard is matched by it too. No trial shows that, and CoreDNS followed it without end.
func TestCircleOfAliases(t *testing.T) {
	k, _ := newKeeper(t)
	alias := func(from, to string) string {
		return fmt.Sprintf("template IN ANY %s {\n answer \"{{ .Name }} 60 IN CNAME %s.\"\n}\n", from, to)
	}
	err := k.change(t.Context(), map[string]string{
		"a.server":   "a.test:" + port + " {\n" + alias("a.test", "www.a.test") + "}",
		"b.override": alias("b.test", "www.b.test") + alias("c.test", "d.test") + alias("d.test", k.Service.Name),
	})
	if err != nil {
		t.Fatal(err)
	}
	dns := serve(t, filepath.Dir(k.Dir))
	dns.await(t, "c.test", "10.96.0.1")
	for _, name := range []string{"x.a.test.", "x.b.test."} {
		_, err := dns.LookupNetIP(t.Context(), "ip4", name)
		if failure, ok := errors.AsType[*net.DNSError](err); !ok || failure.IsTimeout {
			t.Errorf("%s has no address, and the answer is: %v", name, err)
		}
	}
}

// TestRestartDuringTheTrial: see errNotReady.
func TestRestartDuringTheTrial(t *testing.T) {
	k, _ := newKeeper(t)
	k.pause, k.Ready = time.Hour, func(context.Context) error {
		k.Ready = func(context.Context) error { return errors.New("nobody listens") }
		return nil
	}
	err := k.change(t.Context(), map[string]string{"a.server": zone("a.test", "192.0.2.1")})
	if have, _ := read(k.Dir); !errors.Is(err, errNotReady) || len(have) > 0 {
		t.Errorf("%v, and written is %v", err, have)
	}
}
