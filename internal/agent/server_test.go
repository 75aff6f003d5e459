package agent

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/testnet"
)

// machine has a Server, at any address but "taken".
type machine struct {
	Server
	t       *testing.T
	sockets map[string]*testnet.Pipes
	begun   time.Time
}

func onMachine(t *testing.T, test func(*machine)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m := &machine{t: t, sockets: map[string]*testnet.Pipes{}, begun: time.Now()}
		m.Listen = func(_ context.Context, address string) (net.Listener, error) {
			if address == "taken" {
				return nil, syscall.EADDRINUSE
			}
			m.sockets[address] = testnet.NewPipes()
			return m.sockets[address], nil
		}
		test(m)
		if err := m.Close(); err != nil {
			t.Error(err)
		}
		if synctest.Wait(); len(m.conns) > 0 {
			t.Errorf("%d connections are remembered", len(m.conns))
		}
	})
}

// agent answers with its name, after as long as the path says. end returns when Serve has.
func (m *machine) agent(name string, addresses ...string) (end func()) {
	ctx, cancel := context.WithCancel(m.t.Context())
	ended := make(chan error)
	go func() {
		ended <- m.Serve(ctx, addresses, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			takes, _ := time.ParseDuration(r.URL.Path[1:])
			select {
			case <-r.Context().Done():
			case <-time.After(takes):
				_, _ = io.WriteString(w, name) // the caller may have gone
			}
		}))
	}()
	synctest.Wait()
	return func() {
		cancel()
		if err := <-ended; err != nil {
			m.t.Error(err)
		}
	}
}

// dial is nil where nobody listens.
func (m *machine) dial(address string) net.Conn {
	defer synctest.Wait()
	conn, _ := m.sockets[address].Dial(m.t.Context())
	return conn
}

const (
	hungUp   = "hung up"
	declined = "503 Service Unavailable"
)

// ask returns when the request has arrived. hears waits for what must come of it, at that time of the test.
func (m *machine) ask(conn net.Conn, takes time.Duration) (hears func(want string, at time.Duration)) {
	var got string
	var when time.Duration
	var asking sync.WaitGroup
	asking.Go(func() { got, when = get(conn, takes.String()), time.Since(m.begun) })
	synctest.Wait()
	return func(want string, at time.Duration) {
		m.t.Helper()
		if asking.Wait(); got != want || when != at {
			m.t.Errorf("got %q at %v, want %q at %v", got, when, want, at)
		}
		synctest.Wait()
	}
}

func get(conn net.Conn, path string) string {
	_, _ = io.WriteString(conn, "GET /"+path+" HTTP/1.1\r\nHost: x\r\n\r\n") // then nothing can be read either
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return hungUp
	}
	defer resp.Body.Close()
	if text, _ := io.ReadAll(resp.Body); len(text) > 0 {
		return string(text)
	}
	return resp.Status
}

func TestNextAgentAnswers(t *testing.T) {
	onMachine(t, func(m *machine) {
		end := m.agent("one", "a")
		spare := m.dial("a") // keeps nobody
		underWay := m.ask(m.dial("a"), time.Second)
		end()
		between, onSpare := m.ask(m.dial("a"), 0), m.ask(spare, time.Hour)
		defer m.agent("two", "a")()
		underWay("one", time.Second)
		between("two", time.Second)
		onSpare("two", time.Second+time.Hour)
	})
}

// TestConnectionsEndWithTheirAgent: the next one may not trust who has made them.
func TestConnectionsEndWithTheirAgent(t *testing.T) {
	onMachine(t, func(m *machine) {
		end := m.agent("one", "a")
		idle, spare, busy := m.dial("a"), m.dial("a"), m.dial("a")
		m.ask(idle, 0)("one", 0)
		m.ask(idle, 0)("one", 0)
		underWay := m.ask(busy, time.Second)
		end()
		defer m.agent("two", "a")()
		underWay("one", time.Second)
		m.ask(idle, 0)(hungUp, time.Second)
		m.ask(spare, 0)("two", time.Second)
		m.ask(spare, 0)(hungUp, time.Second)
		m.ask(busy, 0)(hungUp, time.Second)
	})
}

func TestNobodyWaitsForEver(t *testing.T) {
	onMachine(t, func(m *machine) {
		end := m.agent("one", "a")
		long := m.ask(m.dial("a"), time.Hour)
		end()
		long(hungUp, partingTime)
		m.ask(m.dial("a"), 0)(declined, partingTime+nextWithin)
	})
}

// TestCallOutlastsALateAgent: orders wait for it, and a status says in time why there is none.
func TestCallOutlastsALateAgent(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.agent("1", "a")()
		dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return m.sockets["a"].Dial(ctx) }
		c, ctx := &Client{http: &http.Client{Transport: &http.Transport{DialTLSContext: dial}}}, m.t.Context()
		if r := c.Report(ctx, cluster.Node{Address: "a"}); !strings.Contains(r.Error, "starting anew") {
			m.t.Errorf("the report is %+v", r)
		}
		if err := c.Call(ctx, "a", "/", "order", nil); !errors.Is(err, ErrDeclined) {
			m.t.Errorf("without any agent: %v", err)
		}
		var answer int
		called := make(chan error)
		go func() { called <- c.Call(ctx, "a", "/", "order", &answer) }()
		<-time.After(partingTime + 2*time.Second)
		defer m.agent("2", "a")()
		if err := <-called; err != nil || answer != 2 {
			m.t.Errorf("got %d, %v", answer, err)
		}
	})
}

func TestNoAgentFollows(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.agent("one", "a")()
		waits := m.ask(m.dial("a"), 0)
		m.Decline()
		waits(declined, 0)
		m.ask(m.dial("a"), 0)(declined, 0)
		end := m.agent("two", "a")
		m.ask(m.dial("a"), 0)("two", 0)
		end()
		waits = m.ask(m.dial("a"), 0)
		if err := m.Close(); err != nil || m.dial("a") != nil {
			m.t.Errorf("it is not closed: %v", err)
		}
		waits(declined, 0)
		defer m.agent("three", "a")()
		m.ask(m.dial("a"), 0)("three", time.Since(m.begun))
	})
}

func TestAddressesChange(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.agent("one", "a", "b")()
		kept := m.sockets["a"]
		end := m.agent("two", "a", "c")
		m.ask(m.dial("c"), 0)("two", 0)
		if m.dial("b") != nil || m.sockets["a"] != kept {
			m.t.Error("one that is not wanted is open, or one that is was closed")
		}
		end()
		if err := m.Serve(m.t.Context(), []string{"a", "taken"}, http.NotFoundHandler()); !errors.Is(err, syscall.EADDRINUSE) {
			m.t.Errorf("at one that is taken: %v", err)
		}
		kept.Fail(syscall.EINVAL)
		synctest.Wait()
		if err := m.Serve(m.t.Context(), []string{"a"}, http.NotFoundHandler()); !errors.Is(err, syscall.EINVAL) {
			m.t.Errorf("at one that fails: %v", err)
		}
	})
}
