package endpoint

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
)

func TestAwaitStill(t *testing.T) {
	// A digit is a look that finds it held, when it has used so much; a dot one that does not.
	for looks, want := range map[string]bool{
		"1111": true, "..0000": true, "112222": true,
		"111": false, "........": false, "111.111.111": false, "111222333": false,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(len(looks))*stillPause+1)
			defer cancel()
			i := -1
			if got := awaitStill(ctx, func() (time.Duration, bool) { i++; return time.Duration(looks[i] - '0'), looks[i] != '.' }); got != want {
				t.Errorf("%s: %t", looks, got)
			}
		})
	}
}

// TestStillServerIsLeftAtOnce, where answers have been so slow that any other is waited for. What is known of the process
// here says nothing of another machine's, and is of no use while clients have nowhere to go.
func TestStillServerIsLeftAtOnce(t *testing.T) {
	for name, c := range map[string]struct {
		local string
		other verdict
		left  bool
	}{
		"it is here":        {"s1", ready, true},
		"another is here":   {"s2", ready, false},
		"there is no other": {"s1", refused, false},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAuthority(t)
			s := newAPIServer(t, a, "s1")
			cfg := testConfig(a, s, newAPIServer(t, a, "s2")).withDefaults()
			cfg.Local, cfg.Timeout = c.local, cluster.Duration(time.Hour)
			p, probe := newPool(cfg, 0, slog.New(slog.DiscardHandler)), lone(cfg, s)
			defer probe.close()
			m := p.members[0]
			probe.away = &m.away
			p.record(t.Context(), m, probe.check(t.Context()))
			l, err := p.connect(t.Context(), accept)
			if err != nil {
				t.Fatal(err)
			}
			l.Answered(0)
			p.record(t.Context(), p.members[1], judged(c.other))
			p.pace.note(time.Hour, time.Now())
			m.since, p.held = m.since.Add(-busyFor), func() (time.Duration, bool) { return 1, true }

			s.freeze()
			defer s.thaw()
			ctx, cancel := context.WithTimeout(t.Context(), map[bool]time.Duration{true: time.Minute, false: 3 * stillLooks * stillPause}[c.left])
			defer cancel()
			r := p.checkBy(ctx, probe, m)
			p.record(t.Context(), m, r)
			if c.left && (m.away.Load() || p.connections()[0] == 0) {
				t.Error("it is left as if its machine were away, before another has shown that it does not stand still too")
			}
			p.record(t.Context(), p.members[1], judged(c.other))
			if errors.Is(r.err, errStill) != c.left || (p.connections()[0] == 0) != c.left {
				t.Errorf("the check says %v, and connections are %v", r.err, p.connections())
			}
		})
	}
}

// TestLocalHeld: the process is the one of the agent's record.
func TestLocalHeld(t *testing.T) {
	cfg := Config{Records: t.TempDir()}
	if _, held := cfg.localHeld(); held {
		t.Error("nothing runs, and is held")
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "kill -STOP $$")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	record := fmt.Appendf(nil, `{"launch": "x", "pid": %d}`, cmd.Process.Pid)
	if err := os.WriteFile(filepath.Join(cfg.Records, "kube-apiserver.json"), record, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if !awaitStill(ctx, cfg.localHeld) {
		t.Error("it is stopped, and does not stand still")
	}
}
