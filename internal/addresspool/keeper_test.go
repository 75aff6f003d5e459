package addresspool

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

// store is an API with objects in Kubernetes' own types, that keeps resource versions as upstream does.
type store struct {
	t        *testing.T
	mu       sync.Mutex
	version  int
	services map[string]*corev1.Service
	ledger   *corev1.ConfigMap
	events   map[string]string // messages
	heeds    map[int]func(kubeapi.Event)
	slow     func() time.Duration // how long an answer takes, and a request before it
}

func newStore(t *testing.T) *store {
	return &store{
		t: t, services: map[string]*corev1.Service{}, events: map[string]string{}, heeds: map[int]func(kubeapi.Event){},
		slow: func() time.Duration { return 0 },
	}
}

// visit is a request: it has its effect in between.
func (s *store) visit(ctx context.Context, do func() error) error {
	pause.For(ctx, s.slow())
	s.mu.Lock()
	err := do()
	s.mu.Unlock()
	pause.For(ctx, s.slow())
	return err
}

// put changes a Service as its author does, and tells those who follow. The mutex is held.
func (s *store) put(svc *corev1.Service) {
	s.version++
	svc.ResourceVersion = fmt.Sprint(s.version)
	if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		svc.Status = corev1.ServiceStatus{}
	}
	s.services[svc.Name] = svc
	s.tell(kubeapi.Put)
}

func (s *store) tell(kind kubeapi.EventKind) {
	for _, heed := range s.heeds {
		heed(kubeapi.Event{Kind: kind})
	}
	told := map[string]string{}
	for name, svc := range s.services {
		for _, in := range svc.Status.LoadBalancer.Ingress {
			if other := told[in.IP]; other != "" {
				s.t.Errorf("%s is told to be at %s and at %s", in.IP, other, name)
			}
			told[in.IP] = name
		}
	}
}

func (s *store) Follow(ctx context.Context, path string, heed func(kubeapi.Event)) {
	if path != servicesPath {
		s.t.Errorf("somebody follows %s", path)
	}
	s.mu.Lock()
	number := len(s.heeds)
	s.heeds[number] = heed
	heed(kubeapi.Event{Kind: kubeapi.Synced})
	s.mu.Unlock()
	<-ctx.Done()
}

func (s *store) Get(ctx context.Context, path string, into any) error {
	return s.visit(ctx, func() error {
		var object any
		switch path {
		case ledgersPath + "/" + ledgerName:
			if s.ledger == nil {
				return kubeapi.ErrNotFound
			}
			object = s.ledger
		default:
			s.t.Errorf("somebody reads %s", path)
		}
		data, err := json.Marshal(object)
		if err != nil {
			return err
		}
		return json.Unmarshal(data, into)
	})
}

func (s *store) List(ctx context.Context, path string, item func(json.RawMessage) error) error {
	if path != servicesPath {
		s.t.Errorf("somebody lists %s", path)
	}
	return s.visit(ctx, func() error {
		for _, name := range slices.Sorted(maps.Keys(s.services)) {
			if s.services[name].Spec.Type != corev1.ServiceTypeLoadBalancer {
				continue
			}
			object, err := json.Marshal(s.services[name])
			if err := errors.Join(err, item(object)); err != nil {
				return err
			}
		}
		return nil
	})
}

func (s *store) Create(ctx context.Context, path, body string, _ any) error {
	return s.visit(ctx, func() error {
		if path == ledgersPath {
			if s.ledger != nil {
				return kubeapi.ErrConflict
			}
			return s.keep(body)
		}
		var e corev1.Event
		s.read(body, &e)
		if path != "/api/v1/namespaces/"+e.InvolvedObject.Namespace+"/events" || e.Namespace != e.InvolvedObject.Namespace || e.FirstTimestamp.IsZero() {
			s.t.Errorf("an event at %s: %s", path, body)
		}
		if s.events[e.Name] != "" {
			return kubeapi.ErrConflict
		}
		s.events[e.Name] = e.Message
		return nil
	})
}

func (s *store) Update(ctx context.Context, path, body string) error {
	return s.visit(ctx, func() error {
		var next corev1.ConfigMap
		s.read(body, &next)
		if path != ledgersPath+"/"+next.Name || next.ResourceVersion == "" {
			s.t.Errorf("%s at %s", body, path)
		}
		if s.ledger == nil || next.ResourceVersion != s.ledger.ResourceVersion {
			return kubeapi.ErrConflict
		}
		if next.TypeMeta = s.ledger.TypeMeta; cmp.Equal(*s.ledger, next) {
			return nil // upstream writes nothing then
		}
		return s.keep(body)
	})
}

func (s *store) keep(body string) error {
	s.ledger = new(corev1.ConfigMap)
	s.read(body, s.ledger)
	s.version++
	s.ledger.ResourceVersion = fmt.Sprint(s.version)
	return nil
}

func (s *store) Patch(ctx context.Context, path, kind, body string) error {
	return s.visit(ctx, func() error {
		var change corev1.Service
		s.read(body, &change)
		name := strings.TrimSuffix(strings.TrimPrefix(path, "/api/v1/namespaces/default/services/"), "/status")
		svc := s.services[name]
		if kind != kubeapi.MergePatch || change.ResourceVersion == "" {
			s.t.Errorf("%s %s at %s", kind, body, path)
		}
		if svc == nil {
			return kubeapi.ErrNotFound
		}
		if change.ResourceVersion != svc.ResourceVersion {
			return kubeapi.ErrConflict
		}
		next := svc.DeepCopy()
		next.Status = change.Status
		s.put(next)
		return nil
	})
}

// read refuses what Kubernetes does not know.
func (s *store) read(body string, into any) {
	d := json.NewDecoder(strings.NewReader(body))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		s.t.Errorf("%s: %v", body, err)
	}
}

// author is somebody who makes Services.
func (s *store) author(name string, change func(*corev1.Service)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := &corev1.Service{Namespace: "default", Name: name, UID: types.UID(fmt.Sprint(s.version))}
	if old := s.services[name]; old != nil {
		next = old.DeepCopy()
	}
	next.Spec.Type = corev1.ServiceTypeLoadBalancer
	if change != nil {
		change(next)
	}
	s.put(next)
}

func (s *store) remove(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.services, name)
	s.tell(kubeapi.Gone)
}

// told are the addresses of the Services' status, by their names.
func (s *store) told() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[string]string{}
	for name, svc := range s.services {
		for _, in := range svc.Status.LoadBalancer.Ingress {
			all[name] = strings.TrimSpace(all[name] + " " + in.IP)
		}
	}
	return all
}

// run has that many servers keep the addresses, until the function that it returns is called.
func (s *store) run(servers int, pool []netip.Addr) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var all sync.WaitGroup
	for range servers {
		all.Go(func() { Keeper{Pool: pool, API: s, Log: slog.New(slog.DiscardHandler)}.Run(ctx) })
	}
	return func() {
		cancel()
		all.Wait()
	}
}

// TestServicesGetAddresses: one comes, a full pool is told at the Service, and one that has gone leaves
// its address to who waits.
func TestServicesGetAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t)
		defer s.run(3, pool(1))()
		s.author("inside", func(svc *corev1.Service) { svc.Spec.Type = corev1.ServiceTypeClusterIP })
		s.author("theirs", func(svc *corev1.Service) { svc.Spec.LoadBalancerClass = new("example.com/other") })
		s.author("first", nil)
		pause.For(t.Context(), time.Second)
		s.author("second", nil)
		pause.For(t.Context(), time.Second)
		if diff := cmp.Diff(map[string]string{"first": "192.0.2.1"}, s.told()); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
		}
		if len(s.events) != 1 || !strings.Contains(fmt.Sprint(s.events), "all 1 addresses") {
			t.Errorf("events: %v", s.events)
		}
		s.remove("first")
		pause.For(t.Context(), time.Second)
		if diff := cmp.Diff(map[string]string{"second": "192.0.2.1"}, s.told()); diff != "" {
			t.Errorf("after the first has gone (-want +got):\n%s", diff)
		}
		if len(s.ledger.Data) != 1 {
			t.Errorf("the ledger has %v", s.ledger.Data)
		}
	})
}

// terminating is an API whose namespace takes nothing new.
type terminating struct {
	*store
	asked *atomic.Int32
}

func (n terminating) Create(ctx context.Context, path, body string, into any) error {
	if path == ledgersPath {
		return n.store.Create(ctx, path, body, into)
	}
	n.asked.Add(1)
	return kubeapi.ErrForbidden
}

// TestRefusedEventIsNoFailure: the Keeper would list all Services again and again, and not tell of a real one.
func TestRefusedEventIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := terminating{newStore(t), new(atomic.Int32)}
		api.author("stuck", func(svc *corev1.Service) { svc.Spec.LoadBalancerIP = "203.0.113.1" })
		minute, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		Keeper{Pool: pool(1), API: api, Log: slog.New(slog.DiscardHandler)}.Run(minute)
		if n := api.asked.Load(); n != 1 {
			t.Errorf("it has tried %d times", n)
		}
	})
}

// TestRefusedServicesAreNotWaitedFor: who gets an address gets it at once, however many others can have none.
func TestRefusedServicesAreNotWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(t)
		s.slow = func() time.Duration { return time.Millisecond }
		defer s.run(1, pool(1))()
		for i := range 1000 {
			s.author(fmt.Sprintf("a%d", i), func(svc *corev1.Service) { svc.Spec.LoadBalancerIP = "203.0.113.1" })
		}
		pause.For(t.Context(), 100*time.Millisecond)
		s.author("z", nil)
		pause.For(t.Context(), 100*time.Millisecond)
		if diff := cmp.Diff(map[string]string{"z": "192.0.2.1"}, s.told()); diff != "" {
			t.Errorf("(-want +told):\n%s", diff)
		}
		pause.For(t.Context(), 10*time.Second)
		if len(s.events) != 1000 {
			t.Errorf("%d of 1000 are told why", len(s.events))
		}
	})
}

// TestServersGiveNoAddressTwice: three servers do it at once, slowly, while Services come, change and
// go. At no moment do two tell one address (store.tell), and in the end all is as Decide has it.
func TestServersGiveNoAddressTwice(t *testing.T) {
	for seed := range uint64(100) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 2))
			var luck sync.Mutex
			random := func(n int) int {
				luck.Lock()
				defer luck.Unlock()
				return r.IntN(n)
			}
			s := newStore(t)
			s.slow = func() time.Duration { return time.Duration(random(50)) * time.Millisecond }
			all := pool(4)
			defer s.run(3, all)()
			for range 40 {
				name := fmt.Sprint("s", random(7))
				switch random(4) {
				case 0:
					s.remove(name)
				case 1:
					s.author(name, func(svc *corev1.Service) { svc.Spec.LoadBalancerIP = all[random(len(all))].String() })
				case 2:
					s.author(name, func(svc *corev1.Service) { svc.Spec.Type = corev1.ServiceTypeClusterIP })
				default:
					s.author(name, func(svc *corev1.Service) { svc.Spec.LoadBalancerIP = "" })
				}
				pause.For(t.Context(), time.Duration(random(150))*time.Millisecond)
			}
			pause.For(t.Context(), time.Minute)
			told, want := s.told(), map[string]string{}
			for address, owner := range s.ledger.Data {
				want[strings.Split(owner, "/")[1]] = address
			}
			if diff := cmp.Diff(want, told); diff != "" {
				t.Errorf("seed %d: (-ledger +told):\n%s", seed, diff)
			}
			services, err := Keeper{API: s}.readServices(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			had, _ := Keeper{API: s}.readLedger(t.Context())
			next, _ := Decide(all, had.ledger, services)
			if diff := cmp.Diff(had.ledger, next, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); diff != "" {
				t.Errorf("seed %d: it is not over (-is +should be):\n%s", seed, diff)
			}
		})
	}
}

// interrupted is an API for which something happens just before the ledger is written.
type interrupted struct {
	API
	before func()
}

func (i interrupted) Update(ctx context.Context, path, body string) error {
	i.before()
	return i.API.Update(ctx, path, body)
}

// TestServiceThatWantsAnAddressAgain: a server has seen it when it wanted none, and is about to give its address
// to another, while a second server finds that it has that address still, and tells it so.
func TestServiceThatWantsAnAddressAgain(t *testing.T) {
	s := newStore(t)
	quick := Keeper{Pool: pool(1), API: s, Log: slog.New(slog.DiscardHandler)}
	turn := func() {
		if err := quick.turn(t.Context(), map[string]string{}, func() bool { return false }); err != nil {
			t.Error(err)
		}
	}
	s.author("fickle", nil)
	turn()
	s.author("fickle", func(svc *corev1.Service) { svc.Spec.Type = corev1.ServiceTypeClusterIP })
	s.author("other", nil)
	slow := quick
	slow.API = interrupted{s, func() {
		s.author("fickle", nil)
		turn()
	}}
	if err := slow.turn(t.Context(), map[string]string{}, func() bool { return false }); !errors.Is(err, kubeapi.ErrConflict) {
		t.Errorf("the slow server ends with %v", err)
	}
	if diff := cmp.Diff(map[string]string{"fickle": "192.0.2.1"}, s.told()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestOwnerKeepsWhatAnotherClaims, as one does that was restored with its status.
func TestOwnerKeepsWhatAnotherClaims(t *testing.T) {
	has := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	owner, other := Service{Name: "owner", Has: has}, Service{Name: "other", Has: has}
	if got := news(owner, Ledger{has[0]: owner.owner()}, []Service{owner, other}); !slices.Equal(got, has) {
		t.Errorf("its status is to tell %v", got)
	}
}
