package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/etcd"
)

// muteLife is how long a join may take before its etcd must answer. Others wait for it, since etcd takes one learner
// at a time; but one that gets 8 GiB at 100 Mbit/s says nothing for 12 minutes.
const muteLife = 30 * time.Minute

// join is one under way.
type join struct {
	Name    string       `json:"name"`
	Role    cluster.Role `json:"role"`
	Address string       `json:"address"`
	PeerURL string       `json:"peerURL,omitempty"` // of its member, if it gets one
	Token   string       `json:"token"`             // ID
	Lease   int64        `json:"lease"`
	At      time.Time    `json:"at"` // by the clock of the server that has let it in
	// Replaces is the node of that name that was in cluster.yaml before, and
	// is there again when the join fails; nil: none.
	Replaces *cluster.Node `json:"replaces,omitempty"`
}

// joins lists those under way, by name, with the revisions of their records.
func (r *Register) joins(ctx context.Context) (map[string]join, map[string]int64, error) {
	records, err := r.etcd.Records(ctx, joinPrefix)
	if err != nil {
		return nil, nil, err
	}
	joins, revisions := map[string]join{}, map[string]int64{}
	for _, record := range records {
		var j join
		if err := json.Unmarshal(record.Value, &j); err != nil {
			return nil, nil, fmt.Errorf("cannot read %s in etcd: %w", record.Key, err)
		}
		joins[j.Name], revisions[j.Name] = j, record.Revision
	}
	return joins, revisions, nil
}

// established are the nodes that a joining machine must be able to reach:
// neither itself, which it may replace, nor others that still join.
func established(nodes []cluster.Node, joins map[string]join, joining string) []cluster.Node {
	return slices.DeleteFunc(nodes, func(n cluster.Node) bool {
		_, under := joins[n.Name]
		return under || n.Name == joining
	})
}

// alive lists the names of joins whose machines still give signs of life.
func (r *Register) alive(ctx context.Context) (map[string]bool, error) {
	records, err := r.etcd.Records(ctx, alivePrefix)
	if err != nil {
		return nil, err
	}
	names := map[string]bool{}
	for _, record := range records {
		names[strings.TrimPrefix(record.Key, alivePrefix)] = true
	}
	return names, nil
}

func answers(r Report) bool { return r.Etcd != nil && r.Etcd.Error == "" }

// Progress takes a sign of life of a node that joins, and brings its join to
// its end when it can: a learner that has caught up is promoted, a node without
// a member is done once it is ready. A node whose join has come to its end is done.
func (s *Service) Progress(ctx context.Context, r Report) (Progress, error) {
	joins, revisions, err := s.Register.joins(ctx)
	if err != nil {
		return Progress{}, err
	}
	j, under := joins[r.Name]
	if !under {
		return s.settled(ctx, r)
	}
	if mute := j.PeerURL != "" && !answers(r); mute && !j.At.IsZero() && time.Since(j.At).Abs() > muteLife {
		return Progress{Waits: fmt.Sprintf("its etcd does not answer, %v after the join has begun, which is taken back", muteLife)}, nil
	}
	if err := s.Etcd.Renew(ctx, j.Lease); err != nil {
		return Progress{}, err
	}
	if j.PeerURL != "" {
		if p, err := s.promote(ctx, j, r); err != nil || !p.Done {
			return p, err
		}
	} else if !r.Ready {
		return Progress{Waits: "its components are not ready"}, nil
	}
	changes, err := s.Register.spend(ctx, j.Token)
	if err != nil {
		return Progress{}, err
	}
	done, err := s.Etcd.Commit(ctx, "finish the join of "+r.Name, append(changes,
		etcd.Change{Key: joinPrefix + r.Name, If: revisions[r.Name]}, etcd.Change{Key: alivePrefix + r.Name, Always: true})...)
	if err != nil {
		return Progress{}, err
	}
	if !done { // another report, or the sweep, came first
		return s.settled(ctx, r)
	}
	s.Log.Info("a machine has joined", "node", r.Name)
	return Progress{Done: true, Percent: 100}, nil
}

// noOtherJoin refuses a name by which a machine joins just now.
func (s *Service) noOtherJoin(ctx context.Context, name string) error {
	joins, _, err := s.Register.joins(ctx)
	if err != nil {
		return err
	}
	if j, under := joins[name]; under {
		return nameTaken(name+" is joining already", "another machine does so, at "+j.Address, name)
	}
	return nil
}

// without is spec.Without, which fails for a node that cluster.yaml needs. Balancers that still join do not count: they may never come.
// The place that one is to take counts against its own removal only.
func (s *Service) without(ctx context.Context, spec *cluster.Spec, name string) (*cluster.Spec, error) {
	joins, _, err := s.Register.joins(ctx)
	if err != nil {
		return nil, err
	}
	joined := *spec
	joined.Spec.Nodes = slices.DeleteFunc(slices.Clone(spec.Spec.Nodes), func(n cluster.Node) bool {
		j := joins[n.Name]
		return j.Role == cluster.RoleBalancer && (j.Replaces == nil || n.Name != name)
	})
	if _, err := joined.Without(name); err != nil {
		return nil, err
	}
	return spec.Without(name)
}

// settled is the progress of a node that has no join under way: it is in
// cluster.yaml and, if it has a member, votes; or its join was taken back.
func (s *Service) settled(ctx context.Context, r Report) (Progress, error) {
	spec, err := s.Register.Spec(ctx)
	if err != nil {
		return Progress{}, err
	}
	node, in := spec.Node(r.Name) // or the one that it was to replace
	in = in && (r.Address == "" || r.Address == node.Address || slices.Contains(node.Moved.From, r.Address))
	if in && spec.HasMember(node) {
		m, err := s.memberAt(ctx, peerURL(node))
		if err != nil {
			return Progress{}, err
		}
		in = m.ID != "" && !m.Learner
	}
	if !in {
		return Progress{}, takenBack(r.Name)
	}
	return Progress{Done: true, Percent: 100}, nil
}

func takenBack(name string) error {
	return &cluster.Problem{
		What: fmt.Sprintf("the join of %s was taken back", name),
		Why:  fmt.Sprintf("it gave no sign of life for %v, or the node was removed", joinLife),
		Do:   "kuorum leave --force, then join again; after a removal with a new token", Exit: cluster.ExitRefused,
	}
}

// memberAt is the member with that peer URL; without an ID there is none.
func (s *Service) memberAt(ctx context.Context, url string) (cluster.EtcdMember, error) {
	members, err := s.Etcd.Members(ctx)
	return withPeerURL(members, url), err
}

func withPeerURL(members []cluster.EtcdMember, url string) cluster.EtcdMember {
	at := slices.IndexFunc(members, func(m cluster.EtcdMember) bool { return slices.Contains(m.PeerURLs, url) })
	if at < 0 {
		return cluster.EtcdMember{}
	}
	return members[at]
}

// promote gives the learner of a join its vote when it has caught up. Which
// member that is, and whether it votes, the member list says and not the machine.
func (s *Service) promote(ctx context.Context, j join, r Report) (Progress, error) {
	members, err := s.Etcd.Members(ctx)
	m := withPeerURL(members, j.PeerURL)
	switch {
	case err != nil:
		return Progress{}, err
	case m.ID == "":
		return Progress{}, takenBack(j.Name) // somebody took its member off the list
	case !answers(r):
		return Progress{Waits: "its etcd does not answer yet", Initial: initialCluster(members, j.Name, j.PeerURL)}, nil
	case !m.Learner:
		return Progress{Done: true}, nil
	}
	percent := etcd.CatchUp(etcd.Newest(s.Statuses(ctx)), *r.Etcd)
	err = s.Etcd.Promote(ctx, m.ID)
	switch {
	case errors.Is(err, etcd.ErrNotCaughtUp):
		return Progress{Percent: percent, Waits: "it has not caught up with the leader"}, nil
	case refusedByEtcd(err): // it is not sure of the voters, which passes
		return Progress{Percent: percent, Waits: err.Error()}, nil
	case err != nil:
		return Progress{}, err
	}
	return Progress{Done: true}, nil
}

// refusedByEtcd tells whether a guard of etcd's own said no.
func refusedByEtcd(err error) bool {
	problem, ok := errors.AsType[*cluster.Problem](err)
	return ok && problem.ExitCode() == cluster.ExitRefused
}
