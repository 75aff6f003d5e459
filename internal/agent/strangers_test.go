package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// caller is a connection from an address, which is said to have shown these certificates.
type caller struct {
	net.Conn
	from   string
	chains [][]*x509.Certificate
}

func (c *caller) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.from)} }

func (c *caller) ConnectionState() tls.ConnectionState {
	return tls.ConnectionState{VerifiedChains: c.chains}
}

// callers gives each connection the looks of the next in the queue.
type callers struct {
	net.Listener
	queue chan *caller
}

func (l callers) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := <-l.queue
	c.Conn = conn
	return c, nil
}

// disguise returns the queue of callers. It comes before the first agent.
func (m *machine) disguise() chan<- *caller {
	queue, listen := make(chan *caller, 1), m.Listen
	m.Listen = func(ctx context.Context, address string) (net.Listener, error) {
		ln, err := listen(ctx, address)
		return callers{ln, queue}, err
	}
	return queue
}

// TestFloodOfStrangers: a pod floods by the address of its node. That costs neither a machine that joins its connection, nor that
// node's agent, which can also make a new one.
func TestFloodOfStrangers(t *testing.T) {
	onMachine(t, func(m *machine) {
		const flooder, joiner = "192.0.2.1", "192.0.2.2"
		queue := m.disguise()
		dial := func(from string, chains ...[]*x509.Certificate) net.Conn {
			queue <- &caller{from: from, chains: chains}
			return m.dial("a")
		}
		defer m.agent("1", "a")()
		joins, member, first := dial(joiner), dial(flooder, []*x509.Certificate{{}}), dial(flooder)
		m.ask(member, 0)("1", 0)
		m.ask(first, 0)("1", 0)
		for range 4 * maxStrangers {
			dial(flooder)
		}
		if len(m.conns) != maxStrangers+1 {
			m.t.Errorf("it keeps %d connections", len(m.conns))
		}
		m.ask(first, 0)(hungUp, 0)
		for _, conn := range []net.Conn{joins, member, dial(flooder)} {
			m.ask(conn, 0)("1", 0)
		}
	})
}

// TestFloodOfAWorker: who has its certificate costs no other node a connection, and administrators have as many as they like.
func TestFloodOfAWorker(t *testing.T) {
	onMachine(t, func(m *machine) {
		queue := m.disguise()
		m.Suspects = func(c *tls.ConnectionState) bool { return c.VerifiedChains[0][0].Subject.CommonName != "admin" }
		asked := func(name string) net.Conn {
			queue <- &caller{from: "192.0.2.1", chains: [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: name}}}}}
			conn := m.dial("a")
			m.ask(conn, 0)("1", 0)
			return conn
		}
		defer m.agent("1", "a")()
		other, admin, first := asked("w2"), asked("admin"), asked("w1")
		for range 2 * maxOfOne {
			asked("w1")
			asked("admin")
		}
		m.ask(first, 0)(hungUp, 0)
		m.ask(other, 0)("1", 0)
		m.ask(admin, 0)("1", 0)
	})
}

func TestLongHeader(t *testing.T) {
	onMachine(t, func(m *machine) {
		defer m.agent("1", "a")()
		conn := m.dial("a")
		go func() { // it is not read to its end
			_, _ = io.WriteString(conn, "GET / HTTP/1.0\r\nLong: "+strings.Repeat("x", 16<<10)+"\r\n\r\n")
		}()
		if said, _ := io.ReadAll(conn); !strings.Contains(string(said), http.StatusText(http.StatusRequestHeaderFieldsTooLarge)) {
			m.t.Errorf("it answers %q", said)
		}
	})
}

func TestStrangersDoNotFillTheLog(t *testing.T) {
	onMachine(t, func(m *machine) {
		var log strings.Builder
		plain := m.Listen
		m.Log, m.Listen = slog.New(slog.NewTextHandler(&log, nil)), func(ctx context.Context, address string) (net.Listener, error) {
			ln, err := plain(ctx, address)
			return tls.NewListener(ln, &tls.Config{MinVersion: tls.VersionTLS13}), err
		}
		defer m.agent("first", "here")()
		for range 100 {
			_ = m.dial("here").Close()
			<-time.After(time.Second)
		}
		if synctest.Wait(); strings.Count(log.String(), "\n") != 2 || !strings.Contains(log.String(), "untold_before=59") {
			m.t.Errorf("the log has:\n%s", &log)
		}
	})
}
