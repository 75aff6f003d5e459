//go:build lab

package handover

import (
	"bufio"
	"context"
	"encoding/json"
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
type onLink struct{ Place }

func (h onLink) Take() error {
	return h.each(func(a netip.Addr) error { return host.AddAddress(h.Link, a) })
}

func (h onLink) GiveUp() error {
	return h.each(func(a netip.Addr) error { return host.RemoveAddress(h.Link, a) })
}

func (h onLink) Announce() error {
	return h.each(func(a netip.Addr) error { return host.AnnounceAddresses(h.Link, []netip.Addr{a}) })
}

const front4, front6 = "10.78.0.100:6443", "[fd78::100]:6443"

// side echoes at one of the addresses that move, and does what it is told to, a word a line.
// Its arguments are the machine's own address, that one, and whose heir it may be.
func side(args []string) error {
	place := Place{Link: testnet.Link, Own: netip.MustParseAddr(args[0]), Fronts: []netip.AddrPort{netip.MustParseAddrPort(front4), netip.MustParseAddrPort(front6)}}
	s := New(place, onLink{place}, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	ln, err := (&net.ListenConfig{Control: host.Anywhere}).Listen(context.Background(), "tcp", args[1])
	if err != nil {
		return err
	}
	go func() { _ = testnet.Echo(ln) }() // for as long as the process lasts
	former := netip.MustParseAddr(args[2])
	orders := map[string]func() error{
		"take":    func() error { return errors.Join(s.Take(), s.Announce()) },
		"expect":  func() error { return s.Expect(time.Now(), Former{Address: former}, nil) },
		"expect4": func() error { return s.Expect(time.Now(), Former{Address: former, NoIPv6: true}, nil) },
		"stay":    func() error { s.Offer(); return s.GiveUp() },
		"bar":     func() error { s.Bar(); return nil },
		"unbar":   func() error { s.Unbar(); return nil },
		"tick":    func() error { s.Tick(time.Now().Add(time.Second), false); return nil },
		"forget":  func() error { return Forget([]netip.Addr{place.Fronts[0].Addr(), place.Fronts[1].Addr()}) },
		"leave":   func() error { s.Leave(); s.Tick(time.Now(), false); return nil },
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

// move is two machines, from one of which the address goes to the other in order.
type move struct {
	t          *testing.T
	front      string
	sw         *testnet.Switch
	former     *testnet.Machine
	side, heir *testnet.Child // of former, and of the other one
	guest      *testnet.Child // a client on a third machine, from before the move
}

// inBothFamilies runs a test after a move, with clients of each.
func inBothFamilies(t *testing.T, test func(move)) {
	t.Helper()
	beforeMoves(t, func(m move) {
		m.pass(m.side, m.heir)
		test(m)
	})
}

// beforeMoves is inBothFamilies while the address is still where it was.
func beforeMoves(t *testing.T, test func(move)) {
	t.Helper()
	for name, front := range map[string]string{"IPv4": front4, "IPv6": front6} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := move{t: t, front: front, sw: testnet.New(t)}
			m.former, m.side = m.begin("1", "3")
			_, m.heir = m.begin("2", "1")
			m.say(m.side, "take", "done")
			m.guest = testnet.Talk(t, m.machine("9").Role("client", front))
			m.say(m.guest, "hello", "hello")
			test(m)
		})
	}
}

func (m move) machine(number string) *testnet.Machine {
	return m.sw.Machine("to-"+number, "10.78.0."+number+"/24", "fd78::"+number+"/64")
}

// begin starts the side of a machine that may be the heir of another. It knows those that were there before, and they know it.
func (m move) begin(number, heirOf string) (*testnet.Machine, *testnet.Child) {
	m.t.Helper()
	machine := m.machine(number)
	machine.Run("bash", "-c", "for n in 1 2; do echo > /dev/udp/10.78.0.$n/9; done")
	child := testnet.Talk(m.t, machine.Role("side", "10.78.0."+number, m.front, "10.78.0."+heirOf))
	if child.Next(patience) == "" {
		m.t.Fatal("it does not listen")
	}
	return machine, child
}

func (m move) pass(from, to *testnet.Child) {
	m.t.Helper()
	m.say(to, "expect", "done")
	m.say(from, "stay", "done")
	m.say(to, "take", "done")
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

// served tells whether the former holder is the server of a connection that has begun there.
func (m move) served() bool {
	return m.former.Run("ss", "-Htn", "state", "established", "sport = :6443 and ( dst 10.78.0.1 or dst [fd78::1] )") != ""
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
		m.nothingIsLeft()
	})
}

func (m move) nothingIsLeft() {
	m.t.Helper()
	if left := m.former.Run("nft", "list", "tables") + m.former.Run("ip", "route", "show", "table", "all"); strings.Contains(left, table) ||
		strings.Contains(left, "10.78.0.100 ") || strings.Contains(left, "fd78::100 ") {
		m.t.Errorf("the former holder still has\n%s", left)
	}
}

// TestRealForget: a former holder was killed, and the clients of its machine find the heir.
func TestRealForget(t *testing.T) {
	inBothFamilies(t, func(m move) {
		m.say(m.side, "bar", "done")
		late := m.knock()
		m.say(m.side, "forget", "done")
		m.say(late, "hello", "hello")
		m.nothingIsLeft()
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

// TestRealConnectionFollowsTwoMoves: each heir passes its packets on, while a new one is the last heir's. When the address
// has gone round to where nobody knows the connection, its packets do not go round for ever.
func TestRealConnectionFollowsTwoMoves(t *testing.T) {
	inBothFamilies(t, func(m move) {
		m.say(m.guest, "once", "once")
		machine, third := m.begin("3", "2")
		m.pass(m.heir, third)
		m.say(m.guest, "twice", "twice")
		m.say(testnet.Talk(m.t, m.machine("8").Role("client", m.front)), "new", "new")
		if machine.Run("ss", "-Htn", "state", "established") == "" {
			m.t.Error("the holder does not serve a new client")
		}

		m.pass(third, m.side)
		fmt.Fprintln(m.guest.In, "lost")
		m.guest.Next(300 * time.Millisecond) // an answer or none, as it happens
		var link []struct {
			Stats64 struct{ Rx struct{ Packets int } }
		}
		if err := json.Unmarshal([]byte(machine.Run("ip", "-json", "-stats", "link", "show", testnet.Link)), &link); err != nil {
			m.t.Fatal(err)
		}
		if got := link[0].Stats64.Rx.Packets; got == 0 || got > 1000 {
			m.t.Errorf("a machine of the circle has got %d packets", got)
		}
	})
}

// TestRealFormerWithoutIPv6 keeps its clients of IPv4, and the heir tells the others.
func TestRealFormerWithoutIPv6(t *testing.T) {
	beforeMoves(t, func(m move) {
		m.former.Run("sysctl", "net.ipv6.conf.all.disable_ipv6=1")
		m.say(m.heir, "expect4", "done")
		m.say(m.side, "stay", "done")
		m.say(m.heir, "take", "done")
		m.say(m.side, "tick", "done")
		m.say(m.guest, "still", map[string]string{front4: "still", front6: "reset"}[m.front])
	})
}
