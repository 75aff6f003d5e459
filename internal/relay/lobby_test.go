package relay

import (
	"bufio"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

// room is for how many clients a relay of startSmall has descriptors.
const room = 40

// startSmall has a server that answers each line with an empty one, and a first client that it has answered.
func startSmall(t *testing.T, changes ...func(*Config)) (*rig, net.Conn) {
	t.Helper()
	defer limitDescriptors(t, room*5/2)() // only until the relay has seen it: its clients and server are in this process too
	r := start(t, serveTCP(t, func(conn *net.TCPConn) {
		for lines := bufio.NewScanner(conn); lines.Scan(); {
			_, _ = io.WriteString(conn, "\n")
		}
	}), changes...)
	return r, r.settle(t, 1)
}

// dialFrom connects from 127.0.0.source.
func (r *rig) dialFrom(t *testing.T, source int) (net.Conn, error) {
	t.Helper()
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(source))}}).Dial("tcp", r.front)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn, conn.SetDeadline(time.Now().Add(time.Minute))
}

func (r *rig) come(t *testing.T, source int) net.Conn {
	t.Helper()
	conn, err := r.dialFrom(t, source)
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

// settle asks twice: the lobby hears of an answer when that is on its way.
func (r *rig) settle(t *testing.T, source int) net.Conn {
	t.Helper()
	conn := r.come(t, source)
	say(t, conn, "\n")
	say(t, conn, "\n")
	return conn
}

func (r *rig) expectNoRoom(t *testing.T, source int) {
	t.Helper()
	if conn, err := r.dialFrom(t, source); err == nil { // else the reset was quicker
		expectEnd(t, conn)
	}
}

func TestUnansweredClientsMakeWay(t *testing.T) {
	for name, tt := range map[string]struct {
		words   string
		sources int
	}{
		"mute":           {"", 10},
		"slow":           {"half a line", 10},
		"of one machine": {"half a line", 1},
	} {
		t.Run(name, func(t *testing.T) {
			r, first := startSmall(t)
			crowd := make([]net.Conn, 3*room)
			for i := range crowd {
				crowd[i] = r.come(t, 1+i%tt.sources)
				_, _ = io.WriteString(crowd[i], tt.words)
			}
			r.settle(t, 1)
			eventually(t, "they are as many as there is room for", func() bool { return r.clients.Load() == room })
			for _, conn := range append(crowd[len(crowd)-(room-2):], first) {
				say(t, conn, "\n")
			}
		})
	}
}

// TestLargestSourceMakesWay: machines that leak connections, or begin handshakes that they never end, keep no other out.
func TestLargestSourceMakesWay(t *testing.T) {
	log := make(lines, 1000)
	r, first := startSmall(t, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(log, nil)) })
	var crowd []net.Conn
	for i := range room - 1 {
		crowd = append(crowd, r.settle(t, 2+i%2))
	}
	newest := len(crowd) - 1 // of 127.0.0.2, which has one more
	other := r.come(t, 4)
	r.expectNoRoom(t, 2) // while the other has had no answer yet
	r.expectNoRoom(t, 3)
	say(t, other, "\n")
	expectEnd(t, crowd[newest])
	for _, conn := range append(crowd[:newest], first) {
		say(t, conn, "\n")
	}
	_ = first.Close()
	eventually(t, "one has gone", func() bool { return r.clients.Load() == room-1 })
	r.settle(t, 2)
	eventually(t, "it is logged once", func() bool { return len(log) == 1 })
	if line := <-log; !strings.Contains(line, "source=127.0.0.2 of_source=20") {
		t.Errorf("the log says %s", line)
	}
}

// TestPodsDoNotKeepKubeletOut, though each of them has fewer connections.
func TestPodsDoNotKeepKubeletOut(t *testing.T) {
	r, first := startSmall(t)
	for i := range room - 1 {
		r.settle(t, 2+i)
	}
	second := r.come(t, 1)
	r.expectNoRoom(t, 2+room)
	say(t, first, "\n")
	say(t, second, "\n")
}

// TestRoomIsBounded where descriptors are plenty, as systemd gives them: else the ports for connections to a server would run out first, for all alike.
func TestRoomIsBounded(t *testing.T) {
	for _, descriptors := range []uint64{524_288, math.MaxUint64} {
		if got := roomWith(descriptors); got != 20_000 {
			t.Errorf("%d descriptors make room for %d", descriptors, got)
		}
	}
}

// TestLobbyAtRandom: whoever comes, is answered and leaves, nobody goes while there is room, nor after an answer unless of a largest source.
func TestLobbyAtRandom(t *testing.T) {
	l := &lobby{room: room, log: slog.New(slog.DiscardHandler), sources: map[netip.Addr]*source{}}
	dice := rand.New(rand.NewPCG(1, 2))
	var present []*place
	var sizes [12]int
	from, answered, pushed := map[*place]int{}, map[*place]bool{}, 0
	leave := func(p *place) {
		l.leave(p)
		sizes[from[p]]--
		present = slices.DeleteFunc(present, func(other *place) bool { return other == p })
	}
	for range 20_000 {
		n := dice.IntN(1 + dice.IntN(len(sizes)))
		p, surplus := l.add(nil, netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}))
		from[p], present = n, append(present, p)
		sizes[n]++
		if (surplus != nil) != (len(present) > room) {
			t.Fatalf("of %d clients goes %v", len(present), surplus)
		}
		if answered[surplus] {
			pushed++
			if size := sizes[from[surplus]]; size < slices.Max(sizes[:]) || size == sizes[n] {
				t.Fatalf("source %d makes way for %d among %v", from[surplus], n, sizes)
			}
		}
		if surplus != nil {
			leave(surplus)
		}
		if answered[p] = dice.IntN(4) > 0; answered[p] {
			l.answered(p)
		}
		for len(present) > 0 && dice.IntN(5) < 2 {
			leave(present[dice.IntN(len(present))])
		}
	}
	for len(present) > 0 {
		leave(present[0])
	}
	if left := l.clients + l.unanswered.Len() + len(l.sources) + len(l.ranking); left != 0 || pushed == 0 {
		t.Errorf("%d things are left, and %d went after an answer", left, pushed)
	}
}

// TestFloodMakesWayForItself: the client of another machine may wait for its answer however many come meanwhile.
func TestFloodMakesWayForItself(t *testing.T) {
	r, _ := startSmall(t)
	patient := r.come(t, 2)
	for range 3 * room {
		r.come(t, 3)
	}
	r.settle(t, 4)
	say(t, patient, "\n")
}
