package podnet

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"kuorum/internal/netpolicy"
)

// picky is a kernel that takes no rule with port 666.
type picky struct {
	machine
	tries int
	newer bool // it takes that too
	room  int  // for so many rules with a port; 0: for any number
}

func (p *picky) compile(w netpolicy.World, before netpolicy.Rules) netpolicy.Rules {
	return netpolicy.Compile(w, netpolicy.IPv4Only, before)
}

func (p *picky) try(r netpolicy.Rules) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tries++
	if p.room > 0 && strings.Count(r.Whole().String(), "dport") > p.room {
		return errors.New("cannot allocate memory")
	}
	if strings.Contains(r.Whole().String(), "dport 666") && !p.newer || p.broken != nil {
		return errors.Join(errors.New("not supported"), p.broken)
	}
	return nil
}

func (p *picky) tried() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.tries
}

func (p *picky) replace(r netpolicy.Rules) error {
	if err := p.try(r); err != nil {
		return err
	}
	return p.machine.replace(lines(r.Whole().String()))
}

func (p *picky) change(before, next netpolicy.Rules) error {
	if next.Change(before).String() == "" {
		return nil
	}
	return p.replace(next)
}

func (p *picky) lacks(r netpolicy.Rules) bool { return p.machine.lacks(lines(r.Whole().String())) }

// rulesOf makes a function that fails unless a policy has a rule with that text; without a text: no rule.
func (p *picky) rulesOf(t *testing.T) func(policy, want string) {
	return func(policy, want string) {
		t.Helper()
		p.mu.Lock()
		defer p.mu.Unlock()
		var lines []string
		for line := range strings.Lines(p.rules) {
			if strings.Contains(line, "rule") && strings.Contains(line, " ingress/default/"+policy+" ") {
				lines = append(lines, line)
			}
		}
		if got := strings.Join(lines, ""); !strings.Contains(got, want) || (want == "") != (got == "") {
			t.Errorf("the policy %s has the rules %q, want %q", policy, got, want)
		}
	}
}

// inbound lets everybody in at one port.
func inbound(name string, port int) *networkingv1.NetworkPolicy {
	to := intstr.FromInt(port)
	return &networkingv1.NetworkPolicy{
		Namespace: "default", Name: name, UID: "of-policy",
		Spec: networkingv1.NetworkPolicySpec{
			PodSelector: metav1.LabelSelector{MatchLabels: map[string]string{"app": name}},
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress},
			Ingress:     []networkingv1.NetworkPolicyIngressRule{{Ports: []networkingv1.NetworkPolicyPort{{Port: &to}}}},
		},
	}
}

// TestRefusedPolicyLetsNothingThrough: of a hundred policies the kernel takes all but two.
func TestRefusedPolicyLetsNothingThrough(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(), &picky{}
		for i := range 100 {
			name := fmt.Sprint("p", i)
			c.put(newPod(name, name, "here", fmt.Sprint("10.244.1.", i+2)), inbound(name, 1000+i))
		}
		c.put(inbound("p7", 666), inbound("p70", 666))
		k, log := newTestKeeper(t, c, &m.machine)
		k.kernel = &table[netpolicy.Rules]{loader: m}
		keep(t, k)
		soon()
		rules := m.rulesOf(t)
		rules("p1", "tcp dport 1001 accept")
		rules("p7", "") // what is not accepted is dropped
		rules("p70", "")
		if !strings.Contains(m.rules, "10.244.1.9 : goto ingress-pods/default/p7,") {
			t.Error("the pod of a policy that is not taken is open")
		}
		if err := k.Err(); err == nil || !strings.Contains(err.Error(), "default/p70: not supported; default/p7: not supported") {
			t.Errorf("it says %v", err)
		}
		if len(c.events) != 2 || c.events[0].InvolvedObject.UID != "of-policy" || !strings.Contains(c.events[0].Message, "The kernel of here does not take this policy") {
			t.Errorf("the events are %+v", c.events)
		}
		if m.tried() > 50 {
			t.Errorf("it took %d tries to find two policies", m.tried())
		}

		// Others change: nothing is searched for again, and nothing said.
		before := m.tried()
		c.put(inbound("p1", 2000))
		soon()
		rules("p1", "tcp dport 2000 accept")
		if m.tried() != before+1 || len(c.events) != 2 || strings.Count(log.String(), "does not take") != 2 {
			t.Errorf("%d tries for a change, %d events, and it says:\n%s", m.tried()-before, len(c.events), log)
		}

		c.put(inbound("p7", 777))
		c.remove(inbound("p70", 666))
		soon()
		rules("p7", "tcp dport 777 accept")
		if err := k.Err(); err != nil {
			t.Errorf("it still says %v", err)
		}

		// Somebody loads a module of the kernel.
		c.put(inbound("p5", 666))
		soon()
		rules("p5", "")
		m.mu.Lock()
		m.newer = true
		m.mu.Unlock()
		<-time.After(reconsiderEvery + 2*gather)
		rules("p5", "tcp dport 666 accept")
		if err := k.Err(); err != nil || len(c.events) != 3 {
			t.Errorf("with that module it says %v, after %d events", err, len(c.events))
		}

		// A kernel that takes nothing: it is none of the policies.
		m.set(m.rules, errors.New("no memory"))
		before = m.tried()
		c.put(inbound("p1", 3000))
		soon()
		if err := k.Err(); err == nil || !strings.Contains(err.Error(), "no memory") || m.tried() > before+6 {
			t.Errorf("it says %v after %d tries", err, m.tried()-before)
		}
		<-time.After(time.Minute)
		if last := c.events[len(c.events)-1]; len(c.events) != 4 || last.InvolvedObject.Name != "p1" || !strings.Contains(last.Message, "does not count there") {
			t.Errorf("it has made %d events, the last is %+v", len(c.events), last)
		}
	})
}

// TestPoliciesThatAreTooMuchTogether: the kernel takes each of them, and has no room for all. The latest are shut, or all if that is not enough.
func TestPoliciesThatAreTooMuchTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m := newCluster(inbound("a", 1), inbound("b", 2)), &picky{room: 2}
		for i, name := range []string{"a", "b", "c"} {
			c.put(newPod(name, name, "here", fmt.Sprint("10.244.1.", i+2)))
		}
		k, _ := newTestKeeper(t, c, &m.machine)
		k.kernel = &table[netpolicy.Rules]{loader: m}
		rules := m.rulesOf(t)
		room := func(n int) {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.room = n
		}
		first, end := context.WithCancel(t.Context())
		go k.keep(first)
		soon()
		c.put(inbound("c", 3))
		for range 2 { // also when it has been tried again
			soon()
			rules("a", "dport 1 accept")
			rules("b", "dport 2 accept")
			rules("c", "")
			if !strings.Contains(m.rules, "10.244.1.4 : goto ingress-pods/default/c") {
				t.Fatal("the pod of the policy that came last is open")
			}
			if err := k.Err(); err == nil || !strings.Contains(err.Error(), "default/c: cannot allocate memory") || len(c.events) != 1 {
				t.Errorf("it says %v, after %d events", err, len(c.events))
			}
			<-time.After(reconsiderEvery)
		}
		tries := m.tried()
		<-time.After(reconsiderEvery)
		if m.tried() > tries+1 {
			t.Errorf("it takes %d tries in a minute to see that there is no room yet", m.tried()-tries)
		}

		end()
		synctest.Wait()
		next := New(k.Config)
		next.kernel, next.forget = &table[netpolicy.Rules]{loader: m}, m.forget
		k = next
		keep(t, k)
		soon()
		soon()
		rules("a", "dport 1 accept") // the next agent knows which came last
		rules("c", "")

		room(1)
		c.remove(newPod("c", "c", "here", ""))
		soon()
		rules("a", "")
		rules("b", "")
		room(0)
		<-time.After(reconsiderEvery + time.Second)
		rules("a", "dport 1 accept")
		if err := k.Err(); err != nil {
			t.Errorf("with room for all it says %v", err)
		}
	})
}

func TestEventWaitsForTheAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, m, begun := newCluster(inbound("a", 666), newPod("a", "a", "here", "10.244.1.2")), &picky{}, time.Now()
		c.away = func() bool { return time.Since(begun) < time.Minute }
		k, _ := newTestKeeper(t, c, &m.machine)
		k.kernel = &table[netpolicy.Rules]{loader: m}
		go k.keep(t.Context())
		<-time.After(2 * time.Hour)
		if synctest.Wait(); len(c.events) != 1 {
			t.Errorf("the events are %+v", c.events)
		}
	})
}
