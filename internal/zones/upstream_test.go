package zones

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kuorum/internal/component"
)

// TestUpstreamWaitsForTheAPI: without it a CoreDNS that reads its file again would know no Service any more.
func TestUpstreamWaitsForTheAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "Corefile")
		var wanted atomic.Value
		var api, serves atomic.Bool
		check := func(well *atomic.Bool) func(context.Context) error {
			return func(context.Context) error {
				if well.Load() {
					return nil
				}
				return errors.New("no answer")
			}
		}
		wanted.Store("")
		go Upstream{
			Corefile: func() component.File {
				text, _ := wanted.Load().(string)
				return component.File{Path: path, Data: []byte(text), Mode: 0o600}
			},
			Ready: check(&serves), API: check(&api), Log: slog.New(slog.DiscardHandler),
		}.Run(t.Context())
		for _, step := range []struct {
			machine     string
			api, serves bool
			want        string
		}{
			{"home", true, true, "home"},
			{"office", false, true, "home"},
			{"office", true, true, "office"},
			{"train", false, false, "train"}, // it has nothing to forget
		} {
			wanted.Store(step.machine)
			api.Store(step.api)
			serves.Store(step.serves)
			<-time.After(3 * lookForNameservers)
			synctest.Wait()
			if got, err := os.ReadFile(path); string(got) != step.want {
				t.Errorf("%+v: CoreDNS has %q, %v", step, got, err)
			}
		}
	})
}
