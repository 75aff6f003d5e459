package host

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// TryListen takes and leaves a port at once: a nil error says that it is free.
// network is "tcp" or "udp", address IP:PORT; the machine need not have the
// address yet.
func TryListen(ctx context.Context, network, address string) error {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) })
		return errors.Join(err, failed)
	}}
	if network == "udp" {
		conn, err := config.ListenPacket(ctx, "udp4", address)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	ln, err := config.Listen(ctx, "tcp4", address)
	if err != nil {
		return err
	}
	return ln.Close()
}

// Listener is a port that somebody of this network namespace holds.
type Listener struct {
	Network string         // "tcp" or "udp"
	Address netip.AddrPort // 0.0.0.0 or :: for every address
	Waiting int            // connections of TCP that the kernel has made, and the program has not accepted
}

// Listeners lists the ports of this network namespace that are held, from
// /proc: it disturbs nobody, as taking them would.
func Listeners() ([]Listener, error) {
	var all []Listener
	for _, name := range []string{"tcp", "tcp6", "udp", "udp6"} {
		data, err := os.ReadFile("/proc/net/" + name)
		if errors.Is(err, fs.ErrNotExist) {
			continue // a kernel without IPv6
		}
		if err != nil {
			return nil, fmt.Errorf("cannot list the ports that are held: %w", err)
		}
		all = append(all, parseListeners(strings.TrimSuffix(name, "6"), data)...)
	}
	return all, nil
}

// States of sockets in /proc/net: a UDP socket without a peer is closed.
const (
	stateListen = "0A"
	stateClosed = "07"
)

// parseListeners reads a /proc/net/tcp or /proc/net/udp, or one of IPv6.
func parseListeners(network string, data []byte) []Listener {
	want := stateListen
	if network == "udp" {
		want = stateClosed
	}
	var found []Listener
	for line := range strings.Lines(string(data)) {
		fields := strings.Fields(line)
		if len(fields) < 5 || fields[3] != want {
			continue
		}
		address, ok := parseProcAddress(fields[1])
		if !ok {
			continue
		}
		l := Listener{Network: network, Address: address}
		_, queue, _ := strings.Cut(fields[4], ":")
		if n, err := strconv.ParseInt(queue, 16, 32); err == nil && network == "tcp" {
			l.Waiting = int(n)
		}
		found = append(found, l)
	}
	return found
}

// parseProcAddress reads "0100007F:1F90": words of 32 bits in the machine's
// own byte order, which is little-endian wherever kuorum runs.
func parseProcAddress(text string) (netip.AddrPort, bool) {
	left, right, _ := strings.Cut(text, ":")
	raw, err := hex.DecodeString(left)
	if err != nil || len(raw)%4 != 0 {
		return netip.AddrPort{}, false
	}
	port, err := strconv.ParseUint(right, 16, 16)
	if err != nil {
		return netip.AddrPort{}, false
	}
	for word := range slices.Chunk(raw, 4) {
		slices.Reverse(word)
	}
	address, ok := netip.AddrFromSlice(raw)
	return netip.AddrPortFrom(address.Unmap(), uint16(port)), ok
}

// Silences is for how long each machine that this one has TCP connections of IPv4 with,
// port being at either end, has left something unconfirmed that was sent to it more than
// once. It is 0 for one that answers: kernels confirm what they get, also where the program
// stands still or waits for a processor. See sock_diag(7) and TCP_INFO in tcp(7).
func Silences(port uint16) (map[netip.Addr]time.Duration, error) {
	connections, err := connectionsAt(port)
	if err != nil {
		return nil, fmt.Errorf("cannot ask the kernel for TCP connections: %w", err)
	}
	silences := map[netip.Addr]time.Duration{}
	for _, c := range connections {
		var silence time.Duration
		if c.repeats() {
			silence = time.Duration(c.info.Last_ack_recv) * time.Millisecond
		}
		silences[c.peer] = max(silences[c.peer], silence)
	}
	return silences, nil
}

// ResetSilent ends the connections that Silences looks at with one machine, if that is silent and nothing has come on any of them for that
// long, and tells how many. Their programs get ECONNABORTED. It needs CAP_NET_ADMIN, and a kernel with CONFIG_INET_DIAG_DESTROY.
func ResetSilent(port uint16, machine netip.Addr, after time.Duration) (int, error) {
	connections, err := connectionsAt(port)
	if err != nil {
		return 0, fmt.Errorf("cannot ask the kernel for TCP connections: %w", err)
	}
	connections = slices.DeleteFunc(connections, func(c connection) bool { return c.peer != machine })
	heard := func(c connection) bool {
		return int64(min(c.info.Last_ack_recv, c.info.Last_data_recv)) < after.Milliseconds()
	}
	if slices.ContainsFunc(connections, heard) || !slices.ContainsFunc(connections, connection.repeats) {
		return 0, nil
	}
	return len(connections), destroyAll(connections)
}

// ResetOwned ends the connections of IPv4 that one process has with peer, as ResetSilent does. One that does not run has none.
func ResetOwned(pid int, peer netip.AddrPort) error {
	connections, err := connectionsAt(peer.Port())
	if err != nil {
		return fmt.Errorf("cannot ask the kernel for TCP connections: %w", err)
	}
	connections = slices.DeleteFunc(connections, func(c connection) bool { return c.peer != peer.Addr() })
	if len(connections) == 0 {
		return nil
	}
	open, err := openFiles(pid)
	if err != nil {
		return fmt.Errorf("cannot list the sockets of process %d: %w", pid, err)
	}
	return destroyAll(slices.DeleteFunc(connections, func(c connection) bool { return !open[fmt.Sprintf("socket:[%d]", c.inode)] }))
}

// openFiles are those of a process, by what proc_pid_fd(5) calls them.
func openFiles(pid int) (map[string]bool, error) {
	dir := fmt.Sprintf("/proc/%d/fd/", pid)
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	open := map[string]bool{}
	for _, entry := range entries {
		name, err := os.Readlink(dir + entry.Name())
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // it may have been closed meanwhile
			return nil, err
		}
		open[name] = true
	}
	return open, nil
}

func destroyAll(connections []connection) error {
	for _, c := range connections {
		if err := c.destroy(); err != nil && !errors.Is(err, unix.ENOENT) { // it may have ended meanwhile
			return fmt.Errorf("cannot end a connection with %s: %w", c.peer, err)
		}
	}
	return nil
}

// TryReset tells whether the kernel has what ResetSilent needs. It ends no connection, and needs no rights.
func TryReset() error {
	if _, err := connectionsAt(0); err != nil { // without tcp_diag the next request would find nothing as well
		return fmt.Errorf("cannot ask the kernel for TCP connections: %w", err)
	}
	const idSize = 48
	if err := (connection{id: make([]byte, idSize)}).destroy(); !errors.Is(err, unix.ENOENT) { // none is at port 0
		return fmt.Errorf("cannot end a connection: %w", err)
	}
	return nil
}

// connection is an established one of TCP.
type connection struct {
	peer  netip.Addr
	id    []byte // struct inet_diag_sockid
	inode uint32 // of its socket
	info  unix.TCPInfo
}

func (c connection) repeats() bool { return c.info.Unacked > 0 && c.info.Retransmits > 0 }

// destroy names the socket by its cookie too. Package netlink names addresses alone, and by those the kernel finds the
// listener once the connection is gone.
func (c connection) destroy() error {
	request := nl.NewNetlinkRequest(nl.SOCK_DESTROY, unix.NLM_F_ACK)
	request.AddRawData(append([]byte{unix.AF_INET, unix.IPPROTO_TCP, 7: 0}, c.id...)) // struct inet_diag_req_v2
	_, err := request.Execute(unix.NETLINK_INET_DIAG, 0)
	return err
}

// connectionsAt has the kernel choose those of IPv4 with port at either end. Package netlink can only
// ask for all: a server has hundreds, and is asked several times a second.
func connectionsAt(port uint16) ([]connection, error) {
	const bytecode = 1       // INET_DIAG_REQ_BYTECODE
	head := make([]byte, 56) // struct inet_diag_req_v2
	head[0], head[1], head[2] = unix.AF_INET, unix.IPPROTO_TCP, 1<<(netlink.INET_DIAG_INFO-1)
	binary.NativeEndian.PutUint32(head[4:], 1<<netlink.TCP_ESTABLISHED)
	request := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, unix.NLM_F_DUMP)
	request.AddRawData(append(head, nl.NewRtAttr(bytecode, eitherPort(port)).Serialize()...))
	answers, err := request.Execute(unix.NETLINK_INET_DIAG, nl.SOCK_DIAG_BY_FAMILY)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) { // one that is missing is there the next time
		return nil, err
	}
	connections := make([]connection, len(answers))
	for i, answer := range answers {
		if connections[i], err = parseConnection(answer); err != nil {
			return nil, err
		}
	}
	return connections, nil
}

// eitherPort is a filter of linux/inet_diag.h. Each step says how many bytes further it goes on if it holds,
// and if not; a socket passes that comes to the very end, and not beyond.
func eitherPort(port uint16) []byte {
	const jump, source, destination = 1, 11, 12 // INET_DIAG_BC_JMP, which never holds, _S_EQ and _D_EQ
	step := func(code, holds byte, fails uint16) []byte {
		return binary.NativeEndian.AppendUint16([]byte{code, holds}, fails)
	}
	operand := step(0, 0, port)
	return slices.Concat(step(source, 8, 12), operand, step(jump, 4, 12), step(destination, 8, 12), operand)
}

// parseConnection reads a struct inet_diag_msg and what follows it.
func parseConnection(answer []byte) (connection, error) {
	const size, id, destination, idEnd, inode = 72, 4, 24, 52, 68
	if len(answer) < size {
		return connection{}, fmt.Errorf("an answer has %d bytes, not %d", len(answer), size)
	}
	attributes, err := nl.ParseRouteAttrAsMap(answer[size:])
	if err != nil {
		return connection{}, err
	}
	c := connection{peer: netip.AddrFrom4([4]byte(answer[destination:])), id: answer[id:idEnd], inode: binary.NativeEndian.Uint32(answer[inode:])}
	info := make([]byte, unix.SizeofTCPInfo) // older kernels know less of it
	copy(info, attributes[netlink.INET_DIAG_INFO].Value)
	// Bytes 6 and 7 are bit fields, which Go's struct has as padding, and package binary knows of none.
	_, err = binary.Decode(slices.Delete(info, 6, 8), binary.NativeEndian, &c.info)
	return c, err
}

// ListenOn opens a socket, of a network as net.ListenPacket knows them, on one
// link: what comes by others is not heard, and what is sent goes out there, before
// all other traffic. Of IPv4's multicast it hears the groups that it joins, and not those
// of other sockets. It needs the rights of root.
func ListenOn(ctx context.Context, network, address, link string) (net.PacketConn, error) {
	const first = 7 // TC_PRIO_CONTROL
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) {
			failed = errors.Join(unix.BindToDevice(int(fd), link), unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, first))
			if strings.HasPrefix(network, "ip4") {
				failed = errors.Join(failed, unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_MULTICAST_ALL, 0))
			}
		})
		return errors.Join(err, failed)
	}}
	conn, err := config.ListenPacket(ctx, network, address)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on %s: %w", link, err)
	}
	return conn, nil
}

// Unread tells whether something has come in at a socket that nobody has read. It asks the kernel, since Go's runtime
// may not have had the time to.
func Unread(conn net.PacketConn) func() bool {
	return func() (some bool) {
		socket, ok := conn.(syscall.Conn)
		if !ok {
			return false
		}
		raw, err := socket.SyscallConn()
		if err != nil {
			return false
		}
		_ = raw.Control(func(fd uintptr) { // one that is closed has nothing
			n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0) //nolint:gosec // a descriptor
			some = err == nil && n > 0
		})
		return some
	}
}
