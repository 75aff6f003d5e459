package relay

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// rig is a running relay that leads all clients to one server, and the tap of all of them.
type rig struct {
	front string
	stop  func()

	hold            atomic.Int64 // for how long Asks has bytes held back
	waiting         atomic.Int64 // the last that Answered has heard
	clients, joined atomic.Int64 // that are not closed
}

func (r *rig) Asks() <-chan struct{} {
	hold := time.Duration(r.hold.Load())
	if hold == 0 {
		return nil
	}
	over := make(chan struct{})
	time.AfterFunc(hold, func() { close(over) })
	return over
}

func (*rig) Asked()                 {}
func (r *rig) Answered(waiting int) { r.waiting.Store(int64(waiting)) }
func (r *rig) Close() error         { r.joined.Add(-1); return nil }

// start has no timer run out, unless changes say so.
func start(tb testing.TB, server string, changes ...func(*Config)) *rig {
	tb.Helper()
	return startAt(tb, listen(tb), server, changes...)
}

func startAt(tb testing.TB, ln net.Listener, server string, changes ...func(*Config)) *rig {
	tb.Helper()
	to := netip.MustParseAddrPort(server)
	r := &rig{front: ln.Addr().String()}
	cfg := Config{
		Mute: time.Hour, LastWords: time.Hour, KeepAlive: 15 * time.Second, Log: slog.New(slog.DiscardHandler),
		Arrive: func(*Conn, netip.AddrPort, netip.AddrPort) func() {
			r.clients.Add(1)
			return func() { r.clients.Add(-1) }
		},
		Lead: func(client *Conn) {
			client.Dial(to, func(server *Conn, err error) {
				if err != nil {
					client.close()
					return
				}
				r.joined.Add(1)
				Join(client, server, r, client.close)
			})
		},
	}
	for _, change := range changes {
		change(&cfg)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- Serve(ctx, []net.Listener{ln}, cfg) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			tb.Error(err)
		}
		r.awaitNobody(tb)
	})
	tb.Cleanup(r.stop)
	return r
}

func forwardTo(tb testing.TB, server string) string { return start(tb, server).front }

func (r *rig) awaitNobody(tb testing.TB) {
	tb.Helper()
	eventually(tb, "all are closed, and that is told once", func() bool { return r.clients.Load() == 0 && r.joined.Load() == 0 })
}

func eventually(tb testing.TB, what string, holds func() bool) {
	tb.Helper()
	for end := time.Now().Add(time.Minute); !holds(); <-time.After(time.Millisecond) {
		if time.Now().After(end) {
			tb.Fatal("not within a minute:", what)
		}
	}
}

func listen(tb testing.TB) net.Listener {
	tb.Helper()
	return listenOn(tb, "127.0.0.1")
}

func listenOn(tb testing.TB, host string) net.Listener {
	tb.Helper()
	ln, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		tb.Fatal(err)
	}
	return ln
}

func echo(conn *net.TCPConn) { _, _ = io.Copy(struct{ io.Writer }{conn}, struct{ io.Reader }{conn}) } // without pipes, which would stay

// say expects the words back.
func say(t *testing.T, conn net.Conn, words string) {
	t.Helper()
	_, _ = io.WriteString(conn, words)
	expect(t, conn, words)
}

func expectEnd(t *testing.T, conn net.Conn) {
	t.Helper()
	if _, err := conn.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
		t.Errorf("read: %v, want the end", err)
	}
}

// serveTCP hands every connection to serve and closes it afterwards.
func serveTCP(tb testing.TB, serve func(*net.TCPConn)) string {
	tb.Helper()
	ln := listen(tb)
	var conns sync.WaitGroup
	conns.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			conns.Go(func() {
				defer func() { _ = conn.Close() }()
				serve(conn.(*net.TCPConn))
			})
		}
	})
	tb.Cleanup(func() {
		_ = ln.Close()
		conns.Wait()
	})
	return ln.Addr().String()
}

func dialTCP(tb testing.TB, address string) *net.TCPConn {
	tb.Helper()
	conn, err := net.DialTimeout("tcp", address, 30*time.Second)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(2 * time.Minute))
	return conn.(*net.TCPConn)
}

// expect reads exactly that.
func expect(t *testing.T, conn io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != want {
		t.Errorf("read %q, %v, want %q", got, err, want)
	}
}
