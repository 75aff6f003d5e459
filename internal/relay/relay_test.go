package relay

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
)

func descriptors(t *testing.T) int {
	t.Helper()
	list, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(list)
}

// TestEndLeavesNothing, with any number of loops, and more clients at once than come in at a time.
func TestEndLeavesNothing(t *testing.T) {
	defer runtime.SetDefaultGOMAXPROCS()
	server := serveTCP(t, echo)
	for _, processors := range []int{1, 2, 8} {
		runtime.GOMAXPROCS(processors)
		files, goroutines := descriptors(t), runtime.NumGoroutine()
		together := make(chan struct{})
		r := start(t, server, func(cfg *Config) {
			cfg.Arrive = func(*Conn, netip.AddrPort, netip.AddrPort) func() { <-together; return nil }
		})
		var conns []*net.TCPConn
		for range 3 * clientsInTurn {
			conns = append(conns, dialTCP(t, r.front))
		}
		close(together)
		for _, conn := range conns[1:] { // one is mute
			say(t, conn, "x")
		}
		r.stop()
		for _, conn := range conns {
			expectEnd(t, conn)
			_ = conn.Close()
		}
		eventually(t, "nothing is left", func() bool { return descriptors(t) <= files && runtime.NumGoroutine() <= goroutines })
	}
}

func TestRefusingKeepsClients(t *testing.T) {
	refuse := make(chan struct{})
	r := start(t, serveTCP(t, echo), func(cfg *Config) { cfg.Refuse = refuse })
	conn := dialTCP(t, r.front)
	say(t, conn, "before")
	close(refuse)
	eventually(t, "others are refused", func() bool {
		other, err := net.Dial("tcp", r.front)
		if err == nil {
			_ = other.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
	say(t, conn, "after")
}

// TestMuteClients are closed, when they go or their time is up, and led nowhere. Who has spoken has no such limit.
func TestMuteClients(t *testing.T) {
	nowhere := func(cfg *Config) { cfg.Lead = func(*Conn) { t.Error("it is led") } }
	server := serveTCP(t, echo)
	goes := dialTCP(t, start(t, server, nowhere).front)
	_ = goes.CloseWrite()
	expectEnd(t, goes)

	r := start(t, server, func(cfg *Config) { cfg.Mute = 2 * time.Second })
	speaks := dialTCP(t, r.front)
	say(t, speaks, "x")
	expectEnd(t, dialTCP(t, r.front))
	say(t, speaks, "y")
}

// limitDescriptors holds for the whole process, until lift is called or the test ends.
func limitDescriptors(t *testing.T, most uint64) (lift func()) {
	t.Helper()
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: most, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	lift = func() { _ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit) }
	t.Cleanup(lift)
	return lift
}

// TestOptions: both connections of a pair send at once and are kept alive, also of a client that was there before the relay.
func TestOptions(t *testing.T) {
	server, both := serveTCP(t, echo), make(chan *Conn, 4)
	ln := listen(t)
	early := dialTCP(t, ln.Addr().String())
	r := startAt(t, ln, server, func(cfg *Config) {
		cfg.Lead = func(client *Conn) {
			client.Dial(netip.MustParseAddrPort(server), func(server *Conn, _ error) {
				Join(client, server, &rig{}, client.close)
				both <- client
				both <- server
			})
		}
	})
	say(t, early, "x")
	say(t, dialTCP(t, r.front), "x")
	for _, who := range []string{"early client", "its server", "client", "server"} {
		c := <-both
		options := func() (got [4]int) {
			_ = c.Control(func(fd uintptr) {
				got[0], _ = syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_KEEPALIVE)
				for i, name := range []int{syscall.TCP_NODELAY, syscall.TCP_KEEPIDLE, syscall.TCP_KEEPINTVL} {
					got[i+1], _ = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, name)
				}
			})
			return got
		}
		if got := options(); got != [4]int{1, 1, 15, 5} {
			t.Errorf("the %s has %v", who, got)
		}
		if err := c.KeepAlive(time.Second); err != nil || options() != [4]int{1, 1, 1, 1} {
			t.Errorf("in haste the %s has %v: %v", who, options(), err)
		}
	}
}

// TestIPv6 has one relay connect to another by it.
func TestIPv6(t *testing.T) {
	came := make(chan netip.Addr, 1)
	far := startAt(t, listenOn(t, "::1"), serveTCP(t, echo), func(cfg *Config) {
		cfg.Arrive = func(_ *Conn, from, _ netip.AddrPort) func() { came <- from.Addr(); return nil }
	})
	say(t, dialTCP(t, forwardTo(t, far.front)), "x")
	if !t.Failed() && <-came != netip.IPv6Loopback() {
		t.Error("the client is taken for another")
	}
}

func TestSockaddr(t *testing.T) {
	for _, text := range []string{"198.18.0.254:6443", "[fd00::1:2]:258"} {
		if got := sockaddrOf(netip.MustParseAddrPort(text)).addrPort().String(); got != text {
			t.Errorf("%s comes back as %s", text, got)
		}
	}
}

// swallowing is an address that answers no attempt to connect: its queue is full.
func swallowing(t *testing.T) string {
	t.Helper()
	ln := listen(t)
	t.Cleanup(func() { ln.Close() })
	if err := syscall.Listen(borrow(t, ln), 0); err != nil {
		t.Fatal(err)
	}
	dialTCP(t, ln.Addr().String())
	return ln.Addr().String()
}

// borrow is a descriptor of ln until the test ends.
func borrow(t *testing.T, ln net.Listener) int {
	t.Helper()
	fd, err := duplicate(ln.(*net.TCPListener))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { release(fd) })
	return fd
}

// TestDialEndsOnce, and says why.
func TestDialEndsOnce(t *testing.T) {
	full, dead := swallowing(t), listen(t)
	clients := make(chan *Conn, 1)
	r := start(t, full, func(cfg *Config) { cfg.Lead = func(c *Conn) { clients <- c } })
	_, _ = io.WriteString(dialTCP(t, r.front), "x")
	client := <-clients
	dead.Close()
	for _, c := range []struct {
		address string
		then    func(abort func(error))
		want    error
	}{
		{dead.Addr().String(), func(func(error)) {}, syscall.ECONNREFUSED},
		{full, func(abort func(error)) { abort(context.Canceled) }, context.Canceled},
		{full, func(func(error)) { r.stop() }, net.ErrClosed},
		{full, func(func(error)) {}, net.ErrClosed},
	} {
		ends := make(chan error, 2)
		abort := client.Dial(netip.MustParseAddrPort(c.address), func(_ *Conn, err error) { ends <- err })
		c.then(abort)
		err := <-ends
		if abort(io.EOF); !errors.Is(err, c.want) || len(ends) > 0 {
			t.Errorf("it ends with %v, and %d times more; want %v", err, len(ends), c.want)
		}
	}
}

// lines is a log.
type lines chan string

func (l lines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

// TestShortageIsWaitedOut: who is there is served meanwhile, and who has come is afterwards.
func TestShortageIsWaitedOut(t *testing.T) {
	log := make(lines, 1000)
	r := start(t, serveTCP(t, echo), func(cfg *Config) { cfg.Log = slog.New(slog.NewTextHandler(log, nil)) })
	early := dialTCP(t, r.front)
	say(t, early, "x")
	var plenty func()
	late, err := (&net.Dialer{Control: func(string, string, syscall.RawConn) error { // it has its own socket by then
		plenty = limitDescriptors(t, 0)
		return nil
	}}).Dial("tcp", r.front)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = late.Close() }()
	_ = late.SetDeadline(time.Now().Add(2 * time.Minute))
	eventually(t, "it waits longer each time", func() bool { return len(log) > 0 && strings.Contains(<-log, `open files" retry_in=20ms`) })
	say(t, early, "y")
	plenty()
	say(t, late, "z")
}

func TestBrokenListenerIsReported(t *testing.T) {
	ln := listen(t)
	if err := syscall.Shutdown(borrow(t, ln), syscall.SHUT_RD); err != nil {
		t.Fatal(err)
	}
	err := Serve(t.Context(), []net.Listener{ln}, Config{})
	if !errors.Is(err, syscall.EINVAL) || !strings.HasPrefix(err.Error(), "cannot accept connections on "+ln.Addr().String()) {
		t.Errorf("error is %v", err)
	}
}
