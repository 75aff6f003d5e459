package cli

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
)

// TestStatusFollowsTheSpec: a member that joins while somebody looks on is no stranger.
func TestStatusFollowsTheSpec(t *testing.T) {
	w, _ := timersWork(t, func([]cluster.NodeReport) {})
	now, old := w.target, w.target
	var err error
	if old.spec, err = now.spec.Without("cp3"); err != nil {
		t.Fatal(err)
	}
	old.again = func() (target, error) { return now, nil }
	if s, err := waitHealthy(t.Context(), old, time.Second); err != nil || s.State != cluster.StateHealthy {
		t.Errorf("%s, %v", s.State, err)
	}
}

// TestLookThatWasCutShort: when time is up nobody answers any more, which says nothing of the cluster.
func TestLookThatWasCutShort(t *testing.T) {
	for _, cut := range []error{nil, errors.New("cannot ask the lab")} {
		w, _ := timersWork(t, func(r []cluster.NodeReport) { r[2].Status, r[2].Error = nil, "it is off" })
		whole, looks := w.target.reports, 0
		w.target.reports = func(ctx context.Context) ([]cluster.NodeReport, error) {
			if looks++; looks == 1 {
				return whole(ctx)
			}
			<-ctx.Done()
			return nil, cut
		}
		s, err := waitHealthy(t.Context(), w.target, waitEvery+200*time.Millisecond)
		if s.State != cluster.StateDegraded || exitOf(err) != cluster.ExitTimeout || cut != nil && errors.Is(err, cut) {
			t.Errorf("%s, %v", s.State, err)
		}
	}
}

// TestWaitLooksWithinItsTime: a look takes 1.5 s while a machine is cut off, and none may come before the timeout runs.
func TestWaitLooksWithinItsTime(t *testing.T) {
	a, _, _ := testApp(t, nil)
	w, _ := timersWork(t, func([]cluster.NodeReport) {})
	whole := w.target.reports
	w.target.reports = func(ctx context.Context) ([]cluster.NodeReport, error) {
		if _, limited := ctx.Deadline(); !limited {
			t.Error("it looks without a limit")
		}
		return whole(ctx)
	}
	if err := a.statusOnce(t.Context(), w.target, statusOptions{output: "table", wait: true, timeout: time.Minute}); err != nil {
		t.Error(err)
	}
}

// TestWaitOutlastsANodeThatIsNotReady: for 30 s that is no finding, and who waits wants to run pods next.
func TestWaitOutlastsANodeThatIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		w, _ := timersWork(t, func(r []cluster.NodeReport) {
			r[0].Status.Conditions = []cluster.NodeCondition{{Type: cluster.NodeDiskPressure}}
		})
		whole := w.target.reports
		w.target.reports = func(ctx context.Context) ([]cluster.NodeReport, error) {
			r, err := whole(ctx)
			r[1].Status.Conditions = nil
			if time.Since(begun) < 5*time.Second {
				r[1].Status.Conditions = []cluster.NodeCondition{{Type: cluster.NodeReady, Message: "no network yet", Since: r[1].Status.Time}}
			}
			return r, err
		}
		a, out, _ := testApp(t, nil)
		err := a.statusOnce(t.Context(), w.target, statusOptions{output: "table", wait: true, timeout: 2 * time.Second})
		if exitOf(err) != cluster.ExitTimeout || !strings.Contains(err.Error(), "not all Nodes are Ready after 2s: cp2: no network yet") {
			t.Errorf("after 2 s: %v", err)
		}
		if !regexp.MustCompile(`(?s): healthy\n.*cp1 +server +yes .*cp2 +server +NotReady `).MatchString(out()) {
			t.Errorf("after 2 s it prints:\n%s", out())
		}
		if _, err := waitHealthy(t.Context(), w.target, time.Minute); err != nil || time.Since(begun) != 5*time.Second {
			t.Errorf("after %v: %v", time.Since(begun), err)
		}
	})
}

// TestWaitOutlastsAnAgentThatCannotWatchItsNode: after an outage it tries again only every 5 s, and that is when Nodes are not Ready.
func TestWaitOutlastsAnAgentThatCannotWatchItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _ := timersWork(t, func(r []cluster.NodeReport) { r[1].Status.Unwatched = "connection refused" })
		_, err := waitHealthy(t.Context(), w.target, 2*time.Second)
		if exitOf(err) != cluster.ExitTimeout || !strings.Contains(err.Error(), "cp2 does not know whether it is: connection refused") {
			t.Errorf("after 2 s: %v", err)
		}
	})
}

// TestWatchOfAProgram: who reads JSON gets nothing else.
func TestWatchOfAProgram(t *testing.T) {
	a, out, talk := testApp(t, nil)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	looks := 0
	gone := target{reports: func(context.Context) ([]cluster.NodeReport, error) {
		if looks++; looks == 2 {
			stop()
		}
		return nil, errors.New("not running")
	}}
	if err := a.watchStatus(ctx, gone, statusOptions{output: "json"}); err != nil || out() != "" || talk() != "not running\n" {
		t.Errorf("%v, %q, %q", err, out(), talk())
	}
}
