//go:build lab

package vrrp

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/ipv4"

	"kuorum/internal/host"
	"kuorum/internal/testnet"
)

const (
	// realInterval is longer than most waits for a processor: who is silent for three of them is taken for dead.
	realInterval = 300 * time.Millisecond
	// slack is what a busy machine may add to a take-over.
	slack = 2 * time.Second
)

func TestMain(m *testing.M) {
	os.Exit(testnet.Main(m, map[string]testnet.Role{"router": runRouter, "strays": sendStrays, "hold": hold}))
}

// runRouter obeys lines of its input and answers each with its status.
func runRouter(args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var cfg Config
	if err := json.Unmarshal([]byte(args[0]), &cfg); err != nil {
		return err
	}
	wire, err := Open(ctx, cfg)
	if err != nil {
		return err
	}
	r, err := New(cfg, wire, NewHolder(cfg), nil, nil)
	if err != nil {
		return err
	}
	go func() {
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			verb, arg, _ := strings.Cut(in.Text(), " ")
			answer := struct {
				Status
				Error string
			}{}
			switch verb {
			case "impaired":
				r.SetImpaired(arg == "true")
			case "move":
				if err := r.Move(ctx, netip.MustParseAddr(arg)); err != nil {
					answer.Error = err.Error()
				}
			}
			answer.Status = r.Status()
			data, _ := json.Marshal(answer)
			fmt.Println(string(data))
		}
	}()
	return r.Run(ctx)
}

// sendStrays sends advertisements of the highest priority that must not be heard.
func sendStrays(args []string) error {
	var cfg Config
	if err := json.Unmarshal([]byte(args[0]), &cfg); err != nil {
		return err
	}
	conn, err := host.ListenOn(context.Background(), "ip4:112", "0.0.0.0", cfg.Interface)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	out := ipv4.NewPacketConn(conn)
	send := func(vrid uint8, address netip.Addr, damage byte) error {
		ad := Advertisement{VRID: vrid, Priority: 254, Interval: time.Second, Addresses: []netip.Addr{address}}
		data, err := ad.Marshal(cfg.Source, cfg.Peers[0])
		if err != nil {
			return err
		}
		data[2] ^= damage
		_, err = out.WriteTo(data, &ipv4.ControlMessage{Src: cfg.Source.AsSlice()}, &net.IPAddr{IP: cfg.Peers[0].AsSlice()})
		return err
	}
	virtual := cfg.Addresses[0]
	return errors.Join(
		out.SetTTL(254), send(cfg.VRID, virtual, 0), out.SetTTL(255), send(cfg.VRID+1, virtual, 0),
		send(cfg.VRID, virtual.Next(), 0), send(cfg.VRID, virtual, 1),
	)
}

// hold is told the configuration of a holder and what it does, one after the
// other, up to the first error.
func hold(args []string) error {
	var cfg Config
	if err := json.Unmarshal([]byte(args[0]), &cfg); err != nil {
		return err
	}
	h := NewHolder(cfg)
	verbs := map[string]func() error{"take": h.Take, "announce": h.Announce, "give up": h.GiveUp}
	for _, verb := range args[1:] {
		if err := verbs[verb](); err != nil {
			return fmt.Errorf("%s: %w", verb, err)
		}
	}
	return nil
}

// site is machines on one switch.
type site struct {
	t        *testing.T
	six      bool
	machines []*testnet.Machine
}

func newSite(t *testing.T, n int, six bool) *site {
	t.Helper()
	s := &site{t: t, six: six}
	sw := testnet.New(t)
	for i := range n {
		s.machines = append(s.machines, sw.Machine(fmt.Sprintf("m%d", i),
			fmt.Sprintf("10.77.0.%d/24", i+1), fmt.Sprintf("fd77::%d/64", i+1), fmt.Sprintf("fe80::77:%d/64", i+1)))
	}
	return s
}

// own is a machine's own address, and virtual the one that they share.
func (s *site) own(i int) netip.Addr {
	if s.six {
		return netip.MustParseAddr(fmt.Sprintf("fd77::%d", i+1))
	}
	return netip.MustParseAddr(fmt.Sprintf("10.77.0.%d", i+1))
}

func (s *site) virtual() netip.Addr {
	if s.six {
		return netip.MustParseAddr("fd77::100")
	}
	return netip.MustParseAddr("10.77.0.100")
}

// config is of machine i of those in all.
func (s *site) config(i int, priority uint8, all ...int) Config {
	cfg := Config{
		Interface: testnet.Link, VRID: 7, Addresses: []netip.Addr{s.virtual()}, Source: s.own(i), Priority: priority, Interval: realInterval,
	}
	for _, j := range all {
		if j != i {
			cfg.Peers = append(cfg.Peers, s.own(j))
		}
	}
	return cfg
}

// holders are the machines that have the virtual address.
func (s *site) holders() []int {
	var all []int
	for i, m := range s.machines {
		if strings.Contains(m.Run("ip", "-o", "address", "show", "dev", testnet.Link), " "+s.virtual().String()+"/") {
			all = append(all, i)
		}
	}
	return all
}

// await waits until exactly machine i has the virtual address, and returns when
// that was.
func (s *site) await(i int, what string) time.Time {
	s.t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(10 * time.Second); ; {
		at := time.Now()
		got := s.holders()
		if slices.Equal(got, []int{i}) {
			return at
		}
		if at.After(end) {
			s.t.Fatalf("%s: machine %d should have the address, but %v have it", what, i, got)
		}
		<-tick.C
	}
}

// within fails if it took longer than that.
func (s *site) within(start, end time.Time, limit time.Duration, what string) {
	s.t.Helper()
	s.t.Logf("%s: %v", what, end.Sub(start).Round(time.Millisecond))
	if end.Sub(start) > limit+slack {
		s.t.Errorf("%s took %v, %v are allowed", what, end.Sub(start), limit)
	}
}

// process is a router on a machine.
type process struct {
	*testnet.Child
	t *testing.T
}

// role is one that is told cfg.
func (s *site) role(i int, name string, cfg Config, more ...string) *exec.Cmd {
	s.t.Helper()
	text, err := json.Marshal(cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	return s.machines[i].Role(name, append([]string{string(text)}, more...)...)
}

func (s *site) router(i int, cfg Config) *process {
	s.t.Helper()
	return &process{testnet.Talk(s.t, s.role(i, "router", cfg)), s.t}
}

func (p *process) kill() { testnet.End(p.Cmd) }

func (p *process) signal(sig os.Signal) {
	p.t.Helper()
	if err := p.Process.Signal(sig); err != nil {
		p.t.Fatal(err)
	}
}

// ask tells the router something and returns its status after that.
func (p *process) ask(line string) Status {
	p.t.Helper()
	if _, err := fmt.Fprintln(p.In, line); err != nil {
		p.t.Fatal(err)
	}
	text, more := <-p.Lines
	if !more {
		p.t.Fatalf("%s: no answer", line)
	}
	answer := struct {
		Status
		Error string
	}{}
	if err := json.Unmarshal([]byte(text), &answer); err != nil {
		p.t.Fatal(err)
	}
	if answer.Error != "" {
		p.t.Errorf("%s: %s", line, answer.Error)
	}
	return answer.Status
}

// families runs a test for both.
func families(t *testing.T, test func(t *testing.T, six bool)) {
	t.Run("IPv4", func(t *testing.T) { test(t, false) })
	t.Run("IPv6", func(t *testing.T) { test(t, true) })
}

const down = 3*realInterval + realInterval // Active_Down_Interval at the most
