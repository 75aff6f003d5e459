package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"kuorum/internal/cluster"
	"kuorum/internal/lab"
	"kuorum/internal/membership"
	"kuorum/internal/step"
)

// labAddition is a new machine of a lab on its way to become a node.
type labAddition struct {
	app     *app
	lab     *lab.Lab
	target  target
	node    cluster.Node
	role    string
	timeout time.Duration
	dryRun  bool
	token   membership.NewToken
	there   bool // the machine is in the lab already
	joined  bool
}

func (a *app) labAdd() *cobra.Command {
	n := labAddition{app: a}
	cmd := &cobra.Command{
		Use:   "add [NODE]",
		Short: "Give the lab a new machine and let it join the cluster",
		Long: `Adds an empty machine to the lab and runs on it what kuorum token create prints, as one
would on a real one. If the cluster does not let it in, it is taken away again; once it has the files of a node it
stays, and its join goes on by itself. A machine that is in the lab already and is no node joins as it is.
It gets what kuorum image import has brought from another machine.`,
		Example: `  kuorum lab add                    the next server
  kuorum lab add --role worker w9
  kuorum lab add --role etcd        where etcd has machines of its own`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 {
				n.node.Name = args[0]
			}
			return n.run(cmd.Context())
		},
	}
	cmd.Flags().StringVar(&n.role, "role", string(cluster.RoleServer), "server, worker, etcd or balancer")
	cmd.Flags().StringVar(&n.node.Zone, "zone", "", "the failure domain that it is to be in")
	cmd.Flags().DurationVar(&n.timeout, "timeout", 3*time.Minute, "give up after this long")
	cmd.Flags().BoolVar(&n.dryRun, "dry-run", false, "print the steps and do nothing")
	completeRole(cmd)
	return cmd
}

func (n *labAddition) run(ctx context.Context) error {
	l, err := n.app.open()
	if err != nil {
		return err
	}
	n.lab, n.node.Role = l, cluster.Role(n.role)
	n.target = labTarget(l)
	if n.node.Name == "" {
		n.node.Name = nextName(l.Spec, n.node.Role)
	}
	if err := n.place(); err != nil {
		return err
	}
	steps := []step.Step{
		{Name: "check this host", Do: func(ctx context.Context) error { return l.CheckRoom(ctx, n.node.Role) }},
		{Name: "make a join token", Do: n.makeToken},
		{Name: "add machine " + n.node.Name, Do: n.addMachine},
		{Name: "kuorum join, on " + n.node.Name, Do: n.join},
	}
	if n.node.Role.RunsPods() {
		steps = append(steps, step.Step{Name: "copy imported images", Do: func(ctx context.Context) error { return l.CopyImages(ctx, n.node.Name) }})
	}
	if n.dryRun {
		return n.app.printSteps(steps)
	}
	ctx, cancel := context.WithTimeout(ctx, n.timeout)
	defer cancel()
	err = step.Run(ctx, steps, n.app.newProgress())
	if err == nil || !n.joined {
		return err
	}
	return &cluster.Problem{
		What: n.node.Name + " has joined, and lacks the imported images", Err: err,
		Do: "kuorum image import FILE...", Exit: cluster.ExitDegraded, GoesOn: true,
	}
}

// place finds out whether the machine can be added. One that is in the lab and is no node was left by a run that was
// interrupted, or has left the cluster: it joins.
func (n *labAddition) place() error {
	have, exists := n.lab.Spec.Node(n.node.Name)
	if !exists {
		_, err := n.lab.Spec.With(n.node)
		return err
	}
	if _, joined := n.lab.Nodes().Node(have.Name); joined {
		return usage("lab %s has a machine %s already", n.lab.Name, have.Name)
	}
	if have.Role != n.node.Role {
		return &cluster.Problem{
			What: fmt.Sprintf("machine %s is there, and was to be a %s", have.Name, have.Role), Exit: cluster.ExitUsage,
			Do: "kuorum lab remove " + have.Name + ", then add it again",
		}
	}
	if len(have.Labels)+len(have.Taints) > 0 {
		return &cluster.Problem{
			What: fmt.Sprintf("machine %s is there, and its node would come back without its labels and taints", have.Name), Exit: cluster.ExitRefused,
			Do: "kuorum lab remove " + have.Name + ", then add it again, and label and taint it with kuorum kubectl",
		}
	}
	have.Zone = cmp.Or(n.node.Zone, have.Zone)
	n.node, n.there = have, true
	return nil
}

// nextName is the first of cp1, cp2, ..., w1, w2, ..., e1, e2, ... or lb1, lb2, ... that is free. On a machine that is there and no
// node another kuorum may be at work.
func nextName(spec *cluster.Spec, role cluster.Role) string {
	prefix := "cp"
	switch role {
	case cluster.RoleWorker:
		prefix = "w"
	case cluster.RoleEtcd:
		prefix = "e"
	case cluster.RoleBalancer:
		prefix = "lb"
	case cluster.RoleServer:
	}
	for i := 1; ; i++ {
		name := fmt.Sprintf("%s%d", prefix, i)
		if _, taken := spec.Node(name); !taken {
			return name
		}
	}
}

func (n *labAddition) makeToken(ctx context.Context) (err error) {
	n.token, err = newToken(ctx, n.target, n.node.Role, n.timeout)
	return err
}

func (n *labAddition) addMachine(ctx context.Context) (err error) {
	if n.there {
		return n.lab.StartMachine(ctx, n.node.Name)
	}
	n.node, err = n.lab.AddMachine(ctx, n.node)
	return err
}

func (n *labAddition) join(ctx context.Context) error {
	err := n.app.joinOnMachine(ctx, n.lab, n.node, n.token)
	n.joined = err == nil
	if n.joined || n.there { // a machine that was there may have data of its own
		return err
	}
	if n.isNode() { // its member may vote: the disk is the cluster's
		do := fmt.Sprintf("kuorum lab start %s    (it goes on by itself), or kuorum lab remove %s", n.node.Name, n.node.Name)
		if n.node.Role.RunsPods() {
			do += "\n      kuorum image import FILE...    (it has none of those that were imported)"
		}
		return &cluster.Problem{What: n.node.Name + " is a node, and its join has not come to its end: its machine stays", Err: err, GoesOn: true, Do: do}
	}
	undo, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	return errors.Join(err, n.lab.RemoveMachine(undo, n.node.Name))
}

// isNode tells whether the new machine has been given a node's files.
func (n *labAddition) isNode() bool {
	grown, err := n.app.open()
	if err != nil {
		return false
	}
	_, ok := grown.Nodes().Node(n.node.Name)
	return ok
}

// joinOnMachine runs on a machine what its user would type there.
func (a *app) joinOnMachine(ctx context.Context, l *lab.Lab, node cluster.Node, token membership.NewToken) error {
	argv := []string{
		"/usr/local/bin/kuorum", "join", token.Server, "--role", string(node.Role), "--name", node.Name, "--address", node.Address,
		"--token", "-", "--pin", token.Pin, // other users see command lines
	}
	if node.Zone != "" {
		argv = append(argv, "--zone", node.Zone)
	}
	if end, ok := ctx.Deadline(); ok {
		argv = append(argv, "--timeout", time.Until(end).String())
	}
	return a.inMachine(ctx, l, node.Name, argv, strings.NewReader(token.Secret+"\n"))
}

func (a *app) labRemove() *cobra.Command {
	r := removal{timeout: 3 * time.Minute}
	cmd := &cobra.Command{
		Use:   "remove NODE",
		Short: "Take a node out of the cluster, and its machine out of the lab",
		Long: `Takes the node out of the cluster as kuorum node remove does, then cuts the machine's power
and removes its disk.`,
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
			t := labTarget(l)
			r.name = args[0]
			stopped := step.Step{Name: "wait until " + r.name + " has stopped", Do: func(ctx context.Context) error { return l.WaitLeft(ctx, r.name) }}
			last := step.Step{Name: "remove machine " + r.name, Do: func(ctx context.Context) error { return l.RemoveMachine(ctx, r.name) }}
			steps, listed := beforeMachineGoes(cmd.Context(), t, r)
			if listed {
				return a.remove(cmd.Context(), t, r, stopped, last)
			}
			if r.dryRun {
				return a.printSteps(append(steps, last))
			}
			return step.Run(cmd.Context(), append(steps, last), a.newProgress())
		},
	}
	r.flags(cmd)
	return cmd
}

// beforeMachineGoes tells whether the cluster has a node of that name, and if not, what is left to do. Its machine may
// say otherwise: its join was taken back while it was off, or its disk was
// wiped. When no server can tell, the machine is believed.
func beforeMachineGoes(ctx context.Context, t target, r removal) (steps []step.Step, listed bool) {
	limited, cancel := context.WithTimeout(ctx, callPatience)
	defer cancel()
	var spec cluster.Spec
	if err := t.call(limited, membership.SpecPath, nil, &spec, r.name); err != nil {
		_, listed = t.spec.Node(r.name)
		return nil, listed
	}
	if _, listed = spec.Node(r.name); listed {
		return nil, true
	}
	// A removal strikes the name first: the member may vote still, and be needed for the quorum.
	return []step.Step{{Name: "end the removal of " + r.name + ", if one was interrupted", Do: func(ctx context.Context) error {
		limited, cancel := context.WithTimeout(ctx, r.timeout)
		defer cancel()
		err := orderRemoval(limited, t, r)
		if p, ok := errors.AsType[*cluster.Problem](err); ok && p.ExitCode() == cluster.ExitUsage {
			return nil // nothing is known of it
		}
		return err
	}}}, false
}
