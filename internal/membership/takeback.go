package membership

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/etcd"
)

const (
	// sweepEvery is how often a server looks whether joins and removals that are
	// under way are still worked on. While there are none it asks nobody.
	sweepEvery = 5 * time.Second
	// sweeperLife is for how long one server does it, where none has the leader.
	sweeperLife = 20 * time.Second
)

// takeBackIf undoes the join of that name if there is one and it is the one
// that is meant.
func (s *Service) takeBackIf(ctx context.Context, name string, meant func(join) bool) error {
	joins, revisions, err := s.Register.joins(ctx)
	if err != nil {
		return err
	}
	j, ok := joins[name]
	if !ok || !meant(j) {
		return nil
	}
	return s.takeBack(ctx, j, revisions[name])
}

// errSettled tells that a join has come to its end, or made room for another
// one, before it was taken back.
var errSettled = errors.New("the join has come to its end")

// takeBack undoes a join that did not come to its end: its learner goes, and
// its node, in whose place one is put back that was there before. Where the
// join's record is not the one of that revision any more there is nothing to
// undo, which is no error.
func (s *Service) takeBack(ctx context.Context, j join, revision int64) error {
	if _, revisions, err := s.Register.joins(ctx); err != nil || revisions[j.Name] != revision {
		return err // the learner at its address may be another join's by now
	}
	voter, err := s.removeLearner(ctx, j)
	if err != nil {
		return err
	}
	// Its kubelet may have registered already. What cannot be deleted now is deleted later, as after a removal.
	l := leave{Node: cluster.Node{Name: j.Name, Role: j.Role}, At: time.Now().UTC()}
	note, err := encode(l)
	if err != nil {
		return err
	}
	_, err = s.Register.edit(ctx, "take back the join of "+j.Name, func(spec *cluster.Spec) (*cluster.Spec, []etcd.Change, error) {
		_, revisions, err := s.Register.joins(ctx)
		if err != nil {
			return nil, nil, err
		}
		if revisions[j.Name] != revision {
			return nil, nil, errSettled
		}
		changes := forget(j.Name)
		changes[0].Always, changes[0].If = false, revision
		if voter {
			spent, err := s.Register.spend(ctx, j.Token)
			return spec, append(changes, spent...), err
		}
		changes = append(changes, undone(spec, j)...)
		if j.Replaces == nil {
			changes = append(changes, etcd.Change{Key: leavePrefix + j.Name, Value: note, Always: true})
		}
		next, err := before(spec, j)
		return next, changes, err
	})
	if errors.Is(err, errSettled) {
		return nil
	}
	if err != nil {
		return err
	}
	if !voter {
		if err := s.removeLate(ctx, j); err != nil {
			return err
		}
	}
	s.Log.Warn("a join was taken back", "node", j.Name, "votes", voter)
	if j.Replaces != nil || voter {
		return nil
	}
	return s.finishLeave(ctx, l)
}

// removeLate removes a learner that was on its way to the list when that was read: it has come to it before the join
// was struck. That of the next join of that name stays.
func (s *Service) removeLate(ctx context.Context, j join) error {
	joins, _, err := s.Register.joins(ctx)
	if _, again := joins[j.Name]; again || err != nil {
		return err
	}
	_, err = s.removeLearner(ctx, j)
	return err
}

// stillJoins fails for a join that was taken back, or whose node was removed. A learner that was added for it since
// goes again: no note tells of it, and it would keep all others out.
func (s *Service) stillJoins(ctx context.Context, name string, lease int64, added cluster.EtcdMember) error {
	joins, _, err := s.Register.joins(ctx)
	if err != nil || joins[name].Lease == lease {
		return err
	}
	if added.ID != "" {
		if err := s.removeSettled(ctx, added.ID); err != nil && !errors.Is(err, etcd.ErrNoMember) {
			return err
		}
	}
	return takenBack(name)
}

// deleteNode removes the Kubernetes object of a node that may have one.
func (s *Service) deleteNode(ctx context.Context, name string, role cluster.Role) error {
	if !role.RunsPods() {
		return nil
	}
	return s.DeleteNode(ctx, name)
}

// latePatience ends before that of a node that has left: one with a member would stay without an answer.
const latePatience = 8 * time.Second

// leftLate is Left of a node whose removal is over. A kubelet that has started since has registered it again, so the removal is noted
// anew: the sweep finishes it if need be, and so does a join by that name, which would take the object over.
func (s *Service) leftLate(ctx context.Context, name string) error {
	spec, err := s.Register.Spec(ctx)
	if err != nil {
		return err
	}
	if _, listed := spec.Node(name); listed {
		return &cluster.Problem{What: name + " is not being removed", Exit: cluster.ExitUsage}
	}
	l := leave{Node: cluster.Node{Name: name, Role: cluster.RoleWorker}, At: time.Now().UTC()} // whatever it was, it has no member
	note, err := encode(l)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, latePatience)
	defer cancel()
	noted, err := s.Etcd.Commit(ctx, "note that "+name+" has left", etcd.Change{Key: leavePrefix + name, Value: note})
	if noted {
		err = s.finishLeave(ctx, l)
	}
	if err != nil {
		s.Log.Warn("a removed node may be listed in kubernetes still", "node", name, "error", err)
	}
	return nil
}

// before is the spec without what a join changed in it.
func before(spec *cluster.Spec, j join) (*cluster.Spec, error) {
	if j.Replaces != nil {
		if next, err := spec.With(*j.Replaces); err == nil {
			return next, nil
		} // somebody has its address now
	}
	return spec.Without(j.Name)
}

// removeLearner removes the learner of a join. One that votes already stays:
// its join had come to its end, and nobody wrote that down.
func (s *Service) removeLearner(ctx context.Context, j join) (voter bool, err error) {
	if j.PeerURL == "" {
		return false, nil
	}
	members, err := s.Etcd.Members(ctx)
	if err != nil {
		return false, err
	}
	for _, m := range members {
		if !slices.Contains(m.PeerURLs, j.PeerURL) {
			continue
		}
		if !m.Learner {
			return true, nil
		}
		if err := s.removeSettled(ctx, m.ID); err != nil && !errors.Is(err, etcd.ErrNoMember) {
			return false, err
		}
	}
	return false, nil
}

// undone is what is noted of a node whose join is taken back. One that only got a new member stays in the cluster.
func undone(spec *cluster.Spec, j join) []etcd.Change {
	changes := []etcd.Change{{Key: markPrefix + j.Name, Always: true}}
	if n, _ := spec.Node(j.Name); j.Replaces == nil || n.Moved.Times > j.Replaces.Moved.Times {
		changes = append(changes, gone(j.Name, n.Moved.Times))
	}
	return changes
}

// gone notes that machines of that name, up to that Moved.Times, are to leave when they hear that they are on the list no more.
func gone(name string, times int) etcd.Change {
	return etcd.Change{Key: gonePrefix + name, Value: strconv.AppendInt(nil, int64(times), 10), Always: true}
}

// forget removes what is known of a join.
func forget(name string) []etcd.Change {
	return []etcd.Change{{Key: joinPrefix + name, Always: true}, {Key: alivePrefix + name, Always: true}}
}

// Sweep takes joins back that nobody works on any more, and finishes such
// removals, until ctx ends. Every server runs it; one of them acts, see Acts.
func (s *Service) Sweep(ctx context.Context) {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	s.sweepAt(ctx, tick.C)
}

func (s *Service) sweepAt(ctx context.Context, ticks <-chan time.Time) {
	var noJoins, noLeaves atomic.Bool // true only while that is known
	var watches sync.WaitGroup
	defer watches.Wait()
	if !s.Apart { // a watch waits for its one member: another's may be away
		watches.Go(func() { s.watch(ctx, joinPrefix, &noJoins) })
		watches.Go(func() { s.watch(ctx, leavePrefix, &noLeaves) })
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		if noJoins.Load() && noLeaves.Load() {
			continue
		}
		if err := s.sweep(ctx); err != nil && ctx.Err() == nil {
			s.Log.Warn("cannot look for joins to take back", "error", err)
		}
	}
}

// watch keeps nothing true while the server's own member has no key with the
// prefix. One that was away tells what has changed meanwhile; once a watch is
// lost nothing is known until the next one has begun.
func (s *Service) watch(ctx context.Context, prefix string, nothing *atomic.Bool) {
	tick := time.NewTicker(sweepEvery)
	defer tick.Stop()
	for {
		err := s.Etcd.FollowCount(ctx, prefix, func(n int) { nothing.Store(n == 0) })
		nothing.Store(false)
		if ctx.Err() == nil {
			s.Log.Debug("cannot follow what is under way", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (s *Service) sweep(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settle+5*time.Second)
	defer cancel()
	if s.External { // it may be another cluster's
		if _, err := s.Register.Spec(ctx); err != nil {
			return err
		}
	}
	if mine, err := s.Acts(ctx); err != nil || !mine {
		return err
	}
	// A removal may have to wait for long, and joins that are left hold up others.
	return errors.Join(s.sweepJoins(ctx), s.sweepLeaves(ctx, time.Now()))
}

func (s *Service) sweepJoins(ctx context.Context) error {
	joins, revisions, err := s.Register.joins(ctx)
	if err != nil || len(joins) == 0 {
		return err
	}
	alive, err := s.Register.alive(ctx)
	if err != nil {
		return err
	}
	for name, j := range joins {
		if !alive[name] {
			err = errors.Join(err, s.takeBack(ctx, j, revisions[name]))
		}
	}
	return err
}

// Statuses is what the members that this server asks say of themselves: its own,
// or all.
func (s *Service) Statuses(ctx context.Context) []cluster.EtcdStatus {
	if s.Apart {
		return s.Etcd.Statuses(ctx)
	}
	return []cluster.EtcdStatus{s.Etcd.Status(ctx)}
}

// Acts tells whether it is this server that acts where one is enough: the one
// whose member leads or, where etcd is on other machines, the one that has put
// its name down, for a while. Were there two of them by mistake, nothing would be harmed: whatever
// they do is a transaction, or names a member by its ID.
func (s *Service) Acts(ctx context.Context) (bool, error) {
	if !s.Apart {
		own := s.Etcd.Status(ctx)
		return own.Error == "" && own.Leader == own.ID, nil
	}
	record, err := s.Etcd.Record(ctx, sweeperKey)
	if err != nil || record.Revision != 0 {
		return string(record.Value) == s.Self, err
	}
	lease, err := s.Etcd.Grant(ctx, sweeperLife)
	if err != nil {
		return false, err
	}
	return s.Etcd.Commit(ctx, "note who looks for joins to take back", etcd.Change{Key: sweeperKey, Value: []byte(s.Self), Lease: lease})
}

// membersOf lists the IDs of a node's members; a worker has none, and members that
// somebody else runs are nobody's.
func (s *Service) membersOf(ctx context.Context, node cluster.Node) ([]string, error) {
	if !node.Role.MayVote() || s.External {
		return nil, nil
	}
	members, err := s.Etcd.Members(ctx)
	if err != nil {
		return nil, err
	}
	var ids []string
	for _, m := range members {
		if belongs(m, node) {
			ids = append(ids, m.ID)
		}
	}
	return ids, nil
}

// listed is which of these members are still on etcd's list.
func (s *Service) listed(ctx context.Context, ids []string) ([]string, error) {
	members, err := s.Etcd.Members(ctx)
	if err != nil {
		return nil, err
	}
	var left []string
	for _, m := range members {
		if slices.Contains(ids, m.ID) {
			left = append(left, m.ID)
		}
	}
	return left, nil
}

// removeMembers takes these members of a node off etcd's list; those that are
// gone are no error. A leader hands over first, which costs milliseconds
// instead of an election.
func (s *Service) removeMembers(ctx context.Context, node cluster.Node, ids []string) error {
	left, err := s.listed(ctx, ids)
	if err != nil {
		return err
	}
	leader, heir := succession(s.Statuses(ctx), left)
	for _, id := range left {
		if id == leader && heir != "" {
			if err := s.handOver(ctx, node, heir); err != nil {
				return err
			}
		}
		if err := s.removeSettled(ctx, id); err != nil && !errors.Is(err, etcd.ErrNoMember) {
			return err
		}
	}
	return nil
}

// belongs tells whether a member is a node's: by its address, and by its name
// once it has one.
func belongs(m cluster.EtcdMember, node cluster.Node) bool {
	return m.Name == node.Name || slices.Contains(m.PeerURLs, peerURL(node))
}
