package host

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// stat is the part of /proc/PID/stat that tells processes apart (proc_pid_stat(5)).
type stat struct {
	state   byte
	parent  int
	session int
	start   uint64 // clock ticks since boot
}

// dead tells that nothing of the process runs any more: a zombie waits for
// its parent, or the kernel is about to remove it.
func (s stat) dead() bool { return s.state == 'Z' || s.state == 'X' || s.state == 'x' }

// Stopped tells whether somebody has stopped a process (SIGSTOP), or it has gone.
func Stopped(pid int) bool {
	s, err := readStat(pid)
	return err != nil || s.state == 'T' || s.dead()
}

// Parent is the number of a process's parent; 0 for one that has gone.
func Parent(pid int) int {
	s, _ := readStat(pid) // empty then
	return s.parent
}

// Sleeps is how often the first thread of a process has given up its processor by itself. It fails for one that has gone.
func Sleeps(pid int) (uint64, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	var count uint64
	if err == nil {
		_, rest, _ := strings.Cut(string(status), "\nvoluntary_ctxt_switches:")
		_, err = fmt.Sscan(rest, &count)
	}
	if err != nil {
		return 0, fmt.Errorf("cannot tell how often process %d has slept: %w", pid, err)
	}
	return count, nil
}

// Starved tells whether a process lacks something at this moment that another in its place would lack too: one of its
// threads waits for a disk, or its clients have taken nearly all descriptors. It is false for one that has gone.
func Starved(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid)) // the pattern is right
	for _, thread := range threads {
		if s, err := readStatIn(thread); err == nil && s.state == 'D' {
			return true
		}
	}
	var limit unix.Rlimit
	open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	return err == nil && unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &limit) == nil && uint64(len(open)) >= limit.Cur-limit.Cur/10
}

// Held tells whether a process is kept from running at this moment, and not for want of a processor: none of its threads
// runs or could, and one is stopped or waits for a disk. If so, used is its processor time so far. One that sleeps of its
// own will is not held, nor is one that has gone.
func Held(pid int) (used time.Duration, held bool) {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid)) // the pattern is right
	for _, thread := range threads {
		s, err := readStatIn(thread)
		if err != nil || s.state == 'R' {
			return 0, false
		}
		held = held || s.state == 'T' || s.state == 't' || s.state == 'D'
	}
	var now unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|2), &now) // as clock_getcpuclockid(3) makes it
	return time.Duration(now.Nano()), held && err == nil
}

func readStat(pid int) (stat, error) { return readStatIn(fmt.Sprintf("/proc/%d", pid)) }

func readStatIn(dir string) (stat, error) {
	data, err := os.ReadFile(filepath.Join(dir, "stat"))
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		return stat{}, ErrGone
	}
	if err != nil {
		return stat{}, err
	}
	return parseStat(string(data))
}

// parseStat reads the fields after the program's name, which stands in
// parentheses and may itself hold blanks and parentheses.
func parseStat(line string) (stat, error) {
	_, rest, _ := strings.CutLast(line, ")")
	fields := strings.Fields(rest)
	const state, parent, session, start = 0, 1, 3, 19 // the manual counts from 1 and two fields earlier
	if len(fields) <= start {
		return stat{}, fmt.Errorf("cannot read process status %q: too few fields", line)
	}
	ppid, err := strconv.Atoi(fields[parent])
	if err != nil {
		return stat{}, fmt.Errorf("cannot read process status: parent: %w", err)
	}
	sid, err := strconv.Atoi(fields[session])
	if err != nil {
		return stat{}, fmt.Errorf("cannot read process status: session: %w", err)
	}
	ticks, err := strconv.ParseUint(fields[start], 10, 64)
	if err != nil {
		return stat{}, fmt.Errorf("cannot read process status: start time: %w", err)
	}
	return stat{state: fields[state][0], parent: ppid, session: sid, start: ticks}, nil
}

// FindLeader looks for the session leader that was started with variable
// (KEY=VALUE) in its environment, and returns its PID and start time, or
// ErrGone. Descendants inherit the variable but not the session's lead; should
// one lead a session of its own, the oldest is meant. It reads all of /proc.
func FindLeader(variable string) (pid int, startTime uint64, err error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0, 0, fmt.Errorf("cannot list processes: %w", err)
	}
	for _, entry := range entries {
		n, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		st, err := readStat(n)
		if err != nil || st.session != n || st.dead() || !hasVariable(n, variable) {
			continue
		}
		if pid == 0 || st.start < startTime {
			pid, startTime = n, st.start
		}
	}
	if pid == 0 {
		return 0, 0, fmt.Errorf("cannot find the process with %s: %w", variable, ErrGone)
	}
	return pid, startTime, nil
}

// hasVariable is false for processes of users whose environment we may not read.
func hasVariable(pid int, variable string) bool {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return false
	}
	return slices.ContainsFunc(bytes.Split(data, []byte{0}), func(v []byte) bool {
		return string(v) == variable
	})
}

// FindChild looks for the child of process parent whose first argument is
// word, and returns its PID and start time, or ErrGone. It reads all of /proc.
func FindChild(parent int, word string) (pid int, startTime uint64, err error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return 0, 0, fmt.Errorf("cannot list processes: %w", err)
	}
	for _, entry := range entries {
		n, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		st, err := readStat(n)
		if err != nil || st.parent != parent || st.dead() {
			continue
		}
		line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", n))
		if argv := bytes.Split(line, []byte{0}); err == nil && len(argv) > 1 && string(argv[1]) == word {
			return n, st.start, nil
		}
	}
	return 0, 0, fmt.Errorf("cannot find %q among the children of process %d: %w", word, parent, ErrGone)
}

// BootID names the running boot of the kernel (random(4)). Start times of
// processes can be compared only within one.
func BootID() (string, error) {
	data, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("cannot read the boot id: %w", err)
	}
	return strings.TrimSpace(string(data)), nil
}

// Self names this process so that no other is taken for it, also after a
// reboot: BOOT-ID.PID.START-TIME.
func Self() (string, error) {
	boot, err := BootID()
	if err != nil {
		return "", err
	}
	st, err := readStat(os.Getpid())
	if err != nil {
		return "", fmt.Errorf("cannot tell this process from others: %w", err)
	}
	return fmt.Sprintf("%s.%d.%d", boot, os.Getpid(), st.start), nil
}

// Lives tells whether the process that Self named still runs. sure is false
// when it belongs to another boot or to another machine, and for what is no
// such name.
func Lives(name string) (lives, sure bool) {
	boot, err := BootID()
	parts := strings.Split(name, ".")
	if err != nil || len(parts) != 3 || parts[0] != boot {
		return false, false
	}
	pid, errPID := strconv.Atoi(parts[1])
	start, errStart := strconv.ParseUint(parts[2], 10, 64)
	if errPID != nil || errStart != nil {
		return false, false
	}
	st, err := readStat(pid)
	if errors.Is(err, ErrGone) {
		return false, true
	}
	return err == nil && st.start == start && !st.dead(), err == nil
}
