package relay

import (
	"io"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// startWithSpare leads a client to a first server, and to one that echoes where that has left it unanswered. ours gets
// the relay's connection with the first, and theirs the other end of it.
func startWithSpare(t *testing.T) (r *rig, ours <-chan *Conn, theirs <-chan *net.TCPConn) {
	t.Helper()
	near, far := make(chan *Conn, 1), make(chan *net.TCPConn, 1)
	first := serveTCP(t, func(conn *net.TCPConn) {
		far <- conn
		<-t.Context().Done()
	})
	ready := make(chan struct{}) // r is set
	defer close(ready)
	r = start(t, serveTCP(t, echo), func(cfg *Config) {
		toSpare := cfg.Lead
		cfg.Lead = func(client *Conn) {
			client.Dial(netip.MustParseAddrPort(first), func(server *Conn, _ error) {
				<-ready
				r.joined.Add(1)
				Join(client, server, r, func() { toSpare(client) })
				near <- server
			})
		}
	})
	return r, near, far
}

// endings are the ways in which a server goes.
func endings() map[string]func(ours *Conn, theirs *net.TCPConn) {
	return map[string]func(*Conn, *net.TCPConn){
		"it hangs up":  func(_ *Conn, theirs *net.TCPConn) { _ = theirs.Close() },
		"it resets":    func(_ *Conn, theirs *net.TCPConn) { _, _ = theirs.SetLinger(0), theirs.Close() },
		"it is closed": func(ours *Conn, _ *net.TCPConn) { ours.close() },
	}
}

// TestNextServerGetsTheHello, whole and once, in however many parts it has come, and before what follows.
func TestNextServerGetsTheHello(t *testing.T) {
	for name, end := range endings() {
		t.Run(name, func(t *testing.T) {
			r, ours, theirs := startWithSpare(t)
			conn, rest := dialTCP(t, r.front), strings.Repeat("o", helloSize-len("hell"))
			_, _ = io.WriteString(conn, "hell")
			first := <-theirs
			expect(t, first, "hell")
			_, _ = io.WriteString(conn, rest)
			expect(t, first, rest)
			end(<-ours, first)
			expect(t, conn, "hell"+rest)
			say(t, conn, "and more")
			_ = conn.Close()
			r.awaitNobody(t)
		})
	}
}

// TestHeldHelloIsPassedOn, though the first server has never had it.
func TestHeldHelloIsPassedOn(t *testing.T) {
	r, ours, _ := startWithSpare(t)
	r.hold.Store(int64(50 * time.Millisecond))
	conn := dialTCP(t, r.front)
	_, _ = io.WriteString(conn, "hello")
	(<-ours).close()
	_, _ = io.WriteString(conn, " again")
	expect(t, conn, "hello again")
}

// TestNothingElseIsSentTwice: a client goes with a server that has answered it, or has got more than a hello.
func TestNothingElseIsSentTwice(t *testing.T) {
	for name, end := range endings() {
		for what, c := range map[string]struct{ question, answer string }{
			"an answer": {"hello", "!"},
			"too much":  {strings.Repeat("o", helloSize+1), ""},
		} {
			t.Run(name+" after "+what, func(t *testing.T) {
				r, ours, theirs := startWithSpare(t)
				conn := dialTCP(t, r.front)
				_, _ = io.WriteString(conn, c.question)
				first := <-theirs
				expect(t, first, c.question)
				_, _ = io.WriteString(first, c.answer)
				expect(t, conn, c.answer)
				end(<-ours, first)
				expectEnd(t, conn)
			})
		}
	}
}

// TestWhoHasGoneGetsNoNextServer, which would answer it.
func TestWhoHasGoneGetsNoNextServer(t *testing.T) {
	r, _, theirs := startWithSpare(t)
	conn := dialTCP(t, r.front)
	_, _ = io.WriteString(conn, "hello")
	_ = conn.CloseWrite()
	first := <-theirs
	expect(t, first, "hello")
	expectEnd(t, first)
	_ = first.Close()
	expectEnd(t, conn)
	r.awaitNobody(t)
}

// TestOneNextServer, also where the first has a turn between its being closed and the loop's forgetting it.
func TestOneNextServer(t *testing.T) {
	first, calls := serveTCP(t, func(conn *net.TCPConn) { _, _ = io.Copy(io.Discard, conn) }), make(chan int, 1)
	r := start(t, first, func(cfg *Config) {
		cfg.Lead = func(client *Conn) {
			client.Dial(netip.MustParseAddrPort(first), func(server *Conn, _ error) {
				n := 0
				Join(client, server, &rig{}, func() { n++ })
				server.close()
				client.ready()
				server.ready()
				calls <- n
			})
		}
	})
	_, _ = io.WriteString(dialTCP(t, r.front), "hello")
	if n := <-calls; n != 1 {
		t.Errorf("another server is asked for %d times", n)
	}
}
