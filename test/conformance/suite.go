package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// seed is of an order that keeps six processes busy nearly to the end. With another one for each run the same specs take up
// to three minutes more, and nobody can tell whether a lab gets slower.
const seed = "1798072674"

// stamp is the layout of times in the names of files, which sorts them.
const stamp = "20060102T150405"

// runSuite runs the specs that have not passed in these results yet, and judges them and what they leave behind. previous is
// the baseline of the run before, if any. A run that fails keeps the lab's logs.
func (p place) runSuite(ctx context.Context, o options, previous baseline) (err error) {
	if err := os.MkdirAll(p.results, 0o755); err != nil {
		return err
	}
	defer func() {
		if err != nil && ctx.Err() == nil {
			err = errors.Join(err, p.keepEvidence(ctx))
		}
	}()
	earlier, err := readOutcomes(p.results)
	if err != nil {
		return err
	}
	before, err := p.baseline(ctx, previous)
	if err != nil {
		return err
	}
	start := time.Now()
	chosen, err := p.runSpecs(ctx, o, len(before.Machines), earlier)
	if err != nil {
		return err
	}
	all, err := readOutcomes(p.results)
	if err != nil {
		return err
	}
	summary := all.summary() + fmt.Sprintf("\n%s by the clock, %d at a time\n", time.Since(start).Round(time.Second), o.procs)
	if n := earlier.count(passed); n > 0 {
		summary += fmt.Sprintf("%d had passed earlier, maybe with another build of kuorum, and were not run again\n", n)
	}
	left, leftErr := settle(ctx, before, p.inventories)
	fmt.Fprint(os.Stderr, summary, left)
	if err := os.WriteFile(filepath.Join(p.results, "summary.txt"), []byte(summary+left), 0o644); err != nil {
		return err
	}
	return p.verdict(o, chosen, leftErr)
}

// runSpecs runs one part after the other. It returns how all that o chooses have
// ended: now, or earlier if they have passed then.
func (p place) runSpecs(ctx context.Context, o options, nodes int, earlier outcomes) (outcomes, error) {
	config := p.kubeconfig()
	if err := p.writeKubeconfig(ctx, config); err != nil {
		return nil, err
	}
	chosen := maps.Clone(earlier)
	maps.DeleteFunc(chosen, func(name string, how state) bool { return how != passed || !o.chooses(name) })
	args := []string{"run", "--no-color", "-v", "--timeout=" + o.limit(), "--seed=" + seed}
	for name := range chosen {
		args = append(args, "--skip="+regexp.QuoteMeta(name)+"$")
	}
	suite := []string{p.suite(), "--", "--provider=" + o.provider(), "--kubeconfig=" + config, "--kubectl-path=" + filepath.Join(p.top, "build", "bundle", "bin", "kubectl")}
	if !o.disruptive { // only the first process counts them, and in the others specs that need two would skip themselves
		suite = append(suite, "--num-nodes="+strconv.Itoa(nodes))
	}
	if o.resume { // a spec that has crashed has left its namespace
		suite = append(suite, "--clean-start")
	}
	start := time.Now()
	for i, part := range o.parts() {
		report := fmt.Sprintf("%s-%d", start.UTC().Format(stamp), i+1)
		these := append(part.flags(), "--output-dir="+p.results, "--junit-report="+report+".xml")
		ended, err := p.watch(ctx, filepath.Join(p.results, report+".log"), filepath.Join(p.bin, "ginkgo"), slices.Concat(args, these, suite)...)
		if err != nil {
			return nil, err
		}
		maps.Copy(chosen, ended)
	}
	return chosen, nil
}

// chooses tells whether ginkgo would run the spec of that name. choose has checked the expressions.
func (o options) chooses(name string) bool {
	name = "Kubernetes e2e suite " + name
	return regexp.MustCompile(o.focus).MatchString(name) && (o.skip == "" || !regexp.MustCompile(o.skip).MatchString(name))
}

// verdict is nil for a run that has shown what it was to show. left is what it has left behind, if anything.
func (p place) verdict(o options, chosen outcomes, left error) error {
	if n := chosen.count(failed); n > 0 {
		return failedSpecs{n, p.results, left}
	}
	for _, name := range slices.Sorted(maps.Keys(chosen)) {
		if chosen[name] == skipped && (o.smoke || o.disruptive || o.sctp || o.network != "" || strings.Contains(name, "[Conformance]")) {
			return fmt.Errorf("%q must pass, and has skipped itself: its reason is in %s", name, p.results)
		}
	}
	switch {
	case len(chosen) == 0:
		return errors.New("no spec was run: FOCUS must match a part of a name, and SKIP must not")
	case chosen.count(passed) == 0:
		return fmt.Errorf("all specs have skipped themselves: their reasons are in %s", p.results)
	case o.smoke:
		return errors.Join(left, touchesAll(chosen))
	}
	return left
}

// anyOf is a regular expression for names that have one of those parts.
func anyOf(parts ...string) string {
	quoted := make([]string, len(parts))
	for i, part := range parts {
		quoted[i] = regexp.QuoteMeta(part)
	}
	return strings.Join(quoted, "|")
}

// failedSpecs is how many have failed, where they say why, and what is left of all, if anything.
type failedSpecs struct {
	number  int
	results string
	left    error
}

func (f failedSpecs) Error() string {
	text := fmt.Sprintf("%d specs failed: what they said is in %s", f.number, f.results)
	if f.left != nil {
		text += "; and " + f.left.Error()
	}
	return text
}

// limit is for a spec that hangs.
func (o options) limit() string {
	if o.smoke {
		return "15m"
	}
	return "24h"
}

// provider is who has made the cluster, as specs know it: some are for clouds only.
func (o options) provider() string {
	if o.disruptive {
		return "aws" // in the suite it does nothing of its own
	}
	return "skeleton"
}

// processorTime is how long all processors of this computer together have worked since it started.
func processorTime() time.Duration {
	const tick = 10 * time.Millisecond // USER_HZ, see proc_stat(5)
	text, _ := os.ReadFile("/proc/stat")
	var user, nice, system, idle, wait, irq, soft int64
	_, _ = fmt.Sscanf(string(text), "cpu %d %d %d %d %d %d %d", &user, &nice, &system, &idle, &wait, &irq, &soft)
	return time.Duration(user+nice+system+irq+soft) * tick
}

// kubeconfig is the file by which the API is reached from inside the lab's network. The suite reads it for each spec, and make smoke
// may run meanwhile, with another lab. It is not among the results, which people pass on.
func (p place) kubeconfig() string { return filepath.Join(p.dir, p.kind+".kubeconfig") }

// writeKubeconfig is the lab's, but for the address: where clients of a cluster find it, not where
// this host does.
func (p place) writeKubeconfig(ctx context.Context, file string) error {
	text, err := p.program(ctx, "-c", labName, "kubectl", "config", "view", "--raw", "--flatten").Output()
	if err != nil {
		return fmt.Errorf("cannot read the lab's kubeconfig: %w", err)
	}
	text = regexp.MustCompile(`server: .*`).ReplaceAll(text, []byte("server: https://"+endpoint+":6443"))
	return os.WriteFile(file, text, 0o600)
}

// watch runs a program that runs specs, keeps all that they say in a log, and tells how far it is. That specs
// fail is no error of it: it returns how each has ended.
func (p place) watch(ctx context.Context, log, program string, args ...string) (outcomes, error) {
	f, err := os.Create(log)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	scratch, err := os.MkdirTemp("", "conformance-") // specs leave things there
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(scratch) }()
	progress := newProgress(os.Stderr)
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), "TMPDIR="+scratch)
	cmd.Stdout = io.MultiWriter(f, progress)
	cmd.Stderr = cmd.Stdout
	// Ginkgo does not pass signals on to the suite, whose specs clean up: both are in a group of their own.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = 5 * time.Minute
	used := processorTime()
	err = cmd.Run()
	if progress.done > 0 {
		fmt.Fprintf(os.Stderr, "%d specs in %s; this computer's processors worked %s\n", progress.done, time.Since(progress.start).Round(time.Second), processorTime()-used)
	}
	if cmd.Process != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // mostly there is nobody left
	}
	if ctx.Err() != nil {
		return nil, errors.New("interrupted")
	}
	if _, ended := errors.AsType[*exec.ExitError](err); err != nil && !ended {
		return nil, err
	}
	if err := progress.whole(); err != nil {
		return nil, fmt.Errorf("%w: %s has the reason", err, log)
	}
	if err != nil && progress.ended.count(failed) == 0 {
		return nil, fmt.Errorf("the suite has failed though no spec has (%w): %s has the reason", err, log)
	}
	return progress.ended, nil
}
