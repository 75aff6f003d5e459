package relay

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"net/netip"
	"os"
	"syscall"
	"time"
	"unsafe"
)

// No descriptor here blocks. So the calls that send packets or are made for each message are raw ones: told of them, Go's runtime would wake a
// thread to watch, and another to take over whenever the kernel lets the receiver run first.

// count is the result of a raw call.
func count(n, _ uintptr, errno syscall.Errno) (int, error) {
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// some is the result of a read, with io.EOF at the end.
func some(n int, err error) (int, error) {
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

func receive(fd int, into []byte, flags uintptr) (int, error) {
	return some(count(syscall.RawSyscall6(syscall.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(&into[0])), uintptr(len(into)), flags, 0, 0)))
}

func send(fd int, data []byte) (int, error) {
	return count(syscall.RawSyscall6(syscall.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(&data[0])), uintptr(len(data)), syscall.MSG_NOSIGNAL, 0, 0))
}

func closeWrite(fd int) error {
	_, err := count(syscall.RawSyscall(syscall.SYS_SHUTDOWN, uintptr(fd), syscall.SHUT_WR, 0))
	return err
}

// release closes fd, which is gone even after an error.
func release(fd int) { _, _, _ = syscall.RawSyscall(syscall.SYS_CLOSE, uintptr(fd), 0, 0) }

// duplicate returns another descriptor of conn, which the caller owns.
func duplicate(conn syscall.Conn) (fd int, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	closed := raw.Control(func(old uintptr) {
		fd, err = count(syscall.Syscall(syscall.SYS_FCNTL, old, syscall.F_DUPFD_CLOEXEC, 0))
	})
	return fd, cmp.Or(closed, os.NewSyscallError("fcntl", err))
}

const socketFlags = syscall.SOCK_NONBLOCK | syscall.SOCK_CLOEXEC

func accept(listener int) (fd int, from netip.AddrPort, err error) {
	var a sockaddr
	size := uint32(len(a))
	fd, err = count(syscall.RawSyscall6(syscall.SYS_ACCEPT4, uintptr(listener), uintptr(unsafe.Pointer(&a)), uintptr(unsafe.Pointer(&size)), socketFlags, 0, 0))
	return fd, a.addrPort(), os.NewSyscallError("accept4", err)
}

// connect returns a socket that can be written when it is connected, or has failed to.
func connect(to netip.AddrPort) (int, error) {
	a := sockaddrOf(to)
	fd, err := syscall.Socket(a.family(), syscall.SOCK_STREAM|socketFlags, 0)
	if err != nil {
		return 0, os.NewSyscallError("socket", err)
	}
	if err = spareAck(fd); err == nil {
		_, err = count(syscall.RawSyscall(syscall.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&a)), uintptr(len(a))))
	}
	if err != nil && !errors.Is(err, syscall.EINPROGRESS) {
		release(fd)
		return 0, os.NewSyscallError("connect", err)
	}
	return fd, nil
}

// sockaddr is a struct sockaddr_in of ip(7), or a sockaddr_in6 of ipv6(7) without a scope.
type sockaddr [syscall.SizeofSockaddrInet6]byte

// Where its parts begin, after the family.
const portAt, ipv4At, ipv6At = 2, 4, 8

func sockaddrOf(of netip.AddrPort) (a sockaddr) {
	family, at := uint16(syscall.AF_INET6), ipv6At
	if of.Addr().Is4() {
		family, at = syscall.AF_INET, ipv4At
	}
	binary.NativeEndian.PutUint16(a[:], family)
	binary.BigEndian.PutUint16(a[portAt:], of.Port())
	copy(a[at:], of.Addr().AsSlice())
	return a
}

func (a sockaddr) family() int { return int(binary.NativeEndian.Uint16(a[:])) }

func (a sockaddr) addrPort() netip.AddrPort {
	address := netip.AddrFrom16([16]byte(a[ipv6At:])).Unmap()
	if a.family() == syscall.AF_INET {
		address = netip.AddrFrom4([4]byte(a[ipv4At:]))
	}
	return netip.AddrPortFrom(address, binary.BigEndian.Uint16(a[portAt:]))
}

// connectError is that of a socket that has failed to connect.
func connectError(fd int) error {
	errno, err := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_ERROR)
	return os.NewSyscallError("connect", cmp.Or(err, error(syscall.Errno(errno))))
}

// tune has a socket send at once what it is given, and be kept alive as Conn.KeepAlive says.
func tune(fd int, idle time.Duration) error {
	const probes = 3
	seconds := func(d time.Duration) int { return max(1, int(d/time.Second)) }
	return os.NewSyscallError("setsockopt", cmp.Or(
		syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_NODELAY, 1),
		syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_KEEPIDLE, seconds(idle)),
		syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_KEEPINTVL, seconds(idle/probes)),
		syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_KEEPCNT, probes),
		syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_KEEPALIVE, 1),
	))
}

// spareAck has a new connection send its first acknowledgement with its first bytes, which follow at once: that is a
// packet less, and a server is woken once for a client, not twice. On a listener it holds for all that it accepts.
func spareAck(fd int) error {
	return os.NewSyscallError("setsockopt", syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 0))
}

// pipe is what splice(2) needs between two sockets.
type pipe struct{ out, in int }

func newPipe() (pipe, error) {
	var ends [2]int
	if err := syscall.Pipe2(ends[:], syscall.O_NONBLOCK|syscall.O_CLOEXEC); err != nil {
		return pipe{}, os.NewSyscallError("pipe2", err)
	}
	_, _, _ = syscall.Syscall(syscall.SYS_FCNTL, uintptr(ends[0]), syscall.F_SETPIPE_SZ, streamSize) // a smaller one is only slower
	return pipe{ends[0], ends[1]}, nil
}

func (p pipe) close() {
	release(p.out)
	release(p.in)
}

func (p pipe) fill(from int) (int, error) { return some(splice(from, p.in, streamSize)) }

func (p pipe) pour(to, n int) (int, error) { return splice(p.out, to, n) }

// empty returns the n bytes that p still holds.
func (p pipe) empty(n int) []byte {
	if n == 0 {
		return nil
	}
	rest := make([]byte, n)
	_, _ = syscall.Read(p.out, rest) // a pipe gives all that it has, and does not fail to (pipe(7))
	return rest
}

func splice(from, to, most int) (int, error) {
	const nonblock = 2 // SPLICE_F_NONBLOCK
	for {
		n, err := count(syscall.RawSyscall6(syscall.SYS_SPLICE, uintptr(from), 0, uintptr(to), 0, uintptr(most), nonblock))
		if !errors.Is(err, syscall.EINTR) {
			return n, err
		}
	}
}
