package outage

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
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
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 12*scene)
			defer cancel()
			var restarts []int
			begun := time.Now()
			Watch{
				Etcd: script{c.etcd, begun}, Process: func() int { return int(script{c.pids, begun}.now() - '0') }, Log: slog.New(slog.DiscardHandler),
				Restart: func(context.Context) error {
					restarts = append(restarts, int(time.Since(begun)/scene))
					return nil
				},
			}.Run(ctx)
			if !slices.Equal(restarts, c.want) {
				t.Errorf("%s: it starts anew in the scenes %v, want %v", name, restarts, c.want)
			}
		})
	}
}
