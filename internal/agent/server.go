package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// requestPatience is how long a caller may take to ask, whether a handler reads all of that or not: some are
	// strangers. Answers take what they need.
	requestPatience = 10 * time.Second
	headerPatience  = 5 * time.Second
	// partingTime is what requests get to end when their agent does.
	partingTime = 5 * time.Second
	// nextWithin is how long a request waits for the next agent. It is less than patience, so that a status says what
	// is the matter; and an order is not carried out long after its caller has given up.
	nextWithin = 1200 * time.Millisecond
	// lastWords is for answers that are made, and not sent yet, when the Server is closed.
	lastWords = 200 * time.Millisecond
)

// Server serves the API for a machine's agents, one after the other: an agent is made anew when its node's files change,
// and callers must not take that for a machine that is gone. It accepts and shakes hands all the time; a request that comes
// between two agents waits for the second, or is told to come again. Only one of its methods may run at a time.
type Server struct {
	// Listen opens host:port, with TLS.
	Listen func(ctx context.Context, address string) (net.Listener, error)
	// Suspects tells of a caller with a certificate whether it may have only a few connections; nil: all have what they like.
	Suspects func(*tls.ConnectionState) bool
	// Log hears of callers that fail, and of handlers that panic; nil: the standard error does.
	Log *slog.Logger

	http      *http.Server // nil while it is closed
	listeners map[string]net.Listener
	failed    chan error

	strangers strangers

	mu       sync.Mutex
	shift    *shift              // that takes requests now
	conns    map[net.Conn]*shift // with which each ends
	suspects suspects
}

// shift is the time of one agent, and the wait for it.
type shift struct {
	begun    chan struct{} // closed once there is a handler
	handler  http.Handler
	requests sync.WaitGroup
}

// connKey finds its connection in the context of a request.
type connKey struct{}

// Serve has handler answer at these addresses (host:port), and closes all others. It blocks until ctx has ended and then
// the requests that handler has got, which are cut off after 5 s. The error is that it cannot listen, or not any more.
func (s *Server) Serve(ctx context.Context, addresses []string, handler http.Handler) error {
	if err := s.listen(ctx, addresses); err != nil {
		return fmt.Errorf("cannot serve the agent's API: %w", err)
	}
	s.begin(handler)
	defer s.end()
	select {
	case err := <-s.failed:
		return fmt.Errorf("cannot serve the agent's API: %w", err)
	case <-ctx.Done():
		return nil
	}
}

// Decline is for when no agent follows soon. Until the next Serve all are sent away at once, also those who wait, and
// can ask another node. It does not block.
func (s *Server) Decline() {
	if s.http != nil && s.shift.handler == nil {
		s.begin(http.HandlerFunc(decline))
	}
}

// decline is ErrDeclined to the caller.
func decline(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Connection", "close")
	w.WriteHeader(http.StatusServiceUnavailable)
}

// Close declines what waits, and closes all sockets. Serve opens them again.
func (s *Server) Close() error {
	if s.http == nil {
		return nil
	}
	s.Decline()
	limited, cancel := context.WithTimeout(context.Background(), lastWords)
	defer cancel()
	_ = s.http.Shutdown(limited) // it waits for connections on which nothing is ever asked, too
	err := errors.Join(s.http.Close(), s.closeBut(nil))
	s.http = nil
	if err != nil {
		return fmt.Errorf("cannot close the agent's API: %w", err)
	}
	return nil
}

func (s *Server) open() {
	s.http = &http.Server{
		Handler: http.HandlerFunc(s.pass), ConnContext: s.note, ConnState: s.follow,
		ReadHeaderTimeout: headerPatience, ReadTimeout: requestPatience, IdleTimeout: time.Minute, MaxHeaderBytes: maxHeader,
	}
	if s.Log != nil {
		s.http.ErrorLog = slog.NewLogLogger(&hushed{Handler: s.Log.Handler()}, slog.LevelWarn)
	}
	s.listeners, s.failed = map[string]net.Listener{}, make(chan error, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.shift, s.conns, s.suspects = &shift{begun: make(chan struct{})}, map[net.Conn]*shift{}, suspects{}
}

func (s *Server) listen(ctx context.Context, addresses []string) error {
	if s.http == nil {
		s.open()
	}
	for _, address := range addresses {
		if s.listeners[address] != nil {
			continue
		}
		ln, err := s.Listen(ctx, address)
		if err != nil {
			return err
		}
		s.listeners[address] = ln
		go accept(s.http, ln, s.failed)
	}
	return s.closeBut(addresses)
}

// accept returns when ln is closed, or has failed.
func accept(server *http.Server, ln net.Listener, failed chan<- error) {
	if err := server.Serve(ln); !errors.Is(err, net.ErrClosed) {
		select {
		case failed <- err:
		default: // one is enough
		}
	}
}

func (s *Server) closeBut(kept []string) error {
	var errs []error
	for address, ln := range s.listeners {
		if slices.Contains(kept, address) {
			continue
		}
		delete(s.listeners, address)
		if err := ln.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

func (s *Server) begin(handler http.Handler) {
	if s.shift.handler != nil { // it declines
		s.end()
	}
	s.http.SetKeepAlivesEnabled(true)
	s.shift.handler = handler
	close(s.shift.begun)
}

// end has new requests wait, and waits for those under way. The next agent may trust other authorities than the
// connections were made by: those that are idle end now, the others with their answers, or after partingTime.
//
// It is not http.Server.Shutdown, which accepts nobody while it waits 5 s for a connection that a client has made and
// then not needed, and drops a request that comes on that.
func (s *Server) end() {
	s.mu.Lock()
	last := s.shift
	s.shift = &shift{begun: make(chan struct{})}
	s.mu.Unlock()
	s.http.SetKeepAlivesEnabled(false)
	over := make(chan struct{}, 2)
	time.AfterFunc(partingTime, func() {
		s.cutOff(last)
		over <- struct{}{}
	})
	go func() {
		last.requests.Wait()
		over <- struct{}{}
	}()
	<-over
}

func (s *Server) cutOff(last *shift) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn, of := range s.conns {
		if of == last {
			hangUp(conn)
		}
	}
}

func (s *Server) note(ctx context.Context, conn net.Conn) context.Context {
	s.strangers.admit(conn)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns[conn] = s.shift
	return context.WithValue(ctx, connKey{}, conn)
}

func (s *Server) follow(conn net.Conn, state http.ConnState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case state == http.StateClosed:
		delete(s.conns, conn)
		s.strangers.forget(conn)
		s.suspects.forget(conn)
	case state == http.StateIdle && s.conns[conn] != s.shift: // its answer was on its way as the agent ended
		hangUp(conn)
	}
}

// hangUp does not wait for TLS to say goodbye to one who may not listen.
func hangUp(conn net.Conn) { go func() { _ = conn.Close() }() }

// pass gives a request to the agent that there is, or to the next.
func (s *Server) pass(w http.ResponseWriter, r *http.Request) {
	conn, _ := r.Context().Value(connKey{}).(net.Conn)
	s.mu.Lock()
	if r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
		s.strangers.forget(conn)
		if s.Suspects != nil && s.Suspects(r.TLS) {
			s.suspects.admit(r.TLS.VerifiedChains[0][0].Subject.CommonName, conn)
		}
	}
	now := s.shift
	now.requests.Add(1)
	if s.conns[conn] != now {
		s.conns[conn] = now
		w.Header().Set("Connection", "close")
	}
	s.mu.Unlock()
	defer now.requests.Done()
	select {
	case <-now.begun:
		now.handler.ServeHTTP(w, r)
	case <-time.After(nextWithin):
		w.Header().Set("Retry-After", "0")
		decline(w, r)
	}
}
