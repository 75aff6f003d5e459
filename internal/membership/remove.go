package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"kuorum/internal/advise"
	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/etcd"
	"kuorum/internal/parting"
)

const (
	// leaveLife is how long a removed server may take to stop its components.
	leaveLife = 25 * time.Second
	// withdrawPatience is for a node that is to be removed: it takes 10 s at most for its kubelet to end, as many to leave its
	// pods' Services, a minute to end the pods, 4 s to hand over what it leads, and 5 s for its balancer to end once that has parted from its clients.
	withdrawPatience = 90*time.Second + parting.Longest
)

// Remove takes a node out of the cluster: out of cluster.yaml, out of etcd's
// member list, and its object out of Kubernetes. A server or worker that lives leaves its pods' Services and the virtual routers
// before. A server sees the first, stops all but etcd so that its clients go elsewhere in peace, and says
// so (Left); an etcd node has nothing else to stop. It refuses (exit 5) what would cost the quorum, unless forced, and
// to remove the server that is asked, since it could not tell the end. spec is the register's, by which the caller was judged.
func (s *Service) Remove(ctx context.Context, spec *cluster.Spec, r Removal) (Removed, error) {
	node, ok := spec.Node(r.Name)
	if !ok {
		return Removed{}, s.removeAgain(ctx, spec, r)
	}
	if r.Name == s.Self {
		return Removed{}, &cluster.Problem{
			What: r.Name + " cannot remove itself", Do: "ask another server", Exit: cluster.ExitRefused,
		}
	}
	if _, err := s.without(ctx, spec, r.Name); err != nil {
		return Removed{}, err
	}
	sums, err := s.guard(ctx, spec, node, r.Force)
	if err != nil {
		return sums, err
	}
	if err := s.hasRoom(ctx, "remove "+node.Name); err != nil {
		return sums, err
	}
	sums.Behind = s.behind(ctx, spec, node)
	if r.Dry {
		return sums, nil
	}
	if sums.Behind != "" && !r.Force {
		return sums, notYet(node, sums.Behind)
	}
	return sums, s.takeOut(ctx, spec, node, r)
}

// takeOut carries out a removal that the guard has let pass.
func (s *Service) takeOut(ctx context.Context, spec *cluster.Spec, node cluster.Node, r Removal) error {
	withdraws := node.Role.RunsPods() && s.Agents.Lives(ctx, node)
	if withdraws {
		s.tell(ctx, node, WithdrawPath, withdrawPatience)
	}
	if withdraws && spec.HasMember(node) { // its pods may have taken a minute
		if _, err := s.guard(ctx, spec, node, r.Force); err != nil {
			return err
		}
	}
	l, err := s.strike(ctx, node)
	if err != nil || l.Node.Name == "" {
		return err
	}
	if node.Role == cluster.RoleBalancer {
		s.tell(ctx, node, LookPath, time.Second)
	}
	if withdraws && node.Role == cluster.RoleServer {
		s.awaitLeft(ctx, l)
	}
	if err := s.finishLeave(ctx, l); err != nil || !spec.HasMember(node) {
		return err
	}
	return s.removeLate(ctx, join{Name: node.Name, PeerURL: peerURL(node)})
}

// tell has a node that may hold an address know that it goes before the others do: one that
// hears no others any more takes the virtual IP. One that is off cannot.
func (s *Service) tell(ctx context.Context, node cluster.Node, path string, patience time.Duration) {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if err := s.Agents.Call(limited, node.Address, path, struct{}{}, nil); err != nil {
		s.Log.Info("a node is removed that cannot be told so before", "node", node.Name, "reason", err)
	}
}

// behind names a server that answers and does not use etcd's nodes as they are
// now: the one that is to go may be the last of those that its API server was
// told of, which would be of no use then.
func (s *Service) behind(ctx context.Context, spec *cluster.Spec, node cluster.Node) string {
	if node.Role != cluster.RoleEtcd {
		return ""
	}
	return behindOf(spec, s.Agents.Reports(ctx, spec.Servers()))
}

// behindOf names a node that answers, and does not run as spec has it.
func behindOf(spec *cluster.Spec, reports []cluster.NodeReport) string {
	for _, r := range reports {
		if r.Status != nil && (r.Status.Config != spec.Digest() || len(r.Status.Stale) > 0) {
			return r.Name
		}
	}
	return ""
}

// leave is a removal that has begun. Its members are named by ID: another
// member may come to be at the node's address, and must not be taken for one.
type leave struct {
	Node    cluster.Node `json:"node"`
	Members []string     `json:"members,omitempty"`
	At      time.Time    `json:"at"`
}

// strike takes a node off the list in cluster.yaml, and notes that its member is
// still to go. If it still joins, its token does not let it in again. node may be minutes old, and its name and
// address another's by now: where another order came first the result is that one's note, without a node once that removal is over.
func (s *Service) strike(ctx context.Context, node cluster.Node) (leave, error) {
	members, err := s.membersOf(ctx, node)
	if err != nil {
		return leave{}, err
	}
	l := leave{Node: node, Members: members, At: time.Now().UTC()}
	note, err := encode(l)
	if err != nil {
		return leave{}, err
	}
	_, err = s.Register.edit(ctx, "remove "+node.Name+" from cluster.yaml", func(spec *cluster.Spec) (*cluster.Spec, []etcd.Change, error) {
		now, listed := spec.Node(node.Name)
		if !listed {
			l, err = s.leave(ctx, node.Name)
			return spec, nil, err
		}
		if now.Moved.Times != node.Moved.Times {
			return nil, nil, notTheSame(node)
		}
		joins, _, err := s.Register.joins(ctx)
		if err != nil {
			return nil, nil, err
		}
		changes, err := s.Register.spend(ctx, joins[node.Name].Token)
		if err != nil {
			return nil, nil, err
		}
		noted, err := s.Register.Gone(ctx, node.Name) // of a younger machine, if its join in this one's place was taken back
		if err != nil {
			return nil, nil, err
		}
		changes = append(changes, gone(node.Name, max(noted, now.Moved.Times)), etcd.Change{Key: leavePrefix + node.Name, Value: note, Always: true})
		next, err := s.without(ctx, spec, node.Name)
		return next, append(changes, forget(node.Name)...), err
	})
	return l, err
}

// awaitLeft waits until a server that lives has had its member removed. One
// that does not come to it is not waited for for ever.
func (s *Service) awaitLeft(ctx context.Context, l leave) {
	limited, cancel := context.WithTimeout(ctx, leaveLife)
	defer cancel()
	tick := time.NewTicker(settleAgain / 2)
	defer tick.Stop()
	for {
		if left, err := s.listed(limited, l.Members); err == nil && len(left) == 0 {
			return
		}
		select {
		case <-limited.Done():
			s.Log.Warn("a removed server has not stopped in time", "node", l.Node.Name)
			return
		case <-tick.C:
		}
	}
}

// Left removes the member of a node that was struck off the list and has
// stopped whatever needs it; if its removal is over, the object that it may have in Kubernetes again.
func (s *Service) Left(ctx context.Context, r LeftReport) error {
	l, err := s.leave(ctx, r.Name)
	if err != nil {
		return err
	}
	if l.Node.Name == "" {
		return s.leftLate(ctx, r.Name)
	}
	return s.removeMembers(ctx, l.Node, l.Members)
}

// leave is the removal of that name that has begun; without a node: none.
func (s *Service) leave(ctx context.Context, name string) (leave, error) {
	var l leave
	record, err := s.Etcd.Record(ctx, leavePrefix+name)
	if err != nil || record.Revision == 0 {
		return leave{}, err
	}
	if err := json.Unmarshal(record.Value, &l); err != nil {
		return leave{}, fmt.Errorf("cannot read %s in etcd: %w", record.Key, err)
	}
	return l, nil
}

// removeAgain goes on with a removal that was interrupted.
func (s *Service) removeAgain(ctx context.Context, spec *cluster.Spec, r Removal) error {
	l, err := s.leave(ctx, r.Name)
	if err != nil {
		return err
	}
	if l.Node.Name == "" {
		return unknownNode(spec, r.Name)
	}
	if r.Dry {
		return nil
	}
	return s.finishLeave(ctx, l)
}

// endLeave finishes an interrupted removal of that name, if there is one, so
// that it cannot meet a node that joins under it. That one takes over the object in Kubernetes, if
// it is there yet.
func (s *Service) endLeave(ctx context.Context, name string) error {
	l, err := s.leave(ctx, name)
	if err != nil || l.Node.Name == "" {
		return err
	}
	if err := s.removeMembers(ctx, l.Node, l.Members); err != nil {
		return err
	}
	if err := s.deleteNode(ctx, l.Node.Name, l.Node.Role); err != nil {
		s.Log.Warn("a node joins by the name of one whose object is there yet", "node", name, "error", err)
	}
	return s.forgetLeave(ctx, name)
}

// finishLeave removes what is left of a node that was struck off the list. A
// node that has joined under its name meanwhile is left alone. The note of it goes last, so
// that whatever fails is tried again.
func (s *Service) finishLeave(ctx context.Context, l leave) error {
	if err := s.removeMembers(ctx, l.Node, l.Members); err != nil {
		return err
	}
	spec, err := s.Register.Spec(ctx)
	if err != nil {
		return err
	}
	if _, back := spec.Node(l.Node.Name); !back {
		if err := s.deleteNode(ctx, l.Node.Name, l.Node.Role); err != nil {
			return err
		}
	}
	return s.forgetLeave(ctx, l.Node.Name)
}

func (s *Service) forgetLeave(ctx context.Context, name string) error {
	_, err := s.Etcd.Commit(ctx, "finish the removal of "+name, etcd.Change{Key: leavePrefix + name, Always: true}, etcd.Change{Key: markPrefix + name, Always: true})
	if err == nil {
		s.Log.Info("a node was removed", "node", name)
	}
	return err
}

// sweepLeaves finishes removals that nobody works on any more.
func (s *Service) sweepLeaves(ctx context.Context, now time.Time) error {
	records, err := s.Etcd.Records(ctx, leavePrefix)
	if err != nil {
		return err
	}
	for _, record := range records {
		var l leave
		if err := json.Unmarshal(record.Value, &l); err != nil {
			return fmt.Errorf("cannot read %s in etcd: %w", record.Key, err)
		}
		if now.Sub(l.At).Abs() > 2*leaveLife {
			err = errors.Join(err, s.finishLeave(ctx, l))
		}
	}
	return err
}

// guard is the quorum before and after the removal, and an error when that
// must not be.
func (s *Service) guard(ctx context.Context, spec *cluster.Spec, node cluster.Node, force bool) (Removed, error) { //nolint:revive // the flag is the user's
	look := s.voters(spec)
	if !force && spec.HasMember(node) {
		once := look
		look = func(ctx context.Context) ([]cluster.Voter, error) {
			return agent.Settled(ctx, once, func(v []cluster.Voter) bool { return cluster.Removed(v, node.Name).Holds() })
		}
	}
	voters, err := look(ctx)
	if err != nil {
		return Removed{}, err
	}
	sums := Removed{Before: cluster.SumOf(voters), After: cluster.Removed(voters, node.Name)}
	if !spec.HasMember(node) { // a voter of that name would be somebody else's
		sums.After = sums.Before
	}
	if force || !spec.HasMember(node) {
		return sums, nil
	}
	if !sums.Before.Holds() { // by those who answer: yet cluster.yaml, which is in etcd, was read just now
		return sums, cluster.QuorumInDoubt("remove "+node.Name, sums.Before)
	}
	return sums, cluster.GuardQuorum("remove "+node.Name, sums.Before, sums.After)
}

// hasRoom refuses, while etcd's database is full, what would do its harm and then fail at its first write.
func (s *Service) hasRoom(ctx context.Context, verb string) error {
	alarms, _ := s.Etcd.Alarms(ctx) // somebody else's etcd need not tell them; one that does not answer fails what comes next
	if !isFull(alarms) {
		return nil
	}
	return &cluster.Problem{
		What: "cannot " + verb + " now", Why: "etcd's database is full, and cluster.yaml is in there",
		Do: "kuorum etcd status says how to make room; then again", Exit: cluster.ExitRefused,
	}
}

// voters asks how etcd's are.
func (s *Service) voters(spec *cluster.Spec) func(context.Context) ([]cluster.Voter, error) {
	return func(ctx context.Context) ([]cluster.Voter, error) {
		return advise.Voters(spec, s.etcdReports(ctx, spec)), nil
	}
}

// etcdReports are those of the nodes that may have a member, or use one: there may be thousands of others.
func (s *Service) etcdReports(ctx context.Context, spec *cluster.Spec) []cluster.NodeReport {
	return s.Agents.Reports(ctx, slices.DeleteFunc(slices.Clone(spec.Spec.Nodes), func(n cluster.Node) bool { return !n.Role.MayVote() }))
}

// removeMember takes a node's members off etcd's list.
func (s *Service) removeMember(ctx context.Context, node cluster.Node) error {
	ids, err := s.membersOf(ctx, node)
	if err != nil {
		return err
	}
	return s.removeMembers(ctx, node, ids)
}

// succession is who leads now, by those that were asked, and who of them could
// once some members have gone: the first voter that follows. Without one the
// heir is empty.
func succession(statuses []cluster.EtcdStatus, going []string) (leader, heir string) {
	leader = etcd.Newest(statuses).Leader
	for _, st := range statuses {
		if st.Error == "" && !st.Learner && leader != "" && st.Leader == leader && !slices.Contains(going, st.ID) {
			return leader, st.ID
		}
	}
	return leader, ""
}

// handOver makes heir the leader in place of the member of node, which alone can
// order it. A node that does not answer is left to the election.
func (s *Service) handOver(ctx context.Context, node cluster.Node, heir string) error {
	leader, err := s.Etcd.At(clientURL(node))
	if err != nil {
		return err
	}
	defer func() { _ = leader.Close() }() // nothing was written
	limited, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	if err := leader.MoveLeader(limited, heir); err != nil {
		s.Log.Warn("the leader did not hand over, an election follows", "node", node.Name, "error", err)
	}
	return nil
}

// removeSettled waits while etcd's own guard is not sure of the voters, which
// it is for five seconds after each of their starts.
func (s *Service) removeSettled(ctx context.Context, id string) error {
	limited, cancel := context.WithTimeout(ctx, settle)
	defer cancel()
	tick := time.NewTicker(settleAgain)
	defer tick.Stop()
	for {
		err := s.Etcd.Remove(limited, id)
		if !errors.Is(err, etcd.ErrUnsettled) {
			return err
		}
		select {
		case <-limited.Done():
			return err
		case <-tick.C:
		}
	}
}
