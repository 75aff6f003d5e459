package host

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
)

// noRest fails when a measurement left anything in dir.
func noRest(t *testing.T, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) > 0 {
		t.Errorf("left in %s: %v, %v", dir, entries, err)
	}
}

func TestFsyncTimes(t *testing.T) {
	dir := t.TempDir()
	times, err := FsyncTimes(t.Context(), dir, 5)
	if err != nil || len(times) != 5 || slices.Min(times) <= 0 {
		t.Errorf("got %v, %v", times, err)
	}
	noRest(t, dir)

	ctx, cancel := context.WithCancelCause(t.Context())
	stop := errors.New("stop")
	cancel(stop)
	if times, err := FsyncTimes(ctx, dir, 1000); !errors.Is(err, stop) || len(times) > 0 {
		t.Errorf("stopped: %v, %v", times, err)
	}
	noRest(t, dir)
	if _, err := FsyncTimes(t.Context(), filepath.Join(dir, "no"), 1); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("no directory: %v", err)
	}
}

func TestWhatTheKernelSays(t *testing.T) {
	if release, err := KernelRelease(); err != nil || !strings.Contains(release, ".") {
		t.Errorf("release %q, %v", release, err)
	}
	if clock, err := ReadClock(); err != nil || clock.MaxError < 0 {
		t.Errorf("clock %+v, %v", clock, err)
	}
}

// TestTriesLeaveNothing: what is made to try the kernel is not seen outside.
func TestTriesLeaveNothing(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("must run as root: namespaces need it")
	}
	look := func() string {
		links, err := os.ReadDir("/sys/class/net")
		mounts, errMounts := os.ReadFile("/proc/self/mountinfo")
		if err := errors.Join(err, errMounts); err != nil {
			t.Fatal(err)
		}
		var names []string
		for _, l := range links {
			names = append(names, l.Name())
		}
		return strings.Join(names, " ") + "\n" + string(mounts)
	}
	before, dir := look(), t.TempDir()
	if err := TryOverlay(dir); err != nil {
		t.Errorf("overlay: %v", err)
	}
	noRest(t, dir)
	if err := TryVXLAN(); err != nil {
		t.Errorf("VXLAN: %v", err)
	}
	if err := TryRules(t.Context()); err != nil {
		t.Errorf("rules: %v", err)
	}
	if err := TryNft(t.Context(), "table ip probe { chain in { type filter hook input priority 0; jump in; }; }"); err == nil {
		t.Error("a rule is taken that only the kernel knows to be wrong")
	}
	if rules, err := Nft(t.Context(), "", "list", "tables"); err != nil || strings.Contains(rules, "probe") {
		t.Errorf("rules were loaded: %s, %v", rules, err)
	}
	if diff := cmp.Diff(before, look()); diff != "" {
		t.Errorf("links or mounts have changed:\n%s", diff)
	}
	if err := TryOverlay("/proc"); err == nil {
		t.Error("an overlay was written in /proc")
	}
	noRest(t, dir)
}

func TestParseListeners(t *testing.T) {
	const head = "  sl  local_address rem_address   st tx_queue\n"
	for _, tc := range []struct {
		network, lines string
		want           []string
	}{
		{"tcp", "   0: 0100007F:18EB 00000000:0000 0A 0\n", []string{"127.0.0.1:6379"}},
		{"tcp", "   0: 0B0012C6:094C 00000000:0000 0A 0\n   1: 0B0012C6:094C 0C0012C6:D2F0 01 0\n", []string{"198.18.0.11:2380"}},
		{"tcp", "   0: 00000000000000000000000000000000:192B 00000000000000000000000000000000:0000 0A 0\n", []string{"[::]:6443"}},
		{"tcp", "   0: 0000000000000000FFFF00000100007F:192B 00000000000000000000000000000000:0000 0A 0\n", []string{"127.0.0.1:6443"}},
		{"tcp", "   0: B80D01200000000000000000010000FE:0035 0:0 0A 0\n", []string{"[2001:db8::fe00:1]:53"}},
		{"udp", "10900: 00000000:2118 00000000:0000 07 0\n10901: 00000000:2119 00000000:0000 01 0\n", []string{"0.0.0.0:8472"}},
		{"tcp", "   0: 0100007F 0:0 0A\n   1: xyz:1 0:0 0A\n   2: 01:1 0:0 0A\n short\n", nil},
	} {
		var got []string
		for _, l := range parseListeners(tc.network, []byte(head+tc.lines)) {
			got = append(got, l.Address.String())
		}
		if diff := cmp.Diff(tc.want, got); diff != "" {
			t.Errorf("%q:\n%s", tc.lines, diff)
		}
	}
}

// TestPortsOnThisMachine: a port that is held is in the list and cannot be
// taken; one that was tried is free again.
func TestPortsOnThisMachine(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	tcp, udp := ln.Addr().String(), conn.LocalAddr().String()
	all, err := Listeners()
	if err != nil {
		t.Fatal(err)
	}
	for network, address := range map[string]string{"tcp": tcp, "udp": udp} {
		if !slices.Contains(all, Listener{Network: network, Address: netip.MustParseAddrPort(address)}) {
			t.Errorf("%s %s is not in the list", network, address)
		}
		if err := TryListen(t.Context(), network, address); err == nil {
			t.Errorf("%s %s was taken twice", network, address)
		}
	}
	_, port, _ := strings.Cut(tcp, ":")
	if err := TryListen(t.Context(), "tcp", "0.0.0.0:"+port); err == nil {
		t.Error("a port of one address was taken for all")
	}
	_ = ln.Close()
	for range 2 {
		if err := TryListen(t.Context(), "tcp", "169.254.99.99:"+port); err != nil {
			t.Errorf("an address that is still to come: %v", err)
		}
	}
}

func TestFileSystem(t *testing.T) {
	const mounts = `22 1 254:0 / / rw - ext4 /dev/vda rw
30 22 0:30 / /var rw shared:1 - xfs /dev/vdb rw
31 30 0:31 / /var/lib/kuorum rw - overlay overlay rw
32 30 0:32 / /var/lib/kuorum rw - btrfs /dev/vdc rw
bad line
`
	for path, want := range map[string]string{
		"/": "ext4", "/home/x": "ext4", "/var": "xfs", "/var/lib": "xfs", "/variable": "ext4",
		"/var/lib/kuorum": "btrfs", "/var/lib/kuorum/etcd": "btrfs", "/var/lib/kuorum2": "xfs",
	} {
		if got := FileSystem([]byte(mounts), path); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
	if got := FileSystem(nil, "/"); got != "" {
		t.Errorf("no mounts: %q", got)
	}
}

func TestExisting(t *testing.T) {
	dir := t.TempDir()
	for path, want := range map[string]string{dir: dir, dir + "/not/yet": dir, "/": "/"} {
		if got := Existing(path); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
}

func TestControllers(t *testing.T) {
	unified := t.TempDir()
	if err := os.WriteFile(filepath.Join(unified, "cgroup.controllers"), []byte("cpuset cpu io memory pids\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	got, err := Controllers([]Hierarchy{{Options: "cpu,cpuacct"}, {Options: "none,name=systemd"}, {Options: "memory"}, {Mount: unified, V2: true}})
	if diff := cmp.Diff([]string{"cpu", "cpuacct", "cpuset", "io", "memory", "pids"}, got); err != nil || diff != "" {
		t.Errorf("%v\n%s", err, diff)
	}
	if _, err := Controllers([]Hierarchy{{Mount: unified + "/no", V2: true}}); err == nil {
		t.Error("a hierarchy that is not there has controllers")
	}
}

// connected are the two ends of a connection on the loopback.
func connected(t *testing.T) (near, far *net.TCPConn) {
	t.Helper()
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	if near, err = net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = near.Close() })
	if far, err = ln.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = far.Close() })
	return near, far
}

// deafen has the kernel drop all that comes for conn, as if its machine were gone.
func deafen(t *testing.T, conn *net.TCPConn) {
	t.Helper()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	var refused error
	err = raw.Control(func(fd uintptr) {
		refused = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	if err := errors.Join(err, refused, conn.SetLinger(0)); err != nil {
		t.Fatal(err)
	}
}

func TestEndWhenUnheard(t *testing.T) {
	t.Parallel()
	silent, speaker := connected(t)
	idle, idleEnd := connected(t)
	asking, askingEnd := connected(t)
	deafen(t, idleEnd)
	deafen(t, askingEnd)
	for _, conn := range []*net.TCPConn{silent, idle, asking} {
		// Keep-alive alone would take ten seconds.
		if err := errors.Join(EndWhenUnheard(conn, time.Second), conn.SetReadDeadline(time.Now().Add(8*time.Second))); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := asking.Write([]byte("?")); err != nil {
		t.Fatal(err)
	}
	for name, conn := range map[string]*net.TCPConn{"is idle": idle, "has asked": asking} {
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ETIMEDOUT) {
			t.Errorf("a connection that %s and hears nothing: %v", name, err)
		}
	}
	_, unsent := speaker.Write([]byte("!"))
	if _, err := silent.Read(make([]byte, 1)); err != nil || unsent != nil {
		t.Errorf("a connection whose other machine was only silent for as long: %v, %v", err, unsent)
	}
}

func TestLastExchange(t *testing.T) {
	near, far := connected(t)
	speak := func(from, to net.Conn) {
		if _, err := from.Write([]byte("x")); err != nil {
			t.Fatal(err)
		}
		if _, err := to.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	raw, err := near.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	look := func() Exchange {
		last, err := LastExchange(raw)
		if err != nil {
			t.Fatal(err)
		}
		return last
	}
	speak(far, near)
	for look().Received < 20*time.Millisecond {
		runtime.Gosched() // the kernel's clock is what is waited for
	}
	speak(near, far)
	if last := look(); last.Sent >= last.Received {
		t.Errorf("spoke last, and the kernel says %+v", last)
	}
	for look().Sent < 20*time.Millisecond {
		runtime.Gosched()
	}
	speak(far, near)
	if last := look(); last.Received >= last.Sent || last.BytesReceived != 2 {
		t.Errorf("was answered, and the kernel says %+v", last)
	}
	_ = near.Close()
	if _, err := LastExchange(raw); err == nil {
		t.Error("a closed connection is told about")
	}
}
