package endpoint

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/tickle"
)

// TestControlSocket: the list of clients, as news and as told by others, over a real
// socket.
func TestControlSocket(t *testing.T) {
	cfg, socket := testVIP(), filepath.Join(t.TempDir(), "x.sock")
	k := newKeeper(cfg, slog.New(slog.DiscardHandler))
	b := &Balancer{cfg: Config{Control: Control(socket)}, keeper: k}
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	all.Go(func() { again(ctx, k.log, "take orders", b.obey) })
	defer all.Wait()
	defer cancel()
	eventually(t, "the socket is there", func() bool {
		info, err := os.Stat(socket)
		return err == nil && info.Mode().Perm() == 0o600
	})
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	list := func(since uint64) (l tickle.List) {
		t.Helper()
		resp, err := client.Get(fmt.Sprintf("http://endpoint%s?since=%d", ClientsPath, since))
		if err != nil {
			t.Fatal(err)
		}
		defer closeAnswer(resp)
		if err := json.NewDecoder(resp.Body).Decode(&l); err != nil {
			t.Fatal(err)
		}
		return l
	}
	post := func(body string) int {
		t.Helper()
		resp, err := client.Post("http://endpoint"+ClientsPath, "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		defer closeAnswer(resp)
		return resp.StatusCode
	}

	nobody := list(0)
	news := make(chan tickle.List)
	go func() { news <- list(nobody.Version) }()
	guest := netip.MustParseAddrPort("192.0.2.1:40000")
	k.clients.Add(guest, stub{})
	if l := <-news; len(nobody.Clients) != 0 || len(l.Clients) != 1 || l.Clients[0] != guest || l.Version == nobody.Version {
		t.Errorf("got %v and then %v", nobody, l)
	}

	for body, want := range map[string]int{
		`{"from":"198.18.0.12","clients":["192.0.2.1:1","192.0.2.2:2"]}`: http.StatusOK,
		`{"from":"198.18.0.99","clients":["192.0.2.9:9"]}`:               http.StatusConflict,
		`{"from":"","clients":["192.0.2.9:9"]}`:                          http.StatusConflict,
		`{"from":"198.18.0.13","clients":["192.0.2.9"]}`:                 http.StatusBadRequest,
	} {
		if got := post(body); got != want {
			t.Errorf("%s is answered %d", body, got)
		}
	}
	if got := k.others.All(); len(got) != 2 {
		t.Errorf("it knows %v of others", got)
	}
	post(`{"from":"198.18.0.13","clients":["192.0.2.9:9"]}`)
	cfg.Peers, cfg.Rank = cfg.Peers[:1], 0
	if err := k.replace(cfg); err != nil {
		t.Fatal(err)
	}
	if got := k.others.All(); len(got) != 2 {
		t.Errorf("of one that is no peer any more it knows %v", got)
	}
}

// TestSessionKeepsItsConnection, and finds the balancer that comes after one that has ended.
func TestSessionKeepsItsConnection(t *testing.T) {
	control := Control(filepath.Join(t.TempDir(), "x.sock"))
	session := control.Session()
	defer session.Close()
	for range 2 {
		ln, err := control.listen(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var accepted atomic.Int32
		k := newKeeper(testVIP(), slog.New(slog.DiscardHandler))
		balancer := httptest.NewUnstartedServer(k.orders())
		_ = balancer.Listener.Close() // that of TCP
		balancer.Listener = ln
		balancer.Config.ConnState = func(_ net.Conn, state http.ConnState) {
			if state == http.StateNew {
				accepted.Add(1)
			}
		}
		balancer.Start()
		for range 10 {
			_, err := session.Clients(t.Context(), 0)
			if err := errors.Join(err, session.Tell(t.Context(), netip.MustParseAddr("198.18.0.12"), nil)); err != nil {
				t.Error(err)
			}
		}
		balancer.Close()
		if n := accepted.Load(); n != 1 {
			t.Errorf("20 requests have had %d connections", n)
		}
	}
}

func closeAnswer(resp *http.Response) { _ = resp.Body.Close() }

// TestGuests: who is connected at the virtual IP is known as long as that is so, and
// is reset when it is closed, with its connection to the backend.
func TestGuests(t *testing.T) {
	a, log := newAuthority(t), slog.New(slog.DiscardHandler)
	front, other, k := localListener(t), localListener(t), newKeeper(testVIP(), log)
	core := &Balancer{log: log, keeper: k, pool: newPool(testConfig(a, newAPIServer(t, a, "s1")).withDefaults(), 0, log)}
	k.watch(front)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- core.forward(ctx, []net.Listener{other, front}) }()
	connect := func(ln net.Listener) *apiClient {
		c := (&balancer{t: t, front: ln.Addr().String(), roots: a.pool}).connect()
		c.name()
		return c
	}
	known := func() int { return len(k.clients.Wait(t.Context(), 0).Clients) }

	first, second, elsewhere := connect(front), connect(front), connect(other)
	if k.fronts[0].String() != front.Addr().String() || known() != 2 {
		t.Errorf("%d are known at %s", known(), k.fronts[0])
	}
	closeAll(first.conn)
	eventually(t, "one has left", func() bool { return known() == 1 })
	if l := k.clients.Wait(t.Context(), 0); l.Clients[0].String() != second.conn.LocalAddr().String() {
		t.Errorf("%v is there, want %s", l.Clients, second.conn.LocalAddr())
	}
	if closed := k.clients.Close(); len(closed) != 1 {
		t.Errorf("closed %v", closed)
	}
	if _, err := second.r.ReadByte(); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client reads %v", err)
	}
	eventually(t, "nobody is left of them", func() bool { return known() == 0 && core.pool.connections()[0] == 1 })
	elsewhere.name()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestQuiet(t *testing.T) {
	for _, tc := range []struct {
		last host.Exchange
		want bool
	}{
		{host.Exchange{Sent: quiet, Received: quiet}, true},
		{host.Exchange{Sent: quiet - 1, Received: time.Hour}, false},
		{host.Exchange{Sent: time.Hour, Received: quiet - 1}, false}, // a question, perhaps
		{host.Exchange{Sent: time.Hour, Received: time.Hour, Unacknowledged: true}, false},
	} {
		if got := isQuiet(tc.last); got != tc.want {
			t.Errorf("%+v: %t", tc.last, got)
		}
	}
}
