// Command conformance runs upstream's end-to-end suite, unmodified, on a lab of three servers and
// a worker. It needs no registry: the images are made here, and served inside the lab as a mirror
// of registry.k8s.io. It is a tool of the build (make conformance) and runs as root.
//
//	conformance [-focus REGEXP] [-skip REGEXP] [-procs N] [-times N] [-resume] [-network vxlan|host-gw]
//	conformance -smoke | -disruptive | -sctp
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

const (
	labName  = "conformance"
	registry = "198.18.0.1:5000" // the lab's switch, which every machine reaches
	endpoint = "198.18.0.254"    // of the API
	spec     = `apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: ` + labName + `}
spec:
  endpoint: {address: ` + endpoint + `}
  lab: {offline: true}
  registries:
    mirrors:
    - {registry: registry.k8s.io, endpoints: ["http://` + registry + `"]}`
	plain = `
  servers: 3
  workers: 1`
)

// options of a run.
type options struct {
	focus, skip string
	network     string // the backend of a lab for the specs of the network
	machines    string // the rest of the lab's cluster.yaml
	procs       int
	times       int // in the same lab
	resume      bool
	smoke       bool
	disruptive  bool
	sctp        bool
	inside      bool // the lab's network, where this program runs itself once the lab is up
}

// untilEnded ends when somebody wants the run to, or its terminal has gone. That nobody reads what it says ends nothing: a ^C ends tee
// too, and there is a lab to remove.
func untilEnded() (context.Context, context.CancelFunc) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ends := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // under nohup it is, and must stay so
		ends = append(ends, syscall.SIGHUP)
	}
	return signal.NotifyContext(context.Background(), ends...)
}

func main() {
	ctx, stop := untilEnded()
	var o options
	flag.StringVar(&o.focus, "focus", "", "specs whose names this regular expression matches: those marked [Conformance], unless you say so")
	flag.StringVar(&o.skip, "skip", "", "but those that this one matches")
	flag.StringVar(&o.network, "network", "", "run the specs of [sig-network] instead, in a lab with this backend: vxlan for most, host-gw for the rest")
	flag.IntVar(&o.procs, "procs", 3*runtime.NumCPU(), "specs at a time, of those that may run beside others: three a processor, unless you say so")
	flag.IntVar(&o.times, "times", 1, "run them so many times, one after another in the same lab: what it does not give back adds up there")
	flag.BoolVar(&o.resume, "resume", false, "go on with the lab and the results of an interrupted run")
	flag.BoolVar(&o.smoke, "smoke", false, "run a few specs of every area, and leave nothing behind but their logs")
	flag.BoolVar(&o.disruptive, "disruptive", false, "run the specs that harm machines and daemons instead, one at a time")
	flag.BoolVar(&o.sctp, "sctp", false, "run the specs that send SCTP instead, on an emulated machine whose kernel knows it")
	flag.BoolVar(&o.inside, "inside", false, "for this program's own use")
	flag.Parse()
	err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "conformance:", err)
		os.Exit(1)
	}
}

// check refuses what would be ignored, and what ginkgo would refuse when a lab has been made for it.
func (o options) check() error {
	_, focus := regexp.Compile(o.focus)
	_, skip := regexp.Compile(o.skip)
	switch {
	case focus != nil || skip != nil:
		return fmt.Errorf("-focus and -skip take regular expressions: %w", cmp.Or(focus, skip))
	case o.times < 1:
		return fmt.Errorf("-times %d runs nothing: say 1 or more", o.times)
	case o.sctp && o != options{sctp: true, procs: o.procs, times: 1}:
		return errors.New("-sctp runs its specs once, on a new machine: say nothing else with it")
	case o.smoke && o != options{smoke: true, procs: o.procs, times: o.times, inside: o.inside}:
		return errors.New("-smoke chooses its specs itself, in a new lab: say no more than -procs and -times with it")
	case o.disruptive && o.network != "":
		return errors.New("-disruptive and -network need different labs: run one after the other")
	}
	return nil
}

// choose fills in the lab and the specs of the kind of run that o asks for, and names the directory of its results.
func (o *options) choose() (results string, err error) {
	if err := o.check(); err != nil {
		return "", err
	}
	o.machines = plain
	switch {
	case o.smoke:
		o.focus, o.procs = anyOf(ofEveryArea()...), min(o.procs, 2*runtime.NumCPU()) // more of them start pods than of all specs
		return "smoke", nil
	case o.disruptive:
		o.machines, o.focus, o.procs = tainted, cmp.Or(o.focus, disruptive), 1
		return "disruptive", nil
	case o.sctp:
		return "sctp", nil
	case o.network != "":
		return o.network, o.forNetwork()
	}
	o.focus = cmp.Or(o.focus, `\[Conformance\]`)
	return "results", nil
}

func run(ctx context.Context, o options) error {
	results, err := o.choose()
	if err != nil {
		return err
	}
	p, err := newPlace(results)
	if err != nil {
		return err
	}
	if o.inside {
		return runInside(ctx, p, o)
	}
	if err := p.build(ctx); err != nil {
		return err
	}
	switch {
	case o.smoke:
		return runApart(ctx, p, o)
	case o.sctp:
		return p.runEmulated(ctx, o)
	}
	if !o.resume {
		// There may be none. What else is wrong with it "up" finds out.
		_ = p.program(ctx, "down", labName).Run()
		if err := p.removeResults(); err != nil {
			return err
		}
	}
	if err := p.runInLab(ctx, o); err != nil {
		return fmt.Errorf("%w; the lab is left for a look at it (kuorum -c %[2]s status, kuorum down %[2]s); the same call with RESUME=1 goes on with what has not passed", err, labName)
	}
	return p.kuorum(ctx, "down", labName)
}

// runApart runs the specs where no lab of the user's is, and removes all but their logs.
func runApart(ctx context.Context, p place, o options) (err error) {
	state, err := os.MkdirTemp("/var/tmp", "kuorum-smoke-") // not on a tmpfs: machines' disks are overlays
	if err != nil {
		return err
	}
	err = errors.Join(os.Setenv("KUORUM_STATE", state), os.Setenv("KUBECONFIG", filepath.Join(state, "kubeconfig")), p.removeResults())
	if err != nil {
		return err
	}
	defer func() {
		if said, gone := p.program(context.WithoutCancel(ctx), "down", labName).CombinedOutput(); gone != nil { // our own output may be closed
			err = errors.Join(err, fmt.Errorf("%s%w: its machines may run; KUORUM_STATE=%s kuorum down %s", said, gone, state, labName))
			return
		}
		err = errors.Join(err, os.RemoveAll(state))
	}()
	return p.runInLab(ctx, o)
}

// runInLab brings the lab up, and runs the suite in its network.
func (p place) runInLab(ctx context.Context, o options) error {
	file := filepath.Join(p.dir, p.kind+".yaml")
	if err := os.WriteFile(file, []byte(spec+o.machines+"\n"), 0o644); err != nil {
		return err
	}
	if err := p.kuorum(ctx, "up", "-f", file); err != nil {
		return err
	}
	if o.disruptive {
		if err := p.likeCloud(ctx); err != nil {
			return err
		}
	}
	pid, err := p.network(ctx)
	if err != nil {
		return err
	}
	// A thread cannot take its process along into another network, but a new program can.
	inside := p.command(ctx, "nsenter", append([]string{"--net=/proc/" + strconv.Itoa(pid) + "/ns/net", os.Args[0], "-inside"}, os.Args[1:]...)...)
	inside.Cancel = func() error { return inside.Process.Signal(os.Interrupt) }
	return inside.Run()
}

// secondTries is how many specs of the smoke subset may fail at their first try. A spec does not repeat a request that
// changes something, and loses it with its connection: on a computer that others use too, balancers end some.
const secondTries = 2

// runInside is the part that needs the lab's network.
func runInside(ctx context.Context, p place, o options) error {
	if err := p.serveImages(ctx); err != nil {
		return err
	}
	if o.network != "" {
		if err := comeFromAfar(ctx); err != nil {
			return err
		}
	}
	if o.disruptive {
		if err := p.openBastion(ctx); err != nil {
			return err
		}
	}
	return p.runAll(ctx, o)
}

// runAll does the runs that are still to be done. One begins only when the one before has passed.
func (p place) runAll(ctx context.Context, o options) error {
	for n := 1; n <= o.times; n++ {
		if _, err := os.Stat(p.ofRun(n + 1).results); err == nil && o.resume && n < o.times {
			continue
		}
		var previous baseline
		if n > 1 {
			previous = p.ofRun(n - 1).savedBaseline()
		}
		err := p.ofRun(n).runSuite(ctx, o, previous)
		if f, ok := errors.AsType[failedSpecs](err); ok && o.smoke && f.left == nil && f.number <= secondTries {
			fmt.Fprintf(os.Stderr, "%v; they get a second try\n", f)
			err = p.ofRun(n).secondTry(ctx, o)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// secondTry is a run of its own, in a lab that the first has made warm, and in which that has left nothing.
func (p place) secondTry(ctx context.Context, o options) error {
	first := p.savedBaseline()
	if err := os.Remove(filepath.Join(p.results, baselineFile)); err != nil {
		return err
	}
	return p.runSuite(ctx, o, first)
}

// place is where everything is, below the top directory of the source.
type place struct {
	top, module  string
	dir          string // build/conformance
	bin, results string // below dir
	kind         string // of the run: the name of its first results
}

func newPlace(results string) (place, error) {
	top, err := os.Getwd()
	p := place{kind: results, top: top, module: filepath.Join(top, "test", "conformance"), dir: filepath.Join(top, "build", "conformance")}
	p.bin, p.results = filepath.Join(p.dir, "bin"), filepath.Join(p.dir, results)
	if _, missing := os.Stat(p.module); missing != nil {
		return p, errors.New("run me in the top directory of the source: make conformance")
	}
	return p, errors.Join(err, os.MkdirAll(p.bin, 0o755))
}

// ofRun is the place with the results of the run of that number: results, results-2, and so on.
func (p place) ofRun(n int) place {
	if n > 1 {
		p.results += "-" + strconv.Itoa(n)
	}
	return p
}

// removeResults removes those of all runs.
func (p place) removeResults() error {
	for n := 1; ; n++ {
		dir := p.ofRun(n).results
		if _, err := os.Stat(dir); n > 1 && errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
}

func (p place) command(ctx context.Context, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd
}

// kuorum runs our program before the eyes of who has called this one.
func (p place) kuorum(ctx context.Context, args ...string) error {
	cmd := p.program(ctx, args...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

func (p place) program(ctx context.Context, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, filepath.Join(p.top, "bin", "kuorum"), args...)
}

// machine is one of the lab.
type machine struct {
	Name, Address string
	PID           int // of its init
}

func (p place) machines(ctx context.Context) ([]machine, error) {
	out, err := p.program(ctx, "list", labName, "-o", "json").Output()
	if err != nil {
		return nil, fmt.Errorf("cannot ask for the lab's machines: %w", err)
	}
	var list struct {
		Items []struct{ Machines []machine }
	}
	if err := json.Unmarshal(out, &list); err != nil || len(list.Items) == 0 || len(list.Items[0].Machines) == 0 {
		return nil, errors.Join(errors.New("cannot read the list of the lab's machines"), err)
	}
	return list.Items[0].Machines, nil
}

// network is the pid of a process in the network of the lab's switch: the parent of the machines.
func (p place) network(ctx context.Context) (int, error) {
	machines, err := p.machines(ctx)
	if err != nil {
		return 0, err
	}
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", machines[0].PID))
	if err != nil {
		return 0, err
	}
	_, parent, _ := strings.Cut(string(status), "\nPPid:")
	return strconv.Atoi(strings.Fields(parent)[0])
}
