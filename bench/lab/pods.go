package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
)

// crowded has one node for all pods.
const crowded = `apiVersion: kuorum.dev/v1alpha1
kind: Cluster
metadata: {name: bench}
spec: {servers: 1, kubernetes: {maxPods: 300}, network: {podPrefix: 23}}
`

// pods starts n pods on one node, whose image is there, five a second, and tells how long each takes
// from its creation until it is Ready, as somebody sees it who watches. Then what the node takes while they do nothing.
func (b bench) pods(n int, length time.Duration) error {
	dir, err := os.MkdirTemp("", "kuorum-bench-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	file := filepath.Join(dir, "cluster.yaml")
	if err := os.WriteFile(file, []byte(crowded), 0o600); err != nil {
		return err
	}
	if _, err := b.kuorum("up", b.name, "-f", file, "--no-kubeconfig"); err != nil {
		return err
	}
	api, err := kubeapi.New(filepath.Join(state, "labs", b.name, "admin.conf"), 10*time.Second)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	begun, ready := make([]time.Time, n), make(chan readiness, n)
	go api.Follow(ctx, "/api/v1/namespaces/default/pods?labelSelector=bench", follower(ready))
	create := time.NewTicker(time.Second / 5)
	defer create.Stop()
	for i := range n {
		<-create.C
		body := fmt.Sprintf(`{"metadata":{"name":"pod-%d","labels":{"bench":"%[1]d"}},"spec":{"containers":[{"name":"pause","image":%q}]}}`, i, component.PauseImage)
		begun[i] = time.Now()
		if err := api.Create(ctx, "/api/v1/namespaces/default/pods", body, nil); err != nil {
			return err
		}
	}
	var took []float64
	for range n {
		select {
		case r := <-ready:
			took = append(took, r.at.Sub(begun[r.pod]).Seconds())
		case <-ctx.Done():
			return fmt.Errorf("%d of %d pods are Ready", len(took), n)
		}
	}
	table(fmt.Sprintf("%d pods on one node, 5 a second, s", n), map[string][]float64{"a pod is Ready after": took})
	cores, err := b.cores(20*time.Second, length)
	if err != nil {
		return err
	}
	fmt.Printf("\nthe lab with these pods, idle: %.3f cores over %v\n", cores, length)
	return nil
}

// readiness is when a pod was seen to be Ready first.
type readiness struct {
	pod int
	at  time.Time
}

// follower sends that of each pod.
func follower(ready chan<- readiness) func(kubeapi.Event) {
	seen := map[string]bool{}
	return func(e kubeapi.Event) {
		var pod struct {
			Metadata struct {
				Labels struct {
					Bench int `json:"bench,string"`
				}
			}
			Status struct {
				Conditions []struct{ Type, Status string }
			}
		}
		if e.Kind != kubeapi.Put || seen[e.Name] || json.Unmarshal(e.Object, &pod) != nil {
			return
		}
		if slices.Contains(pod.Status.Conditions, struct{ Type, Status string }{"Ready", "True"}) {
			seen[e.Name] = true
			ready <- readiness{pod.Metadata.Labels.Bench, time.Now()}
		}
	}
}
