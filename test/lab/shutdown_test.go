//go:build lab

package lab_test

import (
	"errors"
	"fmt"
	"os"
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

// endlessJob answers its signal with the code 0, and is given up at a disruption.
const endlessJob = `apiVersion: batch/v1
kind: Job
metadata: {name: endless}
spec:
  podFailurePolicy: {rules: [{action: FailJob, onPodConditions: [{type: DisruptionTarget}]}]}
  template: {spec: {nodeName: cp2, restartPolicy: Never, containers: [{name: work, image: "` + components.PauseImage + `"}]}}
`

// TestPodsEndInOrder when their server is shut down, by the signal of their image, and run again when it is back. A Job is not done by that.
func TestPodsEndInOrder(t *testing.T) {
	l := threeServers(t)
	l.kubectl(t, "apply", "-f", fileOf(t, endlessJob))
	t.Cleanup(func() { l.kubectl(t, "delete", "job", "endless") })
	l.runShell(t, "tidy", tidyPod)
	l.kubectl(t, "wait", "--for=jsonpath={.status.ready}=1", "job/endless", "--timeout=60s")
	uid := l.kubectl(t, "get", "pod", "tidy", "-o", "jsonpath={.metadata.uid}")
	notes := l.disk("cp2", "var/lib/kubelet/pods/"+uid+"/volumes/kubernetes.io~empty-dir/notes/")
	noted := func(file, want string) error {
		if text, _ := os.ReadFile(notes + "/" + file); !strings.Contains(string(text), want) {
			return fmt.Errorf("the pod has noted %q, want %q", text, want)
		}
		return nil
	}
	stop := l.begin(t, "lab", "stop", "cp2")
	t.Cleanup(func() {
		_ = stop.Wait() // if the test has not come so far
		l.run(t, "lab", "start", "cp2")
		l.kubectl(t, "wait", "--for=condition=Ready", "pod/tidy", "--timeout=60s")
		l.kubectl(t, "wait", "--for=condition=Failed", "job/endless", "--timeout=60s")
	})
	eventually(t, 30*time.Second, func() error { return noted("order", "hook\n") })
	if r := try(t, "-c", l.name, "lab", "stop", "--dry-run", "cp3"); r.code != 5 {
		t.Errorf("the shutdown of a second voter meanwhile ends with %d: %s", r.code, r.talk)
	}
	if err := errors.Join(os.WriteFile(notes+"/go", nil, 0o644), stop.Wait()); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(noted("order", "hook\napp\nsidecar\n"), noted("asked", "url:/drain")); err != nil {
		t.Error(err)
	}
	if log := l.run(t, "logs", "cp2", "agent", "--tail", "100"); !strings.Contains(log, `default/tidy: its preStop hook has failed: exit code 3: \"too bad`) {
		t.Errorf("the agent does not tell of the hook:\n%s", log)
	}
}
