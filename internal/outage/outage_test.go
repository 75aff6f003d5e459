package outage

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/pause"
)

// scene is how long a letter of a script lasts.
const scene = 10 * time.Second

// script is how a member is, beside one that never answers: well (.), unreachable (u), leaderless (l), slow (s), or
// leaderless on a machine that stands still for six scenes (z). The last letter stays.
type script struct {
	text  string
	begun time.Time
}

func (s script) now() byte { return s.text[min(int(time.Since(s.begun)/scene), len(s.text)-1)] }

func (s script) Unreachable() bool { return s.now() == 'u' }

func (s script) Statuses(context.Context) []cluster.EtcdStatus {
	var own cluster.EtcdStatus
	switch s.now() {
	case '.':
		own.Leader = "1"
	case 'u', 's':
		own.Error = "no answer"
	case 'z':
		<-time.After(6 * scene)
	}
	return []cluster.EtcdStatus{own, {Error: "no answer"}}
}

func TestWhoStartsAnew(t *testing.T) {
	for name, c := range map[string]struct {
		etcd, pids string
		want       []int // scenes
	}{
		"no outage":                    {".", "1", nil},
		"out of reach":                 {"uuu.", "1", []int{3}},
		"without a leader":             {"lllll.", "1", []int{5}},
		"while its caches last":        {".lll.", "1", nil},
		"back, but without a quorum":   {"uuul.", "1", []int{4}},
		"some of each":                 {".lllu.", "1", []int{5}},
		"slow":                         {"ssssssss.", "1", nil},
		"a machine that stands still":  {"z.", "1", nil},
		"one without end":              {"u", "1", nil},
		"many short ones":              {"u.u.u.u.", "1", nil},
		"two long ones":                {"uuu.uuu.", "1", []int{3, 7}},
		"no API server":                {"uuu.", "0", nil},
		"one that has just started":    {"uuuu.", "1112", nil},
		"one that has started earlier": {"uuuu.", "12", []int{4}},
	} {
		for _, unsure := range []bool{false, true} {
			if _, starts := play(t, &Watch{Unsure: unsure}, c.etcd, c.pids); !slices.Equal(starts, c.want) {
				t.Errorf("%s: it starts anew in the scenes %v, want %v (unsure: %t)", name, starts, c.want, unsure)
			}
		}
	}
}

// TestWhoIsStopped before etcd is back: one that has given its caches up, and no other.
func TestWhoIsStopped(t *testing.T) {
	for name, c := range map[string]struct {
		etcd, pids   string
		unsure       bool
		ends, starts []int // scenes
	}{
		"without a leader":          {"llllllll.", "1", false, []int{4}, []int{8}},
		"for ever":                  {"l", "1", false, []int{4}, nil},
		"and then out of reach":     {"lllllusl.", "1", false, []int{4}, []int{8}},
		"twice":                     {"lllll.lllll.", "1", false, []int{4, 9}, []int{5, 11}},
		"out of reach: caches last": {"uuuuuuuu.", "1", false, []int{8}, []int{8}},
		"each dies after 20 s":      {"llllllll.", "1122334", false, []int{4}, []int{8}},
		"it may reach others":       {"llllllll.", "1", true, []int{8}, []int{8}},
	} {
		if ends, starts := play(t, &Watch{Unsure: c.unsure}, c.etcd, c.pids); !slices.Equal(ends, c.ends) || !slices.Equal(starts, c.starts) {
			t.Errorf("%s: it ends in the scenes %v and starts in %v, want %v and %v", name, ends, starts, c.ends, c.starts)
		}
	}
}

// play runs w beside a supervisor, and returns the scenes in which API servers end and start.
func play(t *testing.T, w *Watch, etcd, pids string) (ends, starts []int) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 12*scene)
		defer cancel()
		begun, ended := time.Now(), make(chan struct{}, 1)
		w.Etcd, w.Log = script{etcd, begun}, slog.New(slog.DiscardHandler)
		w.Process = func() int { return int(script{pids, begun}.now() - '0') }
		w.Restart = func(context.Context) error {
			ends = append(ends, int(time.Since(begun)/scene))
			ended <- struct{}{}
			return nil
		}
		go w.Run(ctx)
		for pause.For(ctx, time.Second) {
			if len(ended) > 0 && w.May(ctx) == nil {
				<-ended
				starts = append(starts, int(time.Since(begun)/scene))
			}
		}
	})
	return ends, starts
}
