package supervise

import (
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"kuorum/internal/host"
)

// child is one running process, of our own or adopted.
type child struct {
	handle
	pid       int
	startTime uint64      // clock ticks since boot
	asked     atomic.Bool // to end, by Restart: its end is no failure
}

// handle is what host.Process does for the process it holds.
type handle interface {
	Signal(sig syscall.Signal) error
	Exited() <-chan struct{}
	ExitText() string
}

// system starts and finds processes. It is the seam for tests of timing,
// which run against processes that exist only in memory.
type system interface {
	start(c host.Command) (*child, error)
	// adopt fails with host.ErrGone when that process has ended.
	adopt(pid int, startTime uint64) (*child, error)
	// find returns PID and start time of the process that was started with
	// variable in its environment, or host.ErrGone.
	find(variable string) (pid int, startTime uint64, err error)
	// killGroup sends SIGKILL to the process group that c leads, or fails with host.ErrGone when c has ended.
	killGroup(c *child) error
	// starved is host.Starved.
	starved(pid int) bool
}

// Handles are those of the processes that a program's supervisors have started or adopted. Each costs a thread and a descriptor
// for as long as its process lives, and only one can learn how that has ended. The zero value is ready, for any goroutine.
type Handles struct {
	mu  sync.Mutex
	all []*child
}

// Share has s adopt by the handles that earlier supervisors have left in h, and leave its own there. It is called before all else.
func (s *Supervisor) Share(h *Handles) { s.system = linux{h} }

// keep takes what host.StartProcess or host.Adopt returns.
func (h *Handles) keep(p *host.Process, err error) (*child, error) {
	if err != nil {
		return nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	c := &child{handle: p, pid: p.PID, startTime: p.StartTime}
	h.all = append(slices.DeleteFunc(h.all, (*child).ended), c)
	return c, nil
}

// of is nil unless that process is held, and lives.
func (h *Handles) of(pid int, startTime uint64) handle {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.all {
		if c.pid == pid && c.startTime == startTime && !c.ended() {
			return c.handle
		}
	}
	return nil
}

// linux is the real system.
type linux struct{ handles *Handles }

func (l linux) start(c host.Command) (*child, error) { return l.handles.keep(host.StartProcess(c)) }

func (l linux) adopt(pid int, startTime uint64) (*child, error) {
	if held := l.handles.of(pid, startTime); held != nil {
		return &child{handle: held, pid: pid, startTime: startTime}, nil
	}
	return l.handles.keep(host.Adopt(pid, startTime))
}

func (linux) find(variable string) (int, uint64, error) { return host.FindLeader(variable) }

func (linux) killGroup(c *child) error { return host.SignalGroup(c.pid, c.startTime, syscall.SIGKILL) }

func (linux) starved(pid int) bool { return host.Starved(pid) }

// ended tells whether the process is over, without waiting.
func (c *child) ended() bool {
	select {
	case <-c.Exited():
		return true
	default:
		return false
	}
}
