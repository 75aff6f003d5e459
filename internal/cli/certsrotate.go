package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"kuorum/internal/advise"
	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/keyring"
	"kuorum/internal/parting"
	"kuorum/internal/pause"
	"kuorum/internal/step"
)

const (
	// nodePatience is how long a node may take to be well again, with programs
	// that have all been started anew.
	nodePatience = 3 * time.Minute
	// orderPatience bounds the writing of a node's files, and the parting from its API server's clients.
	orderPatience = 30*time.Second + parting.Patient
	// podsLearn is how long pods take to trust another authority: kubelet renews their files within 90 s, and
	// client-go (since 1.36, ClientsAllowCARotation) reads them again after 5 minutes.
	podsLearn = 7 * time.Minute
)

// caRotation replaces the authorities. It keeps nothing: how far it is, it reads
// from the nodes before each of its steps, so that another run goes on.
type caRotation struct {
	app     *app
	look    func(context.Context) (target, []cluster.NodeReport, error)
	sync    func(context.Context) error // brings this host's own copies up to date; nil where there are none
	until   string
	podWait time.Duration // before the first node signs
	tokens  time.Duration // that the old key has signed: how long they count on
	timeout time.Duration
	settle  time.Duration // for which it looks before it is refused because not all is well
	restart time.Duration // the same, where a node restarts programs by an earlier order
	dryRun  bool
	report  *progress
	resumed bool // the new authorities were there before this run
	ended   bool // the last node has forgotten the old ones: another run would begin anew

	stragglers []string // for whom alone this run goes on, see keyring.Rotation.Stragglers
}

func (a *app) certsRotate() *cobra.Command {
	c := caRotation{app: a, settle: settlePatience, restart: nodePatience}
	cmd := &cobra.Command{
		Use:   "rotate-ca",
		Short: "Replace the cluster's authorities while it runs",
		Long: `Makes new authorities in place of all four (Kubernetes, agents, etcd, front proxy), and another key for the tokens of
service accounts, in three phases, each on all nodes before the next begins:

  trust    the new ones are trusted beside the old ones
  sign     the new ones sign, and all certificates are made anew
  forget   the old ones count no more

Programs that do not read authorities again are restarted, on one node at a time, and the next one waits until all is
well again. Pods are not restarted. What was interrupted goes on when it is run again, where it was.

Before sign it waits for 7 minutes, in which pods learn of the new authority; --pod-wait 0 where none speaks to the API.
Those that read the authority only when they start, as with client-go before 1.36, must be restarted before sign: stop
there with --until trust, and once kube-root-ca.crt has two authorities, restart them, then run it again. Kubeconfigs
that people copied hold the old authorities: fetch them anew before the old ones are forgotten (--until sign). Join
tokens end, since they pin the old authority. The key of secrets at rest stays.

Tokens of service accounts that the old key has signed count for another 25 hours: by then all pods have been given new ones,
most within the hour. Programs that read theirs only when they start must be restarted after sign, before the time is over.
Those in Secrets (kubectl get secrets -A --field-selector type=kubernetes.io/service-account-token) and of kubectl create
token nobody replaces: make them anew. When the time is over each API server starts anew once more, in turn. After a
break-in say --old-tokens 0, and restart the pods that use the API.

It is refused unless all nodes are well, their clocks agree, none is moving or has a restart due, and etcd can spare a
member: two cannot, a single one may. With one server the API is away for some seconds, three times, and once more when
old tokens end; with several and one etcd node, twice.`,
		Example: `  kuorum certs rotate-ca --dry-run
  kuorum certs rotate-ca
  kuorum certs rotate-ca --until sign    the old ones are still trusted; run it again to forget them`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return c.run(cmd.Context()) },
	}
	cmd.Flags().StringVar(&c.until, "until", string(keyring.PhaseForget), "stop after this phase: trust, sign or forget")
	cmd.Flags().DurationVar(&c.tokens, "old-tokens", keyring.TokenLife, "how long service accounts' tokens of the old key still count once it is forgotten; 0: not at all")
	cmd.Flags().DurationVar(&c.podWait, "pod-wait", podsLearn, "how long pods get to learn of the new authority before API servers show it")
	cmd.Flags().DurationVar(&c.timeout, "timeout", 30*time.Minute, "give up after this long, beside the wait for pods")
	cmd.Flags().BoolVar(&c.dryRun, "dry-run", false, "print the steps and do nothing")
	err := cmd.RegisterFlagCompletionFunc("until", cobra.FixedCompletions([]string{"trust", "sign", "forget"}, cobra.ShellCompDirectiveNoFileComp))
	if err != nil {
		panic(err) // the flag was defined above
	}
	return cmd
}

func (c *caRotation) run(ctx context.Context) error {
	if !slices.Contains(keyring.Phases(), keyring.Phase(c.until)) {
		return usage("unknown phase %q: trust, sign or forget", c.until)
	}
	if c.tokens < 0 {
		return usage("--old-tokens is %v: tokens cannot have ended before now", c.tokens)
	}
	if c.podWait < 0 {
		return usage("--pod-wait is %v: 0 is no wait", c.podWait)
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout+c.podWait)
	defer cancel()
	if err := c.connect(); err != nil {
		return err
	}
	c.report = c.app.newProgress()
	steps, err := c.steps(ctx)
	if err != nil {
		return err
	}
	if c.dryRun {
		return c.app.printSteps(steps)
	}
	if err := step.Run(ctx, steps, c.report); err != nil {
		return c.failure(err)
	}
	c.tellRest()
	return nil
}

// connect finds the cluster. It is looked at with new eyes each time: its nodes
// change, and so do the certificates with which they are asked.
func (c *caRotation) connect() error {
	c.look = func(ctx context.Context) (target, []cluster.NodeReport, error) {
		t, err := c.app.target()
		if err != nil {
			return target{}, nil, err
		}
		return t.look(ctx)
	}
	if onMachine() {
		return nil
	}
	l, err := c.app.open()
	if err != nil {
		return err
	}
	c.sync = func(context.Context) error {
		if err := l.FollowAuthorities(time.Now()); err != nil {
			return err
		}
		k, err := c.app.kubeconfig()
		if err != nil {
			return err
		}
		if has, err := l.IsIn(k); err != nil || !has {
			return err // it was made with --no-kubeconfig
		}
		k.Switch = false
		return k.Merge(l.Kubeconfig(), l.Context())
	}
	return nil
}

// steps are what is left to do, as the nodes are now.
func (c *caRotation) steps(ctx context.Context) ([]step.Step, error) {
	t, reports, err := c.well(ctx, "")
	if err != nil {
		return nil, err
	}
	r, err := keyring.Survey(t.spec.Spec.Nodes, reports)
	if err != nil {
		return nil, err
	}
	order := rollingOrder(t.spec, advise.Review(t.spec, reports, time.Now()).Leader)
	steps := []step.Step{{Name: "check that all nodes are well, and that etcd can spare one", Do: c.check}}
	steps = append(steps, c.syncStep("bring this host's copies up to date")...)
	next, waiting := r.Next(order)
	c.resumed, c.stragglers = r.New != nil, r.Stragglers(order)
	switch {
	case r.New == nil:
		maker := t.spec.Servers()[0]
		steps = append(steps, step.Step{Name: "make new authorities on " + maker.Name, Do: func(ctx context.Context) error { return c.begin(ctx, maker) }})
		next, waiting = keyring.PhaseTrust, order
	case next == "":
		return steps, nil
	}
	phases := keyring.Phases()
	last := slices.Index(phases, keyring.Phase(c.until))
	for at := slices.Index(phases, next); at <= last; at++ {
		if phases[at] == keyring.PhaseSign && len(waiting) == len(order) && c.podWait > 0 {
			steps = append(steps, step.Step{Name: fmt.Sprintf("give pods %v to learn of the new authority (--pod-wait)", c.podWait), Do: c.awaitPods})
		}
		steps = append(steps, c.phaseSteps(phases[at], waiting)...)
		waiting = order
	}
	return steps, nil
}

// awaitPods goes by the clock: nothing tells what a program in a pod has read.
func (c *caRotation) awaitPods(ctx context.Context) error {
	pause.For(ctx, c.podWait)
	return context.Cause(ctx)
}

// phaseSteps ends join tokens before the last node signs by the new authorities:
// until then another run finds this phase incomplete, and does it if this one is
// interrupted. All servers sign by them then, if there is any other node.
func (c *caRotation) phaseSteps(phase keyring.Phase, nodes []cluster.Node) []step.Step {
	var steps []step.Step
	for i, n := range nodes {
		if phase == keyring.PhaseSign && i == len(nodes)-1 {
			steps = append(steps, step.Step{Name: "revoke join tokens, which pin the old authority", Do: c.revokeTokens})
		}
		steps = append(steps, step.Step{Name: phaseText(phase, n.Name), Do: func(ctx context.Context) error { return c.move(ctx, phase, n) }})
	}
	steps = append(steps, step.Step{
		Name: fmt.Sprintf("see that no node is left before phase %s", phase),
		Do:   func(ctx context.Context) error { return c.complete(ctx, phase) },
	})
	return append(steps, c.syncStep(fmt.Sprintf("bring this host's copies into phase %s", phase))...)
}

func phaseText(phase keyring.Phase, node string) string {
	switch phase {
	case keyring.PhaseTrust:
		return fmt.Sprintf("trust: %s trusts the new authorities too", node)
	case keyring.PhaseSign:
		return fmt.Sprintf("sign: %s gets certificates of the new authorities", node)
	default:
		return fmt.Sprintf("forget: %s trusts the new authorities only", node)
	}
}

func (c *caRotation) syncStep(name string) []step.Step {
	if c.sync == nil {
		return nil
	}
	return []step.Step{{Name: name, Do: c.sync}}
}

func (c *caRotation) check(ctx context.Context) error {
	t, _, err := c.well(ctx, "")
	if err != nil {
		return err
	}
	for _, n := range t.spec.EtcdNodes() {
		if _, _, err := c.well(ctx, n.Name); err != nil {
			return err
		}
	}
	if len(t.spec.Servers()) == 1 {
		c.report.note("there is one server only: the API is away for some seconds in each phase")
	} else if len(t.spec.EtcdNodes()) == 1 {
		c.report.note("there is one etcd node only: the API is away for some seconds in two of the phases")
	}
	return nil
}

// begin has a server make the new authorities. Their keys stay among servers.
func (c *caRotation) begin(ctx context.Context, n cluster.Node) error {
	t, _, err := c.look(ctx)
	if err != nil {
		return err
	}
	return command(ctx, t, n, keyring.BeginPath, struct{}{})
}

// command posts to a node's agent.
func command(ctx context.Context, t target, n cluster.Node, path string, in any) error {
	agents, err := t.agents()
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, orderPatience)
	defer cancel()
	err = agents.Call(limited, n.Address, path, in, nil)
	if _, refused := errors.AsType[*cluster.Problem](err); err == nil || refused {
		return err
	}
	return &cluster.Problem{
		What: "the agent of " + n.Name + " does not do it", Why: agent.Explain(err),
		Do: "kuorum status, then the same command again: it goes on where it is", Exit: cluster.ExitNoQuorum,
	}
}

// survey is how far the nodes are, once all of them answer.
func (c *caRotation) survey(ctx context.Context) (target, keyring.Rotation, error) {
	t, reports, err := c.well(ctx, "")
	if err != nil {
		return t, keyring.Rotation{}, err
	}
	r, err := keyring.Survey(t.spec.Spec.Nodes, reports)
	return t, r, err
}

// move brings a node into a phase, unless it is there, and waits until all is
// well again.
func (c *caRotation) move(ctx context.Context, phase keyring.Phase, n cluster.Node) error {
	t, r, err := c.survey(ctx)
	if err != nil {
		return err
	}
	present, waiting := r.Next(t.spec.Spec.Nodes)
	if present != phase || !slices.ContainsFunc(waiting, func(other cluster.Node) bool { return other.Name == n.Name }) {
		return nil // it is further, or no node any more
	}
	t, reports, err := c.well(ctx, n.Name)
	if err != nil {
		return err
	}
	from, _ := t.spec.Node(r.From)
	before := startedAt(reports, n.Name)
	if err := c.order(ctx, t, n, keyring.Order{Phase: phase, New: r.New, From: from.Address}); err != nil {
		return err
	}
	c.ended = phase == keyring.PhaseForget && len(waiting) == 1
	return c.await(ctx, n.Name, before)
}

// order tells a node what to do.
func (c *caRotation) order(ctx context.Context, t target, n cluster.Node, o keyring.Order) error {
	o.OldTokens = time.Now().Add(c.tokens)
	return command(ctx, t, n, keyring.RotationPath, o)
}

// await waits until another agent of the node than the one that started at
// before has replaced what must be, and all nodes are well.
func (c *caRotation) await(ctx context.Context, name string, before time.Time) error {
	limited, cancel := context.WithTimeout(ctx, nodePatience)
	defer cancel()
	tick := time.NewTicker(tryEvery)
	defer tick.Stop()
	for {
		t, reports, err := c.look(limited)
		if err == nil {
			err = allWell(t.spec, reports, "")
		}
		if err == nil && !startedAt(reports, name).Equal(before) {
			return nil
		}
		select {
		case <-limited.Done():
			if !errors.Is(context.Cause(limited), context.DeadlineExceeded) {
				return context.Cause(limited)
			}
			return &cluster.Problem{
				What: name + " is not well again in time", Err: err,
				Do: "kuorum status, then the same command again: it goes on where it is", Exit: cluster.ExitTimeout,
			}
		case <-tick.C:
		}
	}
}

// complete brings nodes into the phase that have joined since the steps were
// listed, and any that must first catch up.
func (c *caRotation) complete(ctx context.Context, phase keyring.Phase) error {
	phases := keyring.Phases()
	for last := ""; ; {
		t, r, err := c.survey(ctx)
		if err != nil {
			return err
		}
		next, waiting := r.Next(rollingOrder(t.spec, ""))
		if next == "" || slices.Index(phases, next) > slices.Index(phases, phase) {
			return c.shortenTokens(ctx, phase)
		}
		now := string(next) + " " + waiting[0].Name
		if now == last {
			return &cluster.Problem{
				What: fmt.Sprintf("%s does not get into phase %s", waiting[0].Name, next), Why: "it has been told, and has still other files",
				Do: "kuorum certs list " + waiting[0].Name + ", kuorum logs " + waiting[0].Name + " agent",
			}
		}
		last = now
		if err := c.move(ctx, next, waiting[0]); err != nil {
			return err
		}
	}
}
