//go:build lab

package lab_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// certificate is what `kuorum certs list -o json` says of one.
type certificate struct{ Node, File, By, Key, Renew string }

func (l *lab) certificates(t *testing.T) []certificate {
	t.Helper()
	var list struct{ Items []certificate }
	eventually(t, 15*time.Second, func() error { // exit code 3: one answers late
		r := try(t, "-c", l.name, "certs", "list", "-o", "json")
		if r.code != 0 {
			return fmt.Errorf("exit code %d: %s", r.code, r.talk)
		}
		list.Items = nil
		return json.Unmarshal([]byte(r.out), &list)
	})
	return list.Items
}

// signers are the keys by which the nodes' own certificates were signed.
func (l *lab) signers(t *testing.T) []string {
	t.Helper()
	keys := map[string]bool{}
	for _, c := range l.certificates(t) {
		if c.Renew != "" {
			keys[c.Key] = true
		}
	}
	return slices.Sorted(maps.Keys(keys))
}

// authorities are the keys that each node trusts as its cluster's authority.
func (l *lab) authorities(t *testing.T) map[string][]string {
	t.Helper()
	return l.trusted(t, "pki/ca.crt")
}

// trusted are the keys that each node has in an authority's file.
func (l *lab) trusted(t *testing.T, file string) map[string][]string {
	t.Helper()
	trusted := map[string][]string{}
	for _, c := range l.certificates(t) {
		if c.File == file {
			trusted[c.Node] = append(trusted[c.Node], c.Key)
		}
	}
	return trusted
}

// TestRotateAuthorities replaces all authorities of a lab under writes: none is
// lost, no pod is restarted, nothing of the old ones counts in the end. It stops
// in between, and is killed once: each run goes on where the last one was.
func TestRotateAuthorities(t *testing.T) {
	afterShared(t)
	l := ownLab(t, "rotate", "--servers", "3", "--workers", "1", "--no-switch")
	l.kubectl(t, "create", "deployment", "calm", "--image=registry.k8s.io/pause:3.10.2", "--replicas=3")
	l.kubectl(t, "rollout", "status", "deployment/calm", "--timeout=60s")
	pods := l.pods(t)
	before := l.signers(t)
	oldConfig := l.keep(t, "admin.conf")
	oldToken := l.token(t, "worker")
	podToken := strings.TrimSpace(l.kubectl(t, "create", "token", "default"))

	if r := try(t, "-c", l.name, "certs", "rotate-ca", "--dry-run"); r.code != 0 || !strings.Contains(r.out+r.talk, "make new authorities on cp1") {
		t.Errorf("the steps: exit code %d\n%s%s", r.code, r.out, r.talk)
	}
	_, end := l.underWrites(t, "trust") // clients know the old authorities only
	l.rotateInterrupted(t)
	l.run(t, "certs", "rotate-ca", "--pod-wait", "0", "--until", "trust") // at once: the node with the last order restarts only now
	end()
	if now := l.signers(t); !slices.Equal(now, before) {
		t.Errorf("after trust %q sign, before that %q", now, before)
	}
	for node, keys := range l.authorities(t) {
		if len(keys) != 2 {
			t.Errorf("after trust %s trusts %q", node, keys)
		}
	}

	_, end = l.underWrites(t, "sign") // clients know both, and show what the old ones have signed
	l.rotate(t, "--until", "sign")
	end()
	signed := l.signers(t)
	for _, key := range signed {
		if slices.Contains(before, key) {
			t.Errorf("after sign the old authority %s still signs", key)
		}
	}
	if r := try(t, "-c", l.name, "kubectl", "--kubeconfig", oldConfig, "get", "nodes"); r.code == 0 {
		t.Error("clients that know the old authority only trust API servers of the new one")
	}

	_, end = l.underWrites(t, "forget")
	l.rotate(t)
	end()
	l.awaitReady(t)
	for _, what := range []string{"scheduler", "controller-manager"} {
		if past := l.run(t, "leader", "--history", what); !strings.Contains(past, "replaces it") {
			t.Errorf("no %s has handed over before it was replaced:\n%s", what, past)
		}
	}
	if now := l.signers(t); !slices.Equal(now, signed) {
		t.Errorf("after forget %q sign, want %q", now, signed)
	}
	for node, keys := range l.authorities(t) {
		if len(keys) != 1 || !slices.Contains(signed, keys[0]) {
			t.Errorf("after forget %s trusts %q", node, keys)
		}
	}
	if after := l.pods(t); after != pods {
		t.Errorf("pods were\n%s\nand are\n%s", pods, after)
	}
	l.oldIsOver(t, oldConfig, oldToken)
	if log := l.run(t, "logs", "w1", "endpoint"); !strings.Contains(log, "its clients were sent elsewhere") {
		t.Errorf("the worker has not heard that API servers are replaced:\n%s", log)
	}
	lulls := l.lulls(t, "w1")
	l.onceWell(t, "leader", "move", "etcd")
	if l.lulls(t, "w1") == lulls {
		t.Error("etcd has handed over in no lull of the worker")
	}
	l.podTokensEnd(t, podToken)
	l.run(t, "lab", "add")
	l.run(t, "lab", "add", "--role", "worker", "w9")
	l.awaitReady(t)
	l.awaitWell(t, 4)
}

// rotate replaces the authorities, once nothing speaks against it: what went before may have a node
// restart programs still.
func (l *lab) rotate(t *testing.T, args ...string) {
	t.Helper()
	command := append([]string{"certs", "rotate-ca", "--pod-wait", "0"}, args...)
	l.onceWell(t, append(command, "--dry-run")...)
	l.run(t, command...)
}

// rotateWithEtcdNodes replaces all authorities where etcd has machines of its
// own, under writes: etcd nodes go through all phases, their etcd starts anew for
// another bundle only, and two servers do.
func (l *lab) rotateWithEtcdNodes(t *testing.T) {
	l.awaitReady(t)
	l.kubectl(t, "create", "deployment", "calm", "--image=registry.k8s.io/pause:3.10.2", "--replicas=3")
	l.kubectl(t, "rollout", "status", "deployment/calm", "--timeout=60s")
	pods := l.pods(t)
	before := l.signers(t)
	oldConfig := l.keep(t, "admin.conf")
	oldToken := l.token(t, "worker")
	members := []string{"e1", "e2", "e3"}
	for _, phase := range []struct {
		name           string
		bundle         int // authorities that a node trusts then
		etcdStartsAnew bool
	}{{"trust", 2, true}, {"sign", 2, false}, {"forget", 1, true}} {
		was := map[string]int{}
		for _, name := range members {
			was[name] = l.pids(t, name)["etcd"]
		}
		_, end := l.underWrites(t, phase.name)
		l.rotate(t, "--until", phase.name) // an API server may have yet to restart for the etcd nodes that came and went
		end()
		for _, file := range []string{"pki/etcd/ca.crt", "pki/agent-ca.crt"} {
			trusted := l.trusted(t, file)
			if len(trusted) != 5 {
				t.Errorf("after %s %d nodes have %s", phase.name, len(trusted), file)
			}
			for node, keys := range trusted {
				if len(keys) != phase.bundle {
					t.Errorf("after %s %s trusts %q in %s", phase.name, node, keys, file)
				}
			}
		}
		if nodes := l.authorities(t); len(nodes) != 2 {
			t.Errorf("after %s the cluster's authority is on %v", phase.name, nodes)
		}
		for _, name := range members {
			if now := l.pids(t, name)["etcd"]; now == 0 || (now != was[name]) != phase.etcdStartsAnew {
				t.Errorf("in %s the etcd of %s was %d and is %d", phase.name, name, was[name], now)
			}
		}
		l.awaitVoters(t, members...)
		l.awaitWell(t, 3)
	}
	for _, key := range l.signers(t) {
		if slices.Contains(before, key) {
			t.Errorf("the old authority %s still signs", key)
		}
	}
	if after := l.pods(t); after != pods {
		t.Errorf("pods were\n%s\nand are\n%s", pods, after)
	}
	l.oldIsOver(t, oldConfig, oldToken)
	l.run(t, "lab", "remove", "e3")
	l.run(t, "lab", "add", "--role", "etcd") // takes the free name
	l.awaitVoters(t, members...)
	l.run(t, "lab", "add")
	l.awaitReady(t)
	l.awaitWell(t, 3)
}

// pods are the deployment's, with what a restart would change.
func (l *lab) pods(t *testing.T) string {
	t.Helper()
	return l.kubectl(t, "get", "pods", "-l", "app=calm", "--sort-by=.metadata.name", "-o",
		"jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[*].restartCount} {.status.containerStatuses[*].containerID}\n{end}")
}

// keep copies one of the lab's own files, as a person does.
func (l *lab) keep(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(tests.dir, "labs", l.name, name))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// rotateInterrupted kills the command as soon as a node trusts two authorities.
func (l *lab) rotateInterrupted(t *testing.T) {
	t.Helper()
	var talk bytes.Buffer
	cmd := tests.command("-c", l.name, "certs", "rotate-ca")
	cmd.Stderr = &talk
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	eventually(t, time.Minute, func() error {
		for _, keys := range l.authoritiesOnDisk(t) {
			if keys > 1 {
				return nil
			}
		}
		return fmt.Errorf("no node trusts two authorities\n%s", talk.String())
	})
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil {
		t.Error("it was over already")
	}
}

// authoritiesOnDisk counts those in each machine's ca.crt.
func (l *lab) authoritiesOnDisk(t *testing.T) map[string]int {
	t.Helper()
	counts := map[string]int{}
	for _, name := range []string{"cp1", "cp2", "cp3", "w1"} {
		data, err := os.ReadFile(l.disk(name, "etc/kuorum/pki/ca.crt"))
		if err != nil {
			t.Fatal(err)
		}
		counts[name] = bytes.Count(data, []byte("BEGIN CERTIFICATE"))
	}
	return counts
}

// oldIsOver: neither the old kubeconfig nor its certificate alone, nor an old
// token counts any more.
func (l *lab) oldIsOver(t *testing.T, config string, token joinToken) {
	t.Helper()
	if r := try(t, "-c", l.name, "kubectl", "--kubeconfig", config, "get", "nodes"); r.code == 0 {
		t.Error("the old admin.conf still works")
	}
	r := try(t, "-c", l.name, "kubectl", "--kubeconfig", config, "--insecure-skip-tls-verify", "get", "nodes")
	if r.code == 0 || !strings.Contains(strings.ToLower(r.talk), "unauthorized") && !strings.Contains(r.talk, "logged in") {
		t.Errorf("the certificate of the old admin.conf: exit code %d, %s", r.code, r.talk)
	}
	if out := l.run(t, "token", "list"); strings.Contains(out, token.ID) {
		t.Errorf("a token with the old pin is still there:\n%s", out)
	}
	for _, c := range l.certificates(t) {
		if strings.HasPrefix(c.File, "next/") {
			t.Errorf("%s still has %s", c.Node, c.File)
		}
	}
	l.kubectl(t, "get", "--raw", "/readyz")
	l.run(t, "etcdctl", "endpoint", "health")
	if root := l.kubectl(t, "get", "configmap", "kube-root-ca.crt", "-o", `jsonpath={.data.ca\.crt}`); strings.Count(root, "BEGIN CERTIFICATE") != 1 {
		t.Errorf("pods are given\n%s", root)
	}
	eventually(t, 90*time.Second, func() error {
		r := try(t, "-c", l.name, "kubectl", "-n", "kube-system", "get", "configmap", "extension-apiserver-authentication", "-o", "jsonpath={.data}")
		if n := strings.Count(r.out, "BEGIN CERTIFICATE"); n != 2 { // one of clients, one of the front proxy
			return fmt.Errorf("aggregated API servers trust %d authorities\n%s", n, r.talk)
		}
		return nil
	})
}

// podTokensEnd sees that a token that the old key has signed counts at each server, and no
// more at one where the old key's time is over: its API server starts anew without it.
func (l *lab) podTokensEnd(t *testing.T, token string) {
	t.Helper()
	ask := func(server string) result {
		return l.tryOn(t, "cp1", "kuorum", "kubectl", "--kubeconfig=/dev/null", "--server=https://"+server+":6444",
			"--certificate-authority=/etc/kuorum/pki/ca.crt", "--token="+token, "get", "--raw", "/version")
	}
	for _, server := range []string{"198.18.0.11", "198.18.0.12", "198.18.0.13"} {
		if r := ask(server); r.code != 0 {
			t.Errorf("%s refuses a pod's token of the old key: %s", server, r.talk)
		}
	}
	file := l.disk("cp1", "etc/kuorum/pki/sa.pub")
	keys, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	ended := regexp.MustCompile("(?m)^Until: .*$").ReplaceAll(keys, []byte("Until: "+time.Now().UTC().Format(time.RFC3339)))
	if err := os.WriteFile(file, ended, 0o644); err != nil {
		t.Fatal(err)
	}
	eventually(t, 90*time.Second, func() error {
		if r := ask("198.18.0.11"); r.code == 0 || !strings.Contains(strings.ToLower(r.talk), "unauthorized") && !strings.Contains(r.talk, "logged in") {
			return fmt.Errorf("a token of a key whose time is over: exit code %d, %s", r.code, r.talk)
		}
		return nil
	})
	if keys, err = os.ReadFile(file); err != nil || bytes.Count(keys, []byte("BEGIN PUBLIC KEY")) != 1 {
		t.Errorf("the old key is still there: %v\n%s", err, keys)
	}
	l.awaitReady(t)
	if r := ask("198.18.0.12"); r.code != 0 {
		t.Errorf("the second server refuses it too early: %s", r.talk)
	}
}

// TestRenewNow: new certificates on demand, and no program is restarted.
func TestRenewNow(t *testing.T) {
	l := threeServers(t)
	before := l.pids(t, "cp2")
	serial := l.certificate(t, "cp2", "pki/apiserver.crt").SerialNumber
	out := l.run(t, "certs", "renew", "cp2")
	if !strings.Contains(out, "cp2 pki/apiserver.crt\n") || strings.Contains(out, "ca.crt") {
		t.Errorf("it says\n%s", out)
	}
	if now := l.certificate(t, "cp2", "pki/apiserver.crt").SerialNumber; now.Cmp(serial) == 0 {
		t.Error("the API server's certificate is the old one")
	}
	deployHello(t, l)
	exec := func() {
		argv := []string{"env", "KUBECTL_REMOTE_COMMAND_WEBSOCKETS=false", "kuorum", "kubectl", "--server=https://198.18.0.12:6444", "exec", "deployment/hello", "--", "/hello", "get", "http://127.0.0.1:8080"}
		r := l.tryOn(t, "cp2", argv...)
		if strings.Contains(r.talk, "Authorization error (user=kube-apiserver-kubelet-client") {
			t.Log("the one request that a kubelet loses for its new certificate was about this exec (ADR 0017)")
			r = l.tryOn(t, "cp2", argv...)
		}
		if r.code != 0 {
			t.Fatalf("exec ends with %d: %s", r.code, r.talk)
		}
	}
	for range 3 { // the API server shows kubelets another certificate each time, which it reads once a second at most
		exec()
		<-time.After(1100 * time.Millisecond)
		l.run(t, "certs", "renew", "cp2")
		exec()
		l.run(t, "certs", "renew", "cp2")
		<-time.After(1100 * time.Millisecond)
	}
	exec()
	if diff := l.pids(t, "cp2"); !maps.Equal(diff, before) {
		t.Errorf("programs were restarted: %v, %v", before, diff)
	}
	l.awaitReady(t)
}
