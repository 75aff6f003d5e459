package endpoint

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// script is a listener that returns what it is told.
type script struct {
	results chan any // error or net.Conn
	closed  chan struct{}
	once    sync.Once
}

func newScript(results ...any) *script {
	s := &script{results: make(chan any, len(results)), closed: make(chan struct{})}
	for _, r := range results {
		s.results <- r
	}
	return s
}

func (s *script) Accept() (net.Conn, error) {
	select {
	case r := <-s.results:
		if err, ok := r.(error); ok {
			return nil, &net.OpError{Op: "accept", Err: err}
		}
		return r.(net.Conn), nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *script) Close() error { s.once.Do(func() { close(s.closed) }); return nil }

func (s *script) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }

func TestForwardWaitsOutShortage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, client := net.Pipe()
		far, server := net.Pipe()
		ln := newScript(syscall.EMFILE, syscall.EMFILE, syscall.ENOBUFS, client)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		start := time.Now()
		var dialled time.Duration
		go func() {
			done <- Forward(ctx, ln, func(context.Context, net.Conn) (net.Conn, error) {
				dialled = time.Since(start)
				return server, nil
			}, slog.New(slog.DiscardHandler))
		}()
		go func() { _, _ = io.WriteString(near, "hello") }()
		got := make([]byte, 5)
		if _, err := io.ReadFull(far, got); err != nil || string(got) != "hello" {
			t.Errorf("read %q, %v", got, err)
		}
		if want := 35 * time.Millisecond; dialled != want {
			t.Errorf("accepted after %v, want %v (5 + 10 + 20)", dialled, want)
		}
		// A pipe cannot be half closed, so both ends go.
		_ = near.Close()
		if _, err := far.Read(got); !errors.Is(err, io.EOF) {
			t.Errorf("read at the far end: %v", err)
		}
		cancel()
		if err := <-done; err != nil {
			t.Errorf("forward: %v", err)
		}
	})
}

func TestForwardReportsBrokenListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := Forward(t.Context(), newScript(syscall.EBADF), nil, slog.New(slog.DiscardHandler))
		if !errors.Is(err, syscall.EBADF) || !strings.HasPrefix(err.Error(), "cannot accept connections on 127.0.0.1:1: ") {
			t.Errorf("error is %v", err)
		}
	})
}

func TestForwardStopsWhileItWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results := make([]any, 1000)
		for i := range results {
			results[i] = syscall.ENFILE
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		start := time.Now()
		if err := Forward(ctx, newScript(results...), nil, slog.New(slog.DiscardHandler)); err != nil {
			t.Errorf("forward: %v", err)
		}
		if took := time.Since(start); took != 10*time.Second {
			t.Errorf("returned after %v", took)
		}
	})
}

// TestAwaitWord: the first byte is waited for, and left to who reads it; who says
// nothing, or goes, is told apart from who breaks.
func TestAwaitWord(t *testing.T) {
	pair := func(t *testing.T) (client, here *net.TCPConn) {
		ln := localListener(t)
		client = dialTCP(t, ln.Addr().String())
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return client, conn.(*net.TCPConn)
	}
	t.Run("speaks after a while", func(t *testing.T) {
		client, here := pair(t)
		heard := make(chan error, 1)
		go func() { heard <- awaitWord(t.Context(), here, time.Minute) }()
		select {
		case err := <-heard:
			t.Fatalf("it has said nothing: %v", err)
		case <-time.After(20 * time.Millisecond):
		}
		_, _ = io.WriteString(client, "word")
		if err := <-heard; err != nil {
			t.Fatal(err)
		}
		_ = client.CloseWrite()
		if got, err := io.ReadAll(here); err != nil || string(got) != "word" {
			t.Errorf("read %q, %v", got, err)
		}
	})
	t.Run("says nothing", func(t *testing.T) {
		_, here := pair(t)
		if err := awaitWord(t.Context(), here, 20*time.Millisecond); !errors.Is(err, errMute) {
			t.Errorf("error is %v", err)
		}
	})
	t.Run("goes", func(t *testing.T) {
		client, here := pair(t)
		_ = client.Close()
		if err := awaitWord(t.Context(), here, time.Minute); !errors.Is(err, errMute) {
			t.Errorf("error is %v", err)
		}
	})
	t.Run("the balancer stops", func(t *testing.T) {
		_, here := pair(t)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(20*time.Millisecond, cancel)
		if err := awaitWord(ctx, here, time.Minute); !errors.Is(err, errMute) {
			t.Errorf("error is %v", err)
		}
	})
}
