package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/fault"
	"kuorum/internal/host"
	"kuorum/internal/pause"
)

// controlSocket is where the lab process answers, in the lab's directory.
const controlSocket = "control.sock"

const (
	// processPoll is how often one looks whether the lab process listens, or has ended.
	processPoll = 20 * time.Millisecond
	// deafFor is how long it may live and not listen: at its end it takes 10 s at most to power the machines off.
	deafFor = 15 * time.Second
)

// Running tells whether the lab's process lives, and its pid. The lock tells
// it: the kernel lets go of it when the process ends.
func (l *Lab) Running() (int, bool) {
	if vacant(l.path("lab.lock")) == nil {
		return 0, false
	}
	data, err := os.ReadFile(l.path("lab.pid"))
	if err != nil {
		return 0, true // it has not written its pid yet
	}
	pid, _ := strconv.Atoi(strings.TrimSpace(string(data))) // 0 when damaged
	return pid, true
}

// Power of a machine.
const (
	PowerOn  = "on"
	PowerOff = "off"
)

// Status is what a lab process tells of its lab, probed when asked for.
type Status struct {
	Name     string          `json:"name"`
	PID      int             `json:"pid"`
	Server   string          `json:"server"`
	Machines []MachineStatus `json:"machines"`
}

// MachineStatus is one machine of a lab.
type MachineStatus struct {
	Name    string       `json:"name"`
	Role    cluster.Role `json:"role"`
	Address string       `json:"address"`
	Power   string       `json:"power"`
	Node    bool         `json:"node"`          // it is a node of the cluster
	Since   time.Time    `json:"since"`         // of the power state
	PID     int          `json:"pid,omitempty"` // of its init, as the host sees it
	// Stopping tells that it shuts down.
	Stopping bool                `json:"stopping,omitempty"`
	Agent    *cluster.NodeStatus `json:"agent,omitempty"`   // nil when the agent does not answer
	Error    string              `json:"error,omitempty"`   // why it does not
	Expired  bool                `json:"expired,omitempty"` // see cluster.NodeReport
	// ClockOffset is by how much its clock is ahead of the host's.
	ClockOffset cluster.Duration `json:"clockOffset"`
}

// Reports are the lab's nodes as they answered, for advise.Review. One that shuts down counts as off: its
// etcd answers for some seconds more.
func (s Status) Reports(faults ...fault.Fault) []cluster.NodeReport {
	var reports []cluster.NodeReport
	for _, m := range s.Machines {
		if !m.Node {
			continue
		}
		report := cluster.NodeReport{Name: m.Name, Role: m.Role, Address: m.Address, Error: m.Error, Expired: m.Expired, Status: m.Agent, ClockOffset: m.ClockOffset}
		if m.Power == PowerOff {
			report.Error = "the machine is off"
		}
		idle := func(f fault.Fault) bool { return f.Kind.Ends() != (m.Power == PowerOff) } // to heal it would not bring the machine back
		report.Faults = fault.On(slices.DeleteFunc(slices.Clone(faults), idle), m.Name)
		if m.Stopping {
			report.Error, report.Status = "the machine shuts down", nil
		}
		reports = append(reports, report)
	}
	return reports
}

// asidePatience is for what only adds a hint to a command's work.
const asidePatience = 500 * time.Millisecond

// Reports are those of Status, with the faults of each node unless the lab process is too busy making one to tell.
func (l *Lab) Reports(ctx context.Context) ([]cluster.NodeReport, error) {
	s, err := l.Status(ctx)
	if err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, asidePatience)
	defer cancel()
	faults, _ := l.Faults(limited)
	return s.Reports(faults...), nil
}

// LacksAPI tells whether the lab process says, within half a second, that no API server serves its clients.
func (l *Lab) LacksAPI(ctx context.Context) bool {
	limited, cancel := context.WithTimeout(ctx, asidePatience)
	defer cancel()
	var reached bool
	return l.call(limited, http.MethodGet, "/v1/api", &reached) == nil && !reached
}

// Power is Status without what agents say: they are not asked, and one that hangs is not waited for.
func (l *Lab) Power(ctx context.Context) (Status, error) { return l.statusAsking(ctx, "") }

// statusAsking is Status with what the agent of one machine says, or of none: each has to probe all of its
// components for that.
func (l *Lab) statusAsking(ctx context.Context, machine string) (Status, error) {
	var s Status
	err := l.call(ctx, http.MethodGet, "/v1/status?"+url.Values{"ask": {machine}}.Encode(), &s)
	return s, err
}

// Status asks the lab process for the state of the lab's machines.
func (l *Lab) Status(ctx context.Context) (Status, error) {
	var s Status
	err := l.call(ctx, http.MethodGet, "/v1/status", &s)
	return s, err
}

// StartMachine powers a machine on and returns when its init runs.
func (l *Lab) StartMachine(ctx context.Context, name string) error {
	return l.call(ctx, http.MethodPost, "/v1/machines/"+name+"/start", nil)
}

// StopMachine shuts a machine down cleanly and returns when it is off.
func (l *Lab) StopMachine(ctx context.Context, name string) error {
	return l.call(ctx, http.MethodPost, "/v1/machines/"+name+"/stop", nil)
}

// PowerOffMachine cuts a machine's power.
func (l *Lab) PowerOffMachine(ctx context.Context, name string) error {
	return l.call(ctx, http.MethodPost, "/v1/machines/"+name+"/poweroff", nil)
}

// MakeFault has the lab process break something, which goes on after this call.
func (l *Lab) MakeFault(ctx context.Context, order fault.Order) (fault.Fault, error) {
	data, err := json.Marshal(order)
	if err != nil {
		return fault.Fault{}, fmt.Errorf("cannot ask lab %s: %w", l.Name, err)
	}
	var made fault.Fault
	err = l.call(ctx, http.MethodPost, fault.Path+"?"+url.Values{"order": {string(data)}}.Encode(), &made)
	return made, err
}

// Faults lists what was ever broken on purpose in the lab, the oldest first.
func (l *Lab) Faults(ctx context.Context) ([]fault.Fault, error) {
	var list []fault.Fault
	err := l.call(ctx, http.MethodGet, fault.Path, &list)
	return list, err
}

// HealFaults ends faults before their time, all if no ID is given, and returns
// those that it has ended.
func (l *Lab) HealFaults(ctx context.Context, ids ...string) ([]fault.Fault, error) {
	var healed []fault.Fault
	err := l.call(ctx, http.MethodDelete, fault.Path+"?"+url.Values{"id": ids}.Encode(), &healed)
	return healed, err
}

func (l *Lab) call(ctx context.Context, method, path string, into any) error {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return l.control(ctx) }
	transport := &http.Transport{DialContext: dial, DisableKeepAlives: true}
	req, err := http.NewRequestWithContext(ctx, method, "http://lab"+path, nil)
	if err != nil {
		return fmt.Errorf("cannot ask lab %s: %w", l.Name, err)
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if p, ok := errors.AsType[*cluster.Problem](err); ok {
		return p
	}
	if err != nil {
		return fmt.Errorf("cannot ask lab %s: %w", l.Name, err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return fmt.Errorf("cannot ask lab %s: %w", l.Name, err)
	}
	if resp.StatusCode != http.StatusOK {
		return refusal(resp.Status, body)
	}
	if into == nil {
		return nil
	}
	if err := json.Unmarshal(body, into); err != nil {
		return fmt.Errorf("cannot read the answer of lab %s: %w", l.Name, err)
	}
	return nil
}

// control connects to the lab process. One that has just been started, or is about to end, does
// not listen: it is waited for, deafFor at most.
func (l *Lab) control(ctx context.Context) (conn net.Conn, err error) {
	if _, err := os.ReadFile(l.path("lab.lock")); errors.Is(err, fs.ErrPermission) {
		return nil, err // Running could not tell, and a lab that is stopped would be waited for
	}
	limited, cancel := context.WithTimeout(ctx, deafFor)
	defer cancel()
	late := poll(limited, processPoll, func() error {
		if l.gone() == nil {
			err = &cluster.Problem{What: fmt.Sprintf("lab %q is not running", l.Name), Do: "kuorum up " + l.Name, Exit: cluster.ExitNoQuorum}
			return nil
		}
		conn, err = (&net.Dialer{}).DialContext(ctx, "unix", l.path(controlSocket))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
			return err
		}
		return nil
	})
	if late != nil && ctx.Err() == nil {
		return nil, &cluster.Problem{
			What: fmt.Sprintf("lab %q does not answer", l.Name), Err: err, Log: l.path("lab.log"),
			Do: fmt.Sprintf("try again; kuorum down %s removes it whether it answers or not", l.Name),
		}
	}
	return conn, err
}

// refusal is what the lab process said instead of doing something.
func refusal(status string, body []byte) error {
	var failed report
	if json.Unmarshal(body, &failed) != nil || failed.Error == "" {
		failed.Error = status
	}
	if p := failed.Problem; p != nil {
		return &cluster.Problem{What: p.What, Why: p.Why, Do: p.Do, Exit: p.Exit}
	}
	return errors.New(failed.Error)
}

// gone is nil once the lab's process has ended.
func (l *Lab) gone() error {
	if _, ok := l.Running(); ok {
		return fmt.Errorf("the process of lab %s still runs", l.Name)
	}
	return nil
}

// poll calls try until it succeeds, spaced by every at least; when ctx ends first it
// returns what try said last.
func poll(ctx context.Context, every time.Duration, try func() error) error {
	for {
		begun := time.Now()
		err := try()
		if err == nil {
			return nil
		}
		if !pause.For(ctx, max(every, time.Since(begun)/2)) { // who answers slowly needs the processors for himself
			return errors.Join(context.Cause(ctx), err)
		}
	}
}

// command is a program to run inside a machine.
type command struct {
	argv           []string
	env            []string
	stdin          io.Reader
	stdout, stderr io.Writer
	end            syscall.Signal // what it gets when the context ends; 0: SIGKILL
}

// run runs c inside the machine, in all of its namespaces, and waits for it.
func (m MachineStatus) run(ctx context.Context, c command) error {
	if m.Power != PowerOn {
		return offProblem(m.Name)
	}
	// A shell looks the program up inside; exec would have looked it up here.
	cmd := exec.CommandContext(ctx, "/bin/sh", append([]string{"-c", `exec "$@"`, "sh"}, c.argv...)...)
	if c.end != 0 {
		cmd.Cancel = func() error { return cmd.Process.Signal(c.end) }
	}
	cmd.Env = append([]string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "USER=root"}, c.env...)
	cmd.Dir = "/"
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.stdin, c.stdout, c.stderr
	return host.RunIn(m.PID, cmd)
}

// Console runs argv inside the machine with the caller's own streams, and asks it to end (SIGTERM) when ctx does; an
// error of the program itself is an *exec.ExitError.
func (m MachineStatus) Console(ctx context.Context, argv, env []string, streams Streams) error {
	return m.run(ctx, command{argv: argv, env: env, stdin: streams.In, stdout: streams.Out, stderr: streams.Err, end: syscall.SIGTERM})
}

// Streams are a caller's standard streams. Files are handed on as they are,
// so that a program inside sees the terminal itself.
type Streams struct {
	In       io.Reader
	Out, Err io.Writer
}

func offProblem(name string) error {
	return &cluster.Problem{
		What: fmt.Sprintf("machine %s is off", name),
		Do:   "kuorum lab start " + name,
		Exit: cluster.ExitNoQuorum,
	}
}

// Machine picks a machine by name.
func (s Status) Machine(name string) (MachineStatus, error) {
	var names []string
	for _, m := range s.Machines {
		if m.Name == name {
			return m, nil
		}
		names = append(names, m.Name)
	}
	return MachineStatus{}, &cluster.Problem{
		What: fmt.Sprintf("lab %s has no machine %q", s.Name, name),
		Why:  "its machines are " + strings.Join(names, ", "),
		Exit: cluster.ExitUsage,
	}
}
