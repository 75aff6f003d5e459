package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/agent"
	"kuorum/internal/apiservice"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/lull"
	"kuorum/internal/supervise"
	"kuorum/internal/tickle"
)

// TestMoveVIP: what the balancer says comes back, with an exit code.
func TestMoveVIP(t *testing.T) {
	v := newVillage(t)
	cp1, cp2 := v.agents["cp1"], v.agents["cp2"]
	moves := func(to string, balancer endpoint.Control) (code int, says string) {
		err := cp1.vipServer(balancer).Move(t.Context(), to)
		if err == nil {
			return cluster.ExitOK, ""
		}
		problem, ok := errors.AsType[*cluster.Problem](err)
		if !ok {
			t.Fatalf("to %s: %v", to, err)
		}
		return problem.ExitCode(), err.Error()
	}
	if code, says := moves("cp2", v.control("cp1")); code != cluster.ExitNoQuorum || !strings.Contains(says, "the balancer of cp1 does not move") {
		t.Errorf("no balancer: %d, %s", code, says)
	}
	var asked []string
	refuses := true
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+endpoint.MovePath, func(w http.ResponseWriter, r *http.Request) {
		if asked = append(asked, r.URL.Query().Get("to")); refuses {
			http.Error(w, "this router is not active", http.StatusConflict)
		}
	})
	serveUnix(t, v.control("cp1"), mux)
	for _, to := range []string{"w1", "cp9", ""} {
		if code, says := moves(to, v.control("cp1")); code != cluster.ExitUsage || !strings.Contains(says, "is no server") || asked != nil {
			t.Errorf("to %q: %d, %s", to, code, says)
		}
	}
	if code, says := moves("cp2", v.control("cp1")); code != cluster.ExitRefused || !strings.Contains(says, "not moved to cp2: this router is not active") {
		t.Errorf("it is not here: %d, %s", code, says)
	}
	refuses = false
	if code, says := moves("cp2", v.control("cp1")); code != cluster.ExitOK {
		t.Errorf("it is here: %d, %s", code, says)
	}
	address := cp2.machine.Node.Address
	if diff := cmp.Diff([]string{address, address}, asked); diff != "" {
		t.Errorf("the balancer is asked (-want +got):\n%s", diff)
	}
}

// TestPassVIP: the first other that can have it gets it, and the next if that one
// does not take it.
func TestPassVIP(t *testing.T) {
	v := newVillage(t)
	a := v.agents["w1"] // a third, so that both servers are others
	at := map[string]string{}
	for _, n := range v.spec.Servers() {
		at[n.Address] = n.Name
	}
	var asked []string
	takes := ""
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+endpoint.MovePath, func(w http.ResponseWriter, r *http.Request) {
		name := at[r.URL.Query().Get("to")]
		if asked = append(asked, name); name != takes {
			http.Error(w, "nobody took it", http.StatusConflict)
		}
	})
	serveUnix(t, v.control("w1"), mux)
	backup := cluster.VIPStatus{State: cluster.VIPBackup}
	impaired := cluster.VIPStatus{State: cluster.VIPBackup, Impaired: true}
	active := cluster.VIPStatus{State: cluster.VIPActive}
	for name, tc := range map[string]struct {
		vips  []*cluster.VIPStatus // of cp1 and cp2; nil: no status at all
		takes string
		want  []string
	}{
		"the first takes it":     {[]*cluster.VIPStatus{&backup, &backup}, "cp1", []string{"cp1"}},
		"the second does":        {[]*cluster.VIPStatus{&backup, &backup}, "cp2", []string{"cp1", "cp2"}},
		"nobody does":            {[]*cluster.VIPStatus{&backup, &backup}, "", []string{"cp1", "cp2"}},
		"the first is impaired":  {[]*cluster.VIPStatus{&impaired, &backup}, "cp2", []string{"cp2"}},
		"the first is silent":    {[]*cluster.VIPStatus{nil, &backup}, "cp2", []string{"cp2"}},
		"another has it already": {[]*cluster.VIPStatus{&active, &impaired}, "cp1", nil},
	} {
		t.Run(name, func(t *testing.T) {
			asked, takes = nil, tc.takes
			reports := []cluster.NodeReport{{Name: "w1", Status: &cluster.NodeStatus{VIP: &backup}}} // itself
			for i, n := range v.spec.Servers() {
				r := cluster.NodeReport{Name: n.Name}
				if tc.vips[i] != nil {
					r.Status = &cluster.NodeStatus{VIP: tc.vips[i]}
				}
				reports = append(reports, r)
			}
			a.vipHolder().Pass(t.Context(), a.vipServer(v.control("w1")), append(reports,
				cluster.NodeReport{Name: "cp2", Status: &cluster.NodeStatus{}}, cluster.NodeReport{Name: "cp2", Status: &cluster.NodeStatus{VIP: &backup, Stopping: true}}))
			if diff := cmp.Diff(tc.want, asked); diff != "" {
				t.Errorf("asked (-want +got):\n%s", diff)
			}
		})
	}
}

// TestDropVIP: of a server that was removed the leases' holders end first, then the
// balancer, and nothing else; where no virtual IP can be, nobody.
func TestDropVIP(t *testing.T) {
	dir := t.TempDir()
	ends := filepath.Join(dir, "ends")
	var processes []supervise.Process
	var components []component.Component
	for _, name := range []string{"etcd", "kube-apiserver", "endpoint", cluster.ControllerManagerName, cluster.SchedulerName} {
		up := filepath.Join(dir, "up-"+name)
		script := fmt.Sprintf("trap 'echo %s >> %s; exit' TERM; : > %s; while :; do sleep 0.05; done", name, ends, up)
		processes = append(processes, supervise.Process{
			Name: name, Path: "/bin/sh", Args: []string{"-c", script}, Env: os.Environ(),
			Ready: func(context.Context) error { _, err := os.Stat(up); return err },
		})
		components = append(components, component.Component{Name: name})
	}
	var log bytes.Buffer
	a := testAgent(&log)
	spec, err := cluster.New("demo", 3, 0)
	if err != nil {
		t.Fatal(err)
	}
	a.machine.Spec, a.components = spec, components
	a.spec.Store(spec)
	if a.supervisor, err = supervise.New(filepath.Join(dir, "run"), slog.New(slog.DiscardHandler), processes); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ran := make(chan error, 1)
	go func() { ran <- a.supervisor.Run(ctx) }()
	limited, done := context.WithTimeout(t.Context(), 20*time.Second)
	defer done()
	if err := a.supervisor.Wait(limited); err != nil {
		t.Fatal(err)
	}
	cancel()
	if err := <-ran; err != nil {
		t.Error(err)
	}
	t.Cleanup(func() {
		if err := a.supervisor.Stop(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	})
	ended := func() string {
		text, err := os.ReadFile(ends)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
		return strings.Join(strings.Fields(string(text)), " ")
	}
	a.machine.Spec.Spec.Endpoint.Type = cluster.EndpointLocal
	if a.dropVIP(limited); ended() != "" {
		t.Errorf("without a virtual IP there ends %s", ended())
	}
	a.machine.Spec.Spec.Endpoint.Type, a.server = cluster.EndpointVIP, nil
	if a.dropVIP(limited); ended() != "" {
		t.Errorf("on a node that is no server there ends %s", ended())
	}
	a.server = &server{}
	over, end := context.WithCancel(t.Context())
	end()
	a.dropVIP(over)
	if strings.Count(log.String(), "cannot stop a component of a removed server") != 3 || ended() != "" {
		t.Errorf("without time there ends %q, and is said: %s", ended(), &log)
	}
	log.Reset()
	a.dropVIP(limited)
	if got := ended(); got != "kube-controller-manager kube-scheduler endpoint" || log.Len() > 0 {
		t.Errorf("there ends %q; %s", got, &log)
	}
}

func serveUnix(t *testing.T, at endpoint.Control, handler http.Handler) {
	t.Helper()
	ln, err := net.Listen("unix", string(at))
	if err != nil {
		t.Fatal(err)
	}
	web := &httptest.Server{Listener: ln, Config: &http.Server{Handler: handler}}
	web.Start()
	t.Cleanup(web.Close)
}

// TestViewOfTheAPIServers: servers ask each other what their balancers say, and one
// that is about to stop says so first.
func TestViewOfTheAPIServers(t *testing.T) {
	v := newVillage(t)
	cp1, _ := v.spec.Node("cp1")
	a := v.agents["cp1"]
	said := endpoint.States{Backends: []endpoint.BackendStatus{{Name: "cp1", Address: cp1.Address + ":6444", State: endpoint.Healthy}}}
	var away error
	a.server.service = apiservice.New(apiservice.Config{
		Self: "cp1", Balancer: func(context.Context, uint64) (endpoint.States, error) { return said, away },
	})
	a.complete = make(chan struct{})
	close(a.complete)
	var got apiservice.View
	ask := order{apiservice.Path, nil, &got}
	for _, caller := range []string{"cp2", "somebody"} {
		if err := v.post(t, caller, "cp1", ask); err != nil || !got.Healthy[cp1.Address] || got.Leaving {
			t.Errorf("%s is told %+v, %v", caller, got, err)
		}
	}
	if err := v.post(t, "cp2", "w1", ask); err == nil {
		t.Errorf("a worker says %+v", got)
	}
	a.server.leases = &election{}
	a.yieldLeads(t.Context())
	if err := v.post(t, "cp2", "cp1", ask); err != nil || !got.Leaving {
		t.Errorf("before it stops it says %+v, %v", got, err)
	}
	away = errors.New("no balancer")
	if err := v.post(t, "cp2", "cp1", ask); err == nil || !strings.Contains(err.Error(), "no balancer") {
		t.Errorf("without a balancer it says %+v, %v", got, err)
	}
}

// balancerOf answers orders as the balancer of a server does. It returns whom the
// server serves at the virtual IP, and what it is told of others.
func balancerOf(t *testing.T, v *village, name string) (*tickle.Clients, <-chan endpoint.VIPClients) {
	t.Helper()
	own, told := tickle.NewClients(), make(chan endpoint.VIPClients, 100)
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+endpoint.ClientsPath, func(w http.ResponseWriter, r *http.Request) {
		since, err := strconv.ParseUint(r.URL.Query().Get("since"), 10, 64)
		if err != nil {
			t.Error(err)
		}
		agent.WriteJSON(w, own.Wait(r.Context(), since))
	})
	mux.HandleFunc("POST "+endpoint.ClientsPath, func(w http.ResponseWriter, r *http.Request) {
		var in endpoint.VIPClients
		if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
			t.Error(err)
		}
		if told <- in; len(in.Clients) > 1 {
			http.Error(w, "too many", http.StatusConflict)
		}
	})
	serveUnix(t, v.control(name), mux)
	return own, told
}

// TestClientsOfTheVirtualIP: servers learn of each other's clients through their
// agents, workers do not, and nobody who waits for news holds an agent up that ends.
func TestClientsOfTheVirtualIP(t *testing.T) {
	v := newVillage(t)
	var list tickle.List
	ask := func(caller, path string) error {
		list = tickle.List{}
		return v.post(t, caller, "cp1", order{path, nil, &list})
	}
	if err := ask("cp2", clientsPath); err == nil || isRefused(err) {
		t.Errorf("cp1 has no balancer, and says %v", err)
	}
	own, _ := balancerOf(t, v, "cp1")
	_, told := balancerOf(t, v, "cp2")
	guest := netip.MustParseAddrPort("192.0.2.1:40000")
	own.Add(guest, nil)
	if err := ask("w1", clientsPath); !isRefused(err) || len(list.Clients) > 0 {
		t.Errorf("a worker is told %v, %v", list, err)
	}
	for _, caller := range []string{"cp2", "somebody", "cp1"} {
		if err := ask(caller, clientsPath); err != nil || len(list.Clients) != 1 || list.Clients[0] != guest {
			t.Errorf("%s is told %v, %v", caller, list, err)
		}
	}

	cp2 := v.agents["cp2"]
	cp1, _ := v.spec.Node("cp1")
	if others := cp2.otherServers(); len(others) != 1 || others[0].String() != cp1.Address {
		t.Fatalf("the other servers are %v", others)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		cp2.clientLearner(v.session(t, "cp2")).Run(ctx, cp2.otherServers)
	}()
	if in := <-told; in.From.String() != cp1.Address || len(in.Clients) != 1 || in.Clients[0] != guest {
		t.Errorf("the balancer of cp2 is told %v", in)
	}
	own.Add(netip.MustParseAddrPort("192.0.2.2:40000"), nil)
	if in := <-told; len(in.Clients) != 2 {
		t.Errorf("the balancer of cp2 is told %v", in)
	}
	cancel()
	<-done
	if err := v.session(t, "cp2").Tell(t.Context(), netip.MustParseAddr(cp1.Address), make([]netip.AddrPort, 2)); err == nil || !strings.Contains(err.Error(), "too many") {
		t.Errorf("its balancer refuses, and that is %v", err)
	}

	waits := make(chan error)
	begin := time.Now()
	if err := ask("cp2", clientsPath); err != nil {
		t.Fatal(err)
	}
	go func() { waits <- ask("cp2", newsSince(clientsPath, list.Version)) }()
	v.end()
	if err := <-waits; err == nil || time.Since(begin) > tickle.Patience {
		t.Errorf("after %v: %v", time.Since(begin), err)
	}
}

// TestClientsAreSentElsewhere: the balancers of all servers and workers are told of one whose API
// server is about to stop, by itself or by an administrator.
func TestClientsAreSentElsewhere(t *testing.T) {
	v := newVillage(t)
	told := make(chan string, 10)
	for _, name := range []string{"cp1", "cp2", "w1"} {
		mux := http.NewServeMux()
		mux.HandleFunc("POST "+endpoint.PartPath, func(w http.ResponseWriter, r *http.Request) {
			address := r.URL.Query().Get("address")
			if told <- name + " " + address; name == "cp2" {
				http.Error(w, "no other backend works", http.StatusConflict)
			}
		})
		serveUnix(t, v.control(name), mux)
	}
	address := func(name string) string {
		n, _ := v.spec.Node(name)
		return n.Address + ":6444"
	}
	parting := func(name string) order { return order{apiservice.PartPath, apiservice.Parting{Name: name}, nil} }
	for _, caller := range []string{"cp2", "somebody"} {
		if err := v.post(t, caller, "cp1", parting("cp2")); err != nil {
			t.Errorf("%s: %v", caller, err)
		} else if got := <-told; got != "cp1 "+address("cp2") {
			t.Errorf("%s has told %q", caller, got)
		}
	}
	if err := v.post(t, "w1", "cp1", parting("cp2")); !isRefused(err) {
		t.Errorf("a worker may do that: %v", err)
	}
	for _, name := range []string{"w1", "cp9", ""} {
		if err := v.post(t, "cp2", "cp1", parting(name)); err == nil || !strings.Contains(err.Error(), "is no server") {
			t.Errorf("%q is taken for a server: %v", name, err)
		}
	}
	if err := v.post(t, "cp1", "cp2", parting("cp1")); !isRefused(err) || !strings.Contains(err.Error(), "no other backend works") {
		t.Errorf("its balancer does not, and that is %v", err)
	}
	<-told
	v.agents["cp1"].yieldAPI(t.Context())
	var got []string
	for range len(told) {
		got = append(got, <-told)
	}
	slices.Sort(got)
	if diff := cmp.Diff([]string{"cp1 " + address("cp1"), "cp2 " + address("cp1"), "w1 " + address("cp1")}, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestWhoMayBeginALull: whoever may have to hand over the lead of etcd.
func TestWhoMayBeginALull(t *testing.T) {
	v := newVillageApart(t, 1)
	var begun, ended atomic.Int32
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+endpoint.LullPath+string(lull.End), func(http.ResponseWriter, *http.Request) { ended.Add(1) })
	mux.HandleFunc("POST "+endpoint.LullPath+string(lull.Begin), func(http.ResponseWriter, *http.Request) { begun.Add(1) })
	serveUnix(t, v.control("cp1"), mux)
	begin := order{lull.Begin.Path(), nothing{}, nil}
	for _, caller := range []string{"cp2", v.spec.EtcdNodes()[0].Name, "somebody"} {
		if err := v.post(t, caller, "cp1", begin); err != nil || begun.Swap(0) != 1 {
			t.Errorf("%s begins none: %v", caller, err)
		}
		if err := v.post(t, caller, "cp1", order{lull.End.Path(), nothing{}, nil}); err != nil || ended.Swap(0) != 1 {
			t.Errorf("%s ends none: %v", caller, err)
		}
	}
	if err := v.post(t, "w1", "cp1", begin); !isRefused(err) || begun.Load() != 0 {
		t.Errorf("a worker may do that: %v", err)
	}
	if err := v.post(t, "cp1", "cp2", begin); err == nil {
		t.Error("a lull has begun without a balancer")
	}
}

// TestLullKeepsItsConnections: a server that was late for the first asking has 20 ms for the second.
func TestLullKeepsItsConnections(t *testing.T) {
	v := newVillage(t)
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+endpoint.LullPath+string(lull.Begin), func(http.ResponseWriter, *http.Request) {})
	serveUnix(t, v.control("cp2"), mux)
	var kept bool
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) { kept = c.Reused }})
	for range 2 {
		if err := v.agents["cp1"].tellOfLull(ctx, v.agents["cp2"].machine.Node, lull.Begin); err != nil {
			t.Fatal(err)
		}
	}
	if !kept {
		t.Error("it shakes hands again")
	}
}
