//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"kuorum/internal/pause"
)

// TestOwnZones: names of the cluster's own are known to pods on every node, and a mistake in them
// is told and changes nothing.
func TestOwnZones(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	pods := strings.Fields(l.kubectl(t, "get", "pods", "-l", "app=hello", "-o", "jsonpath={.items[*].metadata.name}"))
	service := l.kubectl(t, "get", "service", "hello", "-o", "jsonpath={.spec.clusterIP}")
	known := func(when, name string) {
		t.Helper()
		for _, pod := range pods {
			eventually(t, 30*time.Second, func() error {
				r := try(t, "-c", l.name, "kubectl", "exec", pod, "--", "/hello", "get", "http://"+name)
				if !strings.HasPrefix(r.out, "hello from pod") {
					return fmt.Errorf("%s, %s asks %s and gets %s%s", when, pod, name, r.out, r.talk)
				}
				return nil
			})
		}
	}
	l.kubectl(t, "-n", "kube-system", "create", "configmap", "coredns-custom",
		"--from-literal=shop.server=shop.test {\n  hosts {\n    "+service+" www.shop.test\n  }\n}\n",
		"--from-literal=old.override=rewrite name old.test hello.default.svc.cluster.local\n")
	t.Cleanup(func() {
		l.kubectl(t, "-n", "kube-system", "delete", "configmap", "coredns-custom", "--ignore-not-found")
	})
	known("at first", "www.shop.test")
	known("at first", "old.test")

	l.kubectl(t, "-n", "kube-system", "patch", "configmap", "coredns-custom", "--type=merge", "-p", `{"data":{"shop.server":"shop.test {\n  what\n}\n"}}`)
	refused := func() bool { return strings.Contains(fmt.Sprint(l.status(t).Findings), "dns-zones-refused") }
	eventually(t, 30*time.Second, func() error {
		if !refused() {
			return fmt.Errorf("nobody tells of the mistake: %+v", l.status(t).Findings)
		}
		return nil
	})
	l.on(t, "cp1", "pkill", "-x", "coredns") // the next one reads its files anew
	known("beside a mistake", "www.shop.test")

	l.kubectl(t, "-n", "kube-system", "delete", "configmap", "coredns-custom")
	eventually(t, 30*time.Second, func() error {
		if refused() {
			return fmt.Errorf("it is still told of: %+v", l.status(t).Findings)
		}
		return nil
	})
}

// TestOtherNameservers: pods find names of elsewhere as their machine does, also when that has come to another network,
// and when the machine has the cluster's DNS among its own servers. Of the others the first refuses, and the last knows none of the office's names.
func TestOtherNameservers(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	pod := l.kubectl(t, "get", "pods", "-l", "app=hello", "--field-selector=spec.nodeName=cp1", "-o", "jsonpath={.items[0].metadata.name}")
	service := l.kubectl(t, "get", "service", "hello", "-o", "jsonpath={.spec.clusterIP}")
	t.Cleanup(func() {
		l.on(t, "cp1", "sh", "-c", "kill $(cat /run/office/pid); cat /run/office/before >/etc/resolv.conf; rm -r /run/office")
	})
	l.on(t, "cp1", "sh", "-ec", `
		mkdir /run/office
		cd /run/office
		cp /etc/resolv.conf before
		printf 'office.test {\n bind 127.0.0.9\n hosts {\n %s www.office.test\n }\n}\n' "$0" >Corefile
		for n in $(seq 12); do sed -i "s/ www/ $n.office.test www/" Corefile; done
		printf '. {\n bind 127.0.0.10\n template ANY ANY {\n rcode NXDOMAIN\n }\n}\n' >>Corefile
		printf 'refuses.others {\n bind 127.0.0.8\n}\n' >>Corefile
		setsid /run/kuorum/bundle/bin/coredns -conf Corefile >log 2>&1 &
		echo $! >pid
		printf 'nameserver 169.254.20.10\nnameserver 127.0.0.8\nnameserver 127.0.0.9\nnameserver 127.0.0.10\n' >/etc/resolv.conf`, service)
	eventually(t, time.Minute, func() error {
		r := try(t, "-c", l.name, "kubectl", "exec", pod, "--", "/hello", "get", "http://www.office.test")
		if !strings.HasPrefix(r.out, "hello from pod") {
			return fmt.Errorf("%s gets %s%s", pod, r.out, r.talk)
		}
		return nil
	})
	names := l.podNetwork(t, "cp1").resolver()
	for n := range 12 { // none is in a cache yet
		if _, err := names.LookupIP(t.Context(), "ip4", fmt.Sprintf("%d.office.test.", n+1)); err != nil {
			t.Errorf("the second server knows it: %v", err)
		}
	}
}

// TestServicesOutliveAnotherNode: no lookup of a pod fails while the server that leads etcd loses its power and is missed. Its connections with a Service
// get past the pod that was there, and an application is deployed without it.
func TestServicesOutliveAnotherNode(t *testing.T) {
	l := threeServers(t)
	deployHello(t, l)
	lost := l.awaitEtcd(t, "healthy").Leader
	pod := l.podNetwork(t, others(lost)[0])
	service := l.kubectl(t, "get", "service", "hello", "-o", "jsonpath={.spec.clusterIP}:80")
	look := func() error { return pod.lookUp(t.Context(), "hello.default.svc.cluster.local.") }
	eventually(t, left, look)
	eventually(t, left, func() error {
		if rules := l.on(t, others(lost)[0], "nft", "list", "table", "ip", "kube-proxy"); !regexp.MustCompile(`random mod 3 map .* 8080 }`).MatchString(rules) {
			return fmt.Errorf("kube-proxy does not lead to the three pods yet:\n%s", rules)
		}
		return nil
	})
	t.Cleanup(func() {
		l.run(t, "lab", "start", lost)
		l.awaitReady(t)
	})
	l.run(t, "fault", "kill", lost)
	var connecting sync.WaitGroup
	defer connecting.Wait()
	connecting.Go(func() { pod.connectPastTheDead(t, service) })
	beat := time.NewTicker(10 * time.Millisecond)
	defer beat.Stop()
	for range 500 { // longer than an election
		if err := look(); err != nil {
			t.Fatal(err)
		}
		<-beat.C
	}
	connecting.Wait()
	l.deployWithout(t, lost)
}

// deployWithout is the README's tour while a server is off.
func (l *lab) deployWithout(t *testing.T, lost string) {
	t.Helper()
	if r := try(t, "-c", l.name, "image", "import", helloArchive(t, "again:1")); r.code != 3 || !strings.Contains(r.talk, "not imported on "+lost) {
		t.Fatalf("the import ends with %d: %s", r.code, r.talk)
	}
	l.kubectl(t, "cordon", lost) // the scheduler would take it for Ready for most of a minute
	defer l.kubectl(t, "uncordon", lost)
	l.kubectl(t, "create", "deployment", "again", "--image=again:1")
	defer l.kubectl(t, "delete", "deployment", "again", "--cascade=foreground", "--timeout=60s")
	l.kubectl(t, "scale", "deployment", "again", "--replicas=2")
	l.kubectl(t, "expose", "deployment", "again", "--port=80", "--target-port=8080")
	defer l.kubectl(t, "delete", "service", "again")
	l.kubectl(t, "rollout", "status", "deployment/again", "--timeout=90s")
	patiently(t, 30*time.Second, func() error {
		if r := try(t, "-c", l.name, "kubectl", "exec", "deployment/again", "--", "/hello", "get", "http://again"); r.code != 0 {
			return fmt.Errorf("it is not reached by its name: %s", r.talk)
		}
		return nil
	})
}

// lookUp fails before a resolver would ask again.
func (n podNetwork) lookUp(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, 4*time.Second)
	defer cancel()
	_, err := n.resolver().LookupIP(ctx, "ip4", name)
	return err
}

// keepsLookingUp fails the test if the pod does not find that name at any time until stop is called.
func (n podNetwork) keepsLookingUp(t *testing.T, name string) (stop func()) {
	t.Helper()
	eventually(t, left, func() error { return n.lookUp(t.Context(), name) })
	ctx, cancel := context.WithCancel(t.Context())
	var looking sync.WaitGroup
	looking.Go(func() {
		for pause.For(ctx, 20*time.Millisecond) {
			if err := n.lookUp(t.Context(), name); err != nil {
				t.Error(err)
				return
			}
		}
	})
	return func() {
		cancel()
		looking.Wait()
	}
}
