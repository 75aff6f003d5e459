package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kuorum/internal/cluster"
	"kuorum/internal/pause"
)

// Members is the member list that a quorum agrees on, in the order of names.
func (c *Client) Members(ctx context.Context) ([]cluster.EtcdMember, error) {
	var members []cluster.EtcdMember
	err := c.transact(ctx, "list the members of etcd", func(a answer) error {
		list, err := a.member.client.MemberList(ctx)
		if err != nil {
			return err
		}
		members = membersOf(list.Members)
		return nil
	})
	return members, err
}

// AddLearner puts a member on the list that gets all data but has no vote, so
// that the quorum stays as it is whether it ever starts or not. It may fail
// with ErrURLTaken, also when an earlier call was cut off after it was done,
// and with ErrUnsettled.
func (c *Client) AddLearner(ctx context.Context, peerURL string) (cluster.EtcdMember, error) {
	var added cluster.EtcdMember
	again, err := c.reconfigure(ctx, "add learner "+peerURL+" to etcd", func(ctx context.Context, to *clientv3.Client) error {
		result, err := to.MemberAddAsLearner(ctx, []string{peerURL})
		if err != nil {
			return err
		}
		m := result.Member
		added = cluster.EtcdMember{ID: hex(m.ID), Name: m.Name, Learner: m.IsLearner, PeerURLs: m.PeerURLs}
		return nil
	})
	if !again || !errors.Is(err, ErrURLTaken) {
		return added, err
	}
	members, listErr := c.Members(ctx)
	for _, m := range members {
		if m.Learner && m.Name == "" && slices.Contains(m.PeerURLs, peerURL) { // it has never started: an earlier try has added it
			return m, nil
		}
	}
	return added, cmp.Or(listErr, err)
}

// Promote gives a learner its vote; one that is a voter already stays one. It
// fails with ErrNotCaughtUp until the learner has nine tenths of the leader's
// log, and with ErrNoMember.
func (c *Client) Promote(ctx context.Context, id string) error {
	_, err := c.reconfigureOne(ctx, "promote etcd member", id, func(ctx context.Context, to *clientv3.Client, id uint64) error {
		_, err := to.MemberPromote(ctx, id)
		if err != nil && is(err, rpctypes.ErrGRPCMemberNotLearner) {
			return nil
		}
		return err
	})
	return err
}

// Remove takes a member off the list for good: its data directory is of no use
// to it any more. Whether the quorum bears it is the caller's to check
// (cluster.GuardQuorum); etcd has a check of its own, ErrUnsettled. A member
// that is gone already gives ErrNoMember.
func (c *Client) Remove(ctx context.Context, id string) error {
	again, err := c.reconfigureOne(ctx, "remove etcd member", id, func(ctx context.Context, to *clientv3.Client, id uint64) error {
		_, err := to.MemberRemove(ctx, id)
		return err
	})
	if again && errors.Is(err, ErrNoMember) {
		return nil
	}
	return err
}

// UpdatePeer tells the others that a member is now found at peerURL. It may
// fail with ErrNoMember and, when somebody else is there, ErrURLTaken.
func (c *Client) UpdatePeer(ctx context.Context, id, peerURL string) error {
	_, err := c.reconfigureOne(ctx, "change the peer URL of etcd member", id, func(ctx context.Context, to *clientv3.Client, id uint64) error {
		_, err := to.MemberUpdate(ctx, id, []string{peerURL})
		return err
	})
	return err
}

// firstTry is how long a change of the member list is waited for before it is asked for again. Each
// further try has twice as long, for the sake of slow disks.
const firstTry = time.Second

// reconfigure is a transaction that changes the member list. Raft takes one such change at a time: a leader drops the next, and
// tells nobody, until it has applied the last, or all that it took over when it was elected. So what is not answered is asked
// for again, while there is a leader and ctx lasts. again tells that it was: an earlier try may have done it after all.
func (c *Client) reconfigure(ctx context.Context, verb string, do func(context.Context, *clientv3.Client) error) (again bool, err error) {
	for limit := firstTry; ; limit *= 2 {
		unanswered := false
		err := c.transact(ctx, verb, func(a answer) error {
			once, cancel := context.WithTimeout(ctx, limit)
			defer cancel()
			err := do(once, a.member.client)
			if unanswered = err != nil && (late(err) || timedOut(err)) && outlasts(ctx, once); unanswered {
				return nil
			}
			return err
		})
		if !unanswered {
			return limit > firstTry, err
		}
	}
}

// reconfigureOne is reconfigure for a member that is on the list.
func (c *Client) reconfigureOne(ctx context.Context, verb, id string, do func(context.Context, *clientv3.Client, uint64) error) (again bool, err error) {
	n, err := parseID(id)
	if err != nil {
		return false, err
	}
	return c.reconfigure(ctx, verb+" "+id, func(ctx context.Context, to *clientv3.Client) error { return do(ctx, to, n) })
}

// outlasts tells whether ctx goes on after part, which was made of it with a deadline.
func outlasts(ctx, part context.Context) bool {
	end, ends := ctx.Deadline()
	partEnd, _ := part.Deadline()
	return ctx.Err() == nil && (!ends || end.After(partEnd))
}

// MoveLeader makes the voter id the leader, and returns once it is. Only the
// leader can do that: its endpoint must be among the client's.
func (c *Client) MoveLeader(ctx context.Context, id string) error {
	return c.change(ctx, "make a leader of etcd member", id, func(a answer, id uint64) error {
		if a.status.Leader == id {
			return nil
		}
		if !a.leads() {
			return &cluster.Problem{
				What: "cannot make a leader of etcd member " + hex(id),
				Why:  fmt.Sprintf("only the present leader can, member %s, which was not reached", hex(a.status.Leader)),
				Do:   "kuorum status",
			}
		}
		if c.config.Lull != nil {
			defer a.member.onceLedBy(ctx, id, c.config.Lull(ctx))()
		}
		_, err := a.member.client.MoveLeader(ctx, id)
		return err
	})
}

// succession is how often a leader that hands over is asked who leads. A handover takes 1 to 5 ms, and etcd
// answers the order a whole heartbeat after it.
const succession = 3 * time.Millisecond

// onceLedBy calls then as soon as m follows that leader. stop has it called if it was not yet, and waits for it.
func (m member) onceLedBy(ctx context.Context, leader uint64, then func()) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	asking.Go(func() {
		defer then()
		for pause.For(ctx, succession) {
			if status, err := m.maintenance().Status(ctx, &pb.StatusRequest{}); err == nil && status.Leader == leader {
				return
			}
		}
	})
	return func() {
		cancel()
		asking.Wait()
	}
}

// change is a transaction about one member.
func (c *Client) change(ctx context.Context, verb, id string, do func(answer, uint64) error) error {
	n, err := parseID(id)
	if err != nil {
		return err
	}
	return c.transact(ctx, verb+" "+id, func(a answer) error { return do(a, n) })
}

// Revision is the newest revision of the whole cluster, while
// cluster.EtcdStatus has that of one member.
func (c *Client) Revision(ctx context.Context) (int64, error) {
	var revision int64
	err := c.transact(ctx, "read the revision of etcd", func(a answer) error {
		// Any key does: what counts is the header of the answer.
		got, err := a.member.client.Get(ctx, "kuorum", clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		revision = got.Header.Revision
		return nil
	})
	return revision, err
}
