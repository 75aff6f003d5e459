package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

const inDefault = "/api/v1/namespaces/default/"

// outage is a fault that lasts until everybody who tries again has long pauses (ADR 0059).
type outage struct {
	name   string
	node   string   // at which it is measured
	faults []string // arguments of kuorum fault
}

func outages() []outage {
	return []outage{
		{"worker-cut", "w1", []string{"cut w1"}},
		{"worker-freeze", "w1", []string{"pause w1"}},
		{"server-cut", "cp3", []string{"cut cp3"}},
		{"server-freeze", "cp3", []string{"pause cp3"}},
		{"no-quorum", "w1", []string{"cut cp3|cp1,cp2", "cut cp1|cp2"}},
	}
}

// choose takes names of faults with commas between them; none means all.
func choose[T any](names string, all []T, nameOf func(T) string) ([]T, error) {
	if names == "" {
		return all, nil
	}
	var chosen []T
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(all, func(fault T) bool { return nameOf(fault) == name })
		if i < 0 {
			return nil, fmt.Errorf("there is no fault %q: go doc ./bench/lab lists them", name)
		}
		chosen = append(chosen, all[i])
	}
	return chosen, nil
}

// outage has each of those n times, and tells how soon after its end a node does all its work again.
func (b bench) outage(names string, n int, length time.Duration) error {
	chosen, err := choose(names, outages(), func(o outage) string { return o.name })
	if err != nil {
		return err
	}
	if _, err := b.kuorum("up", b.name, "--servers", "3", "--workers", "1", "--no-kubeconfig"); err != nil {
		return err
	}
	api, err := kubeapi.New(filepath.Join(state, "labs", b.name, "admin.conf"), 2*time.Second)
	if err != nil {
		return err
	}
	for _, o := range chosen {
		root, err := b.machine(o.node)
		if err != nil {
			return err
		}
		figures := map[string][]float64{}
		for try := range n {
			r := recovery{api: api, name: fmt.Sprint(o.name, "-", try), node: o.node, network: filepath.Join(filepath.Dir(root), "ns/net")}
			if err := b.suffer(o, r, length, figures); err != nil {
				return fmt.Errorf("%s: %w", o.name, err)
			}
		}
		table(fmt.Sprintf("%s for %v, %d runs: s from its end until, on %s", o.name, length, n, o.node), figures)
		fmt.Println()
	}
	return nil
}

// suffer has one outage, and adds its figures.
func (b bench) suffer(o outage, r recovery, length time.Duration, figures map[string][]float64) error {
	ctx, cancel := context.WithTimeout(context.Background(), length+5*time.Minute)
	defer cancel()
	if _, err := b.kuorum("-c", b.name, "status", "--wait", "--brief"); err != nil {
		return err
	}
	if err := until(ctx, r.pod("old")); err != nil {
		return err
	}
	for _, fault := range o.faults {
		if _, err := b.kuorum(append([]string{"-c", b.name, "fault"}, strings.Fields(fault)...)...); err != nil {
			return err
		}
	}
	pause.For(ctx, length)
	if _, err := b.kuorum("-c", b.name, "fault", "heal", "--all"); err != nil {
		return err
	}
	return r.measure(ctx, figures)
}

// recovery is that of one node from one outage.
type recovery struct {
	api     *kubeapi.Client
	name    string // of its objects
	node    string
	network string // the file of the node's namespace
}

// measure waits for all signs at once.
func (r recovery) measure(ctx context.Context, figures map[string][]float64) error {
	signs := map[string]func(context.Context) error{
		"the node is Ready":          func(ctx context.Context) error { return r.has(ctx, "/api/v1/nodes/"+r.node, "Ready") },
		"a pod from before is Ready": r.pod("old"),
		"a new pod is Ready":         r.pod("new"),
		"a new Deployment runs":      r.deployment(),
		"a new Service is accepted":  r.service,
		"a new Service has a name":   r.named,
		"a new Service has rules":    r.ruled,
	}
	type seen struct {
		sign string
		err  error
	}
	begun, all := time.Now(), make(chan seen, len(signs))
	for sign, look := range signs {
		go func() { all <- seen{sign, until(ctx, look)} }()
	}
	for range signs {
		s := <-all
		if s.err != nil {
			return fmt.Errorf("waited in vain until %s: %w", s.sign, s.err)
		}
		figures[s.sign] = append(figures[s.sign], time.Since(begun).Seconds())
	}
	return nil
}

// until looks twice a second, and returns the last error when ctx ends.
func until(ctx context.Context, look func(context.Context) error) error {
	for {
		if err := look(ctx); err == nil || !pause.For(ctx, 500*time.Millisecond) {
			return err
		}
	}
}

// podSpec stays on the node, whatever becomes of that. place is the field that leads it there, as a format of the node's name.
func (r recovery) podSpec(place string) string {
	return fmt.Sprintf(`{%s,"tolerations":[{"operator":"Exists"}],"containers":[{"name":"pause","image":%q}]}`, fmt.Sprintf(place, r.node), component.PauseImage)
}

// pod needs only kubelet.
func (r recovery) pod(age string) func(context.Context) error {
	return r.made(inDefault+"pods", r.name+"-"+age, r.podSpec(`"nodeName":%q`), "Ready")
}

// deployment needs a controller manager and a scheduler that lead, too.
func (r recovery) deployment() func(context.Context) error {
	spec := fmt.Sprintf(`{"selector":{"matchLabels":{"app":%q}},"template":{"metadata":{"labels":{"app":%[1]q}},"spec":%s}}`,
		r.name, r.podSpec(`"nodeSelector":{"kubernetes.io/hostname":%q}`))
	return r.made("/apis/apps/v1/namespaces/default/deployments", r.name, spec, "Available")
}

// made looks whether an object has a condition, and creates the object if it is missing.
func (r recovery) made(collection, name, spec, condition string) func(context.Context) error {
	return func(ctx context.Context) error {
		err := r.has(ctx, collection+"/"+name, condition)
		if errors.Is(err, kubeapi.ErrNotFound) {
			return errors.Join(err, r.api.Create(ctx, collection, fmt.Sprintf(`{"metadata":{"name":%q},"spec":%s}`, name, spec), nil))
		}
		return err
	}
}

type condition struct{ Type, Status string }

func (r recovery) has(ctx context.Context, path, wanted string) error {
	var object struct {
		Status struct{ Conditions []condition }
	}
	if err := r.api.Get(ctx, path, &object); err != nil {
		return err
	}
	if !slices.Contains(object.Status.Conditions, condition{wanted, "True"}) {
		return fmt.Errorf("%s has the conditions %v", path, object.Status.Conditions)
	}
	return nil
}

func (r recovery) service(ctx context.Context) error {
	body := fmt.Sprintf(`{"apiVersion":"v1","kind":"Service","metadata":{"name":%q},"spec":{"ports":[{"port":80}]}}`, r.name)
	return r.api.Patch(ctx, inDefault+"services/"+r.name+"?fieldManager=bench", kubeapi.Apply, body)
}

func (r recovery) ruled(ctx context.Context) error {
	out, err := exec.CommandContext(ctx, "nsenter", "--net="+r.network, "nft", "list", "table", "ip", "kube-proxy").Output()
	if err == nil && !strings.Contains(string(out), "default/"+r.name) {
		return errors.New("kube-proxy's table does not have it")
	}
	return err
}

// named asks only for a Service that is there: CoreDNS remembers that one was not.
func (r recovery) named(ctx context.Context) error {
	self, err := os.Executable()
	if err := errors.Join(err, r.api.Get(ctx, inDefault+"services/"+r.name, &struct{}{})); err != nil {
		return err
	}
	return exec.CommandContext(ctx, "nsenter", "--net="+r.network, self, "lookup", r.name+".default.svc.cluster.local.").Run()
}

// lookup asks the CoreDNS of the node in whose network it runs.
func lookup(names []string) error {
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, "169.254.20.10:53")
	}}
	for _, name := range names {
		if _, err := resolver.LookupNetIP(context.Background(), "ip4", name); err != nil {
			return err
		}
	}
	return nil
}
