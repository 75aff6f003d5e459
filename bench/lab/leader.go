package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/kubeapi"
	"kuorum/internal/lease"
)

// steady is longer than a process must run for its supervisor to forget that it has died before.
const steady = 31 * time.Second

// In these NODE is the server that leads, and PROGRAM is without its "kube-".
func leaderLosses() []loss {
	return []loss{
		{name: "move", goes: "leader move PROGRAM"},
		{name: "reboot", goes: "lab reboot NODE"},
		{name: "crash", goes: "fault kill NODE/kube-PROGRAM"},
		{name: "crash-loop", goes: "fault kill NODE/kube-PROGRAM"},
		{name: "power", goes: "fault kill NODE", back: "lab start NODE"},
	}
}

// leader tells how long after an order that ends the leading scheduler or controller-manager another one has the lease, n times each in each way.
func (b bench) leader(names string, n int) error {
	chosen, err := choose(names, leaderLosses(), func(l loss) string { return l.name })
	if err != nil {
		return err
	}
	spec, err := cluster.New(b.name, b.servers, 0)
	if err != nil {
		return err
	}
	if _, err := b.start(); err != nil {
		return err
	}
	figures := map[string][]float64{}
	for _, l := range chosen {
		for range n {
			if l.name == "crash" {
				<-time.After(steady)
			}
			for program, e := range spec.Elections() {
				took, err := b.loseLeader(l, program, e)
				if err != nil {
					return fmt.Errorf("%s of %s: %w", l.name, program, err)
				}
				row := l.name + ", " + program
				figures[row] = append(figures[row], took.Seconds())
			}
		}
	}
	table(fmt.Sprintf("from the start of the command until the next leader has the lease, %d runs, s", n), figures)
	return nil
}

// loseLeader takes the end from the lease itself: all machines have the host's clock.
func (b bench) loseLeader(l loss, program string, e cluster.LeaderElection) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	api, err := kubeapi.New(filepath.Join(state, "labs", b.name, "admin.conf"), 2*time.Second)
	if err != nil {
		return 0, err
	}
	if err := b.order("status --wait --brief"); err != nil {
		return 0, err
	}
	before, err := nextLeader(ctx, api, e, "")
	if err != nil {
		return 0, err
	}
	fill := strings.NewReplacer("NODE", before.Holder(), "PROGRAM", strings.TrimPrefix(program, "kube-")).Replace
	begun := time.Now()
	if err := b.order(fill(l.goes)); err != nil {
		return 0, err
	}
	after, err := nextLeader(ctx, api, e, before.Identity)
	if err == nil && l.back != "" {
		err = b.order(fill(l.back))
	}
	return after.Acquired.Sub(begun), err
}

// nextLeader waits for another process than that to hold the lease.
func nextLeader(ctx context.Context, api lease.API, e cluster.LeaderElection, than string) (r lease.Record, err error) {
	err = until(ctx, func(ctx context.Context) error {
		if r, err = lease.Read(ctx, api, e); err == nil && (r.Identity == "" || r.Identity == than) {
			return errors.New("nobody has taken the lease")
		}
		return err
	})
	return r, err
}
