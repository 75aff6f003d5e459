package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"kuorum/internal/advise"
	"kuorum/internal/cluster"
	"kuorum/internal/host"
)

const (
	watchEvery = time.Second
	waitEvery  = 500 * time.Millisecond
)

type statusOptions struct {
	output             string
	watch, wait, brief bool
	timeout            time.Duration
}

// statusDocument is what -o json and yaml print.
type statusDocument struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	cluster.Status
}

func (a *app) statusCommand() *cobra.Command {
	var o statusOptions
	cmd := &cobra.Command{
		Use:   "status",
		Short: "How the cluster is: the quorum, every node, and what to do about what is wrong",
		Long: `Asks the agent of every node, each of which probes its own components and its own
etcd member. It needs neither the API nor a quorum, so what it says is true also
when both are gone. Its findings are explained in docs/findings.md.

Exit codes: 0 healthy, 3 degraded, 4 no quorum or nobody to ask, 6 --wait timed out.`,
		Example: `  kuorum status
  kuorum status --watch              again every second
  kuorum status --wait               until it is healthy, and its Nodes are Ready
  kuorum status --brief              one line
  kuorum status -o json | jq .quorum`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.status(cmd.Context(), o) },
	}
	outputFlag(cmd, &o.output)
	cmd.Flags().BoolVarP(&o.watch, "watch", "w", false, "print it again every second until ^C")
	cmd.Flags().BoolVar(&o.wait, "wait", false, "wait until the cluster is healthy, and its Nodes are Ready")
	cmd.Flags().BoolVar(&o.brief, "brief", false, "one line only")
	cmd.Flags().DurationVar(&o.timeout, "timeout", 3*time.Minute, "give --wait up after this long")
	cmd.MarkFlagsMutuallyExclusive("watch", "wait")
	return cmd
}

func (a *app) status(ctx context.Context, o statusOptions) error {
	t, err := a.target()
	if err != nil {
		return err
	}
	if o.watch {
		return a.watchStatus(ctx, t, o)
	}
	return a.statusOnce(ctx, t, o)
}

func (a *app) statusOnce(ctx context.Context, t target, o statusOptions) error {
	ask := askStatus
	if o.wait {
		ask = func(ctx context.Context, t target) (cluster.Status, error) { return waitHealthy(ctx, t, o.timeout) }
	}
	s, err := ask(ctx, t)
	if ctx.Err() != nil { // who was not heard to the end would count as silent
		return context.Cause(ctx)
	}
	if err != nil && s.Quorum.Voters == 0 {
		return err // nothing to show
	}
	if printed := a.printStatus(s, o); printed != nil || err != nil {
		return errors.Join(printed, err)
	}
	return judge(s)
}

func askStatus(ctx context.Context, t target) (cluster.Status, error) {
	t, reports, err := t.look(ctx)
	if err != nil {
		return cluster.Status{}, err
	}
	return advise.Review(t.spec, reports, time.Now()), nil
}

// judge is the exit code for a status.
func judge(s cluster.Status) error {
	switch s.State {
	case cluster.StateHealthy:
		return nil
	case cluster.StateDegraded:
		return verdict(cluster.ExitDegraded)
	default:
		return verdict(cluster.ExitNoQuorum)
	}
}

// waitHealthy returns the first status that is healthy and has no Node that lags, or the last one with a Problem
// when time is up.
func waitHealthy(ctx context.Context, t target, patience time.Duration) (cluster.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tick := time.NewTicker(waitEvery)
	defer tick.Stop()
	var last cluster.Status
	var why error
	for {
		t = t.now()
		s, err := askStatus(ctx, t)
		if err == nil && ctx.Err() == nil { // a look that was cut short says that nobody answers
			last = s
		}
		if ctx.Err() == nil || why == nil && last.State == "" { // but it may be all that is known
			why = err
		}
		if err == nil && s.State == cluster.StateHealthy && lagging(s) == nil {
			return s, nil
		}
		select {
		case <-ctx.Done():
			if !errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
				return cluster.Status{}, context.Cause(ctx)
			}
			return last, notInTime(last, patience, why)
		case <-tick.C:
		}
	}
}

// notInTime tells what the last status has lacked; why is the error of a later look, or nil.
func notInTime(last cluster.Status, patience time.Duration, why error) error {
	what := "the cluster is not healthy"
	if why == nil && last.State == cluster.StateHealthy {
		what, why = "not all Nodes are Ready", lagging(last)
	}
	return &cluster.Problem{What: fmt.Sprintf("%s after %v", what, patience), Err: why, Do: "kuorum status", Exit: cluster.ExitTimeout}
}

// lagging names a Node that is not known to be Ready: soon after a start that is no finding (ADR 0082).
func lagging(s cluster.Status) error {
	for _, n := range s.Nodes {
		if c, found := notReady(n); found {
			return fmt.Errorf("%s: %s", n.Name, c.Message)
		}
		if n.Status != nil && n.Status.Unwatched != "" {
			return fmt.Errorf("%s does not know whether it is: %s", n.Name, n.Status.Unwatched)
		}
	}
	return nil
}

// notReady is the condition by which a node's agent knows that its Node is not Ready.
func notReady(n cluster.NodeReport) (c cluster.NodeCondition, found bool) {
	if n.Status == nil {
		return c, false
	}
	for _, c := range n.Status.Conditions {
		if c.Type == cluster.NodeReady {
			return c, true
		}
	}
	return c, false
}

// watchStatus prints until ^C, which is how it is meant to end. A terminal is
// cleared each time; elsewhere the brief line appears whenever it changes.
func (a *app) watchStatus(ctx context.Context, t target, o statusOptions) error {
	tty := host.IsTerminal(a.process.Out)
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	for last := ""; ; {
		t = t.now()
		s, err := askStatus(ctx, t)
		line := briefStatus(s)
		switch {
		case ctx.Err() != nil:
			return nil //nolint:nilerr // ^C ends it well
		case err != nil && o.output != "table": // a program reads what is printed
			if line = err.Error(); line != last {
				fmt.Fprintln(a.process.Err, line)
			}
		case err != nil:
			line = err.Error()
			fallthrough
		case !tty && o.output == "table":
			if line != last {
				fmt.Fprintln(a.process.Out, time.Now().UTC().Format(time.TimeOnly), line)
			}
		default:
			switch {
			case tty:
				fmt.Fprint(a.process.Out, "\033[H\033[2J")
			case o.output == "yaml":
				fmt.Fprintln(a.process.Out, "---")
			}
			if err := a.printStatus(s, o); err != nil {
				return err
			}
		}
		last = line
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (a *app) printStatus(s cluster.Status, o statusOptions) error {
	if o.output != "table" {
		return a.printData(statusDocument{APIVersion: cluster.APIVersion, Kind: "ClusterStatus", Status: s}, o.output)
	}
	var text strings.Builder
	if o.brief {
		text.WriteString(briefStatus(s) + "\n")
	} else {
		writeStatus(&text, s)
	}
	return a.show(text.String())
}
