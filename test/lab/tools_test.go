//go:build lab

package lab_test

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"kuorum/internal/handover"
)

// toolsPod says something all the time, and what it is told.
const toolsPod = `apiVersion: v1
kind: Pod
metadata: {name: tools}
spec:
  restartPolicy: Never
  containers:
  - name: tools
    image: shell:1
    imagePullPolicy: Never
    stdin: true
    command: [sh, -c, 'while true; do echo tick; sleep 0.2; done & exec cat']
`

// runShell has a pod of the image shell:1 run until the test ends.
func (l *lab) runShell(t *testing.T, name, pod string) {
	t.Helper()
	archive := filepath.Join(t.TempDir(), "shell.tar")
	writeShellImage(t, archive)
	l.run(t, "image", "import", archive)
	l.kubectl(t, "apply", "-f", fileOf(t, pod))
	t.Cleanup(func() {
		l.kubectl(t, "delete", "pod", name, "--ignore-not-found", "--grace-period=0", "--force", "--wait=true", "--timeout=60s")
	})
	l.kubectl(t, "wait", "--for=condition=Ready", "pod/"+name, "--timeout=60s")
}

// throughVIP is kubectl on a machine, by the virtual IP.
func throughVIP(l *lab, machine string, args ...string) []string {
	return append([]string{"-c", l.name, "lab", "console", machine, "--", "kuorum", "kubectl", "--server", "https://" + virtualIP + ":6443"}, args...)
}

// TestShellsCompleteKubectl, with what the chosen cluster has.
func TestShellsCompleteKubectl(t *testing.T) {
	if r := try(t, "__complete", "-c", threeServers(t).name, "kubectl", "get", "node", "c"); !strings.HasPrefix(r.out, "cp1\ncp2\ncp3\n") {
		t.Errorf("it offers %q: %s", r.out, r.talk)
	}
	if r := try(t, "__completeNoDesc", "-c", threeServers(t).name, "kubectl", "uncor"); !strings.HasPrefix(r.out, "uncordon\n") {
		t.Errorf("without descriptions it offers %q: %s", r.out, r.talk)
	}
}

// TestToolsThroughTheVirtualIP: all that kubectl does, and that is not one short
// request, from another machine through the virtual IP and a balancer.
func TestToolsThroughTheVirtualIP(t *testing.T) {
	l := threeServers(t)
	l.runShell(t, "tools", toolsPod)
	client := others(l.holder(t, "cp1", "cp2", "cp3"))[0]
	through := func(args ...string) []string { return throughVIP(l, client, args...) }
	ok := func(want string, args ...string) {
		t.Helper()
		if r := try(t, through(args...)...); r.code != 0 || !strings.Contains(r.out, want) {
			t.Errorf("kubectl %q ends with %d: %s%s", args, r.code, r.out, r.talk)
		}
	}
	ok("a\nb\n", "exec", "tools", "--", "printf", `a\nb\n`)
	ok("patched", "patch", "pod", "tools", "--type=merge", "-p", `{"metadata":{"labels":{"patched":"yes"}}}`)
	ok("yes", "get", "pod", "tools", "-o", "jsonpath={.metadata.labels.patched}")

	cmd := tests.command(through("exec", "-i", "tools", "--", "tr", "a-z", "A-Z")...)
	cmd.Stdin = strings.NewReader("louder\n")
	if r := finish(t, cmd); r.out != "LOUDER\n" {
		t.Errorf("exec with input says %q: %s", r.out, r.talk)
	}
	cmd = tests.command(through("exec", "-it", "tools", "--", "busybox", "tty")...)
	terminal := exec.CommandContext(t.Context(), "script", "-qec", strings.Join(cmd.Args, " "), "/dev/null") // which makes one
	terminal.Env = cmd.Env
	if r := finish(t, terminal); !strings.Contains(r.out, "/dev/pts/") {
		t.Errorf("exec at a terminal says %q: %s", r.out, r.talk)
	}
	l.on(t, client, "sh", "-c", "head -c 3000000 /dev/urandom > /tmp/there")
	if r := try(t, through("cp", "/tmp/there", "tools:/tmp/there")...); r.code != 0 {
		t.Errorf("cp to the pod ends with %d: %s", r.code, r.talk)
	}
	if r := try(t, through("cp", "tools:/tmp/there", "/tmp/back")...); r.code != 0 {
		t.Errorf("cp from the pod ends with %d: %s", r.code, r.talk)
	}
	l.on(t, client, "cmp", "/tmp/there", "/tmp/back")

	for what, args := range map[string][]string{
		"tick": {"logs", "-f", "tools"}, "ADDED": {"get", "pods", "--watch", "--output-watch-events"}, "tock": {"attach", "-i", "tools"},
	} {
		if err := untilSaid(t, through(args...), "tock\n", what); err != nil {
			t.Errorf("kubectl %q: %v", args, err)
		}
	}
	script := fmt.Sprintf(`kuorum kubectl --server https://%s:6443 port-forward pod/tools 18080:8080 >/tmp/forward 2>&1 & p=$!
kuorum kubectl exec tools -- sh -c 'mkdir -p /tmp/www; echo through > /tmp/www/index.html; httpd -p 127.0.0.1:8080 -h /tmp/www'
for i in $(seq 50); do curl -sS --max-time 2 http://127.0.0.1:18080/ 2>/dev/null && break; sleep 0.1; done; kill $p`, virtualIP)
	if out := l.on(t, client, "sh", "-c", script); !strings.Contains(out, "through") {
		t.Errorf("port-forward: %q", out)
	}
}

// TestMovesKeepConnections: a log that is followed through the virtual IP goes on, on
// the same connection, while the address moves in order, twice; and afterwards
// nothing is left of that on the servers.
func TestMovesKeepConnections(t *testing.T) {
	l := threeServers(t)
	l.runShell(t, "tools", toolsPod)
	all := []string{"cp1", "cp2", "cp3"}
	holder := l.holder(t, all...)
	client, heir := others(holder)[0], others(holder)[1]
	watch := func(to string) {
		t.Helper()
		moved := false
		err := untilSaid(t, throughVIP(l, client, "logs", "-f", "--tail=1", "tools"), "", "tick", func() {
			l.run(t, "leader", "move", "vip", to)
			moved = strings.Contains(l.on(t, to, "nft", "list", "tables"), "netdev kuorum-vip")
		})
		if err != nil || !moved {
			t.Errorf("moved to %s, which passes packets on: %t; logs -f: %v", to, moved, err)
		}
		if now := l.holder(t, all...); now != to {
			t.Errorf("moved to %s, and it is at %s", to, now)
		}
	}
	watch(heir)
	watch(holder) // while the first move's packets are still passed on
	watch(heir)
	l.awaitMovesOver(t, 30*time.Second, holder, heir)
}

// awaitMovesOver waits until these machines have nothing left of moves in order.
func (l *lab) awaitMovesOver(t *testing.T, within time.Duration, machines ...string) {
	t.Helper()
	for _, name := range machines {
		eventually(t, within, func() error { // until all know that there are no connections
			out := l.on(t, name, "nft", "list", "tables") + l.on(t, name, "ip", "route", "show", "table", "local", "dev", "lo")
			if strings.Contains(out, "kuorum-vip") || strings.Contains(out, virtualIP) {
				return fmt.Errorf("%s still has\n%s", name, out)
			}
			return nil
		})
	}
}

// TestFormerHolderIsLost: the clients that a move in order has left with the former holder learn it soon when that one is lost.
func TestFormerHolderIsLost(t *testing.T) {
	l := threeServers(t)
	l.awaitReady(t)
	holder := l.holder(t, "cp1", "cp2", "cp3")
	client, heir := others(holder)[0], others(holder)[1]
	for _, fault := range []string{"cut NODE", "pause NODE", "pause NODE/endpoint"} {
		t.Run(fault, func(t *testing.T) {
			l.awaitMovesOver(t, 2*handover.Window, heir, client)
			l.onceWell(t, "leader", "move", "etcd", heir) // an election would end the watch, too
			t.Cleanup(func() { l.run(t, "fault", "heal", "--all") })
			l.endsSilentWatch(t, client, virtualIP, func() {
				l.onceWell(t, "leader", "move", "vip", heir)
				if tables := l.on(t, heir, "nft", "list", "tables"); !strings.Contains(tables, "netdev kuorum-vip") {
					t.Errorf("%s passes nothing on:\n%s", heir, tables)
				}
				l.fault(t, strings.Fields(strings.Replace(fault, "NODE", holder, 1))...)
			})
		})
		l.awaitReady(t)
		holder, heir, client = heir, client, holder // who is just back may not know the others' clients yet
	}
}

// TestClientsAreKnownAfterACut: a server that is back for three seconds can reset those who have connected with the holder while it
// was away. The cut is so long that TCP would send that news again only later.
func TestClientsAreKnownAfterACut(t *testing.T) {
	const away, back = 7 * time.Second, 3 * time.Second
	l := threeServers(t)
	l.awaitReady(t)
	for _, what := range []string{"etcd", "vip"} {
		l.onceWell(t, "leader", "move", what, "cp2")
	}
	l.awaitMovesOver(t, 2*handover.Window, "cp2", "cp3") // a former holder would serve its own watch
	t.Cleanup(func() { l.run(t, "fault", "heal", "--all"); l.awaitReady(t) })
	l.fault(t, "cut", "cp1", "--for", away.String()) // it is the first to take over
	promised := time.After(away + back)
	took := l.endsSilentWatch(t, "cp3", virtualIP, func() {
		<-promised
		l.fault(t, "pause", "cp2")
	})
	if holder := l.holder(t, "cp1", "cp3"); holder != "cp1" {
		t.Errorf("%s has taken over, which was never away", holder)
	}
	if took > 4*time.Second {
		t.Error("nobody has reset it: that was the client's own keep-alive, 15 s after its last packet")
	}
}

// untilSaid runs a command that has no end until its output has the word, and, with
// something to do then, thirty times more.
func untilSaid(t *testing.T, args []string, input, word string, then ...func()) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute) // a whole join may be to do
	defer cancel()
	ready := tests.command(args...)
	cmd := exec.CommandContext(ctx, ready.Path, ready.Args[1:]...)
	cmd.Env, cmd.Dir = ready.Env, ready.Dir
	in, err := cmd.StdinPipe() // open to the end: an attach ends with it
	if err != nil {
		return err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	if _, err := in.Write([]byte(input)); err != nil {
		return err
	}
	var said bytes.Buffer
	part := make([]byte, 1<<20) // more than a pipe holds
	for times := 1; strings.Count(said.String(), word) < times || len(then) > 0; {
		if len(then) > 0 && strings.Contains(said.String(), word) {
			then[0]()
			n, _ := out.Read(part) // what it has said meanwhile proves nothing; an error comes again
			said.Write(part[:n])
			then, times = then[1:], strings.Count(said.String(), word)+30
			continue
		}
		n, err := out.Read(part)
		said.Write(part[:n])
		if err != nil {
			return errors.Join(fmt.Errorf("%q never came: %q: %w", word, said.String(), err), cmd.Wait())
		}
	}
	cancel()
	_ = cmd.Wait()
	return nil
}

// writeShellImage makes an image of the host's static busybox, with a stop signal of its own.
func writeShellImage(t *testing.T, path string) {
	t.Helper()
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(busybox)
	if err != nil {
		t.Fatal(err)
	}
	var layer bytes.Buffer
	w := tar.NewWriter(&layer)
	entry := func(h tar.Header, data []byte) {
		h.Size = int64(len(data))
		if err := w.WriteHeader(&h); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(data); err != nil {
			t.Fatal(err)
		}
	}
	entry(tar.Header{Name: "bin/", Typeflag: tar.TypeDir, Mode: 0o755}, nil)
	entry(tar.Header{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o1777}, nil)
	entry(tar.Header{Name: "bin/busybox", Typeflag: tar.TypeReg, Mode: 0o755}, program)
	for _, name := range []string{"sh", "cat", "echo", "printf", "tr", "sleep", "tar", "mkdir", "httpd", "test", "ls"} {
		entry(tar.Header{Name: "bin/" + name, Typeflag: tar.TypeSymlink, Linkname: "busybox", Mode: 0o777}, nil)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	sum := fmt.Sprintf("sha256:%x", sha256.Sum256(layer.Bytes()))
	config, err := json.Marshal(map[string]any{
		"architecture": runtime.GOARCH, "os": "linux",
		"config": map[string]any{"Env": []string{"PATH=/bin"}, "StopSignal": "SIGUSR1"}, "rootfs": map[string]any{"type": "layers", "diff_ids": []string{sum}},
	})
	if err != nil {
		t.Fatal(err)
	}
	manifest, err := json.Marshal([]map[string]any{{"Config": "config.json", "RepoTags": []string{"docker.io/library/shell:1"}, "Layers": []string{"layer.tar"}}})
	if err != nil {
		t.Fatal(err)
	}
	var archive bytes.Buffer
	w = tar.NewWriter(&archive)
	for name, data := range map[string][]byte{"manifest.json": manifest, "config.json": config, "layer.tar": layer.Bytes()} {
		entry(tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644}, data)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, archive.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
}
