package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"kuorum/internal/advise"
	"kuorum/internal/cluster"
	"kuorum/internal/keyring"
	"kuorum/internal/membership"
	"kuorum/internal/pause"
	"kuorum/internal/relocation"
)

// rollingOrder is servers before all others, since those ask them; then etcd
// nodes, workers, balancers. Of the nodes with a member the one that leads etcd is the
// last, so that it leads on as long as it can.
func rollingOrder(spec *cluster.Spec, leader string) []cluster.Node {
	nodes := slices.Clone(spec.Spec.Nodes)
	rank := func(n cluster.Node) int {
		place := 2 * slices.Index([]cluster.Role{cluster.RoleServer, cluster.RoleEtcd, cluster.RoleWorker, cluster.RoleBalancer}, n.Role)
		if n.Name == leader {
			place++
		}
		return place
	}
	slices.SortStableFunc(nodes, func(a, b cluster.Node) int { return rank(a) - rank(b) })
	return nodes
}

// settlePatience is longer than programs take that have just been started, and than an agent that
// waits for a processor.
const settlePatience = 15 * time.Second

// well is how the cluster is once allWell has no objection to the named node's turn, or its last one. "" is no node:
// it asks only whether all are well. A node that an interrupted run has ordered gets the time that this run would have given it.
func (c *caRotation) well(ctx context.Context, name string) (target, []cluster.NodeReport, error) {
	patience := c.settle
	for begun := time.Now(); ; {
		t, reports, err := c.look(ctx)
		if err != nil {
			return t, reports, err
		}
		if len(t.spec.Servers()) == 0 {
			return t, reports, &cluster.Problem{What: "the cluster has no server any more", Do: "kuorum list shows its machines; kuorum down removes it", Exit: cluster.ExitRefused}
		}
		if node := restarting(t.spec, reports); node != "" && patience < c.restart {
			patience = c.restart
			c.report.note("%s starts its programs anew: it gets %v to be well again", node, patience)
		}
		if err = allWell(t.spec, reports, name); err == nil || time.Since(begun) >= patience {
			return t, reports, err
		}
		if !pause.For(ctx, tryEvery) {
			return t, reports, context.Cause(ctx)
		}
	}
}

// restarting names a node that is at the restarts of a rotation, if there is one: it has the order, or the agent
// which that has made is young and not ready.
func restarting(spec *cluster.Spec, reports []cluster.NodeReport) string {
	if rotation, err := keyring.Survey(spec.Spec.Nodes, reports); err != nil || rotation.New == nil {
		return ""
	}
	for _, r := range reports {
		if s := r.Status; s != nil && (s.Rotating || !s.Ready && s.Time.Sub(s.Started) < nodePatience) {
			return r.Name
		}
	}
	return ""
}

// allWell refuses to go on while a node is not well, moves or has a restart due,
// which would fall together with those of the rotation, or while the quorum could
// not spare the named one's member. An only member is spared by nobody.
func allWell(spec *cluster.Spec, reports []cluster.NodeReport, name string) error {
	var ill []string
	for _, n := range spec.Spec.Nodes {
		i := slices.IndexFunc(reports, func(r cluster.NodeReport) bool { return r.Name == n.Name })
		switch {
		case i < 0 || reports[i].Status == nil && reports[i].Error == "":
			ill = append(ill, n.Name+" does not answer")
		case reports[i].Status == nil:
			ill = append(ill, n.Name+": "+reports[i].Error)
		case !reports[i].Status.Ready:
			ill = append(ill, n.Name+" is not ready")
		case time.Duration(reports[i].ClockOffset).Abs() > advise.ClockCritical: // authorities of the future would lock out who signs by them
			ill = append(ill, "the clock of "+n.Name+" is not as that of this computer")
		case reports[i].Status.Rotating:
			ill = append(ill, n.Name+" has yet to restart its programs")
		case len(reports[i].Status.Stale) > 0:
			ill = append(ill, n.Name+" has yet to restart "+strings.Join(reports[i].Status.Stale, " and "))
		}
	}
	for _, n := range relocation.Moving(spec) {
		ill = append(ill, n.Name+" is moving to "+n.Address)
	}
	voters := advise.Voters(spec, reports)
	// A rotation restarts no member that somebody else runs, and nobody can ask those that cluster.yaml does not name.
	quorumWillDo := spec.EtcdExternal() && cluster.SumOf(voters).Holds()
	for _, v := range voters {
		if !v.Healthy && !quorumWillDo {
			ill = append(ill, "the etcd of "+v.Name+" takes no part")
		}
	}
	if members := len(spec.EtcdNodes()); len(voters) != members && !spec.EtcdExternal() {
		ill = append(ill, fmt.Sprintf("%d %s have %d votes in etcd", members, memberNoun(spec), len(voters)))
	}
	before, after := cluster.SumOf(voters), cluster.Without(voters, name)
	if len(voters) > 1 && !after.Holds() && before.Holds() {
		ill = append(ill, fmt.Sprintf("etcd cannot spare %s: %s", name, before))
	}
	if ill == nil {
		return nil
	}
	return &cluster.Problem{
		What: "refused to replace the authorities: not all of the cluster is well", Why: strings.Join(ill, "\n"),
		Do: "kuorum status, and again when all is well", Exit: cluster.ExitRefused,
	}
}

// memberNoun is what the nodes with etcd's members are called.
func memberNoun(spec *cluster.Spec) string {
	if spec.EtcdApart() {
		return "etcd nodes"
	}
	return "servers"
}

func startedAt(reports []cluster.NodeReport, name string) time.Time {
	for _, r := range reports {
		if r.Name == name && r.Status != nil {
			return r.Status.Started
		}
	}
	return time.Time{}
}

// shortenTokens has servers that have forgotten the old key for tokens already, in a run that
// was interrupted, keep it no longer than this one is to.
func (c *caRotation) shortenTokens(ctx context.Context, phase keyring.Phase) error {
	if phase != keyring.PhaseForget {
		return nil
	}
	t, reports, err := c.look(ctx)
	if err != nil {
		return err
	}
	end := time.Now().Add(c.tokens)
	for _, r := range reports {
		n, ok := t.spec.Node(r.Name)
		if !ok || r.Status == nil || !slices.ContainsFunc(r.Status.TokenKeys, func(k cluster.TokenKey) bool { return k.Until.After(end) }) {
			continue
		}
		if err := c.order(ctx, t, n, keyring.Order{Phase: phase}); err != nil {
			return err
		}
		if err := c.await(ctx, n.Name, r.Status.Started); err != nil {
			return err
		}
	}
	return nil
}

// revokeTokens ends the join tokens that still admit somebody, also those of joins that were begun or given up: they lead
// to an authority that soon signs no more, and who does not mind that would get the new keys by them.
func (c *caRotation) revokeTokens(ctx context.Context) error {
	t, _, err := c.look(ctx)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, callPatience)
	defer cancel()
	var tokens []membership.Token
	if err := t.call(limited, membership.TokensPath, nil, &tokens, ""); err != nil {
		return err
	}
	for _, token := range tokens {
		if token.Spent || !time.Now().Before(token.Expires) {
			continue
		}
		if err := t.call(limited, membership.RevokePath, membership.TokenID{ID: token.ID}, nil, ""); err != nil {
			return err
		}
		c.report.note("join token %s counts no more: %s", token.ID, c.app.addressed("kuorum token create"))
	}
	return nil
}
