package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"kuorum/internal/pause"
)

// labs is where labs keep their files.
const labs = "/var/lib/kuorum/labs"

// warmUp is how long probes run before the fault.
const warmUp = 2 * time.Second

// settle is the time between a system's recovery and the next fault.
const settle = 2 * time.Second

// forgiven is the least time between two faults of a server. With less than 20 s kuorum's balancers would lead no clients to
// it (ADR 0029), and those would notice nothing. A program that has run for less than 30 s would start again later each time,
// in the end after the probes: a first crash is followed by a start at once, and that takes processors.
const forgiven = 36 * time.Second

// system is what is compared: a lab, and what leads clients to its API.
type system struct {
	name string
	spec string // cluster.yaml below "spec:"
	vip  string // HOST:PORT
	// service, if there is one, is what probes ask in its place, from the worker, or else from a server.
	service, worker string
	// peer runs the balancer of others; nil: the lab's own.
	peer *peer
	// failed is when each machine of the present lab had its last fault.
	failed map[string]time.Time
}

func (s system) title() string { return s.name }

func systems() []system {
	const quick = "  etcd: {heartbeat: 20ms, electionTimeout: 200ms}\n"
	const ours, theirs = "198.18.0.254:6443", "198.18.0.253:8443"
	const foreign = "  endpoint: {type: address, address: \"" + theirs + "\"}\n" // API servers stop as with kubeadm, see ADR 0084
	return []system{
		{name: "kuorum", spec: quick, vip: ours},
		{name: "service", spec: quick, vip: ours, service: "10.96.0.1:443"},
		{name: "worker", spec: quick + "  workers: 1\n", vip: ours, service: "10.96.0.1:443", worker: "w1"},
		{name: "guide", spec: foreign, vip: theirs, peer: &peer{haproxy: guideHAProxy, keepalived: guideKeepalived}},
		{name: "tuned", spec: quick + foreign, vip: theirs, peer: &peer{haproxy: tunedHAProxy, keepalived: tunedKeepalived}},
	}
}

func (s system) lab() string { return "failover-" + s.name }

// kuorum runs a command on the lab.
func (s system) kuorum(ctx context.Context, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, "bin/kuorum", args...)
	var out, talk bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &talk
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("kuorum %v: %w\n%s%s", args, err, out.String(), talk.String())
	}
	return out.String(), nil
}

func (s system) on(ctx context.Context, args ...string) (string, error) {
	return s.kuorum(ctx, append([]string{"-c", s.lab()}, args...)...)
}

// round makes the lab, has each fault n times, and removes it.
func (s system) round(ctx context.Context, faults []fault, p plan, seen results) error {
	dir, err := os.MkdirTemp("", "failover-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	file := filepath.Join(dir, "cluster.yaml")
	text := fmt.Sprintf("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: %s}\nspec:\n  servers: 3\n%s", s.lab(), s.spec)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return err
	}
	defer func() { _, _ = s.kuorum(context.WithoutCancel(ctx), "down", s.lab()) }()
	if _, err := s.kuorum(ctx, "up", "-f", file, "--no-kubeconfig"); err != nil {
		return err
	}
	admin, err := s.on(ctx, "lab", "console", "cp1", "--", "cat", "/etc/kuorum/admin.conf")
	if err != nil {
		return err
	}
	config := filepath.Join(dir, "admin.conf")
	if err := os.WriteFile(config, []byte(admin), 0o600); err != nil {
		return err
	}
	if s.peer != nil {
		if err := s.peer.start(ctx, s, "cp1", "cp2", "cp3"); err != nil {
			return err
		}
	}
	s.failed = map[string]time.Time{}
	for _, f := range faults {
		for range p.tries {
			o, err := s.try(ctx, f, config, p)
			if err != nil {
				return fmt.Errorf("%s, %s: %w", s.name, f.text, err)
			}
			if err := seen.add(o); err != nil {
				return err
			}
			if p.raw {
				line, _ := json.Marshal(o.Traces)
				fmt.Fprintf(os.Stderr, "%s %s %s\n", s.name, f.name, line)
			}
		}
	}
	return nil
}

// try has one fault happen to the server that does everything, and mends it.
func (s system) try(ctx context.Context, f fault, config string, p plan) (outcome, error) {
	victim, err := s.gather(ctx)
	if err != nil {
		return outcome{}, err
	}
	if !pause.For(ctx, time.Until(s.failed[victim].Add(forgiven-warmUp))) {
		return outcome{}, ctx.Err()
	}
	o, err := s.measure(ctx, f, victim, config, p)
	if err != nil {
		return outcome{}, err
	}
	if err := s.mend(ctx, f, victim); err != nil {
		return outcome{}, err
	}
	if p.logs == "" || o.longest() <= p.over {
		return o, nil
	}
	return o, s.keepLogs(ctx, p.logs, o)
}

// keepLogs writes the ends of all logs of the lab to a file in dir.
func (s system) keepLogs(ctx context.Context, dir string, o outcome) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	file := filepath.Join(dir, fmt.Sprintf("%s-%s-%s.tar.gz", o.Begun.UTC().Format("20060102T150405.000Z"), o.System, o.Fault))
	_, err := s.on(ctx, "doctor", "--support", file)
	if _, unwritten := os.Stat(file); unwritten != nil { // doctor also fails for what it thinks of this host
		return fmt.Errorf("cannot keep the lab's logs: %w", cmp.Or(err, unwritten))
	}
	return nil
}

// measure has the fault happen while probes run.
func (s system) measure(ctx context.Context, f fault, victim, config string, p plan) (outcome, error) {
	probes, err := s.probes(ctx, victim, config, p, f.aftermath)
	if err != nil {
		return outcome{}, err
	}
	pipe, err := probes.StdoutPipe()
	if err != nil {
		return outcome{}, err
	}
	ordering, err := probes.StdinPipe()
	if err != nil {
		return outcome{}, err
	}
	if err := probes.Start(); err != nil {
		return outcome{}, err
	}
	out := bufio.NewReader(pipe)
	// On a slow machine they take longer than warmUp to begin, and would miss the fault.
	if _, err := out.ReadString('\n'); err != nil {
		return outcome{}, fmt.Errorf("the probes do not begin: %w", cmp.Or(probes.Wait(), err))
	}
	begun := time.Now()
	<-time.After(warmUp)
	s.failed[victim] = time.Now()
	var failed error
	if f.burst > 0 {
		failed = s.overload(ctx, victim, config, plan{every: p.every.faster(4)}, f.burst)
	} else {
		failed = s.order(ctx, f.orders(victim), func(order []string) {
			if p.raw {
				fmt.Fprintf(os.Stderr, "%s %s: %.1f s: %v\n", s.name, f.name, time.Since(begun).Seconds(), order)
			}
		})
	}
	_ = ordering.Close() // Wait tells if they have ended before
	var traces map[string]trace
	unread := json.NewDecoder(out).Decode(&traces)
	if err := cmp.Or(probes.Wait(), unread); err != nil {
		return outcome{}, fmt.Errorf("the probes: %w", err)
	}
	return outcome{s.name, f.name, victim, begun, traces}, failed
}

// probes is this program as a prober, in the machines' network.
func (s system) probes(ctx context.Context, victim, config string, p plan, length time.Duration) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	pid, err := s.vantage(ctx, victim)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, "nsenter", "-t", pid, "-n", self, "probe",
		"-kubeconfig", config, "-server", "https://"+cmp.Or(s.service, s.vip), "-every", p.every.String(), "-for", length.String(), "-patience", p.patience.String())
	cmd.Stderr = os.Stderr
	return cmd, nil
}

// vantage is the process in whose network the probes run: the machines' switch, or a node that stays.
func (s system) vantage(ctx context.Context, victim string) (pid string, err error) {
	if s.service == "" {
		data, err := os.ReadFile(filepath.Join(labs, s.lab(), "lab.pid"))
		return strings.TrimSpace(string(data)), err
	}
	out, err := s.kuorum(ctx, "list", "-o", "json")
	if err != nil {
		return "", err
	}
	var list struct {
		Items []struct {
			Name     string
			Machines []struct {
				Name string
				PID  json.Number
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return "", err
	}
	node := cmp.Or(s.worker, others(victim)[1])
	for _, lab := range list.Items {
		for _, m := range lab.Machines {
			if lab.Name == s.lab() && m.Name == node {
				return m.PID.String(), nil
			}
		}
	}
	return "", fmt.Errorf("lab %s has no machine %s", s.lab(), node)
}

// overload is a second prober. What it sees does not count.
func (s system) overload(ctx context.Context, victim, config string, p plan, length time.Duration) error {
	second, err := s.probes(ctx, victim, config, p, length)
	if err != nil {
		return err
	}
	return second.Run()
}

// order gives one after the other, until one fails.
func (s system) order(ctx context.Context, orders [][]string, tell func([]string)) error {
	for _, order := range orders {
		tell(order)
		if err := s.give(ctx, order); err != nil {
			return err
		}
	}
	return nil
}

// give has a peer's programs stop and start with a machine that is rebooted: the lab knows nothing of them.
func (s system) give(ctx context.Context, order []string) error {
	machine, reboots := strings.CutPrefix(strings.Join(order, " "), "lab reboot ")
	if s.peer == nil || !reboots {
		_, err := s.on(ctx, order...)
		return err
	}
	if err := s.peer.stop(ctx, s, machine); err != nil {
		return err
	}
	if _, err := s.on(ctx, order...); err != nil {
		return err
	}
	return s.peer.start(ctx, s, machine)
}

// mend makes the lab whole again.
func (s system) mend(ctx context.Context, f fault, victim string) error {
	if f.off {
		if _, err := s.on(ctx, "lab", "start", victim); err != nil {
			return err
		}
	}
	if _, err := s.on(ctx, "fault", "heal", "--all"); err != nil {
		return err
	}
	if _, err := s.on(ctx, "status", "--wait", "--brief", "--timeout", "2m"); err != nil {
		return err
	}
	if s.peer != nil && f.off {
		if err := s.peer.start(ctx, s, victim); err != nil {
			return err
		}
	}
	pause.For(ctx, settle)
	return ctx.Err()
}

// gather has all that leads on the machine that holds the virtual IP.
func (s system) gather(ctx context.Context) (string, error) {
	holder, err := s.holder(ctx)
	if err != nil {
		return "", err
	}
	for _, what := range []string{"scheduler", "controller-manager", "etcd"} {
		if err := eventually(ctx, func(ctx context.Context) error {
			_, err := s.on(ctx, "leader", "move", what, holder)
			return err
		}); err != nil {
			return "", err
		}
	}
	return holder, nil
}

// eventually tries for a minute: programs may still be starting after the last
// fault.
func eventually(ctx context.Context, try func(context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		if err := try(limited); err == nil || !pause.For(limited, time.Second) {
			return err
		}
	}
}

// holder is the machine that has the virtual IP, once exactly one has.
func (s system) holder(ctx context.Context) (string, error) {
	host, _, _ := strings.Cut(s.vip, ":")
	var holder string
	err := eventually(ctx, func(ctx context.Context) error {
		var has []string
		for _, name := range servers() {
			out, err := s.on(ctx, "lab", "console", name, "--", "ip", "-brief", "-4", "address", "show", "dev", "eth0")
			if err == nil && strings.Contains(out, host+"/") {
				has = append(has, name)
			}
		}
		if len(has) != 1 {
			return fmt.Errorf("the virtual IP %s is at %v", host, has)
		}
		holder = has[0]
		return nil
	})
	return holder, err
}
