package lab

import (
	"context"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
)

func node(name string, status corev1.ConditionStatus, message string) corev1.Node {
	return corev1.Node{Name: name, Status: corev1.NodeStatus{Conditions: []corev1.NodeCondition{
		{Type: corev1.NodeDiskPressure, Status: corev1.ConditionFalse, Message: "not this one"},
		{Type: corev1.NodeReady, Status: status, Message: message},
	}}}
}

// asNodeList reads nodes as Kubernetes' own types write them.
func asNodeList(t *testing.T, nodes []corev1.Node) (list nodeList) {
	t.Helper()
	data, err := json.Marshal(corev1.NodeList{Items: nodes})
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &list); err != nil {
		t.Fatal(err)
	}
	return list
}

func TestMissing(t *testing.T) {
	spec := newSpec(t, 2, 1)
	ready := []corev1.Node{node("cp1", corev1.ConditionTrue, ""), node("cp2", corev1.ConditionTrue, ""), node("w1", corev1.ConditionTrue, ""), node("stranger", corev1.ConditionFalse, "")}
	if err := missing(spec, asNodeList(t, ready)); err != nil {
		t.Errorf("all are Ready: %v", err)
	}
	err := missing(spec, asNodeList(t, []corev1.Node{node("cp1", corev1.ConditionTrue, ""), node("cp2", corev1.ConditionUnknown, "no CNI")}))
	if err == nil || err.Error() != "cp2: no CNI\nw1 has not registered" {
		t.Errorf("got %v", err)
	}
}

// TestFirstPod: Kubernetes' own type must know every field of it.
func TestFirstPod(t *testing.T) {
	decoder := json.NewDecoder(strings.NewReader(firstPod))
	decoder.DisallowUnknownFields()
	var pod corev1.Pod
	if err := decoder.Decode(&pod); err != nil {
		t.Fatal(err)
	}
	no, zero := false, int64(0)
	want := corev1.Pod{
		APIVersion: "v1", Kind: "Pod",
		Name: firstPodName, Namespace: metav1.NamespaceSystem,
		Spec: corev1.PodSpec{
			AutomountServiceAccountToken: &no, TerminationGracePeriodSeconds: &zero, RestartPolicy: corev1.RestartPolicyNever,
			Tolerations: []corev1.Toleration{{Operator: corev1.TolerationOpExists}}, // all nodes may have taints
			Containers:  []corev1.Container{{Name: "pause", Image: component.PauseImage, ImagePullPolicy: corev1.PullNever}},
		},
	}
	if diff := cmp.Diff(want, pod); diff != "" {
		t.Errorf("the first pod (-want +got):\n%s", diff)
	}
}

// TestMissingEtcdApart: an etcd node is not waited for, it never registers.
func TestMissingEtcdApart(t *testing.T) {
	spec, err := cluster.NewApart("one", 3, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := missing(spec, asNodeList(t, []corev1.Node{node("cp1", corev1.ConditionTrue, "")})); err != nil {
		t.Error(err)
	}
	if err := missing(spec, nodeList{}); err == nil || err.Error() != "cp1 has not registered" {
		t.Errorf("got %v", err)
	}
}

// TestStarting: what the API says of a node is from before its machine was off, until its kubelet runs.
func TestStarting(t *testing.T) {
	agent := func(phase string) *cluster.NodeStatus {
		return &cluster.NodeStatus{Components: []cluster.ComponentStatus{{Name: "etcd", Phase: "ready"}, {Name: "kubelet", Phase: phase}}}
	}
	spec := newSpec(t, 3, 0)
	for want, third := range map[string]MachineStatus{
		"":                                {Agent: agent("ready")},
		"the kubelet of cp3 is not ready": {Agent: agent("starting")},
		"the agent of cp3 does not answer: refused": {Error: "refused"},
	} {
		third.Name, third.Power, third.Node = "cp3", PowerOn, true
		moved := agent("")
		moved.Lost = "198.18.0.12"
		status := Status{Machines: []MachineStatus{{Name: "cp1", Agent: agent("ready")}, {Name: "cp2", Agent: moved}, third}}
		if err := starting(spec, status); (err == nil) != (want == "") || err != nil && err.Error() != want {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestTooManyAstray(t *testing.T) {
	for _, c := range []struct {
		servers int
		moved   string
		waits   bool
	}{{3, "", true}, {3, "cp2 w1", true}, {3, "cp1 cp3", false}, {1, "w1", true}, {1, "cp1", false}} {
		var status Status
		for name := range strings.FieldsSeq(c.moved) {
			status.Machines = append(status.Machines, MachineStatus{Name: name, Agent: &cluster.NodeStatus{Lost: "198.18.0.12"}})
		}
		if err := status.tooManyAstray(newSpec(t, c.servers, 1)); (err == nil) != c.waits {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// onePod is an API whose node refuses so many first pods. There is one already.
type onePod struct {
	exists   bool
	refusals int
}

func (p *onePod) Get(_ context.Context, _ string, into any) error {
	switch {
	case !p.exists:
		return kubeapi.ErrNotFound
	case p.refusals > 0:
		return json.Unmarshal([]byte(`{"status":{"phase":"Failed","reason":"Evicted","message":"the node is low on disk"}}`), into)
	default:
		return json.Unmarshal([]byte(`{"status":{"phase":"Running"}}`), into)
	}
}

func (p *onePod) Create(_ context.Context, _, _ string, into any) error {
	p.exists = true
	return json.Unmarshal([]byte(`{"status":{"phase":"Pending"}}`), into)
}

func (p *onePod) Delete(context.Context, string) error {
	p.exists, p.refusals = false, p.refusals-1
	return nil
}

// TestFirstPodThatHasEnded, since an earlier call left it or its node has no room, is made anew; and the reason is
// told when that does not help.
func TestFirstPodThatHasEnded(t *testing.T) {
	for name, refusals := range map[string]int{"one left": 1, "no room": 1000} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limited, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				api := &onePod{exists: true, refusals: refusals}
				err := awaitFirstPod(limited, api)
				if ran := refusals == 1; ran != (err == nil) || !ran && !strings.Contains(err.Error(), "low on disk") {
					t.Errorf("got %v", err)
				}
				if tried := refusals - api.refusals; tried > 61 {
					t.Errorf("%d pods were made in a minute", tried)
				}
			})
		})
	}
}

// TestPruneWaitsForLabs: a lab that runs may start programs from an older bundle.
func TestPruneWaitsForLabs(t *testing.T) {
	s := Store{Root: t.TempDir()}
	old, now := s.BundleDir()+"/0123456789abcdef", s.BundleDir()+"/fedcba9876543210"
	l := s.lab("one")
	for _, dir := range []string{old, now, l.dir} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(l.dir+verbLock, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	held, err := lock(l.path("lab.lock"))
	if err != nil {
		t.Fatal(err)
	}
	for _, runs := range []bool{true, false} {
		if err := s.prune(t.Context(), now); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(old); (err == nil) != runs {
			t.Errorf("a lab runs: %v, the old bundle: %v", runs, err)
		}
		if _, err := os.Stat(now); err != nil {
			t.Error(err)
		}
		_ = held.Close()
	}
}
