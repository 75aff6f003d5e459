package shutdown

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"kuorum/internal/cri"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

// process is a container "pod/name" that ends so long after its signal. grace and hook are kubelet's notes.
type process struct {
	id          string
	takes       time.Duration
	grace, hook string
}

// runtime notes what is done to its processes. A command is the time that it takes.
type runtime struct {
	processes []process
	address   string
	ports     string
	labels    map[string]map[string]string // by pod
	failing   []string                     // the processes that end with another code than 0
	hangs     string                       // the method that never answers

	begun   time.Time
	mu      sync.Mutex
	did     []string
	removed []string // sandboxes
}

func (r *runtime) note(what, id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.did = append(r.did, fmt.Sprintf("%02.0f %s %s", time.Since(r.begun).Seconds(), what, id))
}

func (r *runtime) hang(ctx context.Context, method string) error {
	if r.hangs == method {
		<-ctx.Done()
	}
	return ctx.Err()
}

func (r *runtime) Running(ctx context.Context) (all []*cri.Container, err error) {
	r.begun = time.Now()
	for _, p := range r.processes {
		pod, name, _ := strings.Cut(p.id, "/")
		c := &cri.Container{
			ID: p.id, Sandbox: pod,
			Labels:      map[string]string{"io.kubernetes.pod.namespace": "shop", "io.kubernetes.pod.name": pod, "io.kubernetes.container.name": name},
			Annotations: map[string]string{"io.kubernetes.pod.terminationGracePeriod": p.grace, "io.kubernetes.container.ports": r.ports},
		}
		if p.hook != "" {
			c.Annotations["io.kubernetes.container.preStopHandler"] = p.hook
		}
		all = append(all, c)
	}
	return all, r.hang(ctx, "Running")
}

func (r *runtime) Sandbox(ctx context.Context, id string) (cri.Sandbox, error) {
	return cri.Sandbox{Address: r.address, Labels: r.labels[id]}, ctx.Err()
}

func (r *runtime) Failed(ctx context.Context, id string) (bool, error) {
	return slices.Contains(r.failing, id), ctx.Err()
}

func (r *runtime) RemoveSandbox(ctx context.Context, id string) error {
	if err := r.hang(ctx, "RemoveSandbox"); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.removed = append(r.removed, id)
	return nil
}

func (r *runtime) Exec(ctx context.Context, id string, command []string) error {
	r.note("hook", id)
	takes, err := time.ParseDuration(command[0])
	pause.For(ctx, takes)
	return errors.Join(err, ctx.Err())
}

func (r *runtime) Stop(ctx context.Context, id string, grace time.Duration) error {
	r.note("signal", id)
	p := r.processes[slices.IndexFunc(r.processes, func(p process) bool { return p.id == id })]
	if pause.For(ctx, min(p.takes, grace)) && p.takes > grace {
		r.note("kill", id)
	}
	return r.hang(ctx, "Stop")
}

func TestTerminate(t *testing.T) {
	const s, never = time.Second, time.Hour
	run := func(command string) string { return `{"exec":{"command":["` + command + `"]}}` }
	synced := []change{{Kind: kubeapi.Synced}}
	known := map[string]string{
		"cni": `"priority":2000001000`,
		"web": `"initContainers":[{"name":"proxy","restartPolicy":"Always"},{"name":"migrate"},{"name":"logs","restartPolicy":"Always"}]`,
	}
	for name, c := range map[string]struct {
		processes []process
		hangs     string
		down      time.Duration
		did, err  string
		took      time.Duration
	}{
		"no containers": {},
		"each has the time of its pod, and no more than half a minute": {
			processes: []process{{"a/x", 5 * s, "30", ""}, {"b/x", never, "10", ""}, {"c/x", never, "600", ""}, {"d/x", never, "9999999999999", ""}},
			did:       "00 signal a/x, 00 signal b/x, 00 signal c/x, 00 signal d/x, 10 kill b/x, 30 kill c/x, 30 kill d/x", took: 30 * s,
		},
		"hooks come first, and count": {
			processes: []process{{"a/x", never, "10", run("4s")}, {"b/x", s, "10", `{"sleep":{"seconds":3}}`}},
			did:       "00 hook a/x, 03 signal b/x, 04 signal a/x, 10 kill a/x", took: 10 * s,
		},
		"a hook that hangs": {
			processes: []process{{"a/x", never, "10", run("1h")}},
			did:       "00 hook a/x, 10 signal a/x, 12 kill a/x", took: 12 * s, err: "container x of pod shop/a: its preStop hook has failed",
		},
		"one that fails":  {processes: []process{{"a/x", s, "10", run("what")}}, did: "00 hook a/x, 00 signal a/x", took: s, err: "hook has failed"},
		"no grace period": {processes: []process{{"a/x", never, "0", run("1s")}}, did: "00 signal a/x, 02 kill a/x", took: 2 * s},
		"sidecars wait for their own pod, and their hooks do not": {
			processes: []process{{"web/proxy", s, "30", run("1s")}, {"web/logs", 2 * s, "30", ""}, {"web/app", 3 * s, "30", ""}, {"a/x", 20 * s, "30", ""}},
			did:       "00 hook web/proxy, 00 signal a/x, 00 signal web/app, 03 signal web/logs, 05 signal web/proxy", took: 20 * s,
		},
		"not beyond its time": {
			processes: []process{{"web/proxy", s, "10", ""}, {"web/logs", never, "10", ""}, {"web/app", never, "10", ""}},
			did:       "00 signal web/app, 10 kill web/app, 10 signal web/logs, 10 signal web/proxy, 12 kill web/logs", took: 12 * s,
		},
		"critical pods are last": {
			processes: []process{{"cni/x", never, "30", ""}, {"a/x", 5 * s, "30", ""}},
			did:       "00 signal a/x, 05 signal cni/x, 15 kill cni/x", took: 15 * s,
		},
		"without the API there are hooks, and no order": {
			processes: []process{{"cni/x", s, "30", ""}, {"web/proxy", s, "30", ""}, {"web/app", s, "30", run("2s")}}, down: never,
			did: "00 hook web/app, 00 signal cni/x, 00 signal web/proxy, 02 signal web/app", took: apiPatience + 3*s, err: "no API server is ready",
		},
		"the runtime is frozen": {processes: []process{{id: "a/x"}}, hangs: "Running", took: RequestPatience, err: "deadline"},
		"nothing can be killed": {
			processes: []process{{"a/x", 0, "30", run("1h")}, {"cni/x", 0, "30", run("1h")}}, hangs: "Stop",
			did: "00 hook a/x, 30 signal a/x, 36 hook cni/x, 46 signal cni/x", took: 52 * s, err: "pod shop/cni",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &runtime{processes: c.processes, hangs: c.hangs}
				n := (&api{pods: map[string]string{"cni": "False", "web": "False"}, specs: known, down: c.down, changes: synced}).node()
				n.Runtime = r
				if c.down == 0 {
					c.took += spread
				}
				checkEnd(t, n.ShutDown, c.took, c.err)
				if diff := cmp.Diff(c.did, strings.Join(slices.Sorted(slices.Values(r.did)), ", ")); diff != "" {
					t.Error(diff)
				}
			})
		})
	}
}

// TestHookByHTTP has Kubernetes' own types write the hooks.
func TestHookByHTTP(t *testing.T) {
	const here, nowhere = "127.0.0.1", "127.0.0.9"
	for name, c := range map[string]struct {
		get       corev1.HTTPGetAction
		pod, node string // addresses
		asked     string
	}{
		"a query":                  {corev1.HTTPGetAction{Path: "drain?now=1"}, here, nowhere, here + " /drain?now=1"},
		"a port by its name":       {corev1.HTTPGetAction{Port: intstr.FromString("admin")}, here, nowhere, here + " /"},
		"one that it has not":      {corev1.HTTPGetAction{Port: intstr.FromString("other")}, here, here, ""},
		"TLS":                      {corev1.HTTPGetAction{Scheme: corev1.URISchemeHTTPS}, here, nowhere, here + " /"},
		"no TLS, and so no secret": {corev1.HTTPGetAction{Scheme: corev1.URISchemeHTTPS, HTTPHeaders: []corev1.HTTPHeader{{Name: "Authorization", Value: "x"}}}, here, nowhere, here + " /"},
		"the node's network":       {corev1.HTTPGetAction{}, "", here, here + " /"},
		"another host":             {corev1.HTTPGetAction{Host: here}, nowhere, nowhere, here + " /"},
		"a path that names a host": {corev1.HTTPGetAction{Path: "http://" + nowhere + "/x"}, here, nowhere, here + " /x"},
		"a path that is no URL":    {corev1.HTTPGetAction{Path: "/100%"}, here, nowhere, here + " /100%25"},
		"headers":                  {corev1.HTTPGetAction{HTTPHeaders: []corev1.HTTPHeader{{Name: "host", Value: "shop.test"}}}, here, nowhere, "shop.test /"},
	} {
		t.Run(name, func(t *testing.T) {
			var asked []string
			start := httptest.NewServer
			if name == "TLS" {
				start = httptest.NewTLSServer
			}
			server := start(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				host, _, _ := strings.Cut(r.Host, ":")
				asked = append(asked, host, r.RequestURI+r.Header.Get("Authorization"))
				http.Redirect(w, r, "/secret", http.StatusFound)
			}))
			port := server.Listener.Addr().(*net.TCPAddr).Port
			if c.get.Port.Type == intstr.Int {
				c.get.Port = intstr.FromInt(port)
			}
			hook, _ := json.Marshal(corev1.LifecycleHandler{HTTPGet: &c.get})
			ports, _ := json.Marshal([]corev1.ContainerPort{{Name: "web", ContainerPort: 1}, {Name: "admin", ContainerPort: int32(port)}})
			n := (&api{}).node()
			n.Address, n.Runtime = c.node, &runtime{processes: []process{{id: "a/x", hook: string(hook)}}, address: c.pod, ports: string(ports)}
			err := n.ShutDown(t.Context())
			server.Close()
			if got := strings.Join(asked, " "); got != c.asked || (err == nil) != (got != "") {
				t.Errorf("it asks %q, want %q; %v", got, c.asked, err)
			}
		})
	}
}
