//go:build lab

package peerport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/testnet"
)

// That members of the real etcd do not wait for each other is for TestPowerCutTakesThePageCache, in a lab.

const peers, metrics = "10.77.0.11:2380", "127.0.0.1:2381"

func TestMain(m *testing.M) { os.Exit(testnet.Main(m, map[string]testnet.Role{"member": member})) }

// member is an agent with its etcd, which listens at each address that it is told. At the word "end" that has ended.
func member([]string) error {
	ctx := context.Background()
	open := Port{netip.MustParseAddrPort(peers), metrics, slog.New(slog.NewTextHandler(os.Stderr, nil))}.Shut(ctx)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); fmt.Println("done") {
		if lines.Text() == "end" {
			open()
			continue
		}
		listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", lines.Text())
		if err != nil {
			return err
		}
		defer func() { _ = listener.Close() }()
	}
	return nil
}

// starting is a member that listens for its peers, and does not serve yet.
type starting struct {
	*testnet.Child
	machine *testnet.Machine
	peer    *os.File // its network
}

func start(t *testing.T) starting {
	t.Helper()
	sw := testnet.New(t)
	m := sw.Machine("member", "10.77.0.11/24")
	s := starting{testnet.Talk(t, m.Role("member")), m, sw.Machine("peer", "10.77.0.12/24").File()}
	s.tell(t, peers)
	if !s.shut(t) {
		t.Fatal("the port is open from the start")
	}
	return s
}

func (s starting) tell(t *testing.T, line string) {
	t.Helper()
	if _, err := fmt.Fprintln(s.In, line); err != nil || s.Next(10*time.Second) != "done" {
		t.Fatalf("the member has not followed %q: %v", line, err)
	}
}

func (s starting) shut(t *testing.T) bool {
	t.Helper()
	conn, err := host.DialIn(t.Context(), s.peer, "tcp", peers)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return true
	}
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
	return false
}

func (s starting) opensWithin(t *testing.T, limit time.Duration) bool {
	t.Helper()
	for begin := time.Now(); time.Since(begin) < limit; <-time.After(lookEvery) {
		if !s.shut(t) {
			return true
		}
	}
	return false
}

func (s starting) leavesNothing(t *testing.T) {
	t.Helper()
	if left := s.machine.Run("nft", "list", "ruleset"); left != "" {
		t.Errorf("left in the kernel:\n%s", left)
	}
}

func TestRealPortOpensWhenItServes(t *testing.T) {
	s := start(t)
	if s.opensWithin(t, lasts+renewEvery) {
		t.Fatal("the port of a member that takes long has opened")
	}
	s.tell(t, metrics)
	if !s.opensWithin(t, 5*lasts) {
		t.Fatal("it serves, and the port is shut")
	}
	s.leavesNothing(t)
}

func TestRealPortOpensWithoutItsAgent(t *testing.T) {
	s := start(t)
	if err := s.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if !s.opensWithin(t, 5*lasts) {
		t.Error("the port stays shut")
	}
}

func TestRealMemberThatNeverServes(t *testing.T) {
	s := start(t)
	s.tell(t, "end")
	s.leavesNothing(t)
}
