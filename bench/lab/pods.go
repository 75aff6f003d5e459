package main

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
)

// crowd is the pods of one measurement. Their image is there.
type crowd struct {
	n           int
	rate        int // a second
	hostNetwork bool
}

// pods starts a crowd on one node, and tells how long each pod takes and how much of a processor.
// Then what the node takes while they do nothing.
func (b bench) pods(c crowd, length time.Duration) error {
	if err := b.upAs("{servers: 1, kubernetes: {maxPods: 300}, network: {podPrefix: 23}}"); err != nil {
		return err
	}
	api, err := kubeapi.New(filepath.Join(state, "labs", b.name, "admin.conf"), 10*time.Second)
	if err != nil {
		return err
	}
	before, err := b.group.CPU()
	if err != nil {
		return err
	}
	took, err := c.start(api)
	if err != nil {
		return err
	}
	after, err := b.group.CPU()
	if err != nil {
		return err
	}
	table(fmt.Sprintf("%d pods on one node, %d a second, s", c.n, c.rate), map[string][]float64{"a pod is Ready after": took})
	fmt.Printf("\nthe lab meanwhile: %.3f CPU seconds a pod\n", (after-before).Seconds()/float64(c.n))
	cores, err := b.cores(20*time.Second, length)
	if err != nil {
		return err
	}
	fmt.Printf("the lab with these pods, idle: %.3f cores over %v\n", cores, length)
	return nil
}

// start returns the seconds from each pod's creation until it is Ready, as somebody sees it who watches.
func (c crowd) start(api *kubeapi.Client) ([]float64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	begun, ready := make([]time.Time, c.n), make(chan readiness, c.n)
	path := "/api/v1/namespaces/default/pods"
	if c.hostNetwork {
		path = "/api/v1/namespaces/kube-system/pods" // Pod Security refuses them elsewhere
	}
	go api.Follow(ctx, path+"?labelSelector=bench", follower(ready))
	create := time.NewTicker(time.Second / time.Duration(c.rate))
	defer create.Stop()
	for i := range c.n {
		<-create.C
		body := fmt.Sprintf(`{"metadata":{"name":"pod-%d","labels":{"bench":"%[1]d"}},"spec":{"hostNetwork":%t,"containers":[{"name":"pause","image":%q}]}}`,
			i, c.hostNetwork, component.PauseImage)
		begun[i] = time.Now()
		if err := api.Create(ctx, path, body, nil); err != nil {
			return nil, err
		}
	}
	var took []float64
	for range c.n {
		select {
		case r := <-ready:
			took = append(took, r.at.Sub(begun[r.pod]).Seconds())
		case <-ctx.Done():
			return nil, fmt.Errorf("%d of %d pods are Ready", len(took), c.n)
		}
	}
	return took, nil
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
