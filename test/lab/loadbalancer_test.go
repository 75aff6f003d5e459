//go:build lab

package lab_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestLoadBalancerServices: a Service gets an address of cluster.yaml, at which a machine that is no node of
// Kubernetes reaches it, whichever node is lost, the only server too.
func TestLoadBalancerServices(t *testing.T) {
	afterShared(t)
	text := "apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: pool}\n" +
		"spec: {servers: 1, etcdNodes: 1, workers: 2, network: {loadBalancers: {addresses: [198.18.0.200-198.18.0.201]}}}\n"
	file := fileOf(t, text)
	l := ownLab(t, "pool", "-f", file)
	l.awaitReady(t)
	deployHello(t, l)
	for _, name := range []string{"web", "mail", "third"} {
		l.kubectl(t, "expose", "deployment", "hello", "--name="+name, "--type=LoadBalancer", "--port=80", "--target-port=8080")
		if name == "third" {
			break
		}
		eventually(t, 5*time.Second, func() error {
			if l.addressOfService(t, name) == "" {
				return fmt.Errorf("%s has no address", name)
			}
			return nil
		})
	}
	eventually(t, 5*time.Second, func() error {
		if said := l.kubectl(t, "describe", "service", "third"); !strings.Contains(said, "all 2 addresses") {
			return fmt.Errorf("with a full pool the Service says\n%s", said)
		}
		return nil
	})
	l.kubectl(t, "delete", "service", "mail")
	eventually(t, 5*time.Second, func() error {
		if got := l.addressOfService(t, "third"); got != "198.18.0.201" {
			return fmt.Errorf("who has waited has %q", got)
		}
		return nil
	})

	l.servesLocally(t, "third")
	web := l.addressOfService(t, "web")
	answers := func(limit time.Duration, when string) {
		t.Helper()
		start := time.Now()
		eventually(t, limit, func() error {
			r := try(t, "-c", l.name, "lab", "console", "e1", "--", "curl", "-sS", "--max-time", "0.3", "http://"+web)
			if !strings.HasPrefix(r.out, "hello from pod") {
				return fmt.Errorf("%s, %s says %q: %s", when, web, r.out, r.talk)
			}
			return nil
		})
		t.Logf("%s: the Service answers after %v", when, time.Since(start).Round(time.Millisecond))
	}
	answers(10*time.Second, "at first")
	nodes := []string{"cp1", "w1", "w2"}
	for range nodes {
		holder := l.holderOf(t, web, nodes)
		l.run(t, "lab", "stop", "--power", holder)
		// For a while one connection in three is led to the pod that has died with it.
		answers(6*time.Second, "without "+holder)
		l.run(t, "lab", "start", holder)
		l.awaitReady(t)
		l.allAnswer(t) // or the next cut may leave one of three
	}
	func() {
		holder := l.holderOf(t, web, nodes)
		l.on(t, holder, "pkill", "-STOP", "-f", "kuorum agent")
		defer l.on(t, holder, "pkill", "-CONT", "-f", "kuorum agent")
		answers(5*time.Second, "without an agent")
	}()
	l.cutHolderFromAPI(t, web)
	l.removeHolder(t, web)
	answers(10*time.Second, "without a worker that was removed")
}

// servesLocally gives a Service of hello the policy Local, and one pod only, which is not where the addresses are.
func (l *lab) servesLocally(t *testing.T, service string) {
	t.Helper()
	address := l.addressOfService(t, service)
	holder := l.holderOf(t, address, []string{"cp1", "w1", "w2"})
	pod := l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName!="+holder, "-o", "jsonpath={.items[0].metadata.name}")
	l.kubectl(t, "label", "pod", pod, "chosen=yes")
	health := l.kubectl(t, "patch", "service", service, "--patch", `{"spec": {"externalTrafficPolicy": "Local", "selector": {"chosen": "yes"}}}`,
		"-o", "jsonpath={.spec.healthCheckNodePort}")
	at := l.kubectl(t, "get", "node", holder, "-o", `jsonpath={.status.addresses[?(@.type=="InternalIP")].address}`)
	eventually(t, 15*time.Second, func() error {
		if r := l.tryOn(t, "e1", "curl", "-sS", "--max-time", "0.3", at+":"+health); !strings.Contains(r.out, `"localEndpoints": 0`) {
			return fmt.Errorf("kube-proxy of %s may still lead to pods elsewhere: %s%s", holder, r.out, r.talk)
		}
		r := l.tryOn(t, "e1", "curl", "-sS", "--max-time", "0.3", "http://"+address)
		if !strings.Contains(r.out, pod) {
			return fmt.Errorf("%s is at %s, and says %q: %s", address, holder, r.out, r.talk)
		}
		return nil
	})
}

// workerWith sees to it that a worker has an address, and names that.
func (l *lab) workerWith(t *testing.T, address string) string {
	t.Helper()
	nodes := []string{"cp1", "w1", "w2"}
	if l.holderOf(t, address, nodes) == "cp1" {
		l.run(t, "lab", "stop", "--power", "cp1")
		l.holderOf(t, address, nodes[1:])
		l.run(t, "lab", "start", "cp1")
		l.awaitReady(t)
	}
	return l.holderOf(t, address, nodes)
}

// cutHolderFromAPI has a worker that holds an address hear nothing of pods any more. It must give that up, well as it is otherwise.
func (l *lab) cutHolderFromAPI(t *testing.T, address string) {
	t.Helper()
	holder := l.workerWith(t, address)
	l.run(t, "fault", "cut", holder+"|cp1", "--port", "6444")
	start := time.Now()
	eventually(t, 40*time.Second, func() error {
		if strings.Contains(l.on(t, holder, "ip", "-o", "address"), " "+address+"/") {
			return fmt.Errorf("%s alone has lost the API, and still has %s", holder, address)
		}
		return nil
	})
	t.Logf("without the API %s has given the address up after %v", holder, time.Since(start).Round(time.Millisecond))
	l.run(t, "fault", "heal", "--all")
	l.awaitReady(t)
}

// removeHolder removes a worker that has an address, which it must have given up by the time that is done.
func (l *lab) removeHolder(t *testing.T, address string) {
	t.Helper()
	holder := l.workerWith(t, address)
	l.run(t, "node", "remove", holder)
	if has := l.on(t, holder, "ip", "-o", "address"); strings.Contains(has, " "+address+"/") {
		t.Errorf("%s was removed, and still has\n%s", holder, has)
	}
	l.kubectl(t, "delete", "pods", "--field-selector=spec.nodeName="+holder, "--force", "--grace-period=0") // Kubernetes takes a minute for that
}

// allAnswer waits until the pods of hello answer at the addresses that the API has.
func (l *lab) allAnswer(t *testing.T) {
	t.Helper()
	eventually(t, time.Minute, func() error {
		pods := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].status.podIP}"))
		if len(pods) != 3 {
			return fmt.Errorf("pods are at %v", pods)
		}
		for _, pod := range pods {
			if r := try(t, "-c", l.name, "lab", "console", "cp1", "--", "curl", "-sS", "--max-time", "0.3", pod+":8080"); !strings.HasPrefix(r.out, "hello from pod") {
				return fmt.Errorf("%s says %q: %s", pod, r.out, r.talk)
			}
		}
		return nil
	})
}

func (l *lab) addressOfService(t *testing.T, name string) string {
	t.Helper()
	return l.kubectl(t, "get", "service", name, "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}")
}

// holderOf waits until one of the nodes alone has an address.
func (l *lab) holderOf(t *testing.T, address string, nodes []string) (holder string) {
	t.Helper()
	eventually(t, 10*time.Second, func() error {
		have := slices.DeleteFunc(slices.Clone(nodes), func(name string) bool {
			return !strings.Contains(l.on(t, name, "ip", "-o", "address"), " "+address+"/")
		})
		if len(have) != 1 {
			return fmt.Errorf("%s is at %v", address, have)
		}
		holder = have[0]
		return nil
	})
	return holder
}
