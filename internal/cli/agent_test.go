package cli

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

// hangingFile is a pipe that is full. Who writes to it is let go by its Close.
func hangingFile(t *testing.T) *os.File {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	go func() { _, _ = w.Write(make([]byte, 4<<20)) }() // others wait until it is done
	if _, err := r.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	return w
}

// TestBalancerChecksWhileItsLogHangs: it goes on checking a backend whose state has changed, which it logs.
func TestBalancerChecksWhileItsLogHangs(t *testing.T) {
	const enough = 20
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	var checks atomic.Int32
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" && checks.Add(1) == enough {
			cancel()
		}
	}))
	backend.EnableHTTP2 = true
	backend.StartTLS()
	defer backend.Close()
	ca, file := filepath.Join(t.TempDir(), "ca.crt"), filepath.Join(t.TempDir(), "endpoint.yaml")
	config := fmt.Appendf(nil, `{listen: ["127.1.%d.1:16443"], backends: [{name: cp1, address: %q}], ca: %q, serverName: example.com, interval: 10ms, readyInterval: 1ms}`,
		rand.N(256), backend.Listener.Addr(), ca)
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: backend.Certificate().Raw})
	if err := errors.Join(os.WriteFile(ca, authority, 0o600), os.WriteFile(file, config, 0o600)); err != nil {
		t.Fatal(err)
	}
	log := hangingFile(t)
	context.AfterFunc(ctx, func() { _ = log.Close() })
	if err := (&app{process: Process{Err: log}}).endpoint(ctx, file, ""); err != nil || checks.Load() < enough {
		t.Errorf("it has made %d checks: %v", checks.Load(), err)
	}
}
