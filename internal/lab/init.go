package lab

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/supervise"
)

// blueprint is what a machine's first process is told before it becomes the
// machine's init. It goes over the socket that stays between it and the lab.
type blueprint struct {
	Root        host.Root
	Hostname    string
	Hosts       string // /etc/hosts
	Address     netip.Prefix
	Gateway     netip.Addr
	IPv6        netip.Prefix // the network in which the machine has the twin of Address; zero: none
	Agent       []string     // argv
	Bundle      string       // that is built into the lab process
	Tools       []string     // names that our own program is also called by
	Hierarchies []host.Hierarchy
}

// wireFD is the number of the socket to the lab process in a machine's first
// process.
const wireFD = 3

// programPath is where a machine sees our own program.
const programPath = "/usr/local/bin/kuorum"

// notifySocket is where a machine's init hears that the agent does not hang.
const notifySocket = "/run/kuorum-notify.sock"

// report is the machine's answer to its blueprint, and the lab process' to what
// it does not do.
type report struct {
	Error string `json:"error,omitempty"`
	// Problem is the error where it was made for people.
	Problem *agent.Refusal `json:"problem,omitempty"`
}

// WaitForPower is the first thing that runs in a machine's namespaces. It
// waits until the lab has put it into its cgroup and plugged its cable, then
// becomes the machine's init in a cgroup namespace. It returns only on
// failure, or with nil when the lab went away.
func WaitForPower() error {
	wire := os.NewFile(wireFD, "lab")
	if _, err := wire.Read(make([]byte, 1)); err != nil {
		return nil //nolint:nilerr // the lab is gone, and so is the machine
	}
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find our own program: %w", err)
	}
	return host.Become([]string{exe, "machine", "init"}, os.Environ())
}

// Init is process 1 of a machine: it builds the machine, then starts the
// agent, starts it again whenever it ends or hangs, and reaps what nobody waits for.
// It ends, and with it the machine, when the lab says stop or goes away.
func Init(log *slog.Logger) error {
	file := os.NewFile(wireFD, "lab")
	wire, err := net.FileConn(file)
	if err != nil {
		return fmt.Errorf("cannot reach the lab: %w", err)
	}
	_ = file.Close() // wire has its own copy
	in := bufio.NewReader(wire)
	line, err := in.ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("cannot read the blueprint: %w", err)
	}
	var plan blueprint
	if err := json.Unmarshal(line, &plan); err != nil {
		return fmt.Errorf("cannot read the blueprint: %w", err)
	}
	fail := func(err error) error {
		_ = json.NewEncoder(wire).Encode(report{Error: err.Error()}) // the lab sees our end as well
		return err
	}
	if err := build(plan); err != nil {
		return fail(err)
	}
	watchdog, err := supervise.NewWatchdog(notifySocket)
	if err != nil {
		return fail(err)
	}
	defer func() { _ = watchdog.Close() }()
	children := make(chan os.Signal, 1)
	signal.Notify(children, syscall.SIGCHLD)
	if err := json.NewEncoder(wire).Encode(report{}); err != nil {
		return fmt.Errorf("cannot report to the lab: %w", err)
	}
	i := initProcess{argv: plan.Agent, log: log, children: children, watchdog: watchdog}
	return i.run(commands(in))
}

// build makes this process's namespaces into the machine of plan.
func build(plan blueprint) error {
	if plan.Bundle != "" && plan.Bundle != builtIn() { // its agent would give programs settings that they do not know
		return errors.New("kuorum was replaced while the lab ran, by one with other programs of Kubernetes: kuorum down --keep, and bring the lab up again")
	}
	if err := host.SetHostname(plan.Hostname); err != nil {
		return err
	}
	if err := host.ConfigureMachine(plan.Address, plan.Gateway); err != nil {
		return err
	}
	if plan.IPv6.IsValid() {
		if err := host.ConfigureMachine(cluster.Twin(plan.IPv6, plan.Address.Addr()), cluster.Twin(plan.IPv6, plan.Gateway).Addr()); err != nil {
			return err
		}
	}
	if err := plan.Root.Enter(plan.Hierarchies); err != nil {
		return err
	}
	if err := settleCgroup(plan.Hierarchies); err != nil {
		return err
	}
	for path, text := range map[string]string{
		"/etc/hosts": plan.Hosts, "/etc/hostname": plan.Hostname + "\n",
		// A lab has no way to the host's name servers, but no pod starts without this file.
		"/etc/resolv.conf": "nameserver 127.0.0.1\n",
	} {
		if err := replace(path, text); err != nil {
			return err
		}
	}
	if err := furnishVar(); err != nil {
		return fmt.Errorf("cannot make the machine's /var: %w", err)
	}
	return linkTools(programPath, plan.Tools)
}

// furnishVar gives /var, which begins empty, what programs expect there (FHS 3.0, chapter 5). The links are relative,
// so that they lead to the same through /proc/PID/root. A lab from before has a directory in the place of one.
func furnishVar() error {
	return errors.Join(
		os.MkdirAll("/run/lock", 0o755), os.MkdirAll("/var/tmp", 0o755), os.Chmod("/var/tmp", 0o777|fs.ModeSticky),
		os.RemoveAll("/var/run"), os.Symlink("../run", "/var/run"),
		os.RemoveAll("/var/lock"), os.Symlink("../run/lock", "/var/lock"),
	)
}

// replace writes a file of the machine's own where the host may have a link: systemd-resolved's
// leads into /run, which is another here.
func replace(path, text string) error {
	err := os.Remove(path)
	if errors.Is(err, fs.ErrPermission) { // chattr +i, the usual way to keep others from resolv.conf
		return host.Cover(path, text)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot replace %s: %w", path, err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	return nil
}

// Tools are the names of upstream programs that kuorum is also called by.
func Tools() []string { return []string{"kubectl", "etcdctl", "etcdutl", "crictl", "ctr"} }

// Programs that machines of a lab do not have, or have in vain. Kuorum is called by these names there as well, and says
// what does the same.
const (
	Journalctl = "journalctl"
	Systemctl  = "systemctl"
)

// StandIns are all of them.
func StandIns() []string { return []string{Journalctl, Systemctl} }

// linkTools lets people on a machine's console call our program by the names
// of the tools in it. A program of that name that the host has is left alone; a link is not, which may lead to k3s, or to a mount that machines lack.
func linkTools(program string, names []string) error {
	for _, name := range names {
		path := filepath.Join(filepath.Dir(program), name)
		if to, err := os.Readlink(path); err == nil && to != program {
			_ = os.Remove(path) // on the machine's own disk; if not, it stays
		}
		if err := os.Symlink(program, path); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("cannot link %s: %w", path, err)
		}
	}
	return nil
}

// settleCgroup moves this process into a group of its own on v2, since the
// machine's root group must hold no process when kubelet makes groups beside it.
func settleCgroup(hierarchies []host.Hierarchy) error {
	if host.IsV1(hierarchies) {
		return nil
	}
	own := host.NewCgroup(hierarchies, "/system")
	for _, h := range hierarchies {
		if err := os.MkdirAll(filepath.Join(h.Mount, "system"), 0o755); err != nil {
			return fmt.Errorf("cannot make the machine's system group: %w", err)
		}
	}
	if err := own.Add(os.Getpid()); err != nil {
		return err
	}
	for _, h := range hierarchies {
		if err := host.DelegateControllers(h.Mount); err != nil {
			return err
		}
	}
	// On v1 each busy thread of etcd or the API server competes with all pods together. Here all threads do as
	// one group, which gets ten times what kubelet gives the pods, 39 a processor; less on more than 25 of them.
	return own.Weigh(4 * runtime.NumCPU())
}

// commands passes on what the lab says, a word a line; it is closed when the
// lab is gone.
func commands(in *bufio.Reader) <-chan string {
	words := make(chan string)
	go func() {
		defer close(words)
		for {
			line, err := in.ReadString('\n')
			if err != nil {
				return
			}
			words <- strings.TrimSpace(line)
		}
	}()
	return words
}

// initProcess keeps one agent running.
type initProcess struct {
	argv     []string
	log      *slog.Logger
	children <-chan os.Signal
	watchdog *supervise.Watchdog
	agent    int                // pid, 0 while there is none
	unwatch  context.CancelFunc // of that one
	started  time.Time
	failures int // agents in a row that have ended soon
}

// againAfter is how soon the next agent starts in place of one that has ended.
func (i *initProcess) againAfter() time.Duration {
	i.failures++
	if time.Since(i.started) > time.Minute {
		i.failures = 0
	}
	return max(200*time.Millisecond, supervise.Backoff(i.failures))
}

func (i *initProcess) run(words <-chan string) error {
	restart := time.NewTimer(0)
	defer restart.Stop()
	for {
		select {
		case <-restart.C:
			if err := i.startAgent(); err != nil {
				i.log.Error("cannot start the agent", "error", err)
				restart.Reset(time.Second)
			}
		case <-i.children:
			if i.reap() {
				restart.Reset(i.againAfter())
			}
		case word, ok := <-words:
			if !ok {
				return nil // the lab is gone: that is a power cut
			}
			if word == "stop" {
				i.shutDown(words)
				return nil
			}
		}
	}
}

func (i *initProcess) startAgent(flags ...string) error {
	if i.agent != 0 {
		return nil
	}
	log, err := agentLog()
	if err != nil {
		return err
	}
	defer log.Close()
	p, err := os.StartProcess(i.argv[0], slices.Concat(i.argv, flags), &os.ProcAttr{
		Dir: "/", Env: append(os.Environ(), i.watchdog.Env()...), Files: []*os.File{nil, log, log},
	})
	if err != nil {
		return err
	}
	ctx, unwatch := context.WithCancel(context.Background())
	i.agent, i.started, i.unwatch = p.Pid, time.Now(), unwatch
	go func() {
		i.watchdog.Watch(ctx, p, i.log.With("process", "agent"))
		_ = p.Release() // we reap it ourselves
	}()
	return nil
}

func agentLog() (*os.File, error) {
	if err := os.MkdirAll(component.LogDir, 0o755); err != nil {
		return nil, err
	}
	return os.OpenFile(filepath.Join(component.LogDir, component.AgentLog), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
}

// shutDown stops the agent, which ends the pods and stops the components; then
// whatever else runs gets SIGTERM and a moment. The kernel ends the rest with
// this process.
func (i *initProcess) shutDown(words <-chan string) {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	ended := func() bool { return i.agent == 0 }
	if !ended() {
		_ = syscall.Kill(i.agent, syscall.SIGTERM)
		i.reapUntil(ctx, words, ended)
	}
	if len(supervise.Recorded(component.RecordDir)) > 0 { // there was no agent just then, or it has died of something else
		if err := i.startAgent("--stop"); err != nil {
			i.log.Error("cannot start an agent to stop the components in order", "error", err)
		}
		i.reapUntil(ctx, words, ended)
	}
	_ = syscall.Kill(-1, syscall.SIGTERM) // all but us
	rest, done := context.WithTimeout(ctx, 3*time.Second)
	defer done()
	i.reapUntil(rest, words, func() bool { return syscall.Kill(-1, 0) != nil })
}

func (i *initProcess) reapUntil(ctx context.Context, words <-chan string, done func() bool) {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return
		case _, ok := <-words:
			if !ok {
				return
			}
		case <-i.children:
		case <-tick.C:
		}
		i.reap()
	}
}

// reap tells whether the agent is among the processes that have ended.
func (i *initProcess) reap() bool {
	if !slices.Contains(host.Reap(), i.agent) {
		return false
	}
	i.agent = 0
	i.unwatch()
	return true
}

func socketPair() (net.Conn, *os.File, error) {
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot make a socket pair: %w", err)
	}
	mine := os.NewFile(uintptr(fds[0]), "machine")
	defer mine.Close()
	conn, err := net.FileConn(mine)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("cannot use a socket pair: %w", err), syscall.Close(fds[1]))
	}
	return conn, os.NewFile(uintptr(fds[1]), "init"), nil
}
