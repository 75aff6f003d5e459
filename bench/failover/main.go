// Command failover measures how long users of a cluster are cut off when its
// most important server fails, as root, with what `make build` left in bin. That
// server is etcd's leader, holds the virtual IP, and its controller-manager and
// scheduler lead. Probes of each kind start every 5 ms, from the machines' own network;
// where that takes all processors, -every 5ms,10ms,50ms takes half as much.
//
//	go run ./bench/failover [-n 5] [-rounds 2] [-faults none,kill,freeze,cut,split,split-other,split-pair,api-kill,api-freeze,api-stop,etcd-freeze,move,roll,burst] [-systems kuorum,guide,tuned,service,worker] [-seen FILE] [-logs DIR]
//
// The fault "none" is the control: the same load after the same moves of leaders, and nothing else.
//
// Fifty tries take hours. With -seen each is kept in FILE as it ends, and the table is of all
// that the file has: those of earlier calls count, whatever their flags were.
//
// With -logs a try that has a gap of more than -over leaves the lab's logs in DIR (kuorum doctor --support), named after
// the time at which its probes began. A gap's "at" counts from then.
//
// The systems run the same upstream programs in labs of the same kind, one after
// the other, in rounds. "guide" has HAProxy and keepalived with the values of
// kubeadm's guide for high availability, and etcd's own timers; "tuned" has the
// same programs with the shortest values that are safe, and kuorum's timers.
// "service" is kuorum as a pod with hostNetwork sees it, on a server that stays: at the Service kubernetes. "worker" is the same
// on a worker, which stays in a roll too.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"

	"kuorum/internal/pause"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) > 0 && args[0] == "probe" { // it calls itself so, in the lab's network
		return probe(ctx, args[1:])
	}
	flags := flag.NewFlagSet("failover", flag.ContinueOnError)
	var p plan
	flags.IntVar(&p.tries, "n", 5, "tries of each fault in a round")
	rounds := flags.Int("rounds", 2, "how often each system has its turn")
	faultNames := flags.String("faults", "kill,freeze,cut", "which")
	systemNames := flags.String("systems", "kuorum,guide,tuned", "which")
	p.every = paceFlag(flags)
	flags.DurationVar(&p.patience, "patience", time.Minute, "how long probes go on when a fault should be over, until all kinds are back")
	flags.BoolVar(&p.raw, "v", false, "print every try")
	flags.StringVar(&p.logs, "logs", "", "a directory that keeps the lab's logs of tries with a long gap")
	flags.DurationVar(&p.over, "over", 300*time.Millisecond, "what -logs takes for a long gap")
	file := flags.String("seen", "", "a file that keeps all tries, for another call to go on")
	if err := flags.Parse(args); err != nil {
		return err
	}
	chosen, err := choose(*systemNames, systems())
	if err != nil {
		return err
	}
	if slices.ContainsFunc(chosen, func(s system) bool { return s.peer != nil }) {
		if err := findPeerPrograms(); err != nil {
			return err
		}
	}
	faults, err := choose(*faultNames, allFaults())
	if err != nil {
		return err
	}
	seen, err := openResults(*file)
	if err != nil {
		return err
	}
	for range *rounds {
		for _, s := range chosen {
			if err := s.round(ctx, faults, p, seen); err != nil {
				return err
			}
		}
	}
	seen.print(chosen, faults)
	return nil
}

// plan is how all systems are tried.
type plan struct {
	tries    int
	every    *pace
	patience time.Duration
	raw      bool
	// logs is the directory for the logs of tries with a gap of more than over; empty: none.
	logs string
	over time.Duration
}

// named is what a flag lists.
type named interface{ title() string }

func choose[T named](names string, all []T) ([]T, error) {
	var chosen []T
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(all, func(x T) bool { return x.title() == name })
		if i < 0 {
			return nil, fmt.Errorf("there is no %q", name)
		}
		chosen = append(chosen, all[i])
	}
	return chosen, nil
}

func probe(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("probe", flag.ContinueOnError)
	kubeconfig := flags.String("kubeconfig", "", "of an administrator")
	server := flags.String("server", "", "https://HOST:PORT")
	every := paceFlag(flags)
	length := flags.Duration("for", 10*time.Second, "after the end of its input")
	patience := flags.Duration("patience", 0, "after that, until all kinds are back")
	if err := flags.Parse(args); err != nil {
		return err
	}
	p, err := newProber(*kubeconfig, *server, *every)
	if err != nil {
		return err
	}
	traces, err := p.run(ctx, *patience, func(ctx context.Context) {
		fmt.Println("begun")
		_, _ = io.Copy(io.Discard, os.Stdin) // an error is an end too
		pause.For(ctx, *length)
	})
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(traces)
}

// key is one cell of the table.
type key struct{ system, fault, kind string }

// results are the longest gaps of each try, and how many attempts failed.
type results struct {
	cells map[key]*cell
	file  string // empty: none
}

type cell struct {
	gaps             []time.Duration
	failed, attempts int
	unended          int // gaps
	slowest          time.Duration
}

// outcome is one try, as a line of the file has it.
type outcome struct {
	System string           `json:"system"`
	Fault  string           `json:"fault"`
	Victim string           `json:"victim,omitempty"`
	Begun  time.Time        `json:"begun,omitzero"` // of the probes
	Traces map[string]trace `json:"traces"`
}

// longest is the longest gap of any kind.
func (o outcome) longest() time.Duration {
	var gap time.Duration
	for _, t := range o.Traces {
		gap = max(gap, t.Gap)
	}
	return gap
}

// openResults has those of a file, if there is one.
func openResults(file string) (results, error) {
	r := results{map[key]*cell{}, file}
	if file == "" {
		return r, nil
	}
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	for lines := json.NewDecoder(bytes.NewReader(data)); err == nil; {
		var o outcome
		if err = lines.Decode(&o); err == nil {
			r.count(o)
		}
	}
	if errors.Is(err, io.EOF) {
		return r, nil
	}
	return r, fmt.Errorf("cannot read the tries in %s: %w", file, err)
}

// add counts a try and keeps it.
func (r results) add(o outcome) error {
	r.count(o)
	if r.file == "" {
		return nil
	}
	line, err := json.Marshal(o)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(r.file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = f.Write(append(line, '\n'))
	return errors.Join(err, f.Close())
}

func (r results) count(o outcome) {
	for kind, t := range o.Traces {
		k := key{o.System, o.Fault, kind}
		c := r.cells[k]
		if c == nil {
			c = &cell{}
			r.cells[k] = c
		}
		c.gaps = append(c.gaps, t.Gap)
		if t.Unended {
			c.unended++
		}
		c.slowest = max(c.slowest, t.Slowest)
		c.failed += t.Failed
		c.attempts += t.Failed + t.OK
	}
}

func (r results) print(systems []system, faults []fault) {
	fmt.Println("| fault | what a client does | system | tries | p50, ms | p99, ms | max, ms | slowest success, ms | not back at the end | failed |\n|---|---|---|---|---|---|---|---|---|---|")
	for _, f := range faults {
		for _, kind := range kinds() {
			for _, s := range systems {
				c := r.cells[key{s.name, f.name, kind}]
				if c == nil {
					continue
				}
				all := slices.Sorted(slices.Values(c.gaps))
				fmt.Printf("| %s | %s | %s | %d | %d | %d | %d | %d | %d | %d of %d |\n", f.text, kind, s.name, len(all),
					quantile(all, 0.5).Milliseconds(), quantile(all, 0.99).Milliseconds(), all[len(all)-1].Milliseconds(),
					c.slowest.Milliseconds(), c.unended, c.failed, c.attempts)
			}
		}
	}
}

// quantile of few values is an upper one: of fewer than a hundred the p99 is the
// greatest.
func quantile(sorted []time.Duration, q float64) time.Duration {
	return sorted[min(int(q*float64(len(sorted))), len(sorted)-1)]
}

// fault is something that happens to a server.
type fault struct {
	name, text string
	// orders make it happen to the victim, one after the other.
	orders func(victim string) [][]string
	// burst, in place of orders, is for how long a second client asks four times as much as the probes.
	burst time.Duration
	// off tells that the machine has to be switched on afterwards.
	off bool
	// aftermath is how long after the orders something may still come of them.
	aftermath time.Duration
}

func (f fault) title() string { return f.name }

// once is one order, with the victim in place of %s.
func once(words ...string) func(string) [][]string {
	return func(victim string) [][]string {
		order := make([]string, len(words))
		for i, word := range words {
			order[i] = strings.ReplaceAll(word, "%s", victim)
		}
		return [][]string{order}
	}
}

// split is a cut between sides, a format of the victim and the two others.
func split(sides string) func(string) [][]string {
	return func(victim string) [][]string {
		rest := others(victim)
		return [][]string{{"fault", "cut", fmt.Sprintf(sides, victim, rest[0], rest[1])}}
	}
}

func others(victim string) []string {
	return slices.DeleteFunc(servers(), func(n string) bool { return n == victim })
}

// everyServer is rebooted in order, the victim first, each when the one before is back.
func everyServer(victim string) [][]string {
	var orders [][]string
	for _, name := range append([]string{victim}, others(victim)...) {
		orders = append(orders, []string{"lab", "reboot", name}, []string{"status", "--wait", "--brief", "--timeout", "2m"})
	}
	return orders
}

// moves are of etcd's lead, from each server to the next.
func moves(leader string) [][]string {
	var orders [][]string
	first := slices.Index(servers(), leader) + 1
	for i := range 50 {
		orders = append(orders, []string{"leader", "move", "etcd", servers()[(first+i)%len(servers())]})
	}
	return orders
}

func servers() []string { return []string{"cp1", "cp2", "cp3"} }

func allFaults() []fault {
	const soon = 4 * time.Second
	return []fault{
		{name: "none", text: "nothing happens", orders: func(string) [][]string { return nil }, aftermath: soon},
		{name: "kill", text: "its power is cut", orders: once("fault", "kill", "%s"), off: true, aftermath: soon},
		{name: "freeze", text: "it freezes", orders: once("fault", "pause", "%s"), aftermath: soon},
		{name: "cut", text: "its cable is cut", orders: once("fault", "cut", "%s"), aftermath: soon},
		// Clients reach both sides. They look on until each holder has reminded them of the address.
		{name: "split", text: "it is parted from the other servers", orders: split("%[1]s|%[2]s,%[3]s"), aftermath: 14 * time.Second},
		{name: "split-other", text: "another server is parted from the rest", orders: split("%[2]s|%[1]s,%[3]s"), aftermath: 14 * time.Second},
		{name: "split-pair", text: "it is parted from one server, and both see the third", orders: split("%[1]s|%[2]s"), aftermath: 14 * time.Second},
		{name: "api-kill", text: "its API server is killed", orders: once("fault", "kill", "%s/kube-apiserver"), aftermath: soon},
		{name: "api-freeze", text: "its API server freezes", orders: once("fault", "pause", "%s/kube-apiserver"), aftermath: soon},
		{name: "api-stop", text: "its API server is told to end, and answers /readyz with 500", orders: once("fault", "stop", "%s/kube-apiserver"), aftermath: soon},
		{name: "etcd-freeze", text: "its etcd freezes, and its API server is not ready", orders: once("fault", "pause", "%s/etcd"), aftermath: 10 * time.Second},
		{name: "move", text: "etcd's lead is moved 50 times", orders: moves, aftermath: soon},
		{name: "burst", text: "another client asks too much for 8 s", burst: 8 * time.Second, aftermath: 18 * time.Second},
		{name: "roll", text: "it is rebooted in order, and then the two others", orders: everyServer, aftermath: soon},
	}
}
