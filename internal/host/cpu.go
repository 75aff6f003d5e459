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

// CPU is the processor time that the processes of the group have used so far,
// those that ended included.
func (c *Cgroup) CPU() (time.Duration, error) {
	for _, h := range c.hierarchies {
		dir := filepath.Join(h.Mount, c.path)
		if data, err := os.ReadFile(filepath.Join(dir, "cpuacct.usage")); err == nil {
			n, err := strconv.ParseInt(strings.TrimSpace(string(data)), 10, 64)
			return time.Duration(n), err
		}
		data, err := os.ReadFile(filepath.Join(dir, "cpu.stat"))
		if usec, ok := strings.CutPrefix(firstLine(data), "usage_usec "); err == nil && ok && h.V2 && !IsV1(c.hierarchies) {
			n, err := strconv.ParseInt(usec, 10, 64)
			return time.Duration(n) * time.Microsecond, err
		}
	}
	return 0, fmt.Errorf("cannot read the CPU time of cgroup %s: no hierarchy counts it", c.path)
}

func firstLine(data []byte) string {
	line, _, _ := strings.Cut(string(data), "\n")
	return line
}

// A process weighs that much where a group of v1 or v2 is beside it.
const (
	sharesOfOne = 1024
	weightOfOne = 100
	mostWeight  = 10000 // of a v2 group
)

// Weigh gives the group as much of the processors as so many processes get, where more
// is wanted than there is. The groups around it weigh as much as all in them, or what is
// outside would not see the difference.
func (c *Cgroup) Weigh(processes int) error {
	for _, h := range c.hierarchies {
		name, weight := "cpu.shares", sharesOfOne*processes
		if h.V2 {
			name, weight = "cpu.weight", min(weightOfOne*processes, mostWeight)
		}
		dir := filepath.Join(h.Mount, c.path)
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			continue // processors are shared in another hierarchy
		}
		for ; dir != h.Mount; dir = filepath.Dir(dir) {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(strconv.Itoa(weight)), 0o644); err != nil {
				return fmt.Errorf("cannot give cgroup %s its weight: %w", dir, err)
			}
			weight = weightOf(filepath.Dir(dir), name)
		}
	}
	return nil
}

// SetIdle has the group get a processor only when no group beside it wants that one (cpu.idle, Linux 5.15), or gives it
// the weight of one process again. It fails where the group is gone, or the kernel cannot.
func (c *Cgroup) SetIdle(idle bool) error {
	value := map[bool]string{false: "0", true: "1"}[idle]
	for _, h := range c.hierarchies {
		file := filepath.Join(h.Mount, c.path, "cpu.idle")
		if _, err := os.Stat(file); err == nil {
			return os.WriteFile(file, []byte(value), 0o644)
		}
	}
	return fmt.Errorf("cgroup %s has no cpu.idle", c.path)
}

// weightOf is what all groups in dir weigh.
func weightOf(dir, name string) int {
	if name == "cpu.weight" {
		return min(sumOf(dir, name), mostWeight)
	}
	return sumOf(dir, name)
}

// sumOf is what the groups in dir have in the file of that name.
func sumOf(dir, name string) int {
	files, _ := filepath.Glob(filepath.Join(dir, "*", name))
	all := 0
	for _, file := range files {
		n, _ := numberIn(file) // one that has gone has nothing
		all += n
	}
	return all
}

func numberIn(file string) (int, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(data)))
}

// urgentOfOne is what a process gets of each second for a real-time priority, in microseconds. One that needs more
// stands still until the next.
const urgentOfOne = 30_000

// Waiting is for how long, since the machine started, some process has waited for a processor while others had them
// (pressure stall information, Linux 4.20). It is 0 where the kernel does not tell.
func Waiting() time.Duration {
	text, err := os.ReadFile("/proc/pressure/cpu")
	if err != nil {
		return 0
	}
	_, total, _ := strings.Cut(firstLine(text), "total=")
	micros, _ := strconv.ParseInt(total, 10, 64) // 0 if it is no number
	return time.Duration(micros) * time.Microsecond
}

// LetHurry allows so many processes of the group a real-time priority, for some hundredths of the time. Kernels with
// CONFIG_RT_GROUP_SCHED and cgroup v1 refuse it in any new group; with others there is nothing to allow.
func (c *Cgroup) LetHurry(processes int) error {
	const name = "cpu.rt_runtime_us"
	for _, h := range c.hierarchies {
		dir, want := filepath.Join(h.Mount, c.path), urgentOfOne*processes
		grow := map[string]int{}
		var order []string // from the group outwards
		for ; dir != h.Mount; dir = filepath.Dir(dir) {
			have, err := numberIn(filepath.Join(dir, name))
			if err != nil {
				break // processors are shared in another hierarchy
			}
			if want > have {
				grow[dir] = want
				order = append(order, dir)
			}
			// A group must have what those in it have.
			want = sumOf(filepath.Dir(dir), name) + max(want-have, 0)
		}
		for _, dir := range slices.Backward(order) {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(strconv.Itoa(grow[dir])), 0o644); err != nil {
				return fmt.Errorf("cannot allow cgroup %s real-time priorities: %w", dir, err)
			}
		}
	}
	return nil
}

// Hurry gives this process a real-time priority (SCHED_FIFO, sched(7)): all of its threads, and those that they
// will make. It is for one that has next to nothing to do.
func Hurry() error {
	for known := 0; ; {
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil || len(threads) == known {
			return err
		}
		known = len(threads)
		for _, t := range threads {
			id, err := strconv.Atoi(t.Name())
			if err == nil {
				err = unix.SchedSetAttr(id, &unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_FIFO, Priority: 1}, 0)
			}
			if err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("cannot get a real-time priority: %w", err)
			}
		}
	}
}

// inheritCpuset gives a new v1 group the processors and memory of the one that it is in.
func inheritCpuset(parent, dir string) error {
	for _, name := range []string{"cpuset.cpus", "cpuset.mems"} {
		own, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil || len(bytes.TrimSpace(own)) > 0 {
			continue // not a cpuset hierarchy, or set already
		}
		data, err := os.ReadFile(filepath.Join(parent, name))
		if err != nil || len(bytes.TrimSpace(data)) == 0 {
			continue // v2, where empty means "as the parent"
		}
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o644); err != nil {
			return fmt.Errorf("cannot give cgroup %s its %s: %w", dir, name, err)
		}
	}
	return nil
}
