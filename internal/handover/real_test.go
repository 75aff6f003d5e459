//go:build lab

package handover

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/testnet"
)

const patience = 10 * time.Second

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"side": side, "client": client}))
}

// onLink is the Holder of a machine of the test.
type onLink struct{ address netip.Addr }

func (h onLink) Take() error   { return host.AddAddress(testnet.Link, h.address) }
func (h onLink) GiveUp() error { return host.RemoveAddress(testnet.Link, h.address) }
func (h onLink) Announce() error {
	return host.AnnounceAddresses(testnet.Link, []netip.Addr{h.address})
}

// side echoes at the address that moves, and does what it is told to, a word a line.
// Its arguments are the machine's own address, and that one.
func side(args []string) error {
	place := Place{Link: testnet.Link, Own: netip.MustParseAddr(args[0]), Front: netip.MustParseAddrPort(args[1])}
	s := New(place, onLink{place.Front.Addr()}, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	ln, err := (&net.ListenConfig{Control: host.Anywhere}).Listen(context.Background(), "tcp", args[1])
	if err != nil {
		return err
	}
	go func() { _ = testnet.Echo(ln) }() // for as long as the process lasts
	orders := map[string]func() error{
		"take":  func() error { return errors.Join(s.Take(), s.Announce()) },
		"stay":  func() error { s.Offer(); return s.GiveUp() },
		"bar":   func() error { s.Bar(); return nil },
		"unbar": func() error { s.Unbar(); return nil },
		"leave": func() error { s.Leave(); s.Tick(time.Now(), false); return nil },
	}
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		if err := orders[in.Text()](); err != nil {
			return err
		}
		fmt.Println("done")
	}
	return s.Close()
}

// client says what it is told to, and prints what it hears and how the connection ended.
func client(args []string) error {
	conn, err := net.Dial("tcp", args[0])
	if err != nil {
		return err
	}
	go func() { _, _ = io.Copy(conn, os.Stdin) }()
	if _, err = io.Copy(os.Stdout, conn); errors.Is(err, syscall.ECONNRESET) {
		fmt.Println("reset")
		return nil
	}
	return err
}

// move is two machines, just after the address has gone from one to the other in order.
type move struct {
	t      *testing.T
	front  string
	former *testnet.Machine
	side   *testnet.Child // of former
}

// inBothFamilies runs a test after a move of each.
func inBothFamilies(t *testing.T, test func(move)) {
	t.Helper()
	for name, f := range map[string]struct{ network, bits, front string }{
		"IPv4": {"10.78.0.", "/24", "10.78.0.100:6443"},
		"IPv6": {"fd78::", "/64", "[fd78::100]:6443"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sw := testnet.New(t)
			begin := func(number string) (*testnet.Machine, *testnet.Child) {
				machine := sw.Machine("to-"+number, f.network+number+f.bits)
				child := testnet.Talk(t, machine.Role("side", f.network+number, f.front))
				if child.Next(patience) == "" {
					t.Fatal("it does not listen")
				}
				return machine, child
			}
			m := move{t: t, front: f.front}
			m.former, m.side = begin("1")
			_, heir := begin("2")
			m.say(m.side, "take", "done")
			m.say(m.side, "stay", "done")
			m.say(heir, "take", "done")
			test(m)
		})
	}
}

func (m move) say(to *testnet.Child, word, want string) {
	m.t.Helper()
	if _, err := fmt.Fprintln(to.In, word); err != nil {
		m.t.Fatal(err)
	}
	if got := to.Next(patience); got != want {
		m.t.Fatalf("to %q it says %q, want %q", word, got, want)
	}
}

// knock starts a client at the former holder, which is barred, and waits until it tries to connect.
func (m move) knock() *testnet.Child {
	m.t.Helper()
	child := testnet.Talk(m.t, m.former.Role("client", m.front))
	for end := time.Now().Add(patience); m.former.Run("ss", "-Htn", "state", "syn-sent") == ""; {
		if time.Now().After(end) {
			m.t.Fatalf("nobody waits for a connection:\n%s", m.former.Run("ss", "-tn"))
		}
	}
	return child
}

// served tells whether the former holder is the server of a connection.
func (m move) served() bool {
	return m.former.Run("ss", "-Htn", "state", "established", "sport", "=", ":6443") != ""
}

// TestRealConnectionBegunAsTheAddressGoes at the former holder is made with the heir; and nothing is left.
func TestRealConnectionBegunAsTheAddressGoes(t *testing.T) {
	inBothFamilies(t, func(m move) {
		m.say(m.side, "bar", "done")
		late := m.knock()
		m.say(m.side, "leave", "done")
		m.say(late, "hello", "hello")
		if m.served() {
			m.t.Error("the former holder serves it")
		}
		if left := m.former.Run("nft", "list", "tables") + m.former.Run("ip", "route", "show", "table", "all"); strings.Contains(left, table) || strings.Contains(left, "100 ") {
			m.t.Errorf("it still has\n%s", left)
		}
	})
}

// TestRealBarIsLifted: the address stays after all, and who has waited is served here.
func TestRealBarIsLifted(t *testing.T) {
	inBothFamilies(t, func(m move) {
		m.say(m.side, "bar", "done")
		late := m.knock()
		m.say(m.side, "unbar", "done")
		m.say(late, "hello", "hello")
		if !m.served() {
			m.t.Error("the former holder does not serve it")
		}
	})
}

// TestRealConnectionThatOutlastsTheAddress: a client at the former holder is told, and does not wait for ever.
func TestRealConnectionThatOutlastsTheAddress(t *testing.T) {
	inBothFamilies(t, func(m move) {
		local := testnet.Talk(m.t, m.former.Role("client", m.front))
		m.say(local, "hello", "hello")
		m.say(m.side, "bar", "done")
		m.say(local, "still", "still")
		m.say(m.side, "leave", "done")
		m.say(local, "anybody", "reset")
	})
}
