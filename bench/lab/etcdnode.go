package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

func etcdLosses() []loss {
	return []loss{
		{name: "power", goes: "fault kill leader"},
		{name: "freeze", goes: "fault pause leader"},
		{name: "parted", goes: "fault cut leader --port 2380"},
		{name: "reboot", goes: "lab reboot e1"},
	}
}

// etcdNode tells what writers to the API see while one of three etcd nodes is lost for that long, n times in each way.
func (b bench) etcdNode(names string, n int, length time.Duration) error {
	chosen, err := choose(names, etcdLosses(), func(l loss) string { return l.name })
	if err != nil {
		return err
	}
	for _, l := range chosen {
		figures := map[string][]float64{}
		for range n {
			if err := b.loseEtcdNode(l, length, figures); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
		table(fmt.Sprintf("kuorum %s for %v, %d runs", l.goes, length, n), figures)
		fmt.Println()
	}
	return nil
}

// loseEtcdNode has a lab of its own: API servers take up to two minutes to use a member again that is back.
func (b bench) loseEtcdNode(l loss, length time.Duration, figures map[string][]float64) error {
	if _, err := b.kuorum("up", b.name, "--etcd", "3", "--servers", "2", "--no-kubeconfig"); err != nil {
		return err
	}
	api, err := kubeapi.New(filepath.Join(state, "labs", b.name, "admin.conf"), 10*time.Second)
	if err != nil {
		return err
	}
	ctx, end := context.WithCancel(context.Background())
	defer end()
	seen := make(chan tally, 1)
	go func() {
		seen <- request(ctx, func() error {
			return api.Create(context.WithoutCancel(ctx), inDefault+"configmaps", `{"metadata":{"generateName":"bench-"}}`, nil)
		})
	}()
	if err := b.order(l.goes); err != nil {
		return err
	}
	pause.For(ctx, length)
	end()
	t := <-seen
	t.addTo(figures)
	return b.remove()
}
