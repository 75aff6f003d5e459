package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

// helloPods are one on each node of the lab.
const helloPods = 4

// loss is a way for a machine to go; both are commands of kuorum, of which goes may have several, parted by ";".
type loss struct {
	name       string
	goes, back string
}

// losses are of the worker, with a pod of a Service.
func losses() []loss {
	return []loss{
		{"reboot", "lab reboot w1", "lab start w1"},
		{"power", "lab stop --power w1", "lab start w1"},
		{"remove", "lab remove w1", "lab add --role worker w1"},
		{"remove-dead", "lab stop --power w1; lab remove w1", "lab add --role worker w1"},
	}
}

// service tells what the clients of a Service see of each of those, n times. lifecycle and network are fields of spec.kubernetes.nodeLifecycle and spec.network.
func (b bench) service(names string, n int, lifecycle, network string) error {
	chosen, err := choose(names, losses(), func(l loss) string { return l.name })
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "kuorum-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary one
	image := filepath.Join(dir, "hello.tar")
	if out, err := exec.Command("sh", "examples/hello/build.sh", image).CombinedOutput(); err != nil {
		return fmt.Errorf("cannot build the application: %w: %s", err, out)
	}
	if err := b.upAs("{workers: 1, kubernetes: {nodeLifecycle: {" + lifecycle + "}}, network: {" + network + "}}"); err != nil {
		return err
	}
	for _, l := range chosen {
		figures := map[string][]float64{}
		for range n {
			if err := b.lose(l, image, figures); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
		table(fmt.Sprintf("kuorum %s, %d runs", l.goes, n), figures)
		fmt.Println()
	}
	return nil
}

// order gives kuorum one command after the other.
func (b bench) order(commands ...string) error {
	for _, command := range commands {
		if _, err := b.kuorum(append([]string{"-c", b.name}, strings.Fields(command)...)...); err != nil {
			return err
		}
	}
	return nil
}

// lose has one loss, and adds its figures.
func (b bench) lose(l loss, image string, figures map[string][]float64) error {
	const hello = " -f examples/hello/hello.yaml"
	err := b.order("image import "+image, "kubectl wait node/w1 --for=condition=Ready", "kubectl apply"+hello,
		fmt.Sprint("kubectl scale deployment hello --replicas=", helloPods), "kubectl rollout status deployment hello")
	if err != nil {
		return err
	}
	if err := b.watchLoss(l, figures); err != nil {
		return err
	}
	return b.order(l.back, "kubectl delete --cascade=foreground"+hello)
}

// watchLoss asks the Service from a server until that has all of its pods again.
func (b bench) watchLoss(l loss, figures map[string][]float64) error {
	root, err := b.machine("cp1")
	if err != nil {
		return err
	}
	network, err := os.Open(filepath.Join(filepath.Dir(root), "ns/net"))
	if err != nil {
		return err
	}
	defer network.Close()
	api, err := kubeapi.New(filepath.Join(state, "labs", b.name, "admin.conf"), 2*time.Second)
	if err != nil {
		return err
	}
	ctx, end := context.WithTimeout(context.Background(), 10*time.Minute)
	defer end()
	var before string
	if err := until(ctx, func(ctx context.Context) (err error) { before, err = serving(ctx, api); return err }); err != nil {
		return err
	}
	if !strings.Contains(before, "w1") {
		return fmt.Errorf("the worker has no pod: %s", before)
	}
	begun, seen := time.Now(), make(chan tally, 1)
	go func() { seen <- ask(ctx, network) }()
	if err := b.order(strings.Split(l.goes, ";")...); err != nil {
		return err
	}
	figures["the command, s"] = append(figures["the command, s"], time.Since(begun).Seconds())
	err = until(ctx, func(ctx context.Context) error {
		now, err := serving(ctx, api)
		if now == before {
			return errors.New("the Service has the pods of before")
		}
		return err
	})
	figures["until the Service has all pods again, s"] = append(figures["until the Service has all pods again, s"], time.Since(begun).Seconds())
	pause.For(ctx, 3*time.Second) // the new one must answer, too
	end()
	t := <-seen
	t.addTo(figures)
	return err
}

// serving names the pods of the Service, with their nodes and addresses; it fails unless all are ready.
func serving(ctx context.Context, api *kubeapi.Client) (string, error) {
	var pods struct {
		Items []struct {
			Spec   struct{ NodeName string }
			Status struct {
				PodIP      string
				Conditions []condition
			}
		}
	}
	if err := api.Get(ctx, inDefault+"pods?labelSelector=app%3Dhello", &pods); err != nil {
		return "", err
	}
	var ready []string
	for _, p := range pods.Items {
		if slices.Contains(p.Status.Conditions, condition{"Ready", "True"}) {
			ready = append(ready, p.Spec.NodeName+"/"+p.Status.PodIP)
		}
	}
	if len(ready) < helloPods {
		return "", fmt.Errorf("ready are %v", ready)
	}
	return strings.Join(ready, " "), nil
}

// tally counts requests. A late one is answered after a second or more.
type tally struct {
	all, failed, late int
	slowest           time.Duration // of those that were answered
	last              time.Duration // when the last one began that failed or was late, after the first of all
}

func (t *tally) count(at, took time.Duration, err error) {
	if err != nil {
		t.failed, t.last = t.failed+1, max(t.last, at)
		return
	}
	if t.slowest = max(t.slowest, took); took >= time.Second {
		t.late, t.last = t.late+1, max(t.last, at)
	}
}

func (t *tally) addTo(figures map[string][]float64) {
	for name, figure := range map[string]float64{
		"requests": float64(t.all), "requests that failed": float64(t.failed), "requests that were late": float64(t.late),
		"the slowest answer, s": t.slowest.Seconds(), "until the last that failed or was late, s": t.last.Seconds(),
	} {
		figures[name] = append(figures[name], figure)
	}
}

// ask makes requests until ctx ends, at the NodePort of the machine with that network. Each has a new connection and ten seconds.
func ask(ctx context.Context, network *os.File) tally {
	dial := func(ctx context.Context, kind, address string) (net.Conn, error) {
		return host.DialIn(ctx, network, kind, address)
	}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	return request(ctx, func() error {
		resp, err := client.Get("http://198.18.0.11:30080")
		if err == nil {
			_ = resp.Body.Close()
		}
		return err
	})
}

// request begins 20 a second until ctx ends, and waits for all of them.
func request(ctx context.Context, do func() error) (t tally) {
	var mu sync.Mutex
	var all sync.WaitGroup
	for begun := time.Now(); pause.For(ctx, 50*time.Millisecond); t.all++ {
		at := time.Since(begun)
		all.Go(func() {
			err := do()
			mu.Lock()
			defer mu.Unlock()
			t.count(at, time.Since(begun)-at, err)
		})
	}
	all.Wait()
	return t
}
