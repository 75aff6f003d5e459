package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"kuorum/internal/advise"
	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/lab"
	"kuorum/internal/step"
)

func (a *app) labCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab",
		Short: "Machines of a lab: power, shutdown, more and fewer, console",
		Example: `  kuorum lab stop cp1            shut it down cleanly
  kuorum lab stop --power cp1    pull its plug
  kuorum lab start cp1           switch it on
  kuorum lab add                 one more server
  kuorum lab remove cp4          and one less
  kuorum lab address cp1 198.18.0.61    another address, while it is off
  kuorum lab console cp1         a shell on it`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.labStart(), a.labStop(), a.labReboot(), a.labAdd(), a.labRemove(), a.labAddress(), a.labConsole(), a.labProcess())
	return cmd
}

// machineVerb is a command on one machine of the chosen lab.
type machineVerb struct {
	use, short string
	wait       bool
	timeout    time.Duration
	dryRun     bool
	// stops tells that the machine's voter goes away: the quorum is guarded.
	stops     bool
	forceLoss bool
	// steps lists the procedure; it is called after flags are parsed.
	steps func(l *lab.Lab, name string) []step.Step
}

func (a *app) machineCommandFor(v *machineVerb) *cobra.Command {
	cmd := &cobra.Command{
		Use:               v.use + " NODE",
		Short:             v.short,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			l, err := a.open()
			if err != nil {
				return err
			}
			if _, ok := l.Spec.Node(args[0]); !ok {
				return unknownNode(l, args[0])
			}
			return a.runMachineVerb(cmd.Context(), v, l, args[0])
		},
	}
	cmd.Flags().DurationVar(&v.timeout, "timeout", 3*time.Minute, "give up after this long")
	cmd.Flags().BoolVar(&v.dryRun, "dry-run", false, "print the steps and do nothing")
	if v.stops {
		cmd.Flags().BoolVar(&v.forceLoss, "force-quorum-loss", false, "go on even if etcd loses its quorum")
	}
	return cmd
}

func (a *app) runMachineVerb(ctx context.Context, v *machineVerb, l *lab.Lab, name string) error {
	ctx, cancel := context.WithTimeout(ctx, v.timeout)
	defer cancel()
	steps := v.steps(l, name)
	if v.stops {
		guard := &quorumGuard{lab: l, node: name, verb: v.use + " " + name, force: v.forceLoss}
		steps = append([]step.Step{{Name: "check the quorum", Do: guard.check}}, steps...)
		if v.dryRun {
			if err := a.printSteps(steps); err != nil {
				return err
			}
			err := guard.check(ctx)
			a.talk("%s", guard.explanation())
			return err
		}
	}
	if v.dryRun {
		return a.printSteps(steps)
	}
	return step.Run(ctx, steps, a.newProgress())
}

// quorumGuard is the first step of every verb that stops a machine.
type quorumGuard struct {
	lab           *lab.Lab
	node, verb    string
	force         bool
	before, after cluster.QuorumSum
}

// check asks the machines now. Between its answer and the stop another voter
// may fail: no guard can prevent that.
func (g *quorumGuard) check(ctx context.Context) error {
	var status lab.Status
	look := func(ctx context.Context) (_ []cluster.Voter, err error) {
		status, err = g.lab.Status(ctx)
		return advise.Voters(g.lab.Nodes(), status.Reports()), err
	}
	voters, err := look(ctx)
	if err == nil && !g.force {
		voters, err = agent.Settled(ctx, look, func(v []cluster.Voter) bool { return cluster.Without(v, g.node).Holds() })
	}
	if err != nil {
		return err
	}
	g.before, g.after = cluster.SumOf(voters), cluster.Without(voters, g.node)
	if g.force {
		return nil
	}
	if inDoubt(status, voters, g.node) {
		return cluster.QuorumInDoubt(g.verb, g.before)
	}
	return cluster.GuardQuorum(g.verb, g.before, g.after)
}

// inDoubt tells whether node may be one of a quorum that does not show: a voter has a leader, and the agents of enough
// others are silent on machines that are on. Members vote without their agents.
func inDoubt(status lab.Status, voters []cluster.Voter, node string) bool {
	maybe := slices.Clone(voters)
	for i, v := range maybe {
		m, err := status.Machine(v.Name)
		maybe[i].Healthy = v.Healthy || err == nil && m.Power == lab.PowerOn && !m.Stopping && m.Agent == nil
	}
	seen, most := cluster.SumOf(voters), cluster.SumOf(maybe)
	return seen.Healthy > 0 && !seen.Holds() && most.Holds() && cluster.Without(maybe, node).Healthy < most.Healthy
}

func (g *quorumGuard) explanation() string {
	if g.before.Voters == 0 {
		return "" // nobody could be asked
	}
	return fmt.Sprintf("now:        %s\nafter this: %s\n", g.before, g.after)
}

func unknownNode(l *lab.Lab, name string) error {
	_, err := statusOf(l).Machine(name)
	return err
}

// statusOf names a lab's machines without asking its process.
func statusOf(l *lab.Lab) lab.Status {
	s := lab.Status{Name: l.Name}
	for _, n := range l.Spec.Spec.Nodes {
		s.Machines = append(s.Machines, lab.MachineStatus{Name: n.Name, Role: n.Role, Address: n.Address})
	}
	return s
}

func (a *app) labStart() *cobra.Command {
	v := &machineVerb{use: "start", short: "Switch a machine on and wait until its components are ready", wait: true}
	v.steps = func(l *lab.Lab, name string) []step.Step { return startSteps(l, name, v.wait) }
	cmd := a.machineCommandFor(v)
	cmd.Flags().BoolVar(&v.wait, "wait", true, "wait until every component is ready")
	return cmd
}

func startSteps(l *lab.Lab, name string, wait bool) []step.Step { //nolint:revive // the flag is the user's
	steps := []step.Step{{Name: "switch " + name + " on", Do: func(ctx context.Context) error { return l.StartMachine(ctx, name) }}}
	if wait {
		steps = append(steps, step.Step{Name: "wait for the components of " + name, Do: func(ctx context.Context) error { return l.WaitReady(ctx, name) }})
	}
	return steps
}

func (a *app) labStop() *cobra.Command {
	power := false
	v := &machineVerb{use: "stop", short: "Shut a machine down cleanly, or pull its plug", stops: true}
	v.steps = func(l *lab.Lab, name string) []step.Step {
		if power {
			return []step.Step{{Name: "cut the power of " + name, Do: func(ctx context.Context) error { return l.PowerOffMachine(ctx, name) }}}
		}
		return []step.Step{{Name: "shut " + name + " down", Do: func(ctx context.Context) error { return l.StopMachine(ctx, name) }}}
	}
	cmd := a.machineCommandFor(v)
	cmd.Long = v.short + `.

In a shutdown its pods leave their Services, and end as deleted ones do: preStop hook, stop signal, grace
period, of 30 s at most. A container that ignores its signal, as "sleep" does, takes all of that.
Then what the machine leads is handed over, and its components stop. Its pods are not moved elsewhere.`
	cmd.Flags().BoolVar(&power, "power", false, "cut the power instead: every process ends at once")
	return cmd
}

func (a *app) labReboot() *cobra.Command {
	v := &machineVerb{use: "reboot", short: "Shut a machine down cleanly and switch it on again", wait: true, stops: true}
	v.steps = func(l *lab.Lab, name string) []step.Step {
		stop := step.Step{Name: "shut " + name + " down", Do: func(ctx context.Context) error { return l.StopMachine(ctx, name) }}
		return append([]step.Step{stop}, startSteps(l, name, v.wait)...)
	}
	cmd := a.machineCommandFor(v)
	cmd.Flags().BoolVar(&v.wait, "wait", true, "wait until every component is ready")
	return cmd
}

func (a *app) labAddress() *cobra.Command {
	dryRun := false
	cmd := &cobra.Command{
		Use:   "address NODE ADDRESS",
		Short: "Give a machine that is off another address for its next start",
		Long: `Does to a machine what a network does that hands out addresses anew, or a move to another rack. The
cluster does not know of it: kuorum node address tells it, once the machine is on again.`,
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			l, err := a.open()
			if err != nil {
				return err
			}
			name, address := args[0], args[1]
			if _, ok := l.Spec.Node(name); !ok {
				return unknownNode(l, name)
			}
			steps := []step.Step{{Name: "give " + name + " the address " + address, Do: func(ctx context.Context) error {
				return l.SetAddress(ctx, name, address)
			}}}
			if dryRun {
				return a.printSteps(steps)
			}
			return step.Run(cmd.Context(), steps, a.newProgress())
		},
	}
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the steps and do nothing")
	return cmd
}

func (a *app) labConsole() *cobra.Command {
	return &cobra.Command{
		Use:   "console NODE [-- COMMAND...]",
		Short: "A shell on a machine, or one command there",
		Example: `  kuorum lab console cp1
  kuorum lab console cp1 -- ip route`,
		Args: cobra.MatchAll(cobra.MinimumNArgs(1), func(cmd *cobra.Command, args []string) error {
			if dash := cmd.ArgsLenAtDash(); len(args) > 1 && (dash < 0 || dash > 1) {
				return errors.New("put -- before the command, or kuorum takes its flags for its own")
			}
			return nil
		}),
		ValidArgsFunction: a.completeNodes,
		RunE: func(cmd *cobra.Command, args []string) error {
			l, err := a.open()
			if err != nil {
				return err
			}
			argv := args[1:]
			if len(argv) == 0 {
				argv = []string{"/bin/sh", "-c", `if command -v bash >/dev/null; then PS1='\u@\h:\w# ' exec bash --norc; fi; exec sh`}
			}
			return a.inMachine(cmd.Context(), l, args[0], argv, a.process.In)
		},
	}
}

// inMachine runs argv on a machine with that input, and our own streams for the rest.
func (a *app) inMachine(ctx context.Context, l *lab.Lab, name string, argv []string, in io.Reader) error {
	status, err := l.Power(ctx)
	if err != nil {
		return err
	}
	m, err := status.Machine(name)
	if err != nil {
		return err
	}
	own, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	defer context.AfterFunc(a.context, end)() // SIGTERM is for both
	defer a.leaveInterrupts()()
	keepRunning()
	restore := host.KeepTerminal(in)
	err = m.Console(own, argv, []string{"TERM=" + a.process.Env("TERM"), "LANG=" + a.process.Env("LANG"), "KUBECONFIG=" + lab.MachineKubeconfig}, lab.Streams{In: in, Out: a.process.Out, Err: a.process.Err})
	// Killed with its machine. Who ends otherwise, also because nobody reads any more, leaves the terminal to a pager.
	if ended, ok := errors.AsType[*exec.ExitError](err); ok && ended.Sys() == syscall.WaitStatus(syscall.SIGKILL) {
		restore()
	}
	return err
}

// leaveInterrupts has ^C be for a program that shares our terminal, until takeBack. We take it and do nothing, since
// what we ignored it would ignore as well.
func (a *app) leaveInterrupts() (takeBack func()) {
	unheeded := make(chan os.Signal, 1)
	signal.Reset(os.Interrupt)
	signal.Notify(unheeded, os.Interrupt)
	return func() {
		if a.context.Err() == nil { // else it is the second one, see Main
			signal.Notify(a.interrupts, os.Interrupt)
		}
		signal.Stop(unheeded)
	}
}

// keepRunning has this process, and what it starts on a machine, ignore ^Z and what stops a job in the background, for good.
// A machine does not go off before all that ran on it was waited for, and a process that stands still waits for nobody.
func keepRunning() { signal.Ignore(syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU) }

func (a *app) logger() *slog.Logger { return loggerTo(a.process.Err) }

// loggerTo writes one line of text an event, for files that people read.
func loggerTo(w io.Writer) *slog.Logger { return slog.New(slog.NewTextHandler(w, nil)) }

var errNoMachine = errors.New("no machine of the lab is on")

// withPods are the machines that run containerd, as those do not that were taken out of the cluster.
func withPods(s lab.Status) []lab.MachineStatus {
	return slices.DeleteFunc(slices.Clone(s.Machines), func(m lab.MachineStatus) bool { return !m.Role.RunsPods() || !m.Node })
}

// someMachine is the first machine for pods that is on.
func someMachine(s lab.Status) (lab.MachineStatus, error) {
	for _, m := range withPods(s) {
		if m.Power == lab.PowerOn {
			return m, nil
		}
	}
	return lab.MachineStatus{}, &cluster.Problem{What: "cannot reach lab " + s.Name, Err: errNoMachine, Do: "kuorum up " + s.Name, Exit: cluster.ExitNoQuorum}
}
