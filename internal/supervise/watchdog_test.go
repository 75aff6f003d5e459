package supervise

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/pause"
)

func TestWhenTheWatchdogBites(t *testing.T) {
	const every, never = watchdogTimeout / pingsPerTimeout, time.Hour
	for name, c := range map[string]struct {
		pings          int
		pause          time.Duration // after each
		stale, starved bool
		want           time.Duration
	}{
		"it pings and then hangs":           {pings: 1, want: 51 * time.Second},
		"it pings for ever":                 {pings: int(never / every), pause: every, want: never},
		"each of its pings is late":         {pings: int(never / every), pause: watchdogTimeout - time.Second, want: never},
		"it never pings":                    {want: never},
		"only the process before it pinged": {stale: true, want: never},
		"it waits for a disk":               {pings: 1, starved: true, want: never},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := &Watchdog{pings: make(chan struct{}, 1), starved: func(int) bool { return c.starved }}
			if c.stale {
				w.pings <- struct{}{}
			}
			ctx, cancel := context.WithTimeout(t.Context(), never)
			defer cancel()
			go func() {
				<-time.After(time.Second)
				for i := 0; i < c.pings && ctx.Err() == nil; i++ {
					w.note()
					pause.For(ctx, c.pause)
				}
			}()
			begun := time.Now()
			if hangs, took := w.awaitHang(ctx, 1), time.Since(begun); hangs != (c.want != never) || took != c.want {
				t.Errorf("%s: it hangs: %t, after %v; want %v", name, hangs, took, c.want)
			}
		})
	}
}

func environment(variables ...string) func(string) string {
	return func(name string) (value string) {
		for _, v := range variables {
			if rest, ok := strings.CutPrefix(v, name+"="); ok {
				value = rest
			}
		}
		return value
	}
}

func TestWhomPingsAreFor(t *testing.T) {
	const socket, minute = "NOTIFY_SOCKET=@manager", "WATCHDOG_USEC=60000000"
	systemd := Pinger{socket: "@manager", every: 15 * time.Second}
	for want, environments := range map[Pinger][][]string{
		systemd: {{socket, minute}, {socket, minute, "WATCHDOG_PID=" + strconv.Itoa(os.Getpid())}},
		{}:      {nil, {socket}, {minute}, {socket, "WATCHDOG_USEC=0"}, {socket, "WATCHDOG_USEC=1m"}, {socket, minute, "WATCHDOG_PID=0"}},
	} {
		for _, env := range environments {
			if got := NewPinger(environment(env...)); got != want {
				t.Errorf("with %q it is %+v, want %+v", env, got, want)
			}
		}
	}
}

// TestPingsWaitForTheCheck: by a real socket, whose file somebody removes.
func TestPingsWaitForTheCheck(t *testing.T) {
	w, err := NewWatchdog(filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = w.Close() }()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	check, pinger := make(chan struct{}), NewPinger(environment(append(w.Env(), "WATCHDOG_USEC=4")...))
	var pinging sync.WaitGroup
	pinging.Go(func() { pinger.Run(ctx, slog.New(slog.DiscardHandler), func() { <-check }) })
	for range 3 {
		if err := w.awaitPing(ctx); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(w.socket.LocalAddr().String()); err != nil {
			t.Fatal(err)
		}
		select {
		case <-w.pings:
			t.Fatal("a ping comes while the check blocks")
		case <-time.After(20 * time.Millisecond):
			check <- struct{}{}
		}
	}
	cancel()
	close(check)
	pinging.Wait()
}
