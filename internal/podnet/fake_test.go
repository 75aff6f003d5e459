package podnet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

// fakeCluster is an API with objects in Kubernetes' own types.
type fakeCluster struct {
	mu      sync.Mutex
	objects map[string]map[kubeapi.Key]metav1.Object
	heeds   map[string]func(kubeapi.Event) // of who follows
	silent  map[string]bool                // tells nothing
	events  []corev1.Event
	away    func() bool // List and Create fail; nil: never
}

// List knows the policies of a namespace.
func (c *fakeCluster) List(_ context.Context, path string, item func(json.RawMessage) error) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.away != nil && c.away() {
		return errors.New("connection refused")
	}
	for which, o := range c.objects[policiesPath] {
		if path == "/apis/networking.k8s.io/v1/namespaces/"+which.Namespace+"/networkpolicies" {
			err = errors.Join(err, item(event(kubeapi.Put, o).Object))
		}
	}
	return err
}

// stall keeps back what a watch would tell, until resume is called.
func (c *fakeCluster) stall(path string) (resume func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var missed []kubeapi.Event
	heed := c.heeds[path]
	c.heeds[path] = func(e kubeapi.Event) { missed = append(missed, e) }
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.heeds[path] = heed
		for _, e := range missed {
			heed(e)
		}
	}
}

// Create takes Events.
func (c *fakeCluster) Create(_ context.Context, path, body string, _ any) error {
	var e corev1.Event
	if err := json.Unmarshal([]byte(body), &e); err != nil {
		return err
	}
	if path != "/api/v1/namespaces/"+e.Namespace+"/events" {
		return errors.New("not found: " + path)
	}
	if c.away != nil && c.away() {
		return errors.New("connection refused")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, e)
	return nil
}

func newCluster(objects ...metav1.Object) *fakeCluster {
	c := &fakeCluster{objects: map[string]map[kubeapi.Key]metav1.Object{}, heeds: map[string]func(kubeapi.Event){}, silent: map[string]bool{}}
	c.put(objects...)
	return c
}

func pathOf(o metav1.Object) string {
	switch o.(type) {
	case *corev1.Pod:
		return podsPath
	case *corev1.Namespace:
		return namespacesPath
	case *corev1.Node:
		return nodePath(o.GetName())
	default:
		return policiesPath
	}
}

func event(kind kubeapi.EventKind, o metav1.Object) kubeapi.Event {
	data, err := json.Marshal(o)
	if err != nil {
		panic(err)
	}
	return kubeapi.Event{Kind: kind, Namespace: o.GetNamespace(), Name: o.GetName(), Object: data}
}

func (c *fakeCluster) put(objects ...metav1.Object) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range objects {
		path := pathOf(o)
		if c.objects[path] == nil {
			c.objects[path] = map[kubeapi.Key]metav1.Object{}
		}
		c.objects[path][kubeapi.Key{Namespace: o.GetNamespace(), Name: o.GetName()}] = o
		if heed := c.heeds[path]; heed != nil {
			heed(event(kubeapi.Put, o))
		}
	}
}

func (c *fakeCluster) remove(o metav1.Object) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.objects[pathOf(o)], kubeapi.Key{Namespace: o.GetNamespace(), Name: o.GetName()})
	if heed := c.heeds[pathOf(o)]; heed != nil {
		heed(event(kubeapi.Gone, o))
	}
}

// list tells all that there is at a path, as at first or after a break.
func (c *fakeCluster) list(path string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	heed := c.heeds[path]
	heed(kubeapi.Event{Kind: kubeapi.Begun})
	for _, o := range c.objects[path] {
		heed(event(kubeapi.Put, o))
	}
	heed(kubeapi.Event{Kind: kubeapi.Synced})
}

func (c *fakeCluster) tell(path string, e kubeapi.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.heeds[path](e)
}

// failure breaks a watch, until the next list.
func failure(why string) kubeapi.Event {
	return kubeapi.Event{Kind: kubeapi.Failed, Err: errors.New(why)}
}

func (c *fakeCluster) Follow(ctx context.Context, path string, heed func(kubeapi.Event)) {
	c.mu.Lock()
	c.heeds[path] = heed
	silent := c.silent[path]
	c.mu.Unlock()
	if !silent {
		c.list(path)
	}
	<-ctx.Done()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.heeds, path)
}

// followed are the paths that somebody follows.
func (c *fakeCluster) followed() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.heeds)
}

func policy(name string) *networkingv1.NetworkPolicy {
	return &networkingv1.NetworkPolicy{Namespace: "default", Name: name}
}

func namespace(name string) *corev1.Namespace {
	return &corev1.Namespace{Name: name, Labels: map[string]string{"is": name}}
}

func newPod(name, uid, node, address string) *corev1.Pod {
	return &corev1.Pod{
		Namespace: "default", Name: name, UID: types.UID(uid), Labels: map[string]string{"app": name},
		Spec:   corev1.PodSpec{NodeName: node},
		Status: corev1.PodStatus{Phase: corev1.PodRunning, PodIP: address},
	}
}

// lines are rules: a line for each pod that policies speak of.
type lines string

func (*machine) compile(w netpolicy.World, _ lines) lines {
	if len(w.Policies) == 0 {
		return ""
	}
	var all []string
	for _, p := range w.Pods {
		if p.Name != "node-local-dns" {
			all = append(all, strings.TrimSpace(p.Name+" "+p.Address.String()))
		}
	}
	for _, server := range w.Balancer.Servers {
		all = append(all, "server "+server.String())
	}
	slices.Sort(all)
	return lines(fmt.Sprintf("%d/%d: %s", len(w.Policies), len(w.Namespaces), strings.Join(all, ", ")))
}

// machine has the rules.
type machine struct {
	mu        sync.Mutex
	rules     string
	broken    error // what the kernel says to every transaction
	loads     int
	looks     int
	forgotten []string // connections: their address, and the rules of that moment
}

func (m *machine) forget(addresses ...netip.Addr) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, a := range addresses {
		m.forgotten = append(m.forgotten, fmt.Sprintf("%s with %s", a, m.rules))
	}
	return nil
}

func (m *machine) forgot(t *testing.T, want ...string) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Equal(m.forgotten, want) {
		t.Errorf("the kernel has forgotten the connections of %q, want %q", m.forgotten, want)
	}
	m.forgotten = nil
}

func (m *machine) replace(rules lines) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.loads++
	if m.broken == nil {
		m.rules = string(rules)
	}
	return m.broken
}

func (m *machine) change(before, next lines) error {
	m.mu.Lock()
	fits := m.rules == string(before)
	m.mu.Unlock()
	switch {
	case before == next: // an empty transaction is not sent
		return nil
	case !fits:
		return errors.New("no such table")
	}
	return m.replace(next)
}

func (m *machine) try(lines) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.broken
}

func (m *machine) lacks(rules lines) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.looks++
	return m.rules != string(rules)
}

func (m *machine) empty() bool { return !m.lacks("") }

func (m *machine) has(t *testing.T, want string) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.rules != want {
		t.Errorf("the kernel has %q, want %q", m.rules, want)
	}
}

func (m *machine) set(rules string, broken error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rules, m.broken = rules, broken
}

func (m *machine) counts() (loads, looks int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.loads, m.looks
}

// newTestKeeper is one of the node "here".
func newTestKeeper(t *testing.T, c *fakeCluster, m *machine) (k *Keeper, log *strings.Builder) {
	t.Helper()
	log = new(strings.Builder)
	k = New(Config{
		Node: "here", DNS: addr("169.254.20.10"), Gate: Gate(filepath.Join(t.TempDir(), "pods")),
		Balancer: func() netpolicy.Balancer { return netpolicy.Balancer{} }, API: c, Log: slog.New(slog.NewTextHandler(log, nil)),
	})
	k.kernel, k.forget = &table[lines]{loader: m}, m.forget
	return k, log
}
