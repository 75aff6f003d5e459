//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// friendsOnly lets pods with the label friend=yes reach those of the application, which may ask for
// names and nothing else.
const friendsOnly = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: friends-only}
spec:
  podSelector: {matchLabels: {app: hello}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from: [{podSelector: {matchLabels: {friend: "yes"}}}]
    ports: [{port: 8080}]
  egress:
  - to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]
    ports: [{port: 53, protocol: UDP}]
`

// excessive would let everybody in at port 8080, and has more selectors than a node takes.
func excessive() string {
	return `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: odd}
spec:
  podSelector: {matchLabels: {friend: "no"}}
  ingress: [{ports: [{port: 8080}]}, {from: [` + strings.Repeat("{podSelector: {}}, ", 1001) + `]}]
`
}

// TestNetworkPolicies: who may speak with whom is kept on every node, for pods that run and for
// those that come, whatever becomes of the agent, of the rules and of the API.
func TestNetworkPolicies(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	pods := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].metadata.name}"))
	addresses := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].status.podIP}"))
	file := fileOf(t, friendsOnly)
	guest := func(name, friend string) {
		l.kubectl(t, "run", name, "--image=hello:1", "--labels=friend="+friend)
		t.Cleanup(func() { l.kubectl(t, "delete", "pod", name, "--grace-period=1") })
		l.kubectl(t, "wait", "--for=condition=Ready", "pod/"+name, "--timeout=30s")
	}
	guest("friend", "yes")
	guest("stranger", "no")
	// reached are the pods of the application that one can speak with. Who may not waits 5 s.
	reached := func(from string) string {
		answers := make([]string, len(pods))
		var all sync.WaitGroup
		for i, address := range addresses {
			all.Go(func() {
				if try(t, "-c", l.name, "kubectl", "exec", from, "--", "/hello", "get", "http://"+address+":8080").code == 0 {
					answers[i] = pods[i]
				}
			})
		}
		all.Wait()
		return strings.TrimSpace(strings.Join(answers, " "))
	}
	everybody := strings.Join(pods, " ")
	expect := func(when, from, want string) {
		t.Helper()
		eventually(t, 15*time.Second, func() error {
			if got := reached(from); got != want {
				return fmt.Errorf("%s, %s reaches %q, want %q", when, from, got, want)
			}
			return nil
		})
	}
	expect("without a policy", "stranger", everybody)

	l.kubectl(t, "apply", "-f", file)
	t.Cleanup(func() { l.kubectl(t, "delete", "-f", file, "--ignore-not-found") })
	expect("with the policy", "stranger", "")
	expect("with the policy", "friend", everybody)
	expect("with leave to ask for names only", pods[0], pods[0])
	if r := try(t, "-c", l.name, "kubectl", "exec", pods[0], "--", "/hello", "get", "http://nobody.default.svc.cluster.local."); !strings.Contains(r.out+r.talk, "no such host") {
		t.Errorf("it asks for a name, and gets %s%s", r.out, r.talk)
	}

	if rules := l.on(t, "cp1", "nft", "list", "chain", "inet", "kuorum-policy", "egress-node"); !strings.Contains(rules, "udp dport 8472") {
		t.Errorf("the agent has not told the rules of the overlay's port:\n%s", rules)
	}

	t.Run("a pod that comes", func(t *testing.T) {
		guest("late", "yes")
		if got := reached("late"); got != everybody {
			t.Errorf("a friend that came later reaches %q", got)
		}
	})
	t.Run("a pod waits without a link", func(t *testing.T) {
		l.waitsAtTheGate(t, l.kubectl(t, "get", "pod", "stranger", "-o", "jsonpath={.status.podIP}"))
	})
	t.Run("rules that somebody has removed", func(t *testing.T) {
		for node, how := range map[string]string{
			"cp1": "delete table inet kuorum-policy", "cp2": "flush chain inet kuorum-policy ingress", "cp3": "flush map inet kuorum-policy ingress-pods",
		} {
			l.on(t, node, "nft", how)
		}
		expect("after the rules had gone", "stranger", "")
	})
	t.Run("without an agent", func(t *testing.T) {
		frozen := l.fault(t, "pause", "cp2/agent")
		defer l.run(t, "fault", "heal", frozen.ID)
		if stranger, friend := reached("stranger"), reached("friend"); stranger != "" || friend != everybody {
			t.Errorf("while an agent is frozen, the stranger reaches %q, and the friend %q", stranger, friend)
		}
	})
	t.Run("a policy that is refused", func(t *testing.T) {
		node, address, _ := strings.Cut(l.kubectl(t, "get", "pod", "stranger", "-o", "jsonpath={.spec.nodeName} {.status.podIP}"), " ")
		reaches := func() bool {
			return try(t, "-c", l.name, "kubectl", "exec", "friend", "--", "/hello", "get", "http://"+address+":8080").code == 0
		}
		if !reaches() {
			t.Fatal("the pod that it is to select cannot be reached before")
		}
		odd := fileOf(t, excessive())
		l.kubectl(t, "apply", "-f", odd)
		defer l.kubectl(t, "delete", "-f", odd)
		eventually(t, 15*time.Second, func() error {
			if told := l.kubectl(t, "events", "--for=networkpolicy/odd"); !strings.Contains(told, "The kernel of "+node+" does not take this policy") {
				return fmt.Errorf("nobody is told: %s", told)
			}
			if causes := l.status(t).causes(); !slices.Contains(causes, "policies-not-kept "+node) {
				return fmt.Errorf("the status has %q", causes)
			}
			return nil
		})
		if reaches() {
			t.Error("the pod that it selects can be reached")
		}
		expect("with a policy that is refused", "friend", everybody)
	})
	l.kubectl(t, "delete", "-f", file)
	expect("when the policy has gone", "stranger", everybody)
}

// waitsAtTheGate: a new pod may send nothing, and the first thing that it does is to ask an address that lets everybody in. While the agent
// of its node stands still it has an address of its own, and no packet finds a way there.
func (l *lab) waitsAtTheGate(t *testing.T, open string) {
	frozen := l.fault(t, "pause", "cp2/agent")
	heal := sync.OnceFunc(func() { l.run(t, "fault", "heal", frozen.ID) })
	defer heal()
	policy := fileOf(t, `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: mute}, spec: {podSelector: {matchLabels: {run: mute}}, policyTypes: [Egress]}}`)
	l.kubectl(t, "apply", "-f", policy)
	defer l.kubectl(t, "delete", "-f", policy)
	l.kubectl(t, "run", "mute", "--image=hello:1", "--restart=Never", `--overrides={"spec":{"nodeName":"cp2"}}`, "--command", "--", "/hello", "get", "http://"+open+":8080")
	defer l.kubectl(t, "delete", "pod", "mute", "--grace-period=1")
	eventually(t, 30*time.Second, func() error {
		r := l.tryOn(t, "cp2", "sh", "-ec", `cd /run/kuorum/pods; address=$(grep -l '"mute"' *); ip route show $address/32`)
		if r.code != 0 {
			return errors.New("the pod has not come to the gate: " + r.talk)
		}
		if r.out != "" {
			t.Errorf("before its policies there is the route %s", r.out)
		}
		return nil
	})
	heal()
	eventually(t, time.Minute, func() error {
		if r := try(t, "-c", l.name, "kubectl", "logs", "mute"); !strings.Contains(r.out, "context deadline exceeded") {
			return fmt.Errorf("its first connection ends with: %s%s", r.out, r.talk)
		}
		return nil
	})
}

// restoresPoliciesWithoutTheAPI: a new agent on w1, which has pods, makes the very rules of the last one when a firewall has been reloaded.
func (l *lab) restoresPoliciesWithoutTheAPI(t *testing.T) {
	rules := func() []string { // the kernel lists chains in the order in which they came
		return slices.Sorted(strings.Lines(l.tryOn(t, "w1", "nft", "list", "table", "inet", "kuorum-policy").out))
	}
	l.kubectl(t, "apply", "-f", fileOf(t, strings.Replace(friendsOnly, "{app: hello}", "{job-name: again}", 1)))
	patiently(t, 30*time.Second, func() error {
		if r := l.tryOn(t, "w1", "grep", "-q", "friends-only", "/run/kuorum/pods.json"); r.code != 0 {
			return errors.New("the agent has not saved the policy: " + r.talk)
		}
		return nil
	})
	before := rules()
	cut := l.fault(t, "cut", "w1")
	defer l.run(t, "fault", "heal", cut.ID)
	l.run(t, "fault", "kill", "w1/agent")
	l.on(t, "w1", "nft", "flush", "ruleset")
	patiently(t, 20*time.Second, func() error {
		if diff := cmp.Diff(before, rules()); diff != "" || len(before) == 0 {
			return fmt.Errorf("of %d lines of rules (-before +now):\n%s", len(before), diff)
		}
		return nil
	})
}
