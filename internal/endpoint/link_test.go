package endpoint

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/relay"
)

// A client must not notice that the kernel of a frozen or dying server has taken its connection.
func TestUnansweredClientGetsAnotherBackend(t *testing.T) {
	b, servers := three(t, func(cfg *Config) { cfg.Interval, cfg.Local = cluster.Duration(time.Hour), "s1" })
	servers[0].freeze()
	connected := make(chan error, 1)
	go func() {
		_, err := b.tryConnect()
		connected <- err
	}()
	eventually(t, "it is led to the frozen one", func() bool { return b.backends()["s1"].Connections == 1 })
	eventually(t, "that is found", func() bool {
		b.core.pool.members[0].ask()
		return b.backends()["s1"].State == Down
	})
	if err := <-connected; err != nil {
		t.Error(err)
	}
}

// What all servers hang up on is shown to each of them once, and is no trouble of the balancer's. Who has been
// at it for as long as a real client would wait gets no second one.
func TestNonsenseEnds(t *testing.T) {
	b, servers := three(t, func(cfg *Config) { cfg.Interval = cluster.Duration(time.Hour) })
	if got := hangUps(t, b.front, servers); got != 3 {
		t.Errorf("%d servers have had it", got)
	}

	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	late := localListener(t)
	serving.Go(func() {
		_ = relay.Serve(ctx, []net.Listener{late}, relay.Config{ // its error would show as no hang-up
			Arrive: b.core.keeper.receive, Mute: time.Hour,
			Lead: func(client *relay.Conn) { b.core.pool.lead(client, time.Now().Add(-muteFor), nil, func(error) {}) },
		})
	})
	if got := hangUps(t, late.Addr().String(), servers); got != 1 {
		t.Errorf("%d servers have had that of a slow client", got)
	}
	if b.log.count("cannot connect") > 0 {
		t.Error("it is logged")
	}
}

// hangUps sends what is no TLS, and tells how many connections the servers have had when that has ended.
func hangUps(t *testing.T, front string, servers []*apiServer) (n int64) {
	t.Helper()
	for _, s := range servers {
		n -= s.accepted.Load()
	}
	conn, err := net.Dial("tcp", front)
	if err != nil {
		t.Fatal(err)
	}
	defer closeAll(conn)
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_, _ = io.WriteString(conn, "SSH-2.0-scanner\r\n")
	if got, err := io.ReadAll(conn); err != nil || len(got) > 0 {
		t.Errorf("read %q, %v", got, err)
	}
	for _, s := range servers {
		n += s.accepted.Load()
	}
	return n
}
