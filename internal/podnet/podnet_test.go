package podnet

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
)

// keep runs the Keeper until the test ends, without its Gate's socket.
func keep(t *testing.T, k *Keeper) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		k.keep(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
}

// soon is when a change is in the kernel at the latest.
func soon() {
	synctest.Sleep(2 * gather)
}

func TestKeeperFollowsPodsForPoliciesOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(newPod("a", "1", "here", "10.244.1.2"), namespace("default")), &machine{rules: "of an earlier agent"}
		k, _ := newTestKeeper(t, c, m)
		keep(t, k)
		soon()
		m.has(t, "")
		if n := c.followed(); n != 2 { // policies, and this node
			t.Errorf("without policies it follows %d collections", n)
		}
		<-time.After(time.Minute)
		if loads, looks := m.counts(); loads != 1 || looks != 0 {
			t.Errorf("without policies it speaks with the kernel: %d loads, %d looks", loads, looks)
		}

		c.put(policy("one"))
		soon()
		soon()
		m.has(t, "1/1: a 10.244.1.2")
		b := newPod("b", "2", "there", "")
		c.put(policy("two"), b)
		soon()
		m.has(t, "2/1: a 10.244.1.2")
		b.Status.PodIP = "10.244.2.2"
		c.put(b)
		soon()
		m.has(t, "2/1: a 10.244.1.2, b 10.244.2.2")

		before, _ := m.counts()
		b.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady}}
		c.put(b)
		soon()
		if after, _ := m.counts(); after != before {
			t.Errorf("it loads rules for what no policy knows")
		}
		c.remove(newPod("a", "1", "here", ""))
		soon()
		m.has(t, "2/1: b 10.244.2.2")

		c.remove(policy("one"))
		c.remove(policy("two"))
		soon()
		m.has(t, "")
		if n := c.followed(); n != 2 || k.pods.Known != nil || k.namespaces.Known != nil {
			t.Errorf("after the last policy it follows %d collections, and knows %v", n, k.pods.Known)
		}
	})
}

// TestKernelKeepsItsRulesUntilAllIsKnown: with some of the pods only, rules would be wrong.
func TestKernelKeepsItsRulesUntilAllIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), namespace("default"), newPod("a", "1", "here", "10.244.1.2")), &machine{rules: "old"}
		c.silent = map[string]bool{policiesPath: true, podsPath: true, namespacesPath: true}
		k, _ := newTestKeeper(t, c, m)
		keep(t, k)
		for _, path := range []string{policiesPath, podsPath, namespacesPath} {
			soon()
			m.has(t, "old")
			c.list(path)
		}
		soon()
		m.has(t, "1/1: a 10.244.1.2")

		// What has gone during a break is seen by its absence.
		c.mu.Lock()
		delete(c.objects[podsPath], kubeapi.Key{Namespace: "default", Name: "a"})
		c.mu.Unlock()
		c.put(newPod("b", "2", "here", "10.244.1.3"))
		c.list(podsPath)
		soon()
		m.has(t, "1/1: b 10.244.1.3")
	})
}

func TestRulesFollowTheServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, joins := &machine{}, time.Now().Add(time.Minute)
		k, _ := newTestKeeper(t, newCluster(policy("one")), m)
		k.Balancer = func() (b netpolicy.Balancer) {
			if time.Now().After(joins) {
				b.Servers = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:6444")}
			}
			return b
		}
		keep(t, k)
		<-time.After(time.Until(joins) + lookEvery + 2*gather)
		m.has(t, "1/0: server 192.0.2.1:6444")
	})
}

func TestLostRulesComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), newPod("a", "1", "here", "10.244.1.2")), &machine{}
		k, log := newTestKeeper(t, c, m)
		keep(t, k)
		<-time.After(time.Minute)
		before, _ := m.counts()
		m.set("", nil)
		<-time.After(lookEvery + 2*gather)
		m.has(t, "1/0: a 10.244.1.2")
		if after, _ := m.counts(); after != before+1 || !strings.Contains(log.String(), "somebody has removed") {
			t.Errorf("%d loads, and it says: %s", after-before, log)
		}

		// A change finds it out at once.
		m.set("", nil)
		c.put(newPod("b", "2", "here", "10.244.1.3"))
		soon()
		m.has(t, "1/0: a 10.244.1.2, b 10.244.1.3")
	})
}

func TestLoadThatFailsIsTriedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), newPod("a", "1", "here", "10.244.1.2")), &machine{}
		k, log := newTestKeeper(t, c, m)
		keep(t, k)
		soon()
		soon()
		m.set("as it was", errors.New("no memory"))
		c.put(newPod("b", "2", "here", "10.244.1.3"))
		for i := range 20 { // whatever comes meanwhile
			soon()
			c.put(newPod("b", "2", "here", fmt.Sprintf("10.244.1.%d", 22-i)))
		}
		before, _ := m.counts()
		<-time.After(time.Minute)
		after, _ := m.counts()
		if tries := after - before; tries < 5 || tries > 10 {
			t.Errorf("it tries %d times in a minute", tries)
		}
		m.has(t, "as it was")
		if err := k.Err(); err == nil || !strings.Contains(err.Error(), "no memory") || strings.Count(log.String(), "no memory") != 1 {
			t.Errorf("its error is %v, and it says %s", err, log)
		}
		m.set("as it was", nil)
		<-time.After(failing + 2*gather)
		m.has(t, "1/0: a 10.244.1.2, b 10.244.1.3")
		if err := k.Err(); err != nil {
			t.Errorf("it still says %v", err)
		}
	})
}

func TestNewPodWaitsForItsPolicies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), newPod("a", "old", "here", "10.244.1.2")), &machine{}
		c.silent[policiesPath] = true
		k, _ := newTestKeeper(t, c, m)
		box := Sandbox{Namespace: "default", Name: "a", UID: "new", Container: "c1", Address: addr("10.244.1.7")}
		if err := k.Gate.write(box); err != nil {
			t.Fatal(err)
		}
		keep(t, k)
		refused := func(want string) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), holdBack)
			defer cancel()
			if err := k.await(ctx, box); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("it says %v, want %s", err, want)
			}
		}
		refused("has not told this machine's agent of its NetworkPolicies yet")
		c.tell(policiesPath, failure("connection refused"))
		refused("connection refused")

		c.list(policiesPath)
		refused("of the pod yet") // the old one of this name is there
		m.has(t, "1/0: a 10.244.1.2")

		m.set("", errors.New("no memory"))
		c.put(newPod("a", "new", "here", "")) // the API does not know its address
		refused("no memory")
		m.set("", nil)

		admitted := make(chan error)
		go func() { admitted <- k.await(t.Context(), box) }()
		if err := <-admitted; err != nil {
			t.Error(err)
		}
		m.has(t, "1/0: a 10.244.1.7")

		// It starts anew, with another address, which the API learns later.
		if err := k.Gate.remove("c1"); err != nil {
			t.Fatal(err)
		}
		box.Container, box.Address = "c2", addr("10.244.1.8")
		if err := k.Gate.write(box); err != nil {
			t.Fatal(err)
		}
		if err := k.await(t.Context(), box); err != nil {
			t.Error(err)
		}
		m.has(t, "1/0: a 10.244.1.8")
		c.put(newPod("a", "new", "here", "10.244.1.7"))
		soon()
		m.has(t, "1/0: a 10.244.1.8")

		c.remove(policy("one"))
		soon()
		start := time.Now()
		if err := k.await(t.Context(), Sandbox{Namespace: "default", Name: "unknown"}); err != nil || time.Since(start) > 0 {
			t.Errorf("without policies a pod waits for %s: %v", time.Since(start), err)
		}
	})
}

// TestNewPodInheritsNoConnections, also if its policies were loaded before it asked. Those of a pod that runs, which a new
// Keeper finds, stay.
func TestNewPodInheritsNoConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), newPod("old", "1", "here", ""), newPod("new", "2", "here", "")), &machine{}
		k, _ := newTestKeeper(t, c, m)
		var broken atomic.Bool
		k.forget = func(addresses ...netip.Addr) error {
			if broken.Load() {
				return errors.New("no such module")
			}
			return m.forget(addresses...)
		}
		box := Sandbox{Namespace: "default", Name: "new", Container: "c2", Address: addr("10.244.1.3")}
		if err := errors.Join(k.Gate.write(Sandbox{Namespace: "default", Name: "old", Container: "c1", Address: addr("10.244.1.2")}), k.Gate.write(box)); err != nil {
			t.Fatal(err)
		}
		keep(t, k)
		soon()
		ask := func() error {
			defer k.arrive(box, nil)()
			ctx, cancel := context.WithTimeout(t.Context(), holdBack)
			defer cancel()
			return k.await(ctx, box)
		}
		broken.Store(true)
		if err := ask(); err == nil || !strings.Contains(err.Error(), "no such module") {
			t.Errorf("where the kernel cannot forget it says %v", err)
		}
		broken.Store(false)
		if err := ask(); err != nil {
			t.Error(err)
		}
		m.forgot(t, "10.244.1.3 with 1/0: new 10.244.1.3, old 10.244.1.2")
	})
}

// TestPodsOutliveTheirObjects: processes of a pod that was deleted by force, or whose node was deleted, may run for as long as
// kubelet likes. Their policies are kept until the runtime has taken the sandbox away, also when a successor has the name.
func TestPodsOutliveTheirObjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPod("a", "1", "here", ""), newPod("b", "2", "here", "10.244.1.3")
		c, m := newCluster(policy("one"), a, b), &machine{}
		k, _ := newTestKeeper(t, c, m)
		add := func(box Sandbox) {
			t.Helper()
			if err := k.Gate.write(box); err != nil {
				t.Fatal(err)
			}
			if err := k.await(t.Context(), box); err != nil {
				t.Error(err)
			}
		}
		keep(t, k)
		add(Sandbox{Namespace: "default", Name: "a", UID: "1", Container: "c1", Address: addr("10.244.1.2")})
		add(Sandbox{Namespace: "default", Name: "b", UID: "2", Container: "c2", Address: addr("10.244.1.3")})
		c.remove(a)
		b.Status.Phase = corev1.PodFailed
		c.put(b)
		<-time.After(time.Hour)
		m.has(t, "1/0: a 10.244.1.2, b 10.244.1.3")

		c.put(newPod("a", "3", "there", "10.244.2.2"))
		soon()
		m.has(t, "1/0: a 10.244.1.2, a 10.244.2.2, b 10.244.1.3")
		c.put(newPod("a", "3", "here", ""))
		add(Sandbox{Namespace: "default", Name: "a", UID: "3", Container: "c3", Address: addr("10.244.1.4")})
		m.has(t, "1/0: a 10.244.1.2, a 10.244.1.4, b 10.244.1.3")

		for _, container := range []string{"c1", "c2"} {
			if err := k.Gate.remove(container); err != nil {
				t.Error(err)
			}
		}
		add(Sandbox{Namespace: "default", Name: "a", UID: "3", Container: "c4", Address: addr("10.244.1.2")})
		m.has(t, "1/0: a 10.244.1.2, a 10.244.1.4")
	})
}

// TestAddressOfAnother: after a reboot the API goes on telling where pods of this machine were, until they have started anew. What
// has one of those addresses by then must not get the policies of who had it before.
func TestAddressOfAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), newPod("a", "1", "here", "10.244.1.2"), newPod("b", "2", "here", "10.244.1.3")), &machine{}
		k, _ := newTestKeeper(t, c, m)
		keep(t, k)
		box := Sandbox{Namespace: "default", Name: "b", UID: "2", Container: "c1", Address: addr("10.244.1.2")}
		if err := k.Gate.write(box); err != nil {
			t.Fatal(err)
		}
		if err := k.await(t.Context(), box); err != nil {
			t.Error(err)
		}
		m.has(t, "1/0: b 10.244.1.2")
	})
}

func TestReadPod(t *testing.T) {
	full := newPod("a", "u", "here", "10.244.1.2")
	always := corev1.ContainerRestartPolicyAlways
	port := func(name string, number int32) []corev1.ContainerPort {
		return []corev1.ContainerPort{{Name: name, ContainerPort: number, Protocol: corev1.ProtocolTCP}, {ContainerPort: 1}}
	}
	full.Spec.Containers = []corev1.Container{{Ports: port("http", 80)}, {Ports: port("metrics", 90)}}
	full.Spec.InitContainers = []corev1.Container{{Ports: port("early", 70)}, {Ports: port("side", 60), RestartPolicy: &always}}
	mirror := newPod("m", "api", "here", "")
	mirror.Annotations = map[string]string{"kubernetes.io/config.hash": "kubelet", "kubernetes.io/config.mirror": "kubelet"}
	sly := newPod("s", "u", "here", "") // what anybody may write who may write pods
	sly.Annotations = map[string]string{"kubernetes.io/config.hash": "another", "kubernetes.io/Config.Mirror": "another"}
	host, over := newPod("h", "u", "here", "192.0.2.1"), newPod("o", "u", "here", "10.244.1.2")
	host.Spec.HostNetwork, over.Status.Phase = true, corev1.PodSucceeded
	for name, tc := range map[string]struct {
		from metav1.Object
		want *pod
	}{
		"all that counts": {full, &pod{
			uid: "u", Namespace: "default", Name: "a", Labels: map[string]string{"app": "a"}, Address: addr("10.244.1.2"), Here: true,
			Ports: []netpolicy.NamedPort{{Name: "side", Protocol: "TCP", Port: 60}, {Name: "http", Protocol: "TCP", Port: 80}, {Name: "metrics", Protocol: "TCP", Port: 90}},
		}},
		"of another machine": {newPod("b", "u", "there", "10.244.2.2"), &pod{
			Namespace: "default", Name: "b", Labels: map[string]string{"app": "b"}, Address: addr("10.244.2.2"),
		}},
		"from a file of kubelet":  {mirror, &pod{uid: "kubelet", Namespace: "default", Name: "m", Labels: map[string]string{"app": "m"}, Here: true}},
		"that says it is another": {sly, &pod{uid: "u", Namespace: "default", Name: "s", Labels: map[string]string{"app": "s"}, Here: true}},
		"with its node's network": {host, nil},
		"that no machine has":     {newPod("p", "u", "", ""), nil},
		"that has ended":          {over, nil},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := (&Keeper{Node: "here"}).readPod(event(kubeapi.Put, tc.from).Object)
			if diff := cmp.Diff(tc.want, got, cmp.AllowUnexported(pod{}), cmpopts.EquateComparable(addr("::"))); diff != "" || err != nil {
				t.Errorf("%v (-want +got):\n%s", err, diff)
			}
		})
	}
}

// TestNewPodCutsTheRestShort: after a long load the Keeper rests for as long, which a pod at the gate must not wait for.
func TestNewPodCutsTheRestShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(policy("one"), newPod("a", "1", "here", "")), &machine{}
		k, _ := newTestKeeper(t, c, m)
		var slow atomic.Bool
		k.forget = func(...netip.Addr) error { // the last part of a load
			if slow.Swap(false) {
				<-time.After(time.Second)
			}
			return nil
		}
		keep(t, k)
		<-time.After(time.Second)
		slow.Store(true)
		c.put(policy("two"))
		<-time.After(time.Second + gather)
		box, begun := Sandbox{Namespace: "default", Name: "a", Address: addr("10.244.1.2")}, time.Now()
		if err := errors.Join(k.Gate.write(box), k.admit(t.Context(), box)); err != nil || time.Since(begun) > 0 {
			t.Errorf("it waits for %v: %v", time.Since(begun), err)
		}
	})
}
