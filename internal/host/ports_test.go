package host

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// connectLoopback connects two addresses of the loopback until the test ends, and returns the port at the second.
func connectLoopback(t *testing.T, from, to string) uint16 {
	t.Helper()
	ln, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp4", to+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	conn, err := dialer.DialContext(t.Context(), "tcp4", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	accepted, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = accepted.Close() })
	return netip.MustParseAddrPort(ln.Addr().String()).Port()
}

// TestSilencesOfOnePort: connections count that have the port at either end, and no others.
func TestSilencesOfOnePort(t *testing.T) {
	t.Parallel()
	port := connectLoopback(t, "127.78.0.1", "127.78.0.2")
	connectLoopback(t, "127.78.0.3", "127.78.0.2")
	got, err := Silences(port)
	if err != nil {
		t.Fatal(err)
	}
	want := map[netip.Addr]time.Duration{netip.MustParseAddr("127.78.0.1"): 0, netip.MustParseAddr("127.78.0.2"): 0}
	foreign := cmpopts.IgnoreMapEntries(func(a netip.Addr, _ time.Duration) bool { return !netip.MustParsePrefix("127.78.0.0/24").Contains(a) })
	if diff := cmp.Diff(want, got, foreign); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
