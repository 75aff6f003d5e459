package membership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kuorum/internal/advise"
	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/datadir"
	"kuorum/internal/etcd"
	"kuorum/internal/host"
)

// someMember is whom CORRUPT names when no majority has the same data.
const someMember = "0"

// Rejoin gives a node of the cluster a new member in place of its own, whose
// data it has lost or cannot trust: the old one is removed, a learner is added,
// and the node's agent takes it from there as after a join. The quorum is
// guarded as for a removal. It works while the alarm CORRUPT of that member
// stops all writes. Two calls that both find all voters well would leave one of three: at one server the second
// waits, and at two see oneAtATime.
func (s *Service) Rejoin(ctx context.Context, r RejoinRequest) (component.InitialCluster, error) {
	s.rejoining.Lock()
	defer s.rejoining.Unlock()
	node, err := s.mayGoOn(ctx, r)
	if err != nil {
		return component.InitialCluster{}, err
	}
	if err := s.removeMember(ctx, node); err != nil {
		return component.InitialCluster{}, err
	}
	if err := s.disarmRemoved(ctx); err != nil {
		return component.InitialCluster{}, err
	}
	return s.addAgain(ctx, node)
}

// MayRejoin is the node whose rebuild may begin now, or why it may not. It changes nothing.
func (s *Service) MayRejoin(ctx context.Context, r RejoinRequest) (cluster.Node, error) {
	node, err := s.mayGoOn(ctx, r)
	if err != nil {
		return node, err
	}
	return node, s.othersAgree(ctx, node)
}

// comparePatience is for all members to read their databases.
const comparePatience = 15 * time.Second

// othersAgree refuses while those of whom one will give the new member its data have not all the same. Etcd finds that only with its
// next compaction, and by then a copy may have made the damage the majority's. Members that cannot be compared keep nobody from being mended.
func (s *Service) othersAgree(ctx context.Context, node cluster.Node) error {
	ctx, cancel := context.WithTimeout(ctx, comparePatience)
	defer cancel()
	members, err := s.Etcd.Members(ctx)
	others := slices.DeleteFunc(members, func(m cluster.EtcdMember) bool { return belongs(m, node) })
	if err != nil || len(others) < 2 {
		return err
	}
	groups, err := s.Etcd.Compare(ctx, others)
	if err != nil {
		s.Log.Warn("the other members are not compared before a rebuild", "node", node.Name, "reason", err)
	}
	if len(groups) < 2 {
		return nil
	}
	var sides []string
	for _, names := range groups {
		sides = append(sides, strings.Join(names, ", "))
	}
	return notReplaced(node, "the others have different data ("+strings.Join(sides, " against ")+"), and it might get the damaged one",
		"mend the damaged one first: docs/findings.md, etcd-corrupt, has the steps")
}

// mayGoOn is MayRejoin for an order that was taken. That is repeated until it succeeds, so no data is compared for it.
func (s *Service) mayGoOn(ctx context.Context, r RejoinRequest) (cluster.Node, error) {
	disk, err := Read(s.Dir) // etcd answers no reads during the alarm
	if err != nil {
		return cluster.Node{}, err
	}
	node, ok := disk.Spec.Node(r.Name)
	if !ok || !disk.Spec.HasMember(node) || r.Name == s.Self {
		return cluster.Node{}, &cluster.Problem{
			What: fmt.Sprintf("%s is no other node of this cluster with a member of etcd", r.Name), Exit: cluster.ExitUsage,
		}
	}
	if err := s.checkVoters(ctx, disk.Spec, node, othersTakePart); err != nil {
		return cluster.Node{}, err
	}
	sums, err := s.guard(ctx, disk.Spec, node, false)
	if err != nil {
		return cluster.Node{}, err
	}
	// Before the look at the members: a node says that it rebuilds until its learner is among them.
	if err := s.oneAtATime(ctx, disk.Spec, node); err != nil {
		return cluster.Node{}, err
	}
	return node, s.mayReplace(ctx, node, sums)
}

// oneAtATime refuses while another node may have an order to rebuild. Each notes its own before it asks a server, so of two
// at least one is refused, and that takes no lock in etcd, which an alarm would forbid. Members that are down for some seconds, or
// damaged, are let through: they have nothing to lose, and two of them would be in each other's way for ever.
func (s *Service) oneAtATime(ctx context.Context, spec *cluster.Spec, node cluster.Node) error {
	var refusal error
	well := false // at any of the looks
	look := func(ctx context.Context) ([]cluster.Voter, error) {
		reports := s.etcdReports(ctx, spec)
		voters := advise.Voters(spec, reports)
		refusal, well = noOtherRebuilds(spec, node, reports), well || isWell(node, voters, reports)
		return voters, nil
	}
	if _, err := agent.Settled(ctx, look, func([]cluster.Voter) bool { return refusal == nil }); err != nil || !well {
		return err
	}
	return refusal
}

func noOtherRebuilds(spec *cluster.Spec, node cluster.Node, reports []cluster.NodeReport) error {
	for _, r := range reports {
		switch other, _ := spec.Node(r.Name); {
		case r.Name == node.Name || !spec.HasMember(other):
		case r.Status == nil:
			return notReplaced(node, "the agent of "+r.Name+" does not say whether it rebuilds too, and it is one at a time",
				"bring it back (kuorum status), or remove it: kuorum node remove "+r.Name)
		case r.Status.Rebuilding:
			return notReplaced(node, r.Name+" has been told to rebuild too, and it is one at a time", "kuorum etcd status, and again when all vote")
		}
	}
	return nil
}

// isWell tells whether the node's member votes, and knows of no alarm that may be about its own data.
func isWell(node cluster.Node, voters []cluster.Voter, reports []cluster.NodeReport) bool {
	suspect := slices.ContainsFunc(reports, func(r cluster.NodeReport) bool {
		return r.Name == node.Name && r.Status != nil && r.Status.Etcd != nil &&
			(cluster.Damaged(r.Status.Etcd.ID, r.Status.Etcd.Alarms) || cluster.Damaged(someMember, r.Status.Etcd.Alarms))
	})
	return !suspect && slices.ContainsFunc(voters, func(v cluster.Voter) bool { return v.Name == node.Name && v.Healthy })
}

func (s *Service) mayReplace(ctx context.Context, node cluster.Node, sums Removed) error {
	members, err := s.Etcd.Members(ctx)
	if err != nil {
		return err
	}
	alarms, err := s.Etcd.Alarms(ctx)
	if err != nil {
		return err
	}
	return replaceable(node, sums, members, alarms)
}

func isFull(alarms []cluster.EtcdAlarm) bool {
	return slices.ContainsFunc(alarms, func(a cluster.EtcdAlarm) bool { return a.Kind == cluster.AlarmNoSpace })
}

// replaceable refuses what would end with one member less, or spread damage: etcd takes one learner at a time, and
// no join while an alarm stays. sums are of the removal of the node's member.
func replaceable(node cluster.Node, sums Removed, members []cluster.EtcdMember, alarms []cluster.EtcdAlarm) error {
	for _, m := range members {
		if m.Learner && !belongs(m, node) {
			return notReplaced(node, cmp.Or(m.Name, m.ID)+" is new itself, and has no vote yet", "kuorum etcd status, and again when it votes")
		}
	}
	if isFull(alarms) {
		return notReplaced(node, "etcd's database is full: the old one could be removed, and no new one added",
			"kuorum etcd status says how to make room; then again. Only if its member is down or damaged, and so in the way of that: kuorum etcd remove "+node.Name+" first")
	}
	return mendsDamage(node, sums, members, alarms)
}

// mendsDamage is nil if no member is damaged, or that of the node is, or is missing: the damaged one is not replaced before that has gone.
// Where etcd does not know which one is damaged, a new member might take the wrong data and make them a majority's, unless there is just
// one other: who gives the order has chosen that.
func mendsDamage(node cluster.Node, sums Removed, members []cluster.EtcdMember, alarms []cluster.EtcdAlarm) error {
	named := func(m cluster.EtcdMember) bool { return cluster.Damaged(m.ID, alarms) }
	others := slices.DeleteFunc(slices.Clone(members), func(m cluster.EtcdMember) bool { return belongs(m, node) })
	if cluster.Damaged(someMember, alarms) && len(others) > 1 {
		return notReplaced(node, "etcd's members have different data, and which is wrong is not known", "docs/findings.md, etcd-corrupt, has the steps")
	}
	well := sums.After.Healthy < sums.Before.Healthy && !slices.ContainsFunc(members, func(m cluster.EtcdMember) bool { return belongs(m, node) && named(m) })
	if at := slices.IndexFunc(others, named); at >= 0 && well {
		return notReplaced(node, "it is "+cmp.Or(others[at].Name, others[at].ID)+" that is damaged: until that is mended no new member is added", "kuorum etcd status says how")
	}
	return nil
}

func notReplaced(node cluster.Node, why, do string) error {
	return &cluster.Problem{What: "the member of " + node.Name + " is not replaced now", Why: why, Do: do, Exit: cluster.ExitRefused}
}

// disarmRemoved takes back alarms of damage of members that are on the list no
// more; etcd keeps them, and with them every write back.
func (s *Service) disarmRemoved(ctx context.Context) error {
	members, err := s.Etcd.Members(ctx)
	if err != nil {
		return err
	}
	listed := map[string]bool{}
	for _, m := range members {
		listed[m.ID] = true
	}
	alarms, err := s.Etcd.Alarms(ctx)
	if err != nil {
		return err
	}
	for _, a := range alarms {
		if a.Kind == cluster.AlarmCorrupt && !listed[a.Member] {
			err = errors.Join(err, s.Etcd.Disarm(ctx, a))
		}
	}
	return err
}

// addAgain notes a join of a node that is in cluster.yaml already, and adds its
// learner.
func (s *Service) addAgain(ctx context.Context, node cluster.Node) (component.InitialCluster, error) {
	lease, err := s.Etcd.Grant(ctx, joinLife)
	if err != nil {
		return component.InitialCluster{}, err
	}
	under, err := encode(join{Name: node.Name, Role: node.Role, Address: node.Address, PeerURL: peerURL(node), Lease: lease, At: time.Now().UTC(), Replaces: &node})
	if err != nil {
		return component.InitialCluster{}, err
	}
	_, err = s.Register.edit(ctx, "note that "+node.Name+" joins again", func(spec *cluster.Spec) (*cluster.Spec, []etcd.Change, error) {
		if _, listed := spec.Node(node.Name); !listed { // removed since this server's disk was written
			return nil, nil, unknownNode(spec, node.Name)
		}
		return spec, []etcd.Change{
			{Key: joinPrefix + node.Name, Value: under, Always: true},
			{Key: alivePrefix + node.Name, Value: []byte("{}"), Lease: lease, Always: true},
		}, nil
	})
	if err != nil {
		return component.InitialCluster{}, err
	}
	if err := s.addLearner(ctx, node, lease); err != nil {
		return component.InitialCluster{}, err
	}
	members, err := s.Etcd.Members(ctx)
	if err != nil {
		return component.InitialCluster{}, err
	}
	s.Log.Info("a member joins again", "node", node.Name)
	return initialCluster(members, node.Name, peerURL(node)), nil
}

// AskRejoin asks a server, another one than self, to let self join again.
func AskRejoin(ctx context.Context, agents *agent.Client, servers []cluster.Node, self string) (component.InitialCluster, error) {
	var initial component.InitialCluster
	err := othersThan(self, agents, servers).Call(ctx, RejoinPath, RejoinRequest{Name: self}, &initial)
	return initial, err
}

// AskMayRejoin is nil if a rebuild may begin now. Whatever its error, nothing has changed. A server of
// a version that cannot be asked has no objection.
func AskMayRejoin(ctx context.Context, agents *agent.Client, servers []cluster.Node, self string) error {
	others := othersThan(self, agents, servers)
	others.Optional = true
	return others.Call(ctx, MayRejoinPath, RejoinRequest{Name: self}, nil)
}

func othersThan(self string, agents *agent.Client, servers []cluster.Node) agent.Servers {
	return agent.Servers{Client: agents, Nodes: servers, But: self, Patience: admitPatience}
}

const (
	// startOverFile says what StartOver was asked for until it is done.
	startOverFile = "start-over.json"
	// rejoinFile is there from before a server is asked to let the node join again until StartOver is done.
	rejoinFile = "rejoin"
	// ofLearner is in that file after NoteTakenBack, and the suffix with which the data is put away then.
	ofLearner = "-learner"
)

// NoteRejoin remembers on the node's disk that its member is being replaced, until StartOver is done or ForgetRejoin.
func NoteRejoin(dir string) error {
	if Rejoins(dir) { // perhaps by NoteTakenBack
		return nil
	}
	return host.WriteFile(filepath.Join(dir, rejoinFile), nil, 0o600)
}

// NoteTakenBack is NoteRejoin for a learner that was taken back. Its data does not take the place of that of the member before it.
func NoteTakenBack(dir string) error {
	return host.WriteFile(filepath.Join(dir, rejoinFile), []byte(ofLearner), 0o600)
}

// ForgetRejoin is for an order that was refused before anything has changed.
func ForgetRejoin(dir string) error { return host.RemoveFile(filepath.Join(dir, rejoinFile)) }

// Rejoins tells whether the node's member is being replaced, by this agent or by one that has ended.
func Rejoins(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, rejoinFile))
	return err == nil
}

// StartOver gives the node's etcd a new beginning: its data is moved aside, and
// it starts as a learner of the cluster that initial describes. Nothing of the
// node may run. If it is interrupted, Resume completes it.
func StartOver(dir, data string, initial component.InitialCluster) error {
	text, err := json.Marshal(initial)
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", startOverFile, err)
	}
	if err := host.WriteFile(filepath.Join(dir, startOverFile), text, 0o644); err != nil {
		return err
	}
	return Resume(dir, data)
}

// Resume completes a StartOver or a Leave that was interrupted, if there is one. Call it before anything
// of the node is started. The error is host.ErrLocked while another process puts something away.
func Resume(dir, data string) error {
	if leaving(dir) {
		return Leave(dir, data)
	}
	text, err := os.ReadFile(filepath.Join(dir, startOverFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read how etcd starts over: %w", err)
	}
	lock, err := lockLeft(data)
	if err != nil {
		return fmt.Errorf("cannot move etcd's data aside: %w", err)
	}
	defer lock.Close()
	disk, err := Read(dir)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &disk.Initial); err != nil {
		return fmt.Errorf("cannot read %s: %w", filepath.Join(dir, startOverFile), err)
	}
	suffix, err := os.ReadFile(filepath.Join(dir, rejoinFile))
	if ignoreMissing(err) != nil {
		return fmt.Errorf("cannot read how etcd starts over: %w", err)
	}
	if err := putAway(data, etcdDir, string(suffix)); err != nil {
		return fmt.Errorf("cannot move etcd's data aside: %w", err)
	}
	if err := host.RemoveFile(filepath.Join(dir, datadir.BeganFile)); err != nil {
		return fmt.Errorf("cannot give etcd a new beginning: %w", err)
	}
	disk.Joining = true
	if err := disk.Write(dir); err != nil {
		return err
	}
	if err := ForgetRejoin(dir); err != nil {
		return err
	}
	// Were the removal forgotten in a power cut, the new data would be moved aside as well.
	return host.RemoveFile(filepath.Join(dir, startOverFile))
}
