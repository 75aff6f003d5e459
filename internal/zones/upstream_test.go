package zones

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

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
		go New(Config{
			OwnCorefile: func() component.File {
				text, _ := wanted.Load().(string)
				return component.File{Path: path, Data: []byte(text), Mode: 0o600}
			},
			Ready: check(&serves), APIReached: check(&api), API: make(configMap, 1), Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler),
		}).Run(t.Context())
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
			synctest.Sleep(3 * lookForNameservers)
			if got, err := os.ReadFile(path); string(got) != step.want {
				t.Errorf("%+v: CoreDNS has %q, %v", step, got, err)
			}
		}
	})
}

// TestZoneKeepsNoNameserversOut: a CoreDNS that cannot load its changed files goes on as it was, and tries no more.
func TestZoneKeepsNoNameserversOut(t *testing.T) {
	k, _ := newKeeper(t)
	office := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(office, []byte("nameserver 127.169.20.11\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := k.change(t.Context(), map[string]string{"a.server": "a.test:" + port + " {\n forward . " + office + "\n}"}); err != nil {
		t.Fatal(err)
	}
	dns := serve(t, filepath.Dir(k.Dir))
	dns.await(t, k.Service.Name, "10.96.0.1")
	if err := os.Remove(office); err != nil {
		t.Fatal(err)
	}
	changed := k.OwnCorefile()
	changed.Data = bytes.Replace(changed.Data, []byte("errors"), []byte("rewrite name b.test "+k.Service.Name), 1)
	k.OwnCorefile = func() component.File { return changed }
	for range 2 {
		k.followNameservers(t.Context())
	}
	dns.await(t, "b.test", "10.96.0.1")
	if k.Err() == nil {
		t.Error("nobody is told that the zone is out of service")
	}
}
