package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// fsyncBytes is about the size of an entry in the log of a Kubernetes
// cluster's etcd.
const fsyncBytes = 2 << 10

// FsyncTimes writes n times 2 KiB to the end of a temporary file in dir, each
// write followed by fdatasync, and returns how long each fdatasync took with
// its write: what etcd does for each entry of its log. It blocks until then or until ctx ends,
// between two writes; the file is removed in any case. The times measured
// until an error are returned with it.
func FsyncTimes(ctx context.Context, dir string, n int) (times []time.Duration, err error) {
	f, err := os.CreateTemp(dir, ".kuorum-fsync-*")
	if err != nil {
		return nil, fmt.Errorf("cannot measure the disk: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(f.Name())) }()
	// Zeros might be left out by a disk that compresses.
	data := make([]byte, fsyncBytes)
	for i := range data {
		data[i] = byte(i*i + i>>3)
	}
	for range n {
		if ctx.Err() != nil {
			return times, context.Cause(ctx)
		}
		start := time.Now()
		if _, err := f.Write(data); err != nil {
			return times, fmt.Errorf("cannot measure the disk: %w", err)
		}
		if err := retry(func() error { return unix.Fdatasync(int(f.Fd())) }); err != nil {
			return times, fmt.Errorf("cannot measure the disk: fdatasync of %s: %w", f.Name(), err)
		}
		times = append(times, time.Since(start))
	}
	return times, nil
}

// Clock is what the kernel knows about its own clock (adjtimex(2)).
type Clock struct {
	Synchronised bool          // somebody keeps it by a reference, and says so
	MaxError     time.Duration // by how much it may be off; without meaning when not Synchronised
}

// ReadClock asks the kernel how its clock is kept. It changes nothing and needs
// no rights.
func ReadClock() (Clock, error) {
	var t unix.Timex
	state, err := unix.Adjtimex(&t)
	if err != nil {
		return Clock{}, fmt.Errorf("cannot ask the kernel about its clock: %w", err)
	}
	return Clock{
		Synchronised: state != unix.TIME_ERROR && t.Status&unix.STA_UNSYNC == 0,
		MaxError:     time.Duration(t.Maxerror) * time.Microsecond,
	}, nil
}

// KernelRelease is what uname -r prints.
func KernelRelease() (string, error) {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return "", fmt.Errorf("cannot ask for the kernel's release: %w", err)
	}
	return unix.ByteSliceToString(u.Release[:]), nil
}

// rules are of all kinds by which kube-proxy and NetworkPolicies do their work. Kernels made for one purpose lack some:
// WSL's had no fib for years.
const rules = `add table inet probe
add chain inet probe before { type filter hook prerouting priority raw; }
add rule inet probe before fib saddr . iif oif missing drop
add rule inet probe before fib daddr type local accept
add chain inet probe between { type filter hook forward priority filter; }
add rule inet probe between numgen random mod 2 vmap { 0 : accept, 1 : drop }
add rule inet probe between ct state established reject
add chain inet probe after { type nat hook postrouting priority srcnat; }
add rule inet probe after masquerade fully-random
`

// TryRules tries whether the kernel takes the rules that Services and NetworkPolicies need, and lets them remove connections, as TryNft does.
func TryRules(ctx context.Context) error {
	if err := TryNft(ctx, rules); err != nil {
		return err
	}
	return elsewhere(NetworkNamespace, func() error { return ForgetConnections(netip.IPv4Unspecified()) })
}

// TryNft tries whether the kernel takes a script, in a network namespace that ends with the call. It loads no rule, and needs root's rights.
func TryNft(ctx context.Context, script string) error {
	return elsewhere(NetworkNamespace, func() error {
		_, err := Nft(ctx, script, "-c", "-f", "-")
		return err
	})
}

// TryOverlay mounts an overlay whose upper directory is below dir and writes a
// file through it, in a mount namespace that ends with the call: no mount is
// seen by others, and nothing of it stays. It needs root's rights.
func TryOverlay(dir string) (err error) {
	top, err := os.MkdirTemp(dir, ".kuorum-overlay-*")
	if err != nil {
		return fmt.Errorf("cannot try an overlay: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(top)) }()
	return elsewhere(unix.CLONE_NEWNS, func() error {
		if err := mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		path := func(name string) string { return filepath.Join(top, name) }
		for _, name := range []string{"lower", "upper", "work", "root"} {
			if err := os.Mkdir(path(name), 0o700); err != nil {
				return err
			}
		}
		if err := mount("overlay", path("root"), "overlay", 0, "lowerdir="+path("lower")+",upperdir="+path("upper")+",workdir="+path("work")); err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(path("root"), "file"), nil, 0o600)
	})
}

// Exchange is how long ago bytes of the application went out on a TCP
// connection, and came in; a side that never spoke counts from the connection's
// start.
type Exchange struct {
	Sent, Received time.Duration
	// BytesReceived is the total that has come in, read or not.
	BytesReceived uint64
	// Unacknowledged tells that the other machine has not confirmed all that was
	// sent: it is away, or a packet was lost and is not sent again yet.
	Unacknowledged bool
}

// Socket lends its descriptor, as a syscall.RawConn does.
type Socket interface {
	Control(func(fd uintptr)) error
}

// LastExchange asks the kernel (tcp(7), TCP_INFO). It costs a system call and
// does not block; it fails on a connection that is closed.
func LastExchange(conn Socket) (Exchange, error) {
	var info *unix.TCPInfo
	var inner error
	err := conn.Control(func(fd uintptr) {
		info, inner = unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
	})
	if err := errors.Join(err, inner); err != nil {
		return Exchange{}, fmt.Errorf("cannot ask the kernel about a connection: %w", err)
	}
	return Exchange{
		Sent:     time.Duration(info.Last_data_sent) * time.Millisecond,
		Received: time.Duration(info.Last_data_recv) * time.Millisecond,

		BytesReceived:  info.Bytes_received,
		Unacknowledged: info.Unacked > 0,
	}, nil
}

// EndWhenUnheard has the kernel end a connection whose other machine has acknowledged nothing for that long, whether something is under
// way or not: an idle one is probed each second (tcp(7), TCP_USER_TIMEOUT). It does not block; it fails on a connection that is closed.
func EndWhenUnheard(conn *net.TCPConn, after time.Duration) error {
	raw, err := conn.SyscallConn()
	var inner error
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			inner = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(after.Milliseconds()))
		})
	}
	probes := net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second}
	if err := errors.Join(err, inner, conn.SetKeepAliveConfig(probes)); err != nil {
		return fmt.Errorf("cannot have the kernel watch a connection: %w", err)
	}
	return nil
}

const inotifyLimit = "fs/inotify/max_user_instances"

// Inotify is how many instances of inotify all processes of root hold, and how
// many they may (inotify(7)). The kernel counts them per user, across all
// containers and namespaces that have no user namespace of their own.
func Inotify() (used, limit int, err error) {
	text, err := os.ReadFile(filepath.Join("/proc/sys", inotifyLimit))
	if err != nil {
		return 0, 0, fmt.Errorf("cannot read the limit of inotify: %w", err)
	}
	if limit, err = strconv.Atoi(strings.TrimSpace(string(text))); err != nil {
		return 0, 0, fmt.Errorf("cannot read the limit of inotify: %w", err)
	}
	links, err := filepath.Glob("/proc/[0-9]*/fd/*")
	if err != nil {
		return 0, 0, fmt.Errorf("cannot count what uses inotify: %w", err)
	}
	for _, link := range links {
		if to, err := os.Readlink(link); err == nil && to == "anon_inode:inotify" && rootOwns(link) {
			used++
		}
	}
	return used, limit, nil
}

// LimitInotify sets how many instances the processes of each user may hold, on
// the whole host and until it starts again.
func LimitInotify(limit int) error { return Sysctl(inotifyLimit, strconv.Itoa(limit)) }

// rootOwns tells whether the process whose descriptor that is runs as root.
func rootOwns(link string) bool {
	process, err := os.Stat(filepath.Dir(filepath.Dir(link)))
	if err != nil {
		return false
	}
	stat, ok := process.Sys().(*syscall.Stat_t)
	return ok && stat.Uid == 0
}

// Monotonic is a moment in all processes of this machine: since it has started, without the time in which it slept.
func Monotonic() (time.Duration, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		return 0, fmt.Errorf("cannot read the clock: %w", err)
	}
	return time.Duration(now.Nano()), nil
}

// SharedMemory is a file in memory only, for this process and those that it hands it to. The caller closes it.
func SharedMemory(name string) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("cannot share memory: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil //nolint:gosec // a descriptor is not negative
}
