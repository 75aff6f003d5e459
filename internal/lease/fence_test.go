package lease

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"kuorum/internal/kubeapi"
)

// follows is an API that tells what the function does.
type follows func(path string, heed func(kubeapi.Event))

func (f follows) Follow(_ context.Context, path string, heed func(kubeapi.Event)) { f(path, heed) }

func TestFence(t *testing.T) {
	// version is of the lease, at a moment when that process runs on cp1. Each has begun at the second of its number.
	type version struct {
		identity     string // "deleted": the lease is
		renewed, pid int64
	}
	for name, test := range map[string]struct {
		versions []version
		want     []string
	}{
		"a standby":                  {[]version{{"cp2_a", 11, 10}, {"cp3_a", 12, 10}}, nil},
		"a leader":                   {[]version{{"cp1_a", 11, 10}, {"cp1_a", 13, 10}}, nil},
		"it stood still":             {[]version{{"cp1_a", 11, 10}, {"cp2_a", 27, 10}, {"cp2_a", 29, 10}}, []string{"10 for cp2"}},
		"its lease is wiped":         {[]version{{"cp1_a", 11, 10}, {"", 12, 10}, {"cp3_a", 12, 10}}, []string{"10 for cp3"}},
		"and it takes it again":      {[]version{{"cp1_a", 11, 10}, {"", 12, 10}, {"cp1_a", 13, 10}}, nil},
		"its lease is deleted":       {[]version{{"cp1_a", 11, 10}, {"deleted", 11, 10}, {"cp2_a", 12, 10}}, []string{"10 for cp2"}},
		"the lease of a dead one":    {[]version{{"cp1_a", 11, 20}, {"cp2_a", 27, 20}}, nil},
		"none runs":                  {[]version{{"cp1_a", 11, 0}, {"cp2_a", 27, 20}}, nil},
		"its successor is not meant": {[]version{{"cp1_a", 11, 10}, {"cp2_a", 27, 20}}, []string{"10 for cp2"}},
		"a name that begins alike":   {[]version{{"cp1_a", 11, 10}, {"cp10_a", 27, 10}}, []string{"10 for cp10"}},
	} {
		var now version
		var killed []string
		api := follows(func(path string, heed func(kubeapi.Event)) {
			if want := "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases?fieldSelector=metadata.name%3Dkube-scheduler"; path != want {
				t.Errorf("it follows %s", path)
			}
			heed(kubeapi.Event{Kind: kubeapi.Begun})
			for _, now = range test.versions {
				object, err := json.Marshal(held(now.identity, time.Unix(1, 0), time.Unix(now.renewed, 0)).lease)
				if err != nil {
					t.Fatal(err)
				}
				e := kubeapi.Event{Kind: kubeapi.Put, Object: object}
				if now.identity == "deleted" {
					e.Kind = kubeapi.Gone
				}
				heed(e)
			}
		})
		Fence{
			Self: "cp1", Election: scheduler, API: api,
			Process: func() (int, time.Time) { return int(now.pid), time.Unix(now.pid, 0) },
			Kill:    func(pid int, heir string) { killed = append(killed, fmt.Sprintf("%d for %s", pid, heir)) },
		}.Run(t.Context())
		if !slices.Equal(killed, test.want) {
			t.Errorf("%s: killed %q, want %q", name, killed, test.want)
		}
	}
}
