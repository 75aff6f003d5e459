package etcd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sync/errgroup"

	"kuorum/internal/cluster"
)

func TestLearnerJoins(t *testing.T) {
	t.Parallel()
	first := startCluster(t, 1, "--unsafe-no-fsync")[0]
	c := dialTo(t, nil, first)
	ctx := within(t, patience)
	joining := newServer(t, "m2", "--unsafe-no-fsync")

	learner, err := c.AddLearner(ctx, joining.peer)
	mustDo(t, err)
	want := cluster.EtcdMember{ID: learner.ID, Learner: true, PeerURLs: []string{joining.peer}}
	if diff := cmp.Diff(want, learner); diff != "" || learner.ID == "" {
		t.Fatalf("the new learner differs (-want +got):\n%s", diff)
	}
	// It has not started, and may never: nothing depends on it.
	for i := range 20 {
		put(t, c, fmt.Sprint("k", i), "v")
	}
	status := c.Status(ctx)
	if diff := cmp.Diff(want, status.Members[0]); diff != "" || len(status.Members) != 2 {
		t.Errorf("members are %+v (-want +got):\n%s", status.Members, diff)
	}
	err = c.Promote(ctx, learner.ID)
	if !errors.Is(err, ErrNotCaughtUp) || exitCode(err) != cluster.ExitRefused {
		t.Errorf("promoted too early: %v", err)
	}
	if _, err = c.AddLearner(ctx, joining.peer); !errors.Is(err, ErrURLTaken) {
		t.Errorf("added twice: %v", err)
	}
	_, err = c.AddLearner(ctx, newServer(t, "m3").peer)
	if exitCode(err) != cluster.ExitRefused || !strings.Contains(err.Error(), "another learner is joining") {
		t.Errorf("a second learner: %v", err)
	}

	joining.start(t, "existing", first, joining)
	got := waitHealthy(t, joining)
	if got.ID != learner.ID || !got.Learner || got.Leader != status.ID || got.Members != nil {
		t.Errorf("status of the learner: %+v", got)
	}
	waitFor(t, "the learner to catch up", func() error {
		if percent := CatchUp(c.Status(ctx), dialTo(t, nil, joining).Status(ctx)); percent != 100 {
			return fmt.Errorf("it has %d%%", percent)
		}
		return nil
	})
	_, err = dialTo(t, nil, joining).Members(ctx)
	if exitCode(err) != cluster.ExitNoQuorum || !strings.Contains(err.Error(), "is a learner") {
		t.Errorf("asked a learner alone: %v", err)
	}
	waitFor(t, "the promotion", func() error {
		err := c.Promote(within(t, time.Second), learner.ID)
		if err != nil && !errors.Is(err, ErrNotCaughtUp) {
			t.Fatal(err)
		}
		return err
	})
	mustDo(t, c.Promote(ctx, learner.ID)) // once more does no harm
	members, err := c.Members(ctx)
	mustDo(t, err)
	wantMembers := []cluster.EtcdMember{
		{ID: status.ID, Name: "m1", PeerURLs: []string{first.peer}, ClientURLs: []string{first.client}},
		{ID: learner.ID, Name: "m2", PeerURLs: []string{joining.peer}, ClientURLs: []string{joining.client}},
	}
	if diff := cmp.Diff(wantMembers, members); diff != "" {
		t.Errorf("members differ (-want +got):\n%s", diff)
	}
}

func TestMembershipOfStrangers(t *testing.T) {
	t.Parallel()
	s := startCluster(t, 1, "--unsafe-no-fsync")[0]
	c := dialTo(t, nil, s)
	ctx := within(t, patience)
	for name, try := range map[string]func(id string) error{
		"promote": func(id string) error { return c.Promote(ctx, id) },
		"remove":  func(id string) error { return c.Remove(ctx, id) },
		"update":  func(id string) error { return c.UpdatePeer(ctx, id, "http://127.0.0.1:1") },
	} {
		if err := try("abc"); !errors.Is(err, ErrNoMember) || !strings.Contains(err.Error(), "abc") {
			t.Errorf("%s of a stranger: %v", name, err)
		}
		for _, id := range []string{"", "m1", "0", "-1"} {
			if err := try(id); exitCode(err) != cluster.ExitUsage {
				t.Errorf("%s %q: %v", name, id, err)
			}
		}
	}
	if err := c.MoveLeader(ctx, "abc"); err == nil || !strings.Contains(err.Error(), "only a voter can lead") {
		t.Errorf("a stranger leads: %v", err)
	}
	learner, err := c.AddLearner(ctx, "http://127.0.0.1:1")
	mustDo(t, err)
	if err := c.UpdatePeer(ctx, learner.ID, s.peer); !errors.Is(err, ErrURLTaken) {
		t.Errorf("two members at one URL: %v", err)
	}
	mustDo(t, c.UpdatePeer(ctx, learner.ID, "http://127.0.0.1:2"))
	members, err := c.Members(ctx)
	mustDo(t, err)
	want := cluster.EtcdMember{ID: learner.ID, Learner: true, PeerURLs: []string{"http://127.0.0.1:2"}}
	if diff := cmp.Diff(want, members[0]); diff != "" {
		t.Errorf("moved member differs (-want +got):\n%s", diff)
	}
	mustDo(t, c.Remove(ctx, learner.ID))
	if err := c.Remove(ctx, learner.ID); !errors.Is(err, ErrNoMember) {
		t.Errorf("removed twice: %v", err)
	}
	if members, err = c.Members(ctx); err != nil || len(members) != 1 {
		t.Errorf("members are %v, %v", members, err)
	}
}

func TestThreeMembersLoseAVoterAndThenTheQuorum(t *testing.T) {
	t.Parallel()
	servers := startCluster(t, 3, "--unsafe-no-fsync")
	all := dialTo(t, nil, servers...)
	ctx := within(t, 2*patience)

	// Every member in turn leads, also when it does already.
	ids := map[string]*server{}
	for _, s := range servers {
		id := waitHealthy(t, s).ID
		ids[id] = s
		for range 2 {
			waitFor(t, s.name+" to lead", func() error { return all.MoveLeader(ctx, id) })
		}
		waitFor(t, "all to know it", func() error {
			for _, other := range servers {
				if got := waitHealthy(t, other); got.Leader != id {
					return fmt.Errorf("%s leads, not %s", got.Leader, id)
				}
			}
			return nil
		})
	}
	leader, follower, lost := servers[2], servers[0], servers[1]
	err := dialTo(t, nil, follower).MoveLeader(ctx, waitHealthy(t, lost).ID)
	if err == nil || !strings.Contains(err.Error(), "only the present leader can") {
		t.Errorf("a follower gave the lead away: %v", err)
	}

	// One that is frozen holds nobody up.
	lost.freeze(t)
	for range 3 {
		if _, err := all.Members(within(t, 4*time.Second)); err != nil {
			t.Errorf("one of three is frozen: %v", err)
		}
	}
	lost.kill()
	var lostID string
	for id, s := range ids {
		if s == lost {
			lostID = id
		}
	}
	waitFor(t, "the dead one's removal", func() error {
		err := all.Remove(within(t, time.Second), lostID)
		if err != nil && exitCode(err) == cluster.ExitError {
			t.Fatal(err)
		}
		return err
	})
	put(t, dialTo(t, nil, leader), "k", "v")

	leader.kill() // two voters are left, and one of them is gone
	alone := dialTo(t, nil, follower, leader, lost)
	waitFor(t, "the last one to miss its leader", func() error {
		got := alone.Status(within(t, 2*time.Second))
		if got.Error != "" || len(got.Members) != 2 {
			t.Fatalf("status without a quorum: %+v", got)
		}
		if got.Leader != "" {
			return errors.New("it still believes in the leader")
		}
		return nil
	})
	begun := time.Now()
	_, err = alone.Members(ctx)
	if exitCode(err) != cluster.ExitNoQuorum {
		t.Errorf("members without a quorum: %v", err)
	}
	for _, line := range []string{follower.client + ": runs, but knows of no leader", leader.client + ": connection refused"} {
		if err == nil || !strings.Contains(err.Error(), line) {
			t.Errorf("not said: %s\n%v", line, err)
		}
	}
	if took := time.Since(begun); took > 2*leaderWait {
		t.Errorf("it took %v to see that there is no quorum", took)
	}
	if err := alone.Promote(within(t, time.Second), lostID); exitCode(err) != cluster.ExitNoQuorum {
		t.Errorf("promoted without a quorum: %v", err)
	}
}

// TestChangesThatEtcdDrops: while one change of the member list is not applied, the leader drops the next and tells nobody.
// Here a follower that stands still keeps the first from being applied: two meet, or one meets its own second try.
func TestChangesThatEtcdDrops(t *testing.T) {
	t.Parallel()
	for name, learners := range map[string]int{"two at once": 2, "one that is late": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			leader, follower := patientPair(t)
			c, ids := dialTo(t, nil, leader), make([]string, learners)
			url := func(i, port int) string { return fmt.Sprintf("http://127.0.0.%d:%d", i+1, port) }
			change := func(verb string, do func(ctx context.Context, i int) error) {
				t.Helper()
				ctx, before := within(t, patience), leader.dropped(t)
				follower.freeze(t)
				var all errgroup.Group
				for i := range learners {
					all.Go(func() error { return do(ctx, i) })
				}
				waitFor(t, "etcd to drop a change", func() error {
					if leader.dropped(t) == before {
						return errors.New("it has not")
					}
					return nil
				})
				follower.signal(t, syscall.SIGCONT)
				if err := all.Wait(); err != nil {
					t.Fatalf("%s: %v", verb, err)
				}
			}
			change("add", func(ctx context.Context, i int) error {
				m, err := c.AddLearner(ctx, url(i, 1))
				ids[i] = m.ID
				return err
			})
			change("update", func(ctx context.Context, i int) error { return c.UpdatePeer(ctx, ids[i], url(i, 2)) })
			members, err := c.Members(within(t, patience))
			mustDo(t, err)
			for i, id := range ids {
				want := cluster.EtcdMember{ID: id, Learner: true, PeerURLs: []string{url(i, 2)}}
				if !slices.ContainsFunc(members, func(m cluster.EtcdMember) bool { return cmp.Equal(m, want) }) {
					t.Errorf("members are %+v, without %+v", members, want)
				}
			}
			change("remove", func(ctx context.Context, i int) error { return c.Remove(ctx, ids[i]) })
			if members, err = c.Members(within(t, patience)); err != nil || len(members) != 2 {
				t.Errorf("members are %+v, %v", members, err)
			}
		})
	}
}

// patientPair is a cluster of two whose leader stays one for seconds without its follower, and takes two learners at any time.
func patientPair(t *testing.T) (leader, follower *server) {
	t.Helper()
	flags := []string{"--unsafe-no-fsync", "--election-timeout=5000", "--strict-reconfig-check=false", "--max-learners=2"}
	leader, follower = startCluster(t, 1, flags...)[0], newServer(t, "m2", flags...) // two that begin together may split their votes, slowly
	c := dialTo(t, nil, leader)
	learner, err := c.AddLearner(within(t, patience), follower.peer)
	mustDo(t, err)
	follower.start(t, "existing", leader, follower)
	waitFor(t, "the promotion", func() error { return c.Promote(within(t, patience), learner.ID) })
	return leader, follower
}

// dropped is how many changes of the member list the server has dropped.
func (s *server) dropped(t *testing.T) int {
	t.Helper()
	log, err := os.ReadFile(filepath.Join(s.dir, "log"))
	mustDo(t, err)
	return strings.Count(string(log), "ignoring conf change")
}

// TestLullEndsWithTheHandover, and not only when etcd says that it is over, a heartbeat later.
func TestLullEndsWithTheHandover(t *testing.T) {
	t.Parallel()
	const heartbeat = 500 * time.Millisecond
	servers := startCluster(t, 2, "--unsafe-no-fsync", "--heartbeat-interval=500", "--election-timeout=2500")
	heir := waitHealthy(t, servers[0])
	if heir.ID == heir.Leader {
		heir = waitHealthy(t, servers[1])
	}
	var leaders []string // at each end
	var ended time.Time
	var c *Client
	c = dialWith(t, Config{Lull: func(ctx context.Context) func() {
		return func() { ended, leaders = time.Now(), append(leaders, c.Status(ctx).Leader) }
	}}, servers...)
	if err := c.MoveLeader(within(t, patience), heir.ID); err != nil {
		t.Fatal(err)
	}
	if early := time.Since(ended); !slices.Equal(leaders, []string{heir.ID}) || early < heartbeat/10 {
		t.Errorf("the lull has ended %v before the answer, under %q; want %s", early, leaders, heir.ID)
	}
}
