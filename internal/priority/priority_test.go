package priority

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// machine gets so much processor time in a turn, by whether it is idle.
type machine struct {
	mu                  sync.Mutex
	usually, while, sum time.Duration
	idle                bool
}

func (m *machine) CPU() (time.Duration, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sum += map[bool]time.Duration{false: m.usually, true: m.while}[m.idle]
	return m.sum, nil
}

func (m *machine) SetIdle(idle bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.idle = idle
	return nil
}

func (m *machine) keeper(ctx context.Context) *Keeper {
	k := New(func(string) Group { return m })
	go k.Run(ctx)
	synctest.Wait()
	return k
}

// turns checks the next ones, beginning with the present: "i" is one in which the machine is idle.
func (m *machine) turns(t *testing.T, want string) {
	t.Helper()
	var got strings.Builder
	for range want {
		synctest.Wait()
		m.mu.Lock()
		got.WriteString(map[bool]string{false: "-", true: "i"}[m.idle])
		m.mu.Unlock()
		<-time.After(turn)
	}
	synctest.Wait()
	if got.String() != want {
		t.Errorf("its turns are %s, want %s", &got, want)
	}
}

func TestStandsBackAndDoesNotStarve(t *testing.T) {
	for _, test := range []struct {
		name           string
		usually, while time.Duration
		want           string
	}{
		{"others leave it something", turn, least, "-iiiii"},
		{"others take all", turn, 0, "-i-i-i"},
		{"it has little to do", least / 2, least / 2, "------"},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := &machine{usually: test.usually, while: test.while}
				m.keeper(t.Context()).Lower([]string{"a"})
				m.turns(t, test.want)
			})
		})
	}
}

func TestNothingIsLeftIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		m := &machine{usually: turn, while: turn}
		k := m.keeper(ctx)
		k.Lower([]string{"a"})
		m.turns(t, "-i")
		k.Lower(nil)
		m.turns(t, "i---")
		k.Lower([]string{"a"})
		m.turns(t, "-i")
		cancel()
		m.turns(t, "--")
	})
}
