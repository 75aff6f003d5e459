package addresspool

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

const (
	localService = `{"spec":{"externalTrafficPolicy":"Local","healthCheckNodePort":32000,"ports":[{"protocol":"TCP","port":80},{"protocol":"UDP","port":53}]},
		"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.1"}]}}}`
	nodeAt = `{"status":{"addresses":[{"type":"Hostname","address":"n"},{"type":"InternalIP","address":"fd00::1"},{"type":"InternalIP","address":%q}]}}`
)

// aPlace is that of the node 192.0.2.11.
func aPlace() Place {
	return Place{Own: parse("192.0.2.11"), Addresses: pool(2), Nodes: netip.MustParsePrefix("192.0.2.0/24"), Pods: netip.MustParsePrefix("10.244.0.0/16")}
}

// answer is what a node does about a health check.
type answer int

const (
	hasNoPod answer = iota
	hasPod
	isDead
)

// world is the API, the nodes and the kernel around a director.
type world struct {
	*director
	said strings.Builder

	guard   sync.Mutex
	heeds   map[string]func(kubeapi.Event)
	replies map[string]answer // by the last number of a node's address
	asked   int
	rules   string
	loads   int
	refusal error
}

// newWorld runs a director that has not heard the API yet.
func newWorld(t *testing.T, replies map[string]answer) *world {
	w := &world{heeds: map[string]func(kubeapi.Event){}, replies: replies}
	w.director = newDirector(aPlace(), slog.New(slog.NewTextHandler(&w.said, nil)))
	w.load, w.answers = w.take, w.reply
	w.count = func() (n int) {
		w.change(func() { n = strings.Count(w.rules, "\n") })
		return n
	}
	go w.run(t.Context(), w)
	synctest.Wait()
	return w
}

func (w *world) Follow(ctx context.Context, path string, heed func(kubeapi.Event)) {
	w.change(func() { w.heeds[path] = heed })
	<-ctx.Done()
}

func (w *world) take(_ context.Context, rules string) (err error) {
	w.change(func() {
		if w.loads, err = w.loads+1, w.refusal; err == nil {
			w.rules = rules
		}
	})
	return err
}

func (w *world) reply(ctx context.Context, url string) bool {
	var a answer
	w.change(func() {
		w.asked++
		a = w.replies[strings.TrimSuffix(strings.TrimPrefix(url, "http://192.0.2."), ":32000/healthz")]
	})
	if a == isDead {
		pause.For(ctx, look)
	}
	return a == hasPod
}

func (w *world) change(do func()) {
	w.guard.Lock()
	defer w.guard.Unlock()
	do()
}

func (w *world) tell(path string, kind kubeapi.EventKind, name, object string) {
	w.heeds[path](kubeapi.Event{Kind: kind, Name: name, Object: []byte(object)})
	synctest.Wait()
}

// hear has the API tell of the nodes, and of one Service.
func (w *world) hear() *world {
	for n := range w.replies {
		w.tell(nodesPath, kubeapi.Put, n, fmt.Sprintf(nodeAt, "192.0.2."+n))
	}
	w.tell(nodesPath, kubeapi.Synced, "", "")
	w.tell(servicesPath, kubeapi.Put, "web", localService)
	w.tell(servicesPath, kubeapi.Synced, "", "")
	return w
}

// sentTo are the nodes that have buckets, by their last numbers.
func (w *world) sentTo() string {
	var nodes []string
	w.change(func() {
		rules := strings.ReplaceAll(w.rules, ": accept", ": goto to-192.0.2.11")
		for _, found := range regexp.MustCompile(`\d : goto to-192\.0\.2\.(\d+)`).FindAllStringSubmatch(rules, -1) {
			nodes = append(nodes, found[1])
		}
	})
	slices.Sort(nodes)
	return strings.Join(slices.Compact(nodes), " ")
}

func (w *world) expect(t *testing.T, after time.Duration, nodes, when string) {
	t.Helper()
	pause.For(t.Context(), after)
	synctest.Wait()
	if got := w.sentTo(); got != nodes {
		t.Fatalf("%v after %s packets go to %q, want %q", after, when, got, nodes)
	}
}

func TestDirectorFollowsThePods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]answer{"11": hasNoPod, "12": hasPod, "13": hasPod, "14": isDead})
		w.hold(true)
		w.hear().expect(t, look-time.Millisecond, "", "the API was heard, and not all nodes,")
		w.expect(t, time.Millisecond, "12 13", "the last node has said nothing")
		w.tell(servicesPath, kubeapi.Failed, "", "")
		w.change(func() { w.replies["11"], w.replies["12"] = hasPod, hasNoPod })
		w.expect(t, checkEvery, "11 13", "a pod has moved, without the API,")
		w.change(func() { w.replies["13"] = isDead })
		w.expect(t, checkEvery+look, "11", "a node has died")
		w.change(func() { w.replies["12"] = hasPod })
		w.expect(t, checkEvery, "11 12", "a pod has come")
		w.change(func() { w.replies["11"] = hasNoPod })
		w.expect(t, checkEvery, "12", "a pod has gone")
		w.change(func() { w.replies["12"] = hasNoPod })
		w.expect(t, time.Minute, "12", "the last pod has begun to terminate")
		w.tell(nodesPath, kubeapi.Gone, "12", "")
		w.expect(t, 0, "", "its node was removed")
		w.change(func() { w.replies["13"] = hasPod })
		w.expect(t, checkEvery+look, "13", "a node has come back")
		w.tell(servicesPath, kubeapi.Put, "web", strings.Replace(localService, "Local", "Cluster", 1))
		w.expect(t, 0, "", "the policy was changed")
	})
}

// TestStandbyIsReady: it has rules before it needs them, for a tenth of the holder's questions, and asks at once when it takes over.
func TestStandbyIsReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]answer{"12": hasPod, "13": hasPod}).hear()
		w.expect(t, time.Minute+time.Second, "12 13", "the API was heard")
		if w.asked != 2*13 {
			t.Errorf("%d questions in a minute", w.asked)
		}
		w.change(func() { w.replies["12"] = isDead })
		w.hold(true)
		w.expect(t, look, "13", "the holder has died")
	})
}

// TestShutdownIsSeenAtOnce, also by a standby, which may be the next holder in a moment.
func TestShutdownIsSeenAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]answer{"12": hasPod, "13": hasPod}).hear()
		ready := func(status string) {
			w.tell(nodesPath, kubeapi.Put, "12", strings.Replace(fmt.Sprintf(nodeAt, "192.0.2.12"), `]}`, `],"conditions":[{"type":"Ready","status":"`+status+`"}]}`, 1))
		}
		ready("Unknown")
		w.expect(t, 0, "12 13", "the API alone has lost sight of a node")
		ready("False")
		w.expect(t, 0, "13", "a node has said that it is not ready")
		w.change(func() { w.replies["13"] = hasNoPod })
		w.expect(t, standby*checkEvery, "12", "it alone has a pod")
	})
}

// TestManyTargetsAreAskedLessOften: whoever may make Services cannot keep the holder busy by that.
func TestManyTargetsAreAskedLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]answer{"11": hasNoPod, "12": hasNoPod, "13": hasNoPod, "14": hasNoPod}).hear()
		w.hold(true)
		for i := range 99 {
			w.tell(servicesPath, kubeapi.Put, fmt.Sprint(i), localService)
		}
		w.change(func() { w.asked = 0 })
		w.expect(t, 10*time.Second, "", "no pod has come")
		if want := int(10 * time.Second / checkApart); w.asked != want {
			t.Errorf("%d questions in ten seconds, want %d", w.asked, want)
		}
	})
}

// TestRoutesAreKept: those of an earlier process stay until the API is heard; they are back when somebody has removed them, and
// not loaded for nothing; a kernel that refuses them is told of once.
func TestRoutesAreKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, map[string]answer{"12": hasPod})
		w.expect(t, time.Minute, "", "the start")
		if w.loads > 0 {
			t.Fatalf("without the API it has loaded\n%s", w.rules)
		}
		w.hear().change(func() { w.loads = 0 })
		w.expect(t, time.Minute, "12", "the API was heard")
		if w.loads > 0 {
			t.Errorf("%d loads, and nothing has changed", w.loads)
		}
		w.change(func() { w.rules, w.refusal = "", errors.New("no memory") })
		w.expect(t, time.Minute, "", "the kernel was full")
		meanwhile := w.refused.Load()
		w.change(func() { w.refusal = nil })
		w.expect(t, guardEvery, "12", "it had room again")
		if !meanwhile || w.refused.Load() {
			t.Errorf("refused while the kernel was full: %v, and afterwards: %v", meanwhile, w.refused.Load())
		}
		if w.loads != 13 || strings.Count(w.said.String(), "no memory") != 1 {
			t.Errorf("%d loads, and it says: %s", w.loads, &w.said)
		}
	})
}

func TestWhatIsLocal(t *testing.T) {
	for name, tc := range map[string]struct{ old, now, want string }{
		"as it is":             {want: "192.0.2.1 [tcp . 80 udp . 53] 32000 false"},
		"with affinity":        {`"ports"`, `"sessionAffinity":"ClientIP","ports"`, "192.0.2.1 [tcp . 80 udp . 53] 32000 true"},
		"for the cluster":      {"Local", "Cluster", "nothing"},
		"of another class":     {`"ports"`, `"loadBalancerClass":"other","ports"`, "nothing"},
		"without an address":   {`{"ip":"192.0.2.1"}`, "", "nothing"},
		"at a node's address":  {"192.0.2.1", "192.0.2.11", "nothing"},
		"with a name for that": {`"ip":"192.0.2.1"`, `"hostname":"a"`, "nothing"},
	} {
		s, err := aPlace().readLocal([]byte(strings.Replace(localService, tc.old, tc.now, 1)))
		got := "nothing"
		if s != nil {
			got = fmt.Sprintf("%s %v %d %v", s.address, s.ports, s.healthPort, s.affinity)
		}
		if err != nil || got != tc.want {
			t.Errorf("%s: %s, %v; want %s", name, got, err, tc.want)
		}
	}
}

// TestOnlyNeighboursAreNodes: a kubelet cannot have packets sent off the link, or to an address of Services.
func TestOnlyNeighboursAreNodes(t *testing.T) {
	for address, want := range map[string]bool{"192.0.2.12": true, "192.0.2.1": false, "127.0.0.1": false, "198.51.100.1": false, "::ffff:192.0.2.12": false, "; flush ruleset": false} {
		if got, err := aPlace().readNode(fmt.Appendf(nil, nodeAt, address)); err != nil || (got != nil) != want {
			t.Errorf("%s: %v, %v", address, got, err)
		}
	}
}

// TestBucketsStay: each node has about its share, and one that comes takes nothing but its own from the others.
func TestBucketsStay(t *testing.T) {
	for size := 2; size <= 8; size++ {
		nodes, shares := pool(size), map[netip.Addr]int{}
		for bucket := range buckets {
			now, before := nodeOf(bucket, nodes), nodeOf(bucket, nodes[:size-1])
			if now != before && now != nodes[size-1] {
				t.Errorf("%s comes, and bucket %d moves from %s to %s", nodes[size-1], bucket, before, now)
			}
			shares[now]++
		}
		for _, n := range nodes {
			if fair := buckets / size; shares[n] < fair/2 || shares[n] > fair*3/2 {
				t.Errorf("of %d nodes %s has %d buckets", size, n, shares[n])
			}
		}
	}
}
