package supervise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/pause"
)

// graves notes what Died is told.
type graves struct {
	mu   sync.Mutex
	seen []time.Time
}

func (g *graves) died(_ context.Context, at time.Time, _ time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seen = append(g.seen, at)
}

func (g *graves) times() []time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.seen)
}

// since is when deaths were seen, after began.
func (g *graves) since(began time.Time) (all []time.Duration) {
	for _, at := range g.times() {
		all = append(all, at.Sub(began))
	}
	return all
}

func TestDeathsAreTold(t *testing.T) {
	var g graves
	f := &fakeSystem{}
	inBubble(t, f, []Process{{Name: "a", Died: g.died}}, func(t *testing.T, _ *Supervisor) {
		synctest.Sleep(time.Minute)
		f.last.die("signal: killed")
		synctest.Wait()
		synctest.Sleep(time.Minute)
		f.last.die("exit status 1")
		synctest.Wait()
		// The first is whatever ran before this supervisor, which has found nothing.
		if diff := cmp.Diff([]time.Duration{0, time.Minute, 2 * time.Minute}, g.since(f.began)); diff != "" {
			t.Error(diff)
		}
		if starts := f.startTimes(); starts[1] != time.Minute || starts[2] != 2*time.Minute {
			t.Errorf("started at %v: whoever is told must not delay it", starts)
		}
	}, func(t *testing.T, s *Supervisor) {
		mustStop(t, s)
		if n := len(g.times()); n != 3 {
			t.Errorf("an end that was asked for was told as the death number %d", n)
		}
	})
}

// TestBackoffIsTold: with each death, and none for a restart or after a long life.
func TestBackoffIsTold(t *testing.T) {
	f, told := &fakeSystem{}, make(chan time.Duration, 10)
	died := func(_ context.Context, _ time.Time, backoff time.Duration) { told <- backoff }
	inBubble(t, f, []Process{{Name: "a", Died: died}}, func(t *testing.T, s *Supervisor) {
		for range 4 {
			f.last.die("exit status 1")
			synctest.Sleep(2 * time.Second)
		}
		if err := s.Restart(t.Context(), "a", nil); err != nil {
			t.Error(err)
		}
		synctest.Sleep(steadyAfter)
		f.last.die("exit status 1")
		synctest.Wait()
	}, mustStop)
	var got []time.Duration
	for len(told) > 0 {
		got = append(got, <-told)
	}
	if diff := cmp.Diff([]time.Duration{0, 0, 250 * ms, 500 * ms, time.Second, 0, 0}, got); diff != "" {
		t.Errorf("the first is of the supervisor's start (-want +got):\n%s", diff)
	}
}

// TestFailedStartsAreTold: a leader whose next cannot start, as on a full disk, stays away like one that keeps dying.
func TestFailedStartsAreTold(t *testing.T) {
	f, told := &fakeSystem{}, make(chan time.Duration, 10)
	died := func(_ context.Context, _ time.Time, backoff time.Duration) { told <- backoff }
	inBubble(t, f, []Process{{Name: "a", Died: died}}, func(*testing.T, *Supervisor) {
		f.set(func() { f.missing = syscall.ENOSPC })
		f.last.die("signal: killed")
		synctest.Sleep(time.Second)
	}, mustStop)
	var got []time.Duration
	for len(told) > 0 {
		got = append(got, <-told)
	}
	slices.Sort(got) // the death and the first start are at one time
	if diff := cmp.Diff([]time.Duration{0, 0, 250 * ms, 500 * ms, time.Second}, got); diff != "" {
		t.Errorf("the first is of the supervisor's start (-want +got):\n%s", diff)
	}
}

// TestWhatHasEndedIsNotReady, also while its last probe has not returned: who waits after a restart means the next.
func TestWhatHasEndedIsNotReady(t *testing.T) {
	f := &fakeSystem{}
	lingers := func(ctx context.Context) error {
		<-ctx.Done()
		<-time.After(100 * ms)
		return ctx.Err()
	}
	inBubble(t, f, []Process{{Name: "a", HangsAfter: time.Minute, Live: lingers}}, func(t *testing.T, s *Supervisor) {
		synctest.Sleep(livenessPeriod + time.Second)
		if err := errors.Join(s.Restart(t.Context(), "a", nil), s.Wait(t.Context())); err != nil {
			t.Error(err)
		}
		if len(f.startTimes()) != 2 {
			t.Errorf("the next has not started, and it is %+v", s.States())
		}
	}, mustStop)
}

func TestStartsAreTold(t *testing.T) {
	f, told := &fakeSystem{}, make(chan string, 10)
	starting := func(context.Context) func() {
		told <- fmt.Sprint("starting after ", len(f.startTimes()))
		return func() { told <- fmt.Sprint("over at ", time.Since(f.began)) }
	}
	inBubble(t, f, []Process{{Name: "a", Starting: starting}}, func(*testing.T, *Supervisor) {
		synctest.Sleep(time.Minute)
		f.last.die("signal: killed")
		synctest.Sleep(time.Minute)
	}, mustStop)
	var got []string
	for len(told) > 0 {
		got = append(got, <-told)
	}
	if diff := cmp.Diff([]string{"starting after 0", "over at 1m0s", "starting after 1", "over at 2m0s"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestKill(t *testing.T) {
	f := &fakeSystem{}
	inBubble(t, f, []Process{{Name: "a"}}, func(t *testing.T, s *Supervisor) {
		synctest.Sleep(time.Minute)
		first, _ := s.Runs("a")
		if s.Signal("b", first, syscall.SIGKILL) || !s.Signal("a", first, syscall.SIGKILL) {
			t.Error("it does not go by the name")
		}
		synctest.Sleep(time.Minute)
		if s.Signal("a", first, syscall.SIGKILL) {
			t.Error("it has killed the successor")
		}
		if next, since := s.Runs("a"); next == first || since.Sub(f.began) != time.Minute {
			t.Errorf("%d runs since %v, after %d", next, since.Sub(f.began), first)
		}
		synctest.Sleep(time.Minute)
		if diff := cmp.Diff([]time.Duration{0, time.Minute}, f.startTimes()); diff != "" {
			t.Error(diff)
		}
	}, mustStop)
}

// TestDeathThatIsHeardSlowly: a listener that hangs delays neither the next start
// nor, but for its own end, Run.
func TestDeathThatIsHeardSlowly(t *testing.T) {
	var g graves
	f := &fakeSystem{}
	hang := func(ctx context.Context, at time.Time, backoff time.Duration) {
		<-ctx.Done()
		g.died(ctx, at, backoff)
	}
	inBubble(t, f, []Process{{Name: "a", Died: hang}}, func(t *testing.T, _ *Supervisor) {
		synctest.Sleep(time.Second)
		f.last.die("signal: killed")
		synctest.Wait()
		if diff := cmp.Diff([]time.Duration{0, time.Second}, f.startTimes()); diff != "" {
			t.Error(diff)
		}
		if n := len(g.times()); n != 0 {
			t.Errorf("%d listeners have ended by themselves", n)
		}
	}, func(t *testing.T, _ *Supervisor) {
		if diff := cmp.Diff([]time.Duration{0, time.Second}, slices.Sorted(slices.Values(g.since(f.began)))); diff != "" {
			t.Error(diff)
		}
	})
}

// TestStubbornProcessDies: it was asked to end, did not, and so could give up
// nothing in peace.
func TestStubbornProcessDies(t *testing.T) {
	var g graves
	f := &fakeSystem{stubborn: true}
	inBubble(t, f, []Process{{Name: "a", Died: g.died, StopTimeout: 3 * time.Second}}, func(*testing.T, *Supervisor) {
	}, func(t *testing.T, s *Supervisor) {
		mustStop(t, s)
		if diff := cmp.Diff([]time.Duration{0, 3 * time.Second}, g.since(f.began)); diff != "" {
			t.Error(diff)
		}
	})
}

func TestRestart(t *testing.T) {
	var g graves
	f := &fakeSystem{}
	inBubble(t, f, []Process{{Name: "a", Died: g.died}, {Name: "b"}}, func(t *testing.T, s *Supervisor) {
		synctest.Sleep(time.Second)
		refusal := errors.New("nobody takes it")
		err := s.Restart(t.Context(), "a", func(context.Context) error {
			synctest.Sleep(4 * time.Second)
			if st := s.States()[0]; st.Phase != PhaseWaiting || st.PID != 0 || len(g.times()) != 2 {
				t.Errorf("meanwhile it is %+v, after %d deaths", st, len(g.times()))
			}
			if again := s.Restart(t.Context(), "a", nil); again == nil || !strings.Contains(again.Error(), "restarted already") {
				t.Errorf("a second one at the same time: %v", again)
			}
			return refusal
		})
		if !errors.Is(err, refusal) {
			t.Errorf("got %v", err)
		}
		synctest.Wait()
		if err := s.Restart(t.Context(), "a", nil); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		// a and b; a after 4 s, and at once.
		if diff := cmp.Diff([]time.Duration{0, 0, 5 * time.Second, 5 * time.Second}, f.startTimes()); diff != "" {
			t.Error(diff)
		}
		if st := s.States()[0]; st.Phase != PhaseReady || st.Restarts != 0 {
			t.Errorf("state is %+v: what was asked for is no failure", st)
		}
		if err := s.Restart(t.Context(), "c", nil); err == nil {
			t.Error("restarted what there is not")
		}
		f.set(func() { f.missing = errors.New("no such file") })
		f.last.die("exit status 1")
		synctest.Sleep(time.Second)
		if err := s.Restart(t.Context(), "a", nil); err == nil || !strings.Contains(err.Error(), "does not run") {
			t.Errorf("restarted what does not run: %v", err)
		}
	})
}

func TestHold(t *testing.T) {
	f := &fakeSystem{}
	inBubble(t, f, []Process{{Name: "a"}}, func(t *testing.T, s *Supervisor) {
		held, letGo := context.WithCancel(t.Context())
		defer letGo()
		if err := s.Hold(held, "a"); err != nil {
			t.Fatal(err)
		}
		synctest.Sleep(time.Minute)
		if st := s.States()[0]; st.PID != 0 {
			t.Errorf("meanwhile it is %+v", st)
		}
		longer, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := s.Hold(longer, "a"); err != nil {
			t.Error(err)
		}
		letGo()
		synctest.Sleep(time.Hour)
		if diff := cmp.Diff([]time.Duration{0, 2 * time.Minute}, f.startTimes()); diff != "" {
			t.Error(diff)
		}
	})
}

// TestHoldWhatDoesNotRun keeps it from starting, wherever it is on its way there.
func TestHoldWhatDoesNotRun(t *testing.T) {
	slowly := func(ctx context.Context) error { pause.For(ctx, 2*time.Second); return ctx.Err() }
	for name, c := range map[string]struct {
		process Process
		life    time.Duration
	}{
		"in a crash loop":    {Process{Name: "a"}, ms},
		"not yet allowed to": {Process{Name: "a", May: slowly}, 0},
		"about to start":     {Process{Name: "a", Starting: func(ctx context.Context) func() { _ = slowly(ctx); return nil }}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeSystem{life: c.life}
			inBubble(t, f, []Process{c.process}, func(t *testing.T, s *Supervisor) {
				synctest.Sleep(time.Second)
				starts, restarts := len(f.startTimes()), s.States()[0].Restarts
				held, letGo := context.WithCancel(t.Context())
				err := s.Hold(held, "a")
				synctest.Sleep(time.Minute)
				if st := s.States()[0]; err != nil || len(f.startTimes()) != starts || st.Restarts != restarts {
					t.Errorf("it is %+v after starts at %v: %v", st, f.startTimes(), err)
				}
				letGo()
				if synctest.Sleep(2 * time.Second); len(f.startTimes()) == starts {
					t.Error("it does not start afterwards")
				}
			})
		})
	}
}

// TestHoldWithoutRun: Hold fails until the process is adopted, and does not wait for others to be.
func TestHoldWithoutRun(t *testing.T) {
	s, err := New(t.TempDir(), slog.New(slog.DiscardHandler), []Process{{Name: "a", Path: "/fake/a"}})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Hold(t.Context(), "a"); err == nil {
		t.Error("it counts as gone")
	}
	adopted := &child{handle: &fakeProcess{system: &fakeSystem{}, exited: make(chan struct{})}}
	s.unit("a").child = adopted
	if err := s.Hold(t.Context(), "a"); err != nil || !adopted.ended() {
		t.Errorf("one that is known runs on: %v", err)
	}
}

// TestHoldWhileItEnds returns when it has, also if who came first has given up.
func TestHoldWhileItEnds(t *testing.T) {
	inBubble(t, &fakeSystem{stubborn: true}, []Process{{Name: "a"}}, func(t *testing.T, s *Supervisor) {
		hasty, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		go func() { _ = s.Hold(hasty, "a") }()
		synctest.Wait()
		err := s.Hold(t.Context(), "a")
		synctest.Wait()
		if st := s.States()[0]; err != nil || st.PID != 0 {
			t.Errorf("it is %+v: %v", st, err)
		}
	})
}

// TestRestartThatIsGivenUp: the process may run on, and its death is one.
func TestRestartThatIsGivenUp(t *testing.T) {
	var g graves
	f := &fakeSystem{stubborn: true}
	inBubble(t, f, []Process{{Name: "a", Died: g.died}}, func(t *testing.T, s *Supervisor) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := s.Restart(ctx, "a", nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		f.last.die("signal: killed")
		synctest.Wait()
		if st := s.States()[0]; st.Phase != PhaseReady || st.Restarts != 1 || len(g.times()) != 2 {
			t.Errorf("state is %+v after %d deaths", st, len(g.times()))
		}
	})
}

func TestRunEndsDuringARestart(t *testing.T) {
	f, ended := &fakeSystem{}, (chan struct{})(nil)
	inBubble(t, f, []Process{{Name: "a"}}, func(t *testing.T, s *Supervisor) {
		ended = make(chan struct{})
		go func() {
			_ = s.Restart(t.Context(), "a", func(context.Context) error { <-ended; return nil }) // see below
		}()
		synctest.Wait()
	}, func(t *testing.T, _ *Supervisor) {
		close(ended)
		synctest.Wait()
		if n := len(f.startTimes()); n != 1 {
			t.Errorf("it was started %d times", n)
		}
	})
}

// TestDeathOfARealProcess: killed, it is told of after it has died and before the
// next one starts; also one that another supervisor started.
func TestDeathOfARealProcess(t *testing.T) {
	st := newSite(t)
	var g graves
	p := component(st.journal, "a")
	p.Died = g.died
	processes := []Process{p}
	first, leave := running(t, st.dir, processes)
	waitReady(t, first)
	leave()
	if n := len(g.times()); n != 1 {
		t.Fatalf("%d deaths before anything died, want that of what ran before", n)
	}

	s, leave := running(t, st.dir, processes)
	waitReady(t, s)
	old := s.States()[0]
	if n := len(g.times()); n != 1 || !old.Adopted {
		t.Fatalf("%d deaths, and %+v: want one that was adopted", n, old)
	}
	killed := time.Now()
	if err := syscall.Kill(old.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "a runs again", func() bool { pid := pids(s)["a"]; return pid != 0 && pid != old.PID })
	eventually(t, "its death is told", func() bool { return len(g.times()) == 2 })
	waitReady(t, s)
	if at := g.times()[1]; !at.After(killed) || at.After(s.States()[0].Since) {
		t.Errorf("killed at %v, told as dead at %v, again since %v", killed, at, s.States()[0].Since)
	}

	eventually(t, "the second one heeds signals", func() bool { return len(journalLines(st.journal)) == 4 })
	old = s.States()[0]
	if err := s.Restart(t.Context(), "a", nil); err != nil {
		t.Fatal(err)
	}
	eventually(t, "a runs again", func() bool { pid := pids(s)["a"]; return pid != 0 && pid != old.PID })
	waitReady(t, s)
	if !journalHas(st.journal, "stop a") || len(g.times()) != 3 {
		t.Errorf("journal %q, %d deaths: want one that ended in peace", journalLines(st.journal), len(g.times()))
	}
	leave()
	mustStop(t, s)
}

// TestEndingComesFirst, in a restart as in a stop, and one that hangs is not waited for long.
func TestEndingComesFirst(t *testing.T) {
	f := &fakeSystem{}
	var signalled []int // how often, at each Ending
	ending := func(ctx context.Context) {
		<-ctx.Done()
		f.set(func() { signalled = append(signalled, len(f.signals)) })
	}
	inBubble(t, f, []Process{{Name: "a", Ending: ending}}, func(t *testing.T, s *Supervisor) {
		if err := s.Restart(t.Context(), "a", nil); err != nil || time.Since(f.began) != endingPatience {
			t.Errorf("after %v: %v", time.Since(f.began), err)
		}
		synctest.Wait()
	}, func(t *testing.T, s *Supervisor) {
		mustStop(t, s)
		if diff := cmp.Diff([]int{0, 1}, signalled); diff != "" {
			t.Error(diff)
		}
	})
}
