package relay

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"net/netip"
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
		words         string
		sources, stay int // stay: of the crowd
	}{
		"mute":           {"", 10, room - 2},
		"slow":           {"half a line", 10, room - 2},
		"of one machine": {"half a line", 1, room*3/4 - 2},
	} {
		t.Run(name, func(t *testing.T) {
			r, first := startSmall(t)
			crowd := make([]net.Conn, 3*room)
			for i := range crowd {
				crowd[i] = r.come(t, 1+i%tt.sources)
				_, _ = io.WriteString(crowd[i], tt.words)
			}
			r.settle(t, 1)
			eventually(t, "they are as many as there is room for", func() bool { return int(r.clients.Load()) == tt.stay+2 })
			for _, conn := range append(crowd[len(crowd)-tt.stay:], first) {
				say(t, conn, "\n")
			}
		})
	}
}

// TestFullRelayKeepsItsClients, and turns new ones away until one has gone. One machine cannot fill it.
func TestFullRelayKeepsItsClients(t *testing.T) {
	log := make(lines, 1000)
	r, first := startSmall(t, func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(log, nil)) })
	for range room*3/4 - 1 {
		r.settle(t, 1)
	}
	other := r.come(t, 2)
	r.expectNoRoom(t, 1)
	say(t, other, "\n")
	say(t, other, "\n")
	for range room/4 - 1 {
		r.settle(t, 2)
	}
	r.expectNoRoom(t, 3)
	say(t, first, "\n")
	_ = first.Close()
	eventually(t, "one has gone", func() bool { return r.clients.Load() == room-1 })
	r.settle(t, 1)
	eventually(t, "it is logged once", func() bool { return len(log) == 1 })
}

// TestPodsDoNotKeepKubeletOut by connections that they leak.
func TestPodsDoNotKeepKubeletOut(t *testing.T) {
	r, _ := startSmall(t)
	for i := range room - 1 {
		r.settle(t, 2+i%2)
	}
	r.expectNoRoom(t, 4)
	r.settle(t, 1)
}

// TestUnansweredAreBounded where descriptors are plenty. The log names who has the most, not who came last.
func TestUnansweredAreBounded(t *testing.T) {
	log := make(lines, 1)
	l, err := newLobby(slog.New(slog.NewTextHandler(log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	l.room = 10 * mostUnanswered
	clients := make([]Conn, mostUnanswered)
	for i := range clients {
		if _, _, surplus := l.add(&clients[i], netip.MustParseAddr("192.0.2.1")); surplus != nil {
			t.Fatal("there is room for only", i)
		}
	}
	if _, _, surplus := l.add(new(Conn), netip.MustParseAddr("192.0.2.2")); surplus != &clients[0] {
		t.Fatal("the oldest does not make way")
	}
	if line := <-log; !strings.Contains(line, "source=192.0.2.1 of_source=20000") {
		t.Errorf("the log says %s", line)
	}
}
