package etcd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"kuorum/internal/cluster"
)

func TestFullDatabaseIsMended(t *testing.T) {
	t.Parallel()
	s := startCluster(t, 1, "--unsafe-no-fsync", "--quota-backend-bytes=20971520")[0]
	c := dialTo(t, nil, s)
	ctx := within(t, 2*patience)
	fill := func() error {
		_, err := c.members[0].client.Put(ctx, "k", strings.Repeat("x", 1<<20))
		return err
	}
	for range 40 { // twice the quota
		if err := fill(); err != nil {
			if !is(err, rpctypes.ErrGRPCNoSpace) {
				t.Fatal(err)
			}
			break
		}
	}
	full := c.Status(ctx)
	wantAlarms := []cluster.EtcdAlarm{{Member: full.ID, Kind: "NOSPACE"}}
	if diff := cmp.Diff(wantAlarms, full.Alarms); diff != "" {
		t.Fatalf("alarms in the status differ (-want +got):\n%s", diff)
	}
	alarms, err := c.Alarms(ctx)
	mustDo(t, err)
	if diff := cmp.Diff(wantAlarms, alarms); diff != "" {
		t.Errorf("alarms differ (-want +got):\n%s", diff)
	}

	revision, err := c.Revision(ctx)
	mustDo(t, err)
	if _, err := c.Compact(ctx, revision+1000); err == nil || !strings.Contains(err.Error(), "no such revision yet") {
		t.Errorf("compacted the future: %v", err)
	}
	for _, want := range []bool{true, false} { // once more does no harm
		if done, err := c.Compact(ctx, revision); err != nil || done != want {
			t.Errorf("it is compacted: %v instead of %v, %v", done, want, err)
		}
	}
	order, err := DefragOrder(map[string]cluster.EtcdStatus{"m1": c.Status(ctx)})
	if err != nil || !slices.Equal(order, []string{"m1"}) {
		t.Errorf("order of a full member: %v, %v", order, err)
	}
	mustDo(t, c.Defragment(ctx))
	shrunk := c.Status(ctx)
	if shrunk.DBBytes > full.DBBytes/2 {
		t.Errorf("the file had %d bytes and has %d", full.DBBytes, shrunk.DBBytes)
	}
	if order, err := DefragOrder(map[string]cluster.EtcdStatus{"m1": shrunk}); err != nil || len(order) > 0 {
		t.Errorf("to be done again: %v, %v", order, err)
	}

	if err := fill(); !is(err, rpctypes.ErrGRPCNoSpace) {
		t.Errorf("an alarm went away by itself: %v", err)
	}
	mustDo(t, c.Disarm(ctx, alarms[0]))
	mustDo(t, c.Disarm(ctx, alarms[0]))
	if got := c.Status(ctx).Alarms; got != nil {
		t.Errorf("alarms after disarming: %v", got)
	}
	mustDo(t, fill())
	mustDo(t, c.Disarm(ctx, cluster.EtcdAlarm{Member: "0", Kind: "CORRUPT"})) // etcd's own way to name nobody
	for _, wrong := range []cluster.EtcdAlarm{{Member: full.ID, Kind: "NONE"}, {Member: full.ID}, {Kind: "NOSPACE"}, {Member: "0", Kind: "NOSPACE"}} {
		if err := c.Disarm(ctx, wrong); exitCode(err) != cluster.ExitUsage {
			t.Errorf("disarmed %+v: %v", wrong, err)
		}
	}
}

func TestInterruptedQuestions(t *testing.T) {
	t.Parallel()
	c := dialTo(t, nil, newServer(t, "m1"))
	ctx, cancel := context.WithCancelCause(t.Context())
	why := errors.New("enough")
	cancel(why)
	begun := time.Now()
	if _, err := c.Members(ctx); !errors.Is(err, why) {
		t.Errorf("members: %v", err)
	}
	if err := c.Defragment(ctx); !errors.Is(err, why) {
		t.Errorf("defragment: %v", err)
	}
	if got := c.Status(ctx).Error; got != "was not asked to the end" {
		t.Errorf("status: %s", got)
	}
	if took := time.Since(begun); took > askWait {
		t.Errorf("it took %v", took)
	}
}

func TestDialNeedsAnEndpoint(t *testing.T) {
	if _, err := Dial(Config{}); err == nil {
		t.Error("dialled nobody")
	}
}

// TestCompare: members are never said to differ for being written to and compacted; one byte makes them.
func TestCompare(t *testing.T) {
	t.Parallel()
	servers := startCluster(t, 3, "--unsafe-no-fsync")
	c, ctx := dialTo(t, nil, servers...), within(t, 4*patience)
	const marker = "a value that one disk gets wrong"
	put(t, c, "marker", marker)
	var voters []cluster.EtcdMember
	for i, s := range servers {
		voters = append(voters, cluster.EtcdMember{Name: strconv.Itoa(i), ClientURLs: []string{s.client}})
	}
	for range 30 {
		var beside sync.WaitGroup
		beside.Go(func() { churn(ctx, c) })
		if groups, err := c.Compare(ctx, voters); len(groups) != 1 && !errors.Is(err, errIncomparable) {
			t.Errorf("sound members are %v, %v", groups, err)
		}
		beside.Wait()
	}
	put(t, c, "k", "v")                                // of the revision of a compaction etcd tells the hash that it has made then
	waitFor(t, "the damage to be seen", func() error { // etcd may move the page just then
		damage(t, filepath.Join(servers[1].dir, "data/member/snap/db"), marker)
		if groups, err := c.Compare(ctx, voters); fmt.Sprint(groups) != "[[0 2] [1]]" {
			return errors.Join(err, fmt.Errorf("they are %v", groups))
		}
		return nil
	})
	servers[1].kill()
	if groups, err := c.Compare(ctx, voters); err == nil {
		t.Errorf("without one of them they are %v", groups)
	}
}

// churn writes, deletes and compacts, as far as it can.
func churn(ctx context.Context, c *Client) {
	for _, value := range [][]byte{{1}, {2}, nil} {
		_, _ = c.Commit(ctx, "write", Change{Key: "k", Value: value, Always: true})
	}
	if revision, err := c.Revision(ctx); err == nil {
		_, _ = c.Compact(ctx, revision)
	}
}

// damage changes the first byte of each marker in a file, and writes nothing else.
func damage(t *testing.T, path, marker string) {
	t.Helper()
	data, err := os.ReadFile(path)
	mustDo(t, err)
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	mustDo(t, err)
	defer file.Close()
	for _, at := range regexp.MustCompile(marker).FindAllIndex(data, -1) {
		_, err := file.WriteAt([]byte("!"), int64(at[0]))
		mustDo(t, err)
	}
}
