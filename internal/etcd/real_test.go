//go:build lab

package etcd

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/testnet"
)

const peerPort = "2380"

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"hear": hear, "beat": beat, "stream": stream}))
}

// hear is a follower.
func hear([]string) error {
	ln, err := net.Listen("tcp4", ":"+peerPort)
	if err != nil {
		return err
	}
	return testnet.Echo(ln)
}

// beat is a leader: it sends each follower a beat every 100 ms, and tells of flaps.
func beat(followers []string) error {
	var others []netip.Addr
	for _, text := range followers {
		conn, err := net.Dial("tcp4", text+":"+peerPort)
		if err != nil {
			return err
		}
		others = append(others, netip.MustParseAddr(text))
		go func() {
			for range time.Tick(100 * time.Millisecond) {
				if _, err := conn.Write([]byte("beat ")); err != nil {
					return
				}
			}
		}()
	}
	fmt.Println("ready")
	w := LinkWatch{
		Port: 2380, Patience: 500 * time.Millisecond, Log: slog.Default(),
		Others: func() []netip.Addr { return others },
		Flaps:  func(_ context.Context, reached []netip.Addr) { fmt.Println("flaps", reached) },
	}
	w.Run(context.Background())
	return nil
}

// stream is beat with one more connection to each follower, on which it only listens, and whose end it tells.
func stream(followers []string) error {
	for _, text := range followers {
		conn, err := net.Dial("tcp4", text+":"+peerPort)
		if err != nil {
			return err
		}
		go func() {
			_, _ = conn.Read(make([]byte, 1))
			fmt.Println("ended", text)
		}()
	}
	return beat(followers)
}

// threeMembers are a leader in that role, and its followers a and b.
func threeMembers(t *testing.T, role string) (map[string]*testnet.Machine, *testnet.Child) {
	t.Helper()
	sw := testnet.New(t)
	at := map[string]*testnet.Machine{}
	for i, name := range []string{"leader", "a", "b"} {
		at[name] = sw.Machine("to-"+name, fmt.Sprintf("10.78.1.%d/24", i+1))
	}
	start := func(name, role string, args ...string) *testnet.Child {
		member := testnet.Talk(t, at[name].Role(role, args...))
		if said := member.Next(30 * time.Second); said != "ready" {
			t.Fatalf("%s says %q", name, said)
		}
		return member
	}
	start("a", "hear")
	start("b", "hear")
	return at, start("leader", role, "10.78.1.2", "10.78.1.3")
}

// TestRealSilentPeer: the connections with a member that is cut off end, also those on which nothing is sent, and not too soon. Idle
// ones with another stay.
func TestRealSilentPeer(t *testing.T) {
	if err := host.TryReset(); err != nil {
		t.Fatal(err)
	}
	begun := time.Now()
	at, leader := threeMembers(t, "stream")
	at["b"].Cut()
	got, after := leader.Next(4*goneAfter), time.Since(begun)
	if got += leader.Next(time.Second); got != "ended 10.78.1.3" || after < goneAfter {
		t.Errorf("after %v the leader says %q", after, got)
	}
}

// TestRealFlaps: a leader's link that comes and goes is noticed as it comes for the third time.
// One follower's is not the leader's trouble.
func TestRealFlaps(t *testing.T) {
	at, leader := threeMembers(t, "beat")
	flap := func(name string) {
		at[name].Cut()
		beat := time.NewTicker(time.Second)
		defer beat.Stop()
		<-beat.C
		at[name].Restore()
		<-beat.C // what was lost is sent again after about as long as the break was, or up to twice that
		<-beat.C
	}
	for range 3 {
		flap("a")
	}
	if got := leader.Next(time.Second); got != "" {
		t.Errorf("a follower's link comes and goes, and the leader says %q", got)
	}
	for range 3 {
		flap("leader")
	}
	if got := leader.Next(5 * time.Second); !strings.HasPrefix(got, "flaps [10.78.1.") {
		t.Errorf("the leader's link comes and goes, and it says %q", got)
	}
}
