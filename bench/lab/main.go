// Command lab measures labs on this machine, as root, with what `make build`
// left in bin: how long `kuorum up` takes, step by step, also after a power cut, what an idle lab uses,
// how long a server takes to join or be replaced, how long `kuorum status`
// takes, how much its etcd writes beside a bare one, how soon pods start, how much they
// send each other, how soon their network is whole again, what it takes for a failure on a busy machine, how soon a node works again after a long one, what
// the clients of a Service or of the API see when a node goes, and how soon a leader of Kubernetes is followed. It prints the rows of docs/benchmarks.md.
//
//	go run ./bench/lab up   [-n 5] [-servers 3]
//	go run ./bench/lab cold [-n 5] [-servers 3]
//	go run ./bench/lab idle [-settle 5m] [-for 60s] [-servers 3]
//	go run ./bench/lab change [-n 5] [-servers 3]
//	go run ./bench/lab status [-n 5]
//	go run ./bench/lab write [-n 5] [-for 10s]
//	go run ./bench/lab pods [-n 100] [-for 60s] [-rate 5] [-host-network]
//	go run ./bench/lab overlay [-n 5] [-for 5s]
//	go run ./bench/lab heal [-n 5] [-faults link,routes,neighbours,ruleset,ruleset-and-agent,rules,cni] [-network 'backend: wireguard']
//	go run ./bench/lab calm [-for 30m]
//	go run ./bench/lab outage [-n 5] [-for 60s] [-faults worker-cut,worker-freeze,server-cut,server-freeze,no-quorum]
//	go run ./bench/lab service [-n 5] [-faults reboot,power,remove,remove-dead] [-lifecycle 'gracePeriod: 20s, toleration: 30s'] [-network 'connectTimeout: 2m']
//	go run ./bench/lab etcd-node [-n 5] [-for 60s] [-faults power,freeze,parted,reboot]
//	go run ./bench/lab leader [-n 5] [-faults move,reboot,crash,crash-loop,power]
package main

import (
	"bufio"
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/lab"
)

// bench is one lab of the benchmark's own: nobody's kubeconfig is touched.
type bench struct {
	name    string
	servers int
	group   *host.Cgroup

	hierarchies []host.Hierarchy
}

func newBench(servers int) (bench, error) {
	hierarchies, err := host.MountedHierarchies()
	if err != nil {
		return bench{}, err
	}
	group := host.NewCgroup(hierarchies, lab.Store{Root: "/var/lib/kuorum"}.CgroupPath("bench"))
	return bench{name: "bench", servers: servers, group: group, hierarchies: hierarchies}, nil
}

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 0 {
		return fmt.Errorf("usage: up, cold, idle, change, status, write, pods, overlay, heal, calm, outage, service, etcd-node or leader")
	}
	switch args[0] { // measurements call this program so, also on machines of the lab
	case "load":
		return load(args[1:])
	case "receive":
		return receive()
	case "send":
		return send(args[1:])
	case "lookup":
		return lookup(args[1:])
	}
	return measure(args)
}

// measure has the name of a measurement and its flags.
func measure(args []string) error {
	flags := flag.NewFlagSet(args[0], flag.ContinueOnError)
	n := flags.Int("n", 5, "runs")
	servers := flags.Int("servers", 3, "servers of the lab")
	settle := flags.Duration("settle", 5*time.Minute, "wait before measuring an idle lab")
	length := flags.Duration("for", time.Minute, "how long to measure an idle lab, to write, to be busy, or to have a fault")
	faults := flags.String("faults", "", "which faults: all, unless you say so")
	lifecycle := flags.String("lifecycle", "", "the fields of spec.kubernetes.nodeLifecycle")
	network := flags.String("network", "", "the fields of spec.network")
	rate := flags.Int("rate", 5, "pods that are created in a second")
	hostNetwork := flags.Bool("host-network", false, "pods without a network of their own: what a start costs with no CNI plugin at all")
	if err := flags.Parse(args[1:]); err != nil {
		return err
	}
	if *n < 1 || *rate < 1 {
		return fmt.Errorf("-n and -rate must be 1 or more")
	}
	b, err := newBench(*servers)
	if err != nil {
		return err
	}
	measurement, ok := map[string]func() error{
		"up":        func() error { return b.up(*n, b.remove) },
		"cold":      func() error { return b.cold(*n) },
		"idle":      func() error { return b.idle(*settle, *length) },
		"change":    func() error { return b.change(*n) },
		"status":    func() error { return b.status(*n) },
		"write":     func() error { return b.write(*n, *length) },
		"pods":      func() error { return b.pods(crowd{n: *n, rate: *rate, hostNetwork: *hostNetwork}, *length) },
		"overlay":   func() error { return b.overlay(*n, *length) },
		"heal":      func() error { return b.heal(*faults, *n, *network) },
		"calm":      func() error { return b.calm(*length) },
		"outage":    func() error { return b.outage(*faults, *n, *length) },
		"service":   func() error { return b.service(*faults, *n, *lifecycle, *network) },
		"etcd-node": func() error { return b.etcdNode(*faults, *n, *length) },
		"leader":    func() error { return b.leader(*faults, *n) },
	}[args[0]]
	if !ok {
		return fmt.Errorf("unknown measurement %q", args[0])
	}
	defer func() { _ = b.remove() }()
	return measurement()
}

func (b bench) kuorum(args ...string) (string, error) {
	cmd := exec.Command("bin/kuorum", args...)
	var talk bytes.Buffer
	cmd.Stdout, cmd.Stderr = os.Stderr, &talk
	err := cmd.Run()
	if err != nil {
		err = fmt.Errorf("kuorum %v: %w\n%s", args, err, talk.String())
	}
	return talk.String(), err
}

func (b bench) start() (string, error) {
	return b.kuorum("up", b.name, "--servers", strconv.Itoa(b.servers), "--no-kubeconfig")
}

func (b bench) remove() error {
	_, err := b.kuorum("down", b.name)
	return err
}

// blackOut cuts the power of all servers.
func (b bench) blackOut() error {
	for i := range b.servers {
		if _, err := b.kuorum("-c", b.name, "lab", "stop", "--power", "--force-quorum-loss", fmt.Sprint("cp", i+1)); err != nil {
			return err
		}
	}
	_, err := b.kuorum("down", b.name, "--keep") // its CPU counts anew then
	return err
}

// cold is up for a lab whose servers have lost their power, and get it back together.
func (b bench) cold(n int) error {
	if _, err := b.start(); err != nil {
		return err
	}
	if err := b.blackOut(); err != nil {
		return err
	}
	return b.up(n, b.blackOut)
}

// up brings the lab up n times, and down in that way.
func (b bench) up(n int, down func() error) error {
	figures := map[string][]float64{}
	stepLine := regexp.MustCompile(`^\S+ (.*) \(([0-9.]+)s\)$`)
	for range n {
		begin := time.Now()
		talk, err := b.start()
		if err != nil {
			return err
		}
		figures["wall, s"] = append(figures["wall, s"], time.Since(begin).Seconds())
		cpu, err := b.group.CPU()
		if err != nil {
			return err
		}
		figures["CPU of the lab, s"] = append(figures["CPU of the lab, s"], cpu.Seconds())
		for line := range strings.Lines(talk) {
			if m := stepLine.FindStringSubmatch(strings.TrimSpace(line)); m != nil {
				seconds, _ := strconv.ParseFloat(m[2], 64) // the pattern is a number
				figures["step: "+m[1]] = append(figures["step: "+m[1]], seconds)
			}
		}
		if err := down(); err != nil {
			return err
		}
	}
	table(fmt.Sprintf("%d servers, %d runs", b.servers, n), figures)
	return nil
}

// idle starts the lab and measures it when it has settled.
func (b bench) idle(settle, length time.Duration) error {
	if _, err := b.start(); err != nil {
		return err
	}
	cores, err := b.cores(settle, length)
	if err != nil {
		return err
	}
	fmt.Printf("%d servers, idle for %v: %.3f cores over %v\n\n", b.servers, settle, cores, length)
	return b.memory()
}

// cores waits, and then tells how many the lab keeps busy.
func (b bench) cores(settle, length time.Duration) (float64, error) {
	<-time.After(settle)
	before, err := b.group.CPU()
	if err != nil {
		return 0, err
	}
	<-time.After(length)
	after, err := b.group.CPU()
	return (after - before).Seconds() / length.Seconds(), err
}

// memory prints the proportional set size of every program, all of its
// processes together: pages that several share are counted once.
func (b bench) memory() error {
	kib, count := map[string]int{}, map[string]int{}
	total := 0
	for _, pid := range b.group.PIDs() {
		name, size, err := process(pid)
		if err != nil {
			continue // it has ended
		}
		kib[name] += size
		count[name]++
		total += size
	}
	fmt.Println("| program | processes | PSS, MiB |\n|---|---|---|")
	names := slices.SortedFunc(maps.Keys(kib), func(x, y string) int { return cmp.Compare(kib[y], kib[x]) })
	for _, name := range names {
		fmt.Printf("| %s | %d | %.1f |\n", name, count[name], float64(kib[name])/1024)
	}
	fmt.Printf("| all | %d | %.1f |\n", len(b.group.PIDs()), float64(total)/1024)
	return nil
}

func process(pid int) (name string, kib int, err error) {
	dir := filepath.Join("/proc", strconv.Itoa(pid))
	line, err := os.ReadFile(filepath.Join(dir, "cmdline"))
	if err != nil {
		return "", 0, err
	}
	argv := strings.Split(string(line), "\x00")
	name = filepath.Base(argv[0])
	if name == "kuorum" {
		name += " " + argv[1]
	}
	rollup, err := os.ReadFile(filepath.Join(dir, "smaps_rollup"))
	if err != nil {
		return "", 0, err
	}
	lines := bufio.NewScanner(bytes.NewReader(rollup))
	for lines.Scan() {
		if fields := strings.Fields(lines.Text()); len(fields) > 1 && fields[0] == "Pss:" {
			kib, err = strconv.Atoi(fields[1])
			return name, kib, err
		}
	}
	return "", 0, fmt.Errorf("process %d has no PSS", pid)
}
