package host

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// MachineNamespaces are the clone flags of a lab machine's first process. The
// cgroup namespace is entered later (Become): its root is the
// group the process is in at that moment.
const MachineNamespaces = syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC

// NetworkNamespace is the clone flag of a process with a network of its own.
const NetworkNamespace = syscall.CLONE_NEWNET

// Become replaces this process by the program at argv[0], in a new cgroup
// namespace when the kernel has one. It returns only on failure.
func Become(argv, env []string) error {
	// unshare works on the calling thread; execve makes that thread the
	// process, so both must happen on the same one.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWCGROUP); err != nil {
		return fmt.Errorf("cannot enter a cgroup namespace: %w", err)
	}
	if err := unix.Exec(argv[0], argv, env); err != nil {
		return fmt.Errorf("cannot run %s: %w", argv[0], err)
	}
	return nil
}

// allNamespaces are those of a lab machine. The mount namespace is last: the
// /proc of the others must be readable until they are entered.
func allNamespaces() []string { return []string{"cgroup", "ipc", "uts", "net", "pid", "mnt"} }

// RunIn runs cmd in all namespaces of process pid and waits for it. The error
// is cmd.Run's. cmd.Path is looked up as given, inside.
func RunIn(pid int, cmd *exec.Cmd) error {
	return elsewhere(0, func() error {
		if err := enter(pid, allNamespaces()); err != nil {
			return err
		}
		return cmd.Run()
	})
}

// ExecInNetwork replaces this process by the program at path in the network
// namespace of process pid; files and everything else stay the caller's. It returns only
// on failure.
func ExecInNetwork(pid int, path string, argv, env []string) error {
	runtime.LockOSThread()
	if err := enter(pid, []string{"net"}); err != nil {
		return err
	}
	if err := unix.Exec(path, argv, env); err != nil {
		return fmt.Errorf("cannot run %s: %w", path, err)
	}
	return nil
}

func enter(pid int, namespaces []string) error {
	var files []*os.File
	for _, name := range namespaces { // all opened before any is entered: /proc changes with mnt
		f, err := os.Open("/proc/" + strconv.Itoa(pid) + "/ns/" + name)
		if err != nil {
			return fmt.Errorf("cannot open the %s namespace of process %d: %w", name, pid, err)
		}
		defer f.Close()
		files = append(files, f)
	}
	// setns(mnt) is refused to a thread that shares its root and working
	// directory with others.
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return fmt.Errorf("cannot leave the shared root: %w", err)
	}
	for i, f := range files {
		if err := unix.Setns(int(f.Fd()), 0); err != nil {
			return fmt.Errorf("cannot enter the %s namespace of process %d: %w", namespaces[i], pid, err)
		}
	}
	return nil
}

// SetHostname names the machine, in this UTS namespace only.
func SetHostname(name string) error {
	if err := unix.Sethostname([]byte(name)); err != nil {
		return fmt.Errorf("cannot set the host name %s: %w", name, err)
	}
	return nil
}

// renameThread gives the calling thread, which is locked, a host name of its own until restore is called.
func renameThread(name string) (restore func(), err error) {
	before, err := os.Open("/proc/thread-self/ns/uts")
	if err != nil {
		return nil, fmt.Errorf("cannot find the host name's namespace: %w", err)
	}
	restore = func() {
		if unix.Setns(int(before.Fd()), unix.CLONE_NEWUTS) != nil {
			runtime.LockOSThread() // once more than it is unlocked: nobody else gets this thread
		}
		_ = before.Close()
	}
	if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot make a namespace for the host name %s: %w", name, err), before.Close())
	}
	if err := SetHostname(name); err != nil {
		restore()
		return nil, err
	}
	return restore, nil
}

// Reap collects the children of this process that have ended, also those it
// inherited, and returns their pids. It does not block.
func Reap() []int {
	var ended []int
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, unix.WNOHANG, nil)
		if err != nil || pid <= 0 {
			return ended
		}
		ended = append(ended, pid)
	}
}

// CanLowerOOMScore tells whether this process may protect others from the
// kernel's out-of-memory killer (CAP_SYS_RESOURCE).
func CanLowerOOMScore() bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	if err := unix.Capget(&header, &data[0]); err != nil {
		return false
	}
	return data[0].Effective&(1<<unix.CAP_SYS_RESOURCE) != 0
}

// OutlivePods has the kernel's out-of-memory killer take pods, whatever they have asked for, before this process and those
// that it will start: kubelet gives pods values from -997 on. It needs CAP_SYS_RESOURCE.
func OutlivePods() error {
	if err := os.WriteFile("/proc/self/oom_score_adj", []byte("-999"), 0); err != nil {
		return fmt.Errorf("cannot protect this node's programs from the out-of-memory killer: %w", err)
	}
	return nil
}

// ShareOpenFiles lets the programs that this process will start, and so pods, have as many open files as it may have, up to a million.
// They would get the soft limit that it has begun with, mostly 1,024; more than a million some programs take for a loop's bound.
func ShareOpenFiles() error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("cannot read the limit of open files: %w", err)
	}
	limit.Cur = min(limit.Max, 1<<20)
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil { // from now on Go hands this one on
		return fmt.Errorf("cannot raise the limit of open files: %w", err)
	}
	return nil
}

// DialIn connects from another network namespace, of which it is given the file (/proc/PID/ns/net), and looks names up there.
func DialIn(ctx context.Context, namespace *os.File, network, address string) (conn net.Conn, err error) {
	dialer := net.Dialer{
		Timeout:       10 * time.Second, // a thread waits for it
		FallbackDelay: -1,               // addresses one after the other, on the thread that is there
		Resolver: &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			return DialIn(ctx, namespace, network, address)
		}},
	}
	err = visit(namespace, func() (err error) {
		conn, err = dialer.DialContext(ctx, network, address)
		return err
	})
	return conn, err
}

// Veth is a pair of links between this network namespace and another, for which this one is the gateway.
type Veth struct {
	Name, Peer   string // of the end that is here, and of the other
	MAC, PeerMAC net.HardwareAddr
	MTU          int
	Namespace    string        // the file of the other
	Addresses    []PeerAddress // one of a family
}

// PeerAddress is one of the far end of a Veth, with its network, and this machine's address there.
type PeerAddress struct {
	Address netip.Prefix
	Gateway netip.Addr
}

// AddVeth makes v, up at both ends, with the addresses and routes of the far one as the CNI plugin ptp has them: all goes by the
// gateway; IPv6 is left out where that has switched it off. This end is left to RouteByLink. If it fails it leaves nothing, and has not touched links that have these names.
func AddVeth(v Veth) error {
	namespace, err := os.Open(v.Namespace)
	if err != nil {
		return fmt.Errorf("cannot make the link %s: %w", v.Name, err)
	}
	defer namespace.Close()
	link := &netlink.Veth{
		Name: v.Name, HardwareAddr: v.MAC, MTU: v.MTU,
		PeerName: v.Peer, PeerHardwareAddr: v.PeerMAC, PeerNamespace: netlink.NsFd(namespace.Fd()), PeerTxQLen: 1000, // the kernel's default
	}
	if err := netlink.LinkAdd(link); err != nil {
		return fmt.Errorf("cannot make the link %s: %w", v.Name, err)
	}
	_ = Sysctl("net/ipv6/conf/"+v.Name+"/accept_ra", "0") // the far end is no router; a kernel without IPv6 has no such setting
	if err = LinkUp(v.Name); err == nil {
		err = visit(namespace, v.configurePeer)
	}
	if err != nil {
		return errors.Join(err, remove(link))
	}
	return nil
}

// configurePeer is called in its namespace.
func (v Veth) configurePeer() error {
	if err := LinkUp(v.Peer); err != nil {
		return err
	}
	link, err := netlink.LinkByName(v.Peer)
	if err != nil {
		return fmt.Errorf("cannot find link %s: %w", v.Peer, err)
	}
	index := link.Attrs().Index
	for _, a := range v.Addresses {
		own, gateway := a.Address.Addr().AsSlice(), a.Gateway.AsSlice()
		err := netlink.AddrAdd(link, &netlink.Addr{IPNet: netOf(a.Address), Flags: unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE})
		if err != nil && UnlessOff(a.Gateway, err) == nil {
			continue
		}
		err = errors.Join(err,
			netlink.RouteAdd(&netlink.Route{LinkIndex: index, Dst: netOf(single(a.Gateway)), Scope: netlink.SCOPE_LINK, Src: own}),
			netlink.RouteAdd(&netlink.Route{LinkIndex: index, Dst: netOf(a.Address.Masked()), Gw: gateway, Src: own}),
			netlink.RouteReplace(&netlink.Route{LinkIndex: index, Gw: gateway}),
		)
		if err != nil {
			return fmt.Errorf("cannot put %s and its routes on %s: %w", a.Address, v.Peer, err)
		}
	}
	return nil
}

// visit runs do on a thread that is in that network namespace meanwhile, and comes back: with a thread end the processes that
// it has started, if they are to end with their parent.
func visit(namespace *os.File, do func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() { // others take the first thread's namespaces for the process's
			defer runtime.UnlockOSThread()
			done <- visit(namespace, do)
			return
		}
		own, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("cannot leave the network namespace: %w", err)
			return
		}
		defer own.Close()
		if err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err == nil {
			err = do()
		}
		if unix.Setns(int(own.Fd()), unix.CLONE_NEWNET) == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

// elsewhere runs do in new namespaces of the kinds in flags, which end with it, and where it goes from there.
func elsewhere(flags int, do func() error) error {
	done := make(chan error, 1)
	go func() {
		// The thread is never unlocked: it ends with this goroutine, since no
		// other may run on a thread that is elsewhere.
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() {
			// The first thread cannot end, and /proc/self shows its namespaces:
			// held here, it is not the one that the next try gets.
			defer runtime.UnlockOSThread()
			done <- elsewhere(flags, do)
			return
		}
		if err := unix.Unshare(flags); err != nil {
			done <- fmt.Errorf("cannot enter new namespaces: %w", err)
			return
		}
		done <- do()
	}()
	return <-done
}

// Sysctl sets a kernel setting by its path below /proc/sys. Settings that
// hold the value already are not written.
func Sysctl(name, value string) error {
	path := filepath.Join("/proc/sys", name)
	old, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot set %s: this kernel does not have it", name)
	}
	if err == nil && firstLine(old) == value {
		return nil
	}
	if err := os.WriteFile(path, []byte(value), 0o644); err != nil {
		return fmt.Errorf("cannot set %s to %s: %w", name, value, err)
	}
	return nil
}

const forwardIPv6 = "net/ipv6/conf/all/forwarding"

// ForwardIPv6 has this machine pass packets of IPv6 on. A machine that is a router stops to listen to others, and forgets its way out;
// so own, the link by which it is reached, and all that listen until now are told to go on. Links of pods are not: a pod
// could say that it is the way to everywhere.
func ForwardIPv6(own string) error {
	listening := []string{own}
	if !sysctlIs(forwardIPv6, "1") {
		links, err := dump(netlink.LinkList)
		if err != nil {
			return fmt.Errorf("cannot list this machine's links: %w", err)
		}
		for _, link := range links {
			if link.Type() != "veth" {
				listening = append(listening, link.Attrs().Name)
			}
		}
	}
	for _, link := range listening {
		if listens := "net/ipv6/conf/" + link + "/accept_ra"; sysctlIs(listens, "1") {
			if err := Sysctl(listens, "2"); err != nil {
				return err
			}
		}
	}
	return Sysctl(forwardIPv6, "1")
}

func sysctlIs(name, value string) bool {
	has, err := os.ReadFile(filepath.Join("/proc/sys", name))
	return err == nil && firstLine(has) == value
}
