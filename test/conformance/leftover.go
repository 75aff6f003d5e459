package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// inventory is what a machine has of what a suite might leave behind.
type inventory struct {
	Processes, Mounts, Rules int
	Memory                   int // MiB of its processes' own
}

// count prints an inventory on a machine. Chains may stay that do nothing: those of a Service that is gone, until
// kube-proxy's next change, those of an iptables that specs have called, and those of the plugin for ports of hosts.
// The shell counts processes itself: of a pipe's own, some might be there by then, and others not.
const count = `set -- /proc/[0-9]*; echo $#
wc -l </proc/1/mountinfo
rules=$(nft list ruleset) || exit 1
echo "$rules" | sed '/^table ip6* cni_hostport /,/^}/{/dnat/!d}' | grep '^[[:blank:]][[:blank:]]' | grep -vc 'type .* hook'
cat /proc/[0-9]*/status 2>/dev/null | awk '/^RssAnon/ {sum += $2} END {print int(sum/1024)}'`

// inventories are those of all machines, by their names.
func (p place) inventories(ctx context.Context) (map[string]inventory, error) {
	machines, err := p.machines(ctx)
	if err != nil {
		return nil, err
	}
	all := map[string]inventory{}
	for _, m := range machines {
		out, err := p.onMachine(ctx, m.Name, count).Output()
		var i inventory
		if _, odd := fmt.Sscan(string(out), &i.Processes, &i.Mounts, &i.Rules, &i.Memory); err != nil || odd != nil {
			return nil, fmt.Errorf("cannot count what %s has: %w", m.Name, errors.Join(err, odd))
		}
		all[m.Name] = i
	}
	return all, nil
}

// baseline is what a lab had before the first spec of a run. It is kept with the results: a run that is resumed
// must not take for normal what its first part has left behind.
type baseline struct {
	Lab      int // the pid of its switch
	Machines map[string]inventory
	Late     bool // the run was begun in another lab
	Warm     bool // this lab has had all of the run before
}

const baselineFile = "before.json"

// savedBaseline is the zero value, which is of no lab, if none can be read.
func (p place) savedBaseline() baseline {
	var b baseline
	if text, err := os.ReadFile(filepath.Join(p.results, baselineFile)); err != nil || json.Unmarshal(text, &b) != nil {
		return baseline{}
	}
	return b
}

// baseline is the one that this run has of this lab, or else a new one. previous is that of the run before, if any.
func (p place) baseline(ctx context.Context, previous baseline) (baseline, error) {
	lab, err := p.network(ctx)
	saved := p.savedBaseline()
	if err != nil || saved.Lab == lab {
		return saved, err
	}
	b := baseline{Lab: lab, Late: saved.Lab != 0, Warm: previous.Lab == lab && !previous.Late}
	if b.Machines, err = p.steady(ctx); err != nil {
		return b, err
	}
	text, err := json.Marshal(b)
	if err != nil {
		return b, err
	}
	return b, os.WriteFile(filepath.Join(p.results, baselineFile), text, 0o644)
}

// steady are the inventories when they no longer change: the pod by which "up" has tried the lab is just ending.
func (p place) steady(ctx context.Context) (map[string]inventory, error) {
	last, err := p.inventories(ctx)
	for range 20 {
		if err != nil {
			return nil, err
		}
		select {
		case <-time.After(3 * time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		before := last
		if last, err = p.inventories(ctx); !differ(before, last) {
			break
		}
	}
	return last, err
}

// differ tells whether machines have other processes, mounts or rules, more or fewer.
func differ(a, b map[string]inventory) bool {
	_, more := compare(a, b, false)
	_, fewer := compare(b, a, false)
	return more || fewer
}

// settle waits until the machines have no more processes, mounts and rules than before: namespaces that are
// deleted take a while, those with thousands of Services long. What they have then is for the summary, with an error
// if it is still more, and has not become less for five minutes.
func settle(ctx context.Context, before baseline, inventories func(context.Context) (map[string]inventory, error)) (summary string, err error) {
	for least, end := math.MaxInt, time.Now(); ; {
		after, err := inventories(ctx)
		if err != nil {
			return "", err
		}
		summary, more := compare(before.Machines, after, before.Warm)
		if !more {
			return summary, nil
		}
		if has := total(after); has < least {
			least, end = has, time.Now().Add(5*time.Minute)
		}
		if time.Now().After(end) {
			return summary, errors.New("a machine has more than before the first spec: the summary has the numbers, and kuorum lab console NODE shows what it is")
		}
		select {
		case <-time.After(5 * time.Second):
		case <-ctx.Done():
			return summary, ctx.Err()
		}
	}
}

// total is of processes, mounts and rules.
func total(machines map[string]inventory) (n int) {
	for _, i := range machines {
		n += i.Processes + i.Mounts + i.Rules
	}
	return n
}

// compare tells what machines have, and whether it is more than before. Memory is judged, by a tenth of all
// machines', only if the lab is warm: has run specs before. Programs that have just started fill their caches.
func compare(before, after map[string]inventory, warm bool) (summary string, more bool) {
	var lines []string
	var had, have int
	for name, a := range after {
		b := before[name]
		had, have = had+b.Memory, have+a.Memory
		more = more || a.Processes > b.Processes || a.Mounts > b.Mounts || a.Rules > b.Rules
		lines = append(lines, fmt.Sprintf("%s before and after: %d, %d processes; %d, %d mounts; %d, %d rules of nft; %d, %d MiB\n",
			name, b.Processes, a.Processes, b.Mounts, a.Mounts, b.Rules, a.Rules, b.Memory, a.Memory))
	}
	more = more || warm && 10*have > 11*had
	slices.Sort(lines)
	return strings.Join(lines, ""), more
}
