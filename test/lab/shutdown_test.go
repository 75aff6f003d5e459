//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	components "kuorum/internal/component"
)

// tidyPod writes down how it ends. Its application needs DNS for that, and its sidecar; its hook lasts until there is a file "go".
const tidyPod = `apiVersion: v1
kind: Pod
metadata: {name: tidy}
spec:
  nodeName: cp2
  volumes: [{name: notes, emptyDir: {}}]
  initContainers:
  - name: sidecar
    image: shell:1
    restartPolicy: Always
    workingDir: /notes
    volumeMounts: [{name: notes, mountPath: /notes}]
    ports: [{name: admin, containerPort: 8080}]
    command: [sh, -c, 'trap "echo sidecar >>order; exit" USR1; httpd -fvv -p 8080 2>>asked & wait']
    lifecycle: {preStop: {httpGet: {port: admin, path: /drain}}}
  containers:
  - name: app
    image: shell:1
    workingDir: /notes
    volumeMounts: [{name: notes, mountPath: /notes}]
    command: [sh, -c, 'trap "busybox nslookup -type=a kubernetes.default.svc.cluster.local && echo app >>order; exit" USR1; sleep 600 & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo hook >>order; until test -e go; do sleep 0.1; done; echo too bad >&2; exit 3']}}}
`

// endlessJob answers its signal with the code 0, after a hook of some seconds, and is given up at a disruption.
func endlessJob(node string, seconds int) string {
	return fmt.Sprintf(`apiVersion: batch/v1
kind: Job
metadata: {name: endless}
spec:
  podFailurePolicy: {rules: [{action: FailJob, onPodConditions: [{type: DisruptionTarget}]}]}
  template: {spec: {nodeName: %s, restartPolicy: Never, containers: [{name: work, image: %q, lifecycle: {preStop: {sleep: {seconds: %d}}}}]}}
`, node, components.PauseImage, seconds)
}

// quietJob is on w1, and answers its signal with the code 0. More fields of its pod may follow.
func quietJob(name, restartPolicy, more string) string {
	return fmt.Sprintf(`---
apiVersion: batch/v1
kind: Job
metadata: {name: %s, labels: {quiet: "yes"}}
spec:
  template: {spec: {nodeName: w1, restartPolicy: %s, containers: [{name: work, image: %q}], %s}}
`, name, restartPolicy, components.PauseImage, more)
}

// stopsJobsWithoutTheAPI: as when a whole rack is shut down, and its servers are quickest. The Jobs of w1 are at work again afterwards.
func (l *lab) stopsJobsWithoutTheAPI(t *testing.T) {
	more := fmt.Sprintf("initContainers: [{name: first, image: %q, args: [-v]}, {name: side, image: %[1]q, restartPolicy: Always}]", components.PauseImage)
	l.kubectl(t, "apply", "-f", fileOf(t, quietJob("never", "Never", "")+quietJob("again", "OnFailure", "")+quietJob("rich", "Never", more)))
	l.kubectl(t, "wait", "--for=jsonpath={.status.ready}=1", "jobs", "-l", "quiet", "--timeout=60s")
	atWork := func() []string {
		return strings.Fields(l.kubectl(t, "get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[?(@.ready==true)].containerID}"))
	}
	before := atWork()
	cut := l.fault(t, "cut", "w1")
	l.run(t, "lab", "stop", "w1")
	l.run(t, "fault", "heal", cut.ID)
	l.run(t, "lab", "start", "w1")
	patiently(t, 90*time.Second, func() error {
		if done := l.kubectl(t, "get", "pods", "--field-selector=status.phase=Succeeded", "-o", "name"); done != "" {
			t.Fatalf("these were cut short, and count as done:\n%s", done)
		}
		if anew := slices.DeleteFunc(atWork(), func(id string) bool { return slices.Contains(before, id) }); len(anew) != 3 {
			return fmt.Errorf("%d Jobs are at work again:\n%s", len(anew), l.kubectl(t, "get", "pods"))
		}
		return nil
	})
}

// notes is a pod's volume of that name.
type notes struct{ *os.Root }

func (l *lab) notesOf(t *testing.T, node, pod string) notes {
	t.Helper()
	uid := l.kubectl(t, "get", "pod", pod, "-o", "jsonpath={.metadata.uid}")
	dir, err := os.OpenRoot(l.disk(node, "var/lib/kubelet/pods/"+uid+"/volumes/kubernetes.io~empty-dir/notes"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dir.Close() })
	return notes{dir}
}

func (n notes) have(file, want string) error {
	if text, _ := n.ReadFile(file); !strings.Contains(string(text), want) {
		return fmt.Errorf("the pod has noted %q, want %q", text, want)
	}
	return nil
}

// TestPodsEndInOrder when their server is shut down, by the signal of their image, and run again when it is back. A Job is not done by that.
func TestPodsEndInOrder(t *testing.T) {
	l := threeServers(t)
	l.kubectl(t, "apply", "-f", fileOf(t, endlessJob("cp2", 1)))
	t.Cleanup(func() { l.kubectl(t, "delete", "job", "endless") })
	l.runShell(t, "tidy", tidyPod)
	l.kubectl(t, "wait", "--for=jsonpath={.status.ready}=1", "job/endless", "--timeout=60s")
	notes := l.notesOf(t, "cp2", "tidy")
	stop := l.begin(t, "lab", "stop", "cp2")
	t.Cleanup(func() {
		_ = stop.Wait() // if the test has not come so far
		l.run(t, "lab", "start", "cp2")
		l.kubectl(t, "wait", "--for=condition=Ready", "pod/tidy", "--timeout=60s")
		l.kubectl(t, "wait", "--for=condition=Failed", "job/endless", "--timeout=60s")
	})
	eventually(t, 30*time.Second, func() error { return notes.have("order", "hook\n") })
	if r := try(t, "-c", l.name, "lab", "stop", "--dry-run", "cp3"); r.code != 5 {
		t.Errorf("the shutdown of a second voter meanwhile ends with %d: %s", r.code, r.talk)
	}
	if err := errors.Join(notes.WriteFile("go", nil, 0o644), stop.Wait()); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(notes.have("order", "hook\napp\nsidecar\n"), notes.have("asked", "url:/drain")); err != nil {
		t.Error(err)
	}
	if log := l.run(t, "logs", "cp2", "agent", "--tail", "100"); !strings.Contains(log, `default/tidy: its preStop hook has failed: exit code 3: \"too bad`) {
		t.Errorf("the agent does not tell of the hook:\n%s", log)
	}
}

// lastWords is a pod that connects with the API when it gets a signal, as one does that gives a lease up. It does not end before there is a file
// "go". Nor does its hook, which then lasts for long enough for another to begin.
const lastWords = `apiVersion: v1
kind: Pod
metadata: {name: %[1]s}
spec:
  nodeName: %[1]s
  volumes: [{name: notes, emptyDir: {}}]
  containers:
  - name: app
    image: shell:1
    workingDir: /notes
    volumeMounts: [{name: notes, mountPath: /notes}]
    command: [sh, -c, 'trap "echo hi | busybox nc -w 5 ` + serviceOfAPI + ` 443 && echo api >>order; until test -e go; do sleep 0.1; done; exit" USR1 TERM; echo runs >order; sleep 600 & wait']
    lifecycle: {preStop: {exec: {command: [sh, -c, 'echo hook >>order; until test -e go; do sleep 0.1; done; sleep 4']}}}
`

// TestPodsOfRemovedWorkers reach the API as they end, and those of a Deployment are replaced before Kubernetes would collect them, 40 s later.
func TestPodsOfRemovedWorkers(t *testing.T) {
	besideShared(t)
	l := ownLab(t, "fewer", "--servers", "1", "--workers", "2")
	l.awaitReady(t)
	deployHello(t, l)
	w1, w2 := l.runLastWords(t, "w1"), l.runLastWords(t, "w2")
	if nodes := l.helloServes(t); !slices.Contains(nodes, "w1") && !slices.Contains(nodes, "w2") {
		t.Fatalf("there will be nothing to replace: hello is served on %q", nodes)
	}
	t.Run("one is shut down while it withdraws", func(t *testing.T) {
		removal := l.begin(t, "node", "remove", "w1")
		eventually(t, 30*time.Second, func() error { return w1.have("order", "hook\n") })
		l.awaitCause(t, "node-stopping w1")
		stop := l.begin(t, "lab", "stop", "w1")
		if err := errors.Join(w1.WriteFile("go", nil, 0o644), removal.Wait(), stop.Wait(), w1.have("order", "runs\nhook\napi\n")); err != nil {
			t.Error(err)
		}
		l.awaitHelloWithout(t, "w1")
	})
	t.Run("one hears of it when its kubelet has registered again", func(t *testing.T) {
		l.on(t, "w2", "nft", "add table ip deaf; add chain ip deaf out { type filter hook output priority 0; }; "+
			"add rule ip deaf out tcp dport 9443 reject with tcp reset; add rule ip deaf out tcp sport 9443 drop")
		l.run(t, "node", "remove", "w2")
		l.on(t, "w2", "pkill", "-KILL", "-x", "kubelet")
		l.kubectl(t, "wait", "--for=create", "node/w2", "--timeout=30s")
		l.on(t, "w2", "nft", "delete table ip deaf")
		eventually(t, time.Minute, func() error { return w2.have("order", "api\n") })
		if r := l.tryOn(t, "w2", "curl", "-ksS", "--max-time", "5", "https://"+serviceOfAPI+"/livez"); r.out != "ok" {
			t.Errorf("without their balancer the pods of w2 have no API to give their leases up: %s%s", r.out, r.talk)
		}
		if err := w2.WriteFile("go", nil, 0o644); err != nil {
			t.Fatal(err)
		}
		l.awaitSpare(t, "w2")
		if nodes := l.kubectl(t, "get", "nodes", "-o", "jsonpath={.items[*].metadata.name}"); nodes != "cp1" {
			t.Errorf("the nodes are %s", nodes)
		}
		l.awaitHelloWithout(t, "w2")
	})
	l.kubectl(t, "delete", "pods", "--field-selector=spec.nodeName!=cp1", "--force") // or the cleanup would wait for them
}

func (l *lab) runLastWords(t *testing.T, node string) notes {
	t.Helper()
	l.runShell(t, node, fmt.Sprintf(lastWords, node))
	notes := l.notesOf(t, node, node)
	eventually(t, left, func() error { return notes.have("order", "runs\n") })
	return notes
}

// awaitHelloWithout waits until hello has its three pods on other nodes.
func (l *lab) awaitHelloWithout(t *testing.T, node string) {
	t.Helper()
	patiently(t, 25*time.Second, func() error {
		if nodes := l.helloServes(t); len(nodes) != 3 || slices.Contains(nodes, node) {
			return fmt.Errorf("without %s hello is served on %q", node, nodes)
		}
		return nil
	})
}
