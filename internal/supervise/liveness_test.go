package supervise

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

const threeProbes = 3 * livenessTimeout

// scripted answers a letter a probe, and the last one for ever: yes, no, silence, or one that we notice late.
func scripted(script string) func(context.Context) error {
	var asked atomic.Int64
	return func(ctx context.Context) error {
		switch script[min(int(asked.Add(1)), len(script))-1] {
		case 'y':
			return nil
		case 's':
			<-ctx.Done()
		case 'l':
			<-ctx.Done()
			<-time.After(2 * time.Second)
		}
		return errors.New("no")
	}
}

func TestWhatHangsIsStartedAnew(t *testing.T) {
	f := &fakeSystem{}
	inBubble(t, f, []Process{{Name: "a", Ready: scripted("ysssy"), HangsAfter: threeProbes}}, func(t *testing.T, s *Supervisor) {
		synctest.Sleep(10 * time.Minute)
		if st := s.States()[0]; st.Phase != PhaseReady || st.Restarts != 1 {
			t.Errorf("state is %+v", st)
		}
	})
	if diff := cmp.Diff([]time.Duration{0, 35 * time.Second}, f.starts) + cmp.Diff([]syscall.Signal{syscall.SIGABRT, syscall.SIGKILL}, f.signals); diff != "" {
		t.Error(diff)
	}
}

// TestChildrenAreKilledIfTheyDoTheWork: once for a hang, once for a stop that is not heeded. Those of containerd must live on.
func TestChildrenAreKilledIfTheyDoTheWork(t *testing.T) {
	for forks, want := range map[bool]struct {
		groups  int
		signals []syscall.Signal
	}{
		true:  {2, []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM, syscall.SIGKILL}},
		false: {0, []syscall.Signal{syscall.SIGABRT, syscall.SIGKILL, syscall.SIGTERM, syscall.SIGKILL}},
	} {
		f := &fakeSystem{stubborn: true}
		p := Process{Name: "a", Ready: scripted("ysssy"), HangsAfter: threeProbes, Forks: forks}
		inBubble(t, f, []Process{p}, func(*testing.T, *Supervisor) { synctest.Sleep(time.Minute) }, mustStop)
		if diff := cmp.Diff(want.signals, f.signals); diff != "" || f.groups != want.groups {
			t.Errorf("forks %t: %d groups are killed, want %d; signals (-want +got):\n%s", forks, f.groups, want.groups, diff)
		}
	}
}

func TestWhatIsNoHang(t *testing.T) {
	const starving = "it waits for a disk"
	for name, p := range map[string]Process{
		starving:                         {Ready: scripted("ys"), HangsAfter: threeProbes},
		"it is not ready, and says so":   {Ready: scripted("yn"), HangsAfter: threeProbes},
		"it answers now and then":        {Ready: scripted("yssnssyssy"), HangsAfter: threeProbes},
		"it is slow to start":            {Ready: scripted("ns"), HangsAfter: threeProbes},
		"we are late ourselves":          {Ready: scripted("yl"), HangsAfter: threeProbes},
		"nobody watches it":              {Ready: scripted("ys")},
		"its readiness waits for others": {Ready: scripted("ys"), Live: scripted("y"), HangsAfter: threeProbes},
		"it has more time":               {Live: scripted("sssssssssy"), HangsAfter: 10 * livenessTimeout},
	} {
		f := &fakeSystem{starving: name == starving}
		p.Name = "a"
		inBubble(t, f, []Process{p}, func(*testing.T, *Supervisor) { synctest.Sleep(10 * time.Minute) })
		if len(f.signals) > 0 {
			t.Errorf("%s: it gets %v", name, f.signals)
		}
	}
}
