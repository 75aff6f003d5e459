package relay

import (
	"errors"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// events are those of epoll_ctl(2).
type events uint32

const (
	incoming events = syscall.EPOLLIN
	broken   events = syscall.EPOLLERR
	// ending is what a read stops at although there is more to know: an end, an error, urgent data.
	ending = syscall.EPOLLRDHUP | syscall.EPOLLHUP | syscall.EPOLLPRI | broken
	// wanted has a socket told of once for all that happens to it (EPOLLET).
	wanted = incoming | ending | syscall.EPOLLOUT | 1<<31
)

// poller tells which sockets are ready. One goroutine waits for it, and closes it afterwards; the rest is for all.
type poller struct {
	list []syscall.EpollEvent
	bell int // a descriptor that can be written

	mu sync.Mutex
	fd int // negative once it is closed
}

// newPoller needs a bell for wake, which stays the caller's.
func newPoller(bell int) (*poller, error) {
	fd, err := syscall.EpollCreate1(syscall.EPOLL_CLOEXEC)
	return &poller{list: make([]syscall.EpollEvent, 128), bell: bell, fd: fd}, os.NewSyscallError("epoll_create1", err)
}

func (p *poller) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	release(p.fd)
	p.fd = -1
}

func (p *poller) add(fd int, as id) error { return p.set(syscall.EPOLL_CTL_ADD, fd, as) }

// again has a socket told of if it is ready now.
func (p *poller) again(fd int, as id) error { return p.set(syscall.EPOLL_CTL_MOD, fd, as) }

// wake ends the present wait, or the next. It works once.
func (p *poller) wake() { _ = p.add(p.bell, 0) } // it is closed

func (p *poller) set(op, fd int, as id) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fd < 0 {
		return net.ErrClosed
	}
	return os.NewSyscallError("epoll_ctl", syscall.EpollCtl(p.fd, op, fd, &syscall.EpollEvent{Events: uint32(wanted), Fd: int32(as), Pad: int32(as >> 32)}))
}

// sleep blocks until some are ready, or a signal comes, and returns how many are.
func (p *poller) sleep() (int, error) { return awake(syscall.EpollWait(p.fd, p.list, -1)) }

// doze is sleep for a millisecond at most, of which Go's runtime is not told: the caller keeps its processor.
func (p *poller) doze() (int, error) {
	return awake(count(syscall.RawSyscall6(syscall.SYS_EPOLL_PWAIT, uintptr(p.fd), uintptr(unsafe.Pointer(&p.list[0])), uintptr(len(p.list)), 1, 0, 0)))
}

func awake(n int, err error) (int, error) {
	if errors.Is(err, syscall.EINTR) {
		return 0, nil
	}
	return n, os.NewSyscallError("epoll_wait", err)
}

// each tells of the n that the last wait has found.
func (p *poller) each(n int, tell func(id, events)) {
	for _, e := range p.list[:n] {
		tell(id(uint32(e.Pad))<<32|id(uint32(e.Fd)), events(e.Events))
	}
}
