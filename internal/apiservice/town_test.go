package apiservice

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"kuorum/internal/cluster"
	"kuorum/internal/endpoint"
	"kuorum/internal/kubeapi"
)

// store is an API server with the two objects, in Kubernetes' own types.
type store struct {
	mu        sync.Mutex
	slice     *discoveryv1.EndpointSlice
	endpoints *corev1.Endpoints //nolint:staticcheck // clients still ask for it
	version   int
	down      error    // what every request fails with
	hangs     bool     // it answers nothing
	onWrite   []func() // somebody else's doing: one before each write that arrives
	gets      int
	writes    []string
}

// upstreams is what upstream's API servers write.
func upstreams(addresses ...string) *store {
	name, number, protocol, ready := "https", int32(6444), corev1.ProtocolTCP, true
	s := &store{version: 7}
	s.slice = &discoveryv1.EndpointSlice{
		APIVersion: "discovery.k8s.io/v1", Kind: "EndpointSlice",
		Name: "kubernetes", Namespace: "default", Generation: 3, Labels: map[string]string{"kubernetes.io/service-name": "kubernetes"},
		AddressType: discoveryv1.AddressTypeIPv4, Ports: []discoveryv1.EndpointPort{{Name: &name, Port: &number, Protocol: &protocol}},
	}
	s.endpoints = &corev1.Endpoints{ //nolint:staticcheck // as above
		APIVersion: "v1", Kind: "Endpoints",
		Name: "kubernetes", Namespace: "default", Labels: map[string]string{"endpointslice.kubernetes.io/skip-mirror": "true"},
		Subsets: []corev1.EndpointSubset{{Ports: []corev1.EndpointPort{{Name: name, Port: number, Protocol: protocol}}}}, //nolint:staticcheck // as above
	}
	for _, a := range addresses {
		s.slice.Endpoints = append(s.slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{a}, Conditions: discoveryv1.EndpointConditions{Ready: &ready}})
		s.endpoints.Subsets[0].Addresses = append(s.endpoints.Subsets[0].Addresses, corev1.EndpointAddress{IP: a})
	}
	s.slice.ResourceVersion, s.endpoints.ResourceVersion = "6", "7"
	return s
}

func (s *store) reach(ctx context.Context) error {
	s.mu.Lock()
	hangs, down := s.hangs, s.down
	s.mu.Unlock()
	if hangs {
		<-ctx.Done()
	}
	return errors.Join(down, ctx.Err())
}

func (s *store) Get(ctx context.Context, path string, into any) error {
	if err := s.reach(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gets++
	object := any(s.endpoints)
	there := s.endpoints != nil
	if path == slicesPath+"/kubernetes" {
		object, there = s.slice, s.slice != nil
	} else if path != endpointsPath+"/kubernetes" {
		return fmt.Errorf("nobody has %s", path)
	}
	if !there {
		return fmt.Errorf("cannot get: %w", kubeapi.ErrNotFound)
	}
	data, err := json.Marshal(object)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}

func (s *store) Create(ctx context.Context, path, body string, _ any) error {
	return s.put(ctx, "create "+path, body)
}

func (s *store) Update(ctx context.Context, path, body string) error {
	return s.put(ctx, "update "+path, body)
}

func (s *store) put(ctx context.Context, what, body string) error {
	if err := s.reach(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.onWrite) > 0 {
		s.onWrite[0]()
		s.onWrite = s.onWrite[1:]
	}
	var slice discoveryv1.EndpointSlice
	var endpoints corev1.Endpoints //nolint:staticcheck // as above
	var into any
	var meta, old *metav1.ObjectMeta
	switch what {
	case "create " + slicesPath, "update " + slicesPath + "/kubernetes":
		into, meta = &slice, &slice.ObjectMeta
		if s.slice != nil {
			old = &s.slice.ObjectMeta
		}
	case "create " + endpointsPath, "update " + endpointsPath + "/kubernetes":
		into, meta = &endpoints, &endpoints.ObjectMeta
		if s.endpoints != nil {
			old = &s.endpoints.ObjectMeta
		}
	default:
		return fmt.Errorf("nobody has %s", what)
	}
	strict := json.NewDecoder(strings.NewReader(body))
	strict.DisallowUnknownFields()
	if err := strict.Decode(into); err != nil {
		return err
	}
	switch creates := strings.HasPrefix(what, "create "); {
	case creates != (old == nil), !creates && meta.ResourceVersion != old.ResourceVersion:
		return fmt.Errorf("cannot %s: %w", what, kubeapi.ErrConflict)
	}
	s.version++
	meta.ResourceVersion = fmt.Sprint(s.version)
	s.writes = append(s.writes, what)
	if meta == &slice.ObjectMeta {
		s.slice = &slice
	} else {
		s.endpoints = &endpoints
	}
	return nil
}

func (s *store) set(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// leads is where pods are led to.
func (s *store) leads() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []string
	if s.slice != nil {
		for _, e := range s.slice.Endpoints {
			all = append(all, e.Addresses...)
		}
	}
	return all
}

// done is how much was asked and written so far.
func (s *store) done() (gets, writes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.gets, len(s.writes)
}

// town is servers whose balancers and agents can be asked.
type town struct {
	t       *testing.T
	api     *store
	log     log
	mu      sync.Mutex
	servers []cluster.Node
	states  map[string]endpoint.States // by the server whose balancer says so
	turned  chan struct{}              // closed at each change
	silent  map[string]bool            // agents
	asks    int
	keepers map[string]*Keeper
}

// newTown has n servers whose balancers say marks, as see has it.
func newTown(t *testing.T, n int, marks string, api *store) *town {
	t.Helper()
	w := &town{
		t: t, api: api, servers: nodes(n), states: map[string]endpoint.States{}, turned: make(chan struct{}),
		silent: map[string]bool{}, keepers: map[string]*Keeper{},
	}
	for _, s := range w.servers {
		w.see(s.Name, marks)
		w.keeper(s.Name)
	}
	return w
}

// see has the balancer of a server say something else.
func (w *town) see(server, marks string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	said := endpoint.States{Version: w.states[server].Version + 1}
	for i, m := range marks {
		state := map[rune]endpoint.State{'+': endpoint.Healthy, '-': endpoint.Down, '?': endpoint.Unknown}[m]
		said.Backends = append(said.Backends, endpoint.BackendStatus{Name: fmt.Sprint("cp", i+1), Address: at(i+1) + ":6444", State: state})
	}
	w.states[server] = said
	close(w.turned)
	w.turned = make(chan struct{})
}

func (w *town) look(server string) (endpoint.States, <-chan struct{}, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.states[server], w.turned, w.silent[server]
}

func (w *town) balancer(ctx context.Context, server string, since uint64) (endpoint.States, error) {
	limit := time.After(endpoint.StatesPatience)
	for {
		said, turned, _ := w.look(server)
		if said.Version != since {
			return said, nil
		}
		select {
		case <-ctx.Done():
			return endpoint.States{}, ctx.Err()
		case <-limit:
			return said, nil
		case <-turned:
		}
	}
}

func (w *town) ask(ctx context.Context, n cluster.Node) (View, error) {
	w.mu.Lock()
	w.asks++
	k, silent := w.keepers[n.Name], w.silent[n.Name]
	w.mu.Unlock()
	if silent {
		<-ctx.Done()
		return View{}, ctx.Err()
	}
	return k.View(ctx)
}

// asked is how often an agent was asked.
func (w *town) asked() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.asks
}

func (w *town) keeper(name string) {
	k := New(Config{
		Self: name, API: w.api, Ask: w.ask, Log: slog.New(slog.NewTextHandler(&w.log, nil)),
		Balancer: func(ctx context.Context, since uint64) (endpoint.States, error) { return w.balancer(ctx, name, since) },
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.keepers[name] = k
}

// log is what all Keepers write to.
type log struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// run runs the keepers of those servers until the test ends, or stop is called.
func (w *town) run(names ...string) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var all sync.WaitGroup
	for _, name := range names {
		w.keeper(name)
	}
	for _, name := range names {
		k := w.keepers[name]
		all.Go(func() { k.Run(ctx, w.members) })
	}
	synctest.Wait()
	return func() {
		cancel()
		all.Wait()
	}
}

func (w *town) members() []cluster.Node {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.servers)
}

func (w *town) change(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
}

// after lets time pass and tells where pods are led to then.
func (w *town) after(d time.Duration, want string) {
	w.t.Helper()
	synctest.Sleep(d)
	if diff := cmp.Diff(ats(want), w.api.leads()); diff != "" {
		w.t.Errorf("after %v (-want +got):\n%s", d, diff)
	}
}
