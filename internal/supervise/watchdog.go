package supervise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/pause"
)

// The words of systemd's watchdog, see sd_notify(3) and sd_watchdog_enabled(3).
const (
	socketVariable  = "NOTIFY_SOCKET"
	timeoutVariable = "WATCHDOG_USEC"
	pidVariable     = "WATCHDOG_PID"
	pingMessage     = "WATCHDOG=1"
)

const (
	// watchdogTimeout is the least silence that a Watchdog takes for a hang.
	watchdogTimeout = 5 * livenessTimeout
	// pingsPerTimeout is twice what systemd asks for: a late ping must not be the last.
	pingsPerTimeout = 4
)

// Watchdog ends the process that supervises all others when that hangs itself. It is for whoever has started
// that process, and hears what systemd would (ADR 0080).
type Watchdog struct {
	socket  *net.UnixConn
	pings   chan struct{} // one waits there when some have come
	starved func(pid int) bool
}

// NewWatchdog listens for pings until Close. path must not exist; only this user may send there.
func NewWatchdog(path string) (*Watchdog, error) {
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path})
	if err != nil {
		return nil, fmt.Errorf("cannot make the watchdog's socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot protect the watchdog's socket: %w", err), socket.Close())
	}
	w := &Watchdog{socket: socket, pings: make(chan struct{}, 1), starved: host.Starved}
	go w.listen()
	return w, nil
}

// Close ends the listening, and leaves the socket's file.
func (w *Watchdog) Close() error { return w.socket.Close() }

func (w *Watchdog) listen() {
	for message := make([]byte, 64); ; {
		n, err := w.socket.Read(message)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err == nil && string(message[:n]) == pingMessage {
			w.note()
		}
	}
}

func (w *Watchdog) note() {
	select {
	case w.pings <- struct{}{}:
	default:
	}
}

// Env is what a process needs in its environment to ping w, as KEY=VALUE.
func (w *Watchdog) Env() []string {
	return []string{
		socketVariable + "=" + w.socket.LocalAddr().String(),
		timeoutVariable + "=" + strconv.FormatInt(watchdogTimeout.Microseconds(), 10),
	}
}

// Watch blocks until ctx is done, or until p has sent no ping for 50 to 60 s: it ends p then, by the rules of
// Process.HangsAfter. One that never pings is left alone. Only one process may be watched at a time.
func (w *Watchdog) Watch(ctx context.Context, p *os.Process, log *slog.Logger) {
	if !w.awaitHang(ctx, p.Pid) {
		return
	}
	log.ErrorContext(ctx, "process hangs, ending it", "pid", p.Pid, "silent", watchdogTimeout)
	if err := abort(ctx, func(sig syscall.Signal) error { return p.Signal(sig) }); err != nil {
		log.ErrorContext(ctx, "process cannot be killed", "pid", p.Pid, "error", err)
	}
}

func (w *Watchdog) awaitHang(ctx context.Context, pid int) bool {
	select {
	case <-w.pings: // perhaps the last of the process before
	default:
	}
	return w.awaitPing(ctx) == nil && awaitHang(ctx, w.awaitPing, watchdogTimeout, func() bool { return w.starved(pid) })
}

func (w *Watchdog) awaitPing(ctx context.Context) error {
	select {
	case <-w.pings:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Pinger tells a Watchdog, or that of systemd, that this process does not hang. The zero Pinger has nobody to tell.
type Pinger struct {
	socket string
	every  time.Duration
}

// NewPinger is for the watchdog that the environment names, if that is meant for this process.
func NewPinger(env func(string) string) Pinger {
	socket, pid := env(socketVariable), env(pidVariable)
	micros, err := strconv.ParseInt(env(timeoutVariable), 10, 64)
	if socket == "" || err != nil || micros <= 0 || pid != "" && pid != strconv.Itoa(os.Getpid()) {
		return Pinger{}
	}
	return Pinger{socket: socket, every: time.Duration(micros) * time.Microsecond / pingsPerTimeout}
}

// Run pings at once, and then whenever one is due and check has returned: that is to block while the process cannot do
// its work. It returns when ctx is done, or at once where no watchdog can be reached. What fails is logged.
func (p Pinger) Run(ctx context.Context, log *slog.Logger, check func()) {
	if p.socket == "" {
		return
	}
	socket, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: p.socket})
	if err != nil {
		log.ErrorContext(ctx, "the watchdog cannot be reached", "error", err)
		return
	}
	defer func() { _ = socket.Close() }()
	for {
		if _, err := socket.Write([]byte(pingMessage)); err != nil {
			log.WarnContext(ctx, "a ping has not reached the watchdog", "error", err)
		}
		if !pause.For(ctx, p.every) {
			return
		}
		check()
	}
}
