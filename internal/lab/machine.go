package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/fault"
	"kuorum/internal/host"
	"kuorum/internal/shutdown"
	"kuorum/internal/supervise"
)

// stopTimeout bounds a clean shutdown of a machine, in which its pods end, etcd hands its
// leadership over and the API server finishes its requests.
const stopTimeout = shutdown.Patience + 80*time.Second

// kubeletSysctls are the kernel settings that a kubelet insists on. Machines
// see them as set, so that the host's are not written.
func kubeletSysctls() map[string]string {
	return map[string]string{
		"vm/overcommit_memory":      "1",
		"vm/panic_on_oom":           "0",
		"kernel/panic":              "10",
		"kernel/panic_on_oops":      "1",
		"kernel/keys/root_maxkeys":  "1000000",
		"kernel/keys/root_maxbytes": "25000000",
	}
}

// Machine is one lab machine: a set of namespaces with a disk directory that
// outlives them.
type Machine struct {
	Node cluster.Node // its address may be another now, see at

	plan  blueprint
	port  string // its end of the cable at the switch
	mtu   int
	group *host.Cgroup
	etcd  bool // it has a member
	exe   string
	log   string
	// beforeOn, if there is one, may write to the disk each time that the machine is about to start.
	beforeOn func(name string)
	// whenOff, if there is one, is told each time that the machine has gone off.
	whenOff func(name string, at time.Time)

	mu     sync.Mutex
	init   *exec.Cmd // nil while it is off
	wire   net.Conn  // to its init
	off    chan struct{}
	since  time.Time
	starts int // so far
	// stopping tells that it will be off soon, also if nobody waits for that any more.
	stopping bool
	removed  bool // from the lab: a start that has waited for its stop must not bring it back
}

// Start powers the machine on. It returns when its init runs with network and
// root in place; its components start after that. A machine that is on stays
// as it is, and one that shuts down starts when it is off.
func (m *Machine) Start(ctx context.Context) error {
	if off, stopping := m.goesOff(); stopping {
		select {
		case <-off:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.init != nil {
		return nil
	}
	if m.removed {
		return fmt.Errorf("machine %s was removed meanwhile", m.Node.Name)
	}
	// What stood still when the machine, or the lab process, ended is there yet.
	limited, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	if err := m.group.Remove(limited); err != nil {
		return err
	}
	if m.beforeOn != nil {
		m.beforeOn(m.Node.Name)
	}
	if err := m.group.Create(); err != nil {
		return err
	}
	if m.Node.Role != cluster.RoleBalancer { // keepalived takes more than that, and would stand still
		_ = m.group.LetHurry(1) // see weigh
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return err
	}
	defer theirs.Close()
	cmd, err := m.spawn(ctx, theirs)
	if err != nil {
		return errors.Join(err, ours.Close())
	}
	if err := m.boot(ctx, cmd.Process.Pid, ours); err != nil {
		_, _ = cmd.Process.Kill(), cmd.Wait() // it may have ended by itself
		return errors.Join(fmt.Errorf("cannot boot machine %s: %w", m.Node.Name, err), ours.Close())
	}
	m.init, m.wire, m.off, m.since, m.stopping = cmd, ours, make(chan struct{}), time.Now(), false
	m.starts++
	go m.wait(cmd, m.off)
	return nil
}

// goesOff tells whether the machine is shutting down, and what is closed when that is over.
func (m *Machine) goesOff() (off <-chan struct{}, stopping bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.off, m.init != nil && m.stopping
}

func (m *Machine) spawn(ctx context.Context, wire *os.File) (*exec.Cmd, error) {
	log, err := os.OpenFile(m.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
	if err != nil {
		return nil, fmt.Errorf("cannot open the machine's log: %w", err)
	}
	defer log.Close()
	cmd := exec.CommandContext(context.WithoutCancel(ctx), m.exe, "machine", "wait")
	cmd.Env = append(component.Frugal(), "HOME=/root") // the agent inherits it, its components do not
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{wire}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: host.MachineNamespaces, Setsid: true}
	if err := cmd.Start(); errors.Is(err, os.ErrNotExist) {
		return nil, &cluster.Problem{What: "cannot start machine " + m.Node.Name, Why: m.exe + ", by which the lab was started, is gone", Do: "kuorum down --keep, and bring the lab up again"}
	} else if err != nil {
		return nil, fmt.Errorf("cannot start machine %s: %w", m.Node.Name, err)
	}
	return cmd, nil
}

// boot does from outside what must be done before the machine may look
// around, then lets it go on and waits until it has.
func (m *Machine) boot(ctx context.Context, pid int, wire net.Conn) error {
	if err := m.group.Add(pid); err != nil {
		return err
	}
	if err := host.Plug(m.port, pid, hardwareAddress(m.plan.Address.Addr()), m.mtu); err != nil {
		return err
	}
	deadline, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	stop := context.AfterFunc(deadline, func() { _ = wire.SetDeadline(time.Now()) })
	defer stop()
	if _, err := wire.Write([]byte{'g'}); err != nil {
		return err
	}
	if err := json.NewEncoder(wire).Encode(m.plan); err != nil {
		return err
	}
	var answer report
	if err := json.NewDecoder(wire).Decode(&answer); err != nil {
		return fmt.Errorf("it ended early (see %s): %w", m.log, err)
	}
	if answer.Error != "" {
		return errors.New(answer.Error)
	}
	return nil
}

// wait notes that the machine has gone off, for whatever reason.
func (m *Machine) wait(cmd *exec.Cmd, off chan struct{}) {
	_ = cmd.Wait() // any end is the machine's being off
	at := time.Now()
	m.mu.Lock()
	_ = m.wire.Close()
	m.init, m.wire, m.since = nil, nil, at
	close(off)
	m.mu.Unlock()
	if m.whenOff != nil {
		m.whenOff(m.Node.Name, at)
	}
}

// Stop shuts the machine down cleanly: its components stop in reverse order.
// It blocks until the machine is off, and cuts the power after stopTimeout.
func (m *Machine) Stop(ctx context.Context) error {
	m.mu.Lock()
	cmd, wire, off := m.init, m.wire, m.off
	m.stopping = true
	m.mu.Unlock()
	if wire == nil {
		return nil
	}
	m.group.ThawAll()                    // the machine may be paused, or a container of it
	for _, pid := range m.group.PIDs() { // a component that was paused by itself could not end
		_ = syscall.Kill(pid, syscall.SIGCONT)
	}
	if _, err := wire.Write([]byte("stop\n")); err == nil {
		limit := time.NewTimer(stopTimeout)
		defer limit.Stop()
		select {
		case <-off:
		case <-limit.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return m.end(ctx, cmd, off)
}

// PowerOff cuts the power: the kernel ends every process of the machine at
// once. It blocks until nothing of it runs; its disk stays.
func (m *Machine) PowerOff(ctx context.Context) error {
	m.mu.Lock()
	cmd, off := m.init, m.off
	m.mu.Unlock()
	return m.end(ctx, cmd, off)
}

// remove cuts the power for good, unless that fails or unlist does, which is called then.
func (m *Machine) remove(ctx context.Context, unlist func() error) error {
	mark := func(removed bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.removed = removed
	}
	mark(true)
	err := m.PowerOff(ctx)
	if err == nil {
		err = unlist()
	}
	mark(err == nil)
	return err
}

// end cuts the power of that run of the machine, if it is not off; the next one, which may have begun as
// soon as it was, stays. The network goes first: the kernel would say goodbye to all whom the machine's
// processes are connected with, and a machine without power says nothing.
func (m *Machine) end(ctx context.Context, cmd *exec.Cmd, off <-chan struct{}) error {
	m.mu.Lock()
	on := cmd != nil && m.init == cmd
	if on {
		_ = host.LinkDown(m.port) // if not, the others know at once that it is off
	}
	m.mu.Unlock()
	if on {
		_ = cmd.Process.Kill() // it may have ended meanwhile
		m.group.ThawAll()      // in a group that v1 holds still nothing ends
		select {
		case <-off:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.init != nil {
		return nil
	}
	return m.group.Remove(ctx)
}

// freeze holds every process of the machine still, its pods' too.
func (m *Machine) freeze(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.init == nil {
		return offProblem(m.Node.Name)
	}
	return m.group.Freeze(ctx)
}

// thaw lets a machine go on that stands still.
func (m *Machine) thaw() error { return m.group.Thaw() }

// find is a component's process, also while the machine stands still or its agent does not run: the agent's
// records tell, which are on a file system of the machine. The error is host.ErrGone when it does not run. The caller holds mu.
func (m *Machine) find(name string) (pid int, start uint64, err error) {
	if m.init == nil {
		return 0, 0, fmt.Errorf("%w: %w", offProblem(m.Node.Name), host.ErrGone)
	}
	if name == fault.Agent {
		return host.FindChild(m.init.Process.Pid, fault.Agent)
	}
	records := filepath.Join("/proc", strconv.Itoa(m.init.Process.Pid), "root", component.RecordDir)
	if err := fault.CheckName("component of "+m.Node.Name, name, append(supervise.Recorded(records), fault.Agent)); err != nil {
		return 0, 0, fmt.Errorf("%w: %w", err, host.ErrGone)
	}
	return supervise.Find(records, name)
}

// signal sends sig to the process that find finds, or fails as that.
func (m *Machine) signal(name string, sig syscall.Signal) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	pid, start, err := m.find(name)
	if err != nil {
		return err
	}
	if name == fault.Agent {
		return host.SignalOther(pid, start, sig)
	}
	// HAProxy and keepalived do their work in children. None may stand still when its parent is gone.
	if sig == syscall.SIGSTOP || sig == syscall.SIGCONT {
		return host.SignalGroup(pid, start, sig)
	}
	return errors.Join(host.SignalGroup(pid, start, syscall.SIGCONT), host.SignalOther(pid, start, sig))
}

// hardwareAddress goes with the machine's IP address, so that its neighbours'
// tables stay right across reboots.
func hardwareAddress(address netip.Addr) net.HardwareAddr {
	b := address.As4()
	return net.HardwareAddr{0x02, 0x6b, b[0], b[1], b[2], b[3]}
}

// at is the machine's node with the address that the machine has, or will have
// when it starts.
func (m *Machine) at() cluster.Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	n := m.Node
	n.Address = m.plan.Address.Addr().String()
	return n
}

// setAddress gives the machine another address for its next start, and with it
// another hardware address: for its neighbours it is another machine. One that
// is on keeps its own, and it is an error.
func (m *Machine) setAddress(address netip.Addr) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.init != nil {
		return fmt.Errorf("machine %s is on: kuorum lab stop %s first", m.Node.Name, m.Node.Name)
	}
	m.plan.Address = netip.PrefixFrom(address, m.plan.Address.Bits())
	m.port = portName(address)
	return nil
}

// portName is unique in a lab, and at most 15 characters.
func portName(address netip.Addr) string { return fmt.Sprintf("m%x", address.As4()) }

// newMachine plans the machine of one node of the lab.
func newMachine(l *Lab, node cluster.Node, hierarchies []host.Hierarchy) (*Machine, error) {
	network, err := netip.ParsePrefix(l.Spec.Spec.Network.Nodes)
	if err != nil {
		return nil, fmt.Errorf("cannot read the machines' network: %w", err)
	}
	address, err := netip.ParseAddr(node.Address)
	if err != nil {
		return nil, fmt.Errorf("cannot read the address of %s: %w", node.Name, err)
	}
	dir := l.machineDir(node.Name)
	inside := filepath.Join(component.VarDir, "bundle", filepath.Base(l.bundle))
	return &Machine{
		Node: node,
		plan: blueprint{
			Root: host.Root{
				Dir: dir,
				Own: []string{"/var", "/etc/kuorum", "/etc/cni", "/etc/containerd", "/etc/kubernetes"},
				Binds: map[string]string{
					inside:      l.bundle,
					programPath: l.exe,
				},
				Sysctls: kubeletSysctls(),
			},
			Hostname:    node.Name,
			Hosts:       hosts(l.Spec),
			Address:     netip.PrefixFrom(address, network.Bits()),
			Gateway:     network.Masked().Addr().Next(),
			IPv6:        l.secondNetwork(),
			Agent:       []string{programPath, fault.Agent, "--bundle", inside, "--machines", strconv.Itoa(len(l.Spec.Spec.Nodes))},
			Bundle:      builtIn(),
			Tools:       append(Tools(), StandIns()...),
			Hierarchies: hierarchies,
		},
		port:  portName(address),
		mtu:   l.Spec.Spec.Network.MTU,
		group: host.NewCgroup(hierarchies, l.cgroupPath(node.Name)),
		etcd:  l.Spec.HasMember(node),
		exe:   l.exe,
		log:   filepath.Join(dir, ConsoleLog),
		since: time.Now(),
	}, nil
}
