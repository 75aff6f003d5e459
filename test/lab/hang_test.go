//go:build lab

package lab_test

import (
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"
)

// TestWhatHangsComesBack: nobody thaws the components of the server that has the virtual IP. On another
// an agent begins beside one that hangs already, and on the third a firewall keeps a probe from one that is well.
func TestWhatHangsComesBack(t *testing.T) {
	l := threeServersBeside(t)
	defer l.sparesContainers(t)()
	holder := l.holder(t, others("")...)
	adopter, walled := others(holder)[0], others(holder)[1]
	l.on(t, walled, "nft", "table ip wall { chain input { type filter hook input priority 0; tcp dport 10248 drop; }; }")
	unwall := sync.OnceFunc(func() { l.on(t, walled, "nft", "delete table ip wall") })
	defer unwall()
	kubelet := l.pids(t, walled)["kubelet"]

	type process struct{ node, name string }
	frozen := map[process]int{{adopter, "coredns"}: l.pids(t, adopter)["coredns"]}
	for name, pid := range l.pids(t, holder) {
		frozen[process{holder, name}] = pid
	}
	for p, pid := range frozen {
		l.on(t, p.node, "kill", "-STOP", strconv.Itoa(pid))
		defer l.tryOn(t, p.node, "kill", "-CONT", strconv.Itoa(pid)) // if the test fails
	}
	l.run(t, "fault", "kill", adopter+"/agent")
	allBackBut := func(spared ...string) error {
		now := map[string]map[string]int{holder: l.pids(t, holder), adopter: l.pids(t, adopter)}
		for p, pid := range frozen {
			if hangs := now[p.node][p.name] == pid; hangs != slices.Contains(spared, p.name) {
				return fmt.Errorf("%s of %s hangs on: %t, while %q are to", p.name, p.node, hangs, spared)
			}
		}
		return nil
	}
	patiently(t, time.Minute, func() error { return allBackBut("etcd", "kube-apiserver") })
	patiently(t, 90*time.Second, func() error { return allBackBut() })
	unwall()
	l.awaitReady(t)
	l.holder(t, others("")...)
	l.awaitWell(t, 3)
	l.kubectl(t, "wait", "nodes", "--all", "--for=condition=Ready", "--timeout=60s")
	if l.pids(t, walled)["kubelet"] != kubelet {
		t.Error("a kubelet behind a firewall was started anew")
	}
}
