//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"kuorum/internal/pause"
)

// TestHandshakesMeetAStop: an API server that is told to end sends no GOAWAY to who is in a TLS handshake with it just
// then, and answers all that such a client asks with 503. Its balancer sends it elsewhere.
func TestHandshakesMeetAStop(t *testing.T) {
	l := threeServers(t)
	t.Cleanup(func() { l.awaitReady(t) })
	var longest time.Duration
	patiently(t, 2*time.Minute, func() error {
		l.awaitReady(t)
		if longest = slices.Max(l.stopInHandshakes(t)); longest == 0 {
			return errors.New("no client was led to cp2")
		}
		return nil
	})
	t.Logf("a client was told that it is shutting down for %v", longest)
	if longest > 2*time.Second {
		t.Error("its balancer should have sent it elsewhere within 2 s")
	}
}

// TestNewClientsAvoidAStop: an API server that is told to end says so at /readyz, and serves on for a moment. A balancer whose
// clients use it has asked by then, and none of them meets the stop (ADR 0083, 0084).
func TestNewClientsAvoidAStop(t *testing.T) {
	l := threeServers(t)
	t.Cleanup(func() { l.awaitReady(t) })
	network := podNetwork(fmt.Sprintf("/proc/%d/ns/net", l.machine(t, "cp1").PID))
	config := l.configIn(t, network, addressOf("cp1")+":6443")
	// A server that is slow is asked less often, so one stop of several must do. Without the moment each meets some handshake.
	patiently(t, 2*time.Minute, func() error {
		l.awaitReady(t)
		end := keepConnecting(t, config, addressOf("cp2"))
		l.stopAPIServer(t, network, "cp2")
		err := end()
		t.Log("what new clients have met:", err)
		return err
	})
}

// keepConnecting has a new client ask once every 20 ms, whose handshake takes 0.1 s. It returns when that server has
// answered them for longer than balancers spare one that has just started. end waits for those that have begun, and returns what has gone wrong.
func keepConnecting(t *testing.T, config *rest.Config, server string) (end func() error) {
	t.Helper()
	var all sync.WaitGroup
	var first, last atomic.Int64 // answers of that server, in ms
	var failure atomic.Pointer[error]
	ask := func() {
		client := slowToShakeHands(t, config, func() { pause.For(t.Context(), 100*time.Millisecond) })
		defer client.CloseIdleConnections()
		if text, err := fetchAPI(client, config.Host); err != nil {
			failure.Store(&err)
		} else if strings.Contains(text, server+":") {
			last.Store(time.Now().UnixMilli())
			first.CompareAndSwap(0, last.Load())
		}
	}
	going, stop := context.WithCancel(t.Context())
	all.Go(func() {
		for pause.For(going, 20*time.Millisecond) {
			all.Go(ask)
		}
	})
	end = func() error {
		stop()
		all.Wait()
		if err := failure.Load(); err != nil {
			return *err
		}
		return nil
	}
	t.Cleanup(func() { _ = end() })
	eventually(t, time.Minute, func() error { // it may be passed over at first, see awaitShare
		if since := first.Load(); since == 0 || last.Load()-since < 3500 {
			return fmt.Errorf("%s has not served clients for long enough", server)
		}
		return nil
	})
	return end
}

// fetchAPI returns /api, in which a server names its address.
func fetchAPI(client *http.Client, host string) (string, error) {
	answer, err := client.Get(host + "/api")
	if err != nil {
		return "", err
	}
	defer func() { _ = answer.Body.Close() }()
	text, err := io.ReadAll(answer.Body)
	if answer.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", answer.Status, bytes.TrimSpace(text))
	}
	return string(text), err
}

// TestHandshakesOutliveAnAPIServer: the kernel takes connections for one that is frozen, and for one that is being
// killed. Their clients notice nothing: the balancer shows their hello to another.
func TestHandshakesOutliveAnAPIServer(t *testing.T) {
	l := threeServers(t)
	network := podNetwork(fmt.Sprintf("/proc/%d/ns/net", l.machine(t, "cp1").PID))
	for victim, fault := range map[string]string{"cp2": "pause", "cp3": "kill"} {
		t.Run(fault, func(t *testing.T) {
			l.awaitReady(t)
			t.Cleanup(func() {
				l.run(t, "fault", "heal", "--all")
				l.awaitReady(t)
			})
			l.awaitShare(t, network, victim)
			end := keepShakingHands(t, l.configIn(t, network, addressOf("cp1")+":6443"))
			defer end()
			l.run(t, "fault", fault, victim+"/kube-apiserver")
		})
	}
}

// awaitShare waits until a new client of that network is led to a server. It may be passed over since it has just started, or
// for what a test before has done to it. Connections stay, so it gets its share from then on.
func (l *lab) awaitShare(t *testing.T, network podNetwork, server string) {
	t.Helper()
	eventually(t, 2*time.Minute, func() error {
		if text, err := whoAnswers(t.Context(), l.clientIn(t, network).RESTClient()); !strings.Contains(text, addressOf(server)+":") {
			return errors.Join(fmt.Errorf("no client was led to %s", server), err)
		}
		return nil
	})
}

// keepShakingHands begins a TLS handshake every 10 ms, and twenty more once end is called. That waits for them; each must succeed.
func keepShakingHands(t *testing.T, config *rest.Config) (end func()) {
	t.Helper()
	config.ServerName = "kubernetes"
	secure, err := rest.TLSConfigFor(config)
	if err != nil {
		t.Fatal(err)
	}
	shake := func() {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		conn, err := config.Dial(ctx, "tcp", strings.TrimPrefix(config.Host, "https://"))
		if err == nil {
			err = tls.Client(conn, secure).HandshakeContext(ctx)
		}
		if err != nil {
			t.Error("a handshake has failed:", err)
		}
	}
	var all sync.WaitGroup
	var ending atomic.Bool
	all.Go(func() {
		for more := 20; more > 0 && pause.For(t.Context(), 10*time.Millisecond); all.Go(shake) {
			if ending.Load() {
				more--
			}
		}
	})
	return func() {
		ending.Store(true)
		all.Wait()
	}
}

// stopInHandshakes stops cp2's API server while clients of cp1's balancer are in their handshakes, and tells for how long each was refused then.
func (l *lab) stopInHandshakes(t *testing.T) []time.Duration {
	t.Helper()
	network := podNetwork(fmt.Sprintf("/proc/%d/ns/net", l.machine(t, "cp1").PID))
	config := l.configIn(t, network, addressOf("cp1")+":6443")
	l.awaitShare(t, network, "cp2")
	var shaking, asking sync.WaitGroup
	defer asking.Wait()
	held, release := context.WithCancel(t.Context())
	defer release()
	refusedFor := make([]time.Duration, 24)
	for i := range refusedFor {
		shaking.Add(1)
		begun := sync.OnceFunc(shaking.Done)
		client := slowToShakeHands(t, config, func() { begun(); <-held.Done() })
		asking.Go(func() {
			defer begun()
			refusedFor[i] = askUntilServed(t, client, config.Host+"/version")
		})
	}
	shaking.Wait()
	l.stopAPIServer(t, network, "cp2")
	release()
	asking.Wait()
	return refusedFor
}

// stopAPIServer tells that of a server to end, and returns when it listens no more.
func (l *lab) stopAPIServer(t *testing.T, from podNetwork, server string) {
	t.Helper()
	l.run(t, "fault", "stop", server+"/kube-apiserver")
	eventually(t, left, func() error {
		conn, err := from.dial(t.Context(), "tcp", addressOf(server)+":6444")
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil
		}
		if err == nil {
			_ = conn.Close()
		}
		return errors.Join(fmt.Errorf("%s still listens", server), err)
	})
}

// slowToShakeHands is a client of HTTP/2 that calls hold before its last word in each TLS handshake.
func slowToShakeHands(t *testing.T, config *rest.Config, hold func()) *http.Client {
	t.Helper()
	secure, err := rest.TLSConfigFor(config)
	if err != nil {
		t.Fatal(err)
	}
	secure.VerifyConnection = func(tls.ConnectionState) error { hold(); return nil }
	return &http.Client{Transport: &http.Transport{DialContext: config.Dial, TLSClientConfig: secure, ForceAttemptHTTP2: true}, Timeout: time.Minute}
}

// askUntilServed asks fifty times a second, and tells how long it was from the first 503 to the end of the last.
func askUntilServed(t *testing.T, client *http.Client, url string) (refusedFor time.Duration) {
	var first time.Time
	for end := time.Now().Add(time.Minute); time.Now().Before(end); pause.For(t.Context(), 20*time.Millisecond) {
		asked := time.Now()
		answer, err := client.Get(url)
		if err != nil {
			continue
		}
		_, _ = io.Copy(io.Discard, answer.Body)
		_ = answer.Body.Close()
		if answer.StatusCode != http.StatusServiceUnavailable {
			return refusedFor
		}
		if first.IsZero() {
			first = asked
		}
		refusedFor = time.Since(first)
	}
	t.Error("a client was not served within a minute")
	return refusedFor
}
