package endpoint

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"
)

func TestRun(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s)
	front, status := localListener(t), localListener(t)
	cfg.Listen, cfg.Status = []string{front.Addr().String()}, status.Addr().String()
	log := slog.New(slog.NewTextHandler(t.Output(), nil))

	refuse := func(name, want string, cause error, change func(*Config)) {
		t.Run(name, func(t *testing.T) {
			cfg := cfg
			change(&cfg)
			err := Run(t.Context(), writeConfig(t, cfg), nil, log)
			if err == nil || !strings.Contains(err.Error(), want) || cause != nil && !errors.Is(err, cause) {
				t.Errorf("error is %v, want it to contain %q and to be %v", err, want, cause)
			}
		})
	}
	refuse("address in use", "cannot listen on "+cfg.Listen[0]+": another process listens there", syscall.EADDRINUSE, func(*Config) {})
	refuse("address of nobody", "cannot listen on 192.0.2.1:6443: no interface of this machine has that address",
		syscall.EADDRNOTAVAIL, func(cfg *Config) { cfg.Listen = []string{"192.0.2.1:6443"} })
	refuse("invalid", "listen: want at least one", nil, func(cfg *Config) { cfg.Listen = nil })
	refuse("no CA", "cannot read the CA", os.ErrNotExist, func(cfg *Config) { cfg.CA += ".absent" })
	refuse("CA is no PEM", "holds no PEM certificate", nil, func(cfg *Config) { cfg.CA = a.path("client.key") })
	refuse("no key", "cannot load the client certificate", os.ErrNotExist, func(cfg *Config) { cfg.Key += ".absent" })

	_ = front.Close()
	refuse("status in use", "cannot listen on "+cfg.Status, syscall.EADDRINUSE, func(*Config) {})

	_ = status.Close()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	path := writeConfig(t, cfg)
	go func() { done <- Run(ctx, path, nil, log) }()
	b := &balancer{t: t, front: cfg.Listen[0], roots: a.pool}
	var c *apiClient
	eventually(t, "the balancer listens", func() bool {
		var err error
		c, err = b.tryConnect()
		return err == nil
	})
	if got := c.name(); got != "s1" {
		t.Errorf("connected to %q", got)
	}
	cancel()
	if err := <-done; err != nil {
		t.Errorf("run: %v", err)
	}
	c.awaitClose()
	noGoroutineLeft(t)
}

// TestRunFinishesRequests: a balancer that is told to stop lets clients have the answers
// that they wait for, and then closes their connections.
func TestRunFinishesRequests(t *testing.T) {
	a := newAuthority(t)
	s := newAPIServer(t, a, "s1")
	cfg := testConfig(a, s)
	front := localListener(t)
	cfg.Listen = []string{front.Addr().String()}
	path := writeConfig(t, cfg)
	_ = front.Close()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- Run(ctx, path, nil, slog.New(slog.NewTextHandler(t.Output(), nil))) }()
	b := &balancer{t: t, front: cfg.Listen[0], roots: a.pool}
	var waits *apiClient
	eventually(t, "the balancer listens", func() bool {
		var err error
		waits, err = b.tryConnect()
		return err == nil
	})
	idle := b.connect()
	for _, c := range []*apiClient{idle, waits} { // what a server still has to say of TLS looks like an answer
		if got := c.name(); got != "s1" {
			t.Errorf("connected to %q", got)
		}
	}
	waits.send("/slow")
	eventually(t, "the request is under way", func() bool { return s.slow.Load() == 1 })
	cancel()
	idle.awaitClose()
	close(s.release)
	if got := waits.receive(); got != "s1" {
		t.Errorf("answered by %q", got)
	}
	waits.awaitClose()
	if err := <-done; err != nil {
		t.Errorf("run: %v", err)
	}
	noGoroutineLeft(t)
}
