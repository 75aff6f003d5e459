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
// the agent hangs too, so the next begins beside one that hangs already, and on the third a firewall keeps a probe from one that is well.
func TestWhatHangsComesBack(t *testing.T) {
	l := threeServersBeside(t)
	defer l.sparesContainers(t)()
	holder := l.holder(t, others("")...)
	adopter, walled := others(holder)[0], others(holder)[1]
	l.on(t, walled, "nft", "table ip wall { chain input { type filter hook input priority 0; tcp dport 10248 drop; }; }")
	unwall := sync.OnceFunc(func() { l.on(t, walled, "nft", "delete table ip wall") })
	defer unwall()
	kubelet := l.pids(t, walled)["kubelet"]

	adopted, frozen := l.pids(t, adopter), l.pids(t, holder)
	defer l.run(t, "fault", "heal", "--all") // if the test fails
	l.fault(t, "pause", adopter+"/agent")
	l.fault(t, "pause", adopter+"/coredns")
	for _, pid := range frozen {
		l.on(t, holder, "kill", "-STOP", strconv.Itoa(pid))
		defer l.tryOn(t, holder, "kill", "-CONT", strconv.Itoa(pid))
	}
	allBackBut := func(spared ...string) error {
		now := l.pids(t, holder)
		for name, pid := range frozen {
			if hangs := now[name] == pid; hangs != slices.Contains(spared, name) {
				return fmt.Errorf("%s of %s hangs on: %t, while %q are to", name, holder, hangs, spared)
			}
		}
		return nil
	}
	patiently(t, time.Minute, func() error { return allBackBut("etcd", "kube-apiserver") })
	patiently(t, 90*time.Second, func() error { return allBackBut() })
	patiently(t, 45*time.Second, func() error {
		if now := l.pids(t, adopter); now["coredns"] == adopted["coredns"] || now["etcd"] != adopted["etcd"] {
			return fmt.Errorf("the next agent of %s is to replace CoreDNS, and to adopt etcd: it has %v after %v", adopter, now, adopted)
		}
		return nil
	})
	unwall()
	l.awaitReady(t)
	l.holder(t, others("")...)
	l.awaitWell(t, 3)
	l.kubectl(t, "wait", "nodes", "--all", "--for=condition=Ready", "--timeout=60s")
	if l.pids(t, walled)["kubelet"] != kubelet {
		t.Error("a kubelet behind a firewall was started anew")
	}
}
