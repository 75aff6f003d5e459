package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"kuorum/internal/pause"
)

// What a client does with an API server, each at its own rate and each without
// a second try. A read that the watch cache answers is on a new connection each
// time, or on one that is kept; a write needs etcd's quorum; a watch tells of
// the writes.
const (
	kindNew    = "new connection"
	kindReused = "reused connection"
	kindWrite  = "write"
	kindWatch  = "watch"
)

func kinds() []string { return []string{kindNew, kindReused, kindWrite, kindWatch} }

// attemptLimit ends what hangs; longer than any outage that is told apart.
const attemptLimit = 60 * time.Second

// Objects are written in turn, each again after 2.5 s at the usual rate. Two writes of one object that meet in an API server conflict, and
// one begins again: with fewer objects a short stall would make more work.
const (
	list    = "/api/v1/namespaces/default/configmaps"
	objects = 500
	watched = list + "?watch=1&labelSelector=kuorum%3Dprobe&resourceVersion="
)

func object(i int64) string { return fmt.Sprintf("%s/kuorum-probe-%d", list, i%objects) }

// trace is what happened to one kind of request.
type trace struct {
	OK     int           `json:"ok"`
	Failed int           `json:"failed"`
	Gap    time.Duration `json:"gap"` // the longest without a success
	At     time.Duration `json:"at"`  // when that began
	// Slowest is the longest attempt that succeeded, and SlowestAt when that began: a gap does not show one client that
	// waits while others are served. A watch has none.
	Slowest   time.Duration `json:"slowest,omitempty"`
	SlowestAt time.Duration `json:"slowestAt,omitempty"`
	// Unended tells that the gap lasted until the probes ended: it is longer than that.
	Unended bool `json:"unended,omitempty"`
	// Errors counts the failures by when they were, in tenths of a second, and their last words.
	Errors map[string]int `json:"errors,omitempty"`
}

// prober sends requests of every kind for a while. Attempts start at fixed
// times, whether earlier ones have ended or not: nobody waits for somebody
// else's connection.
type prober struct {
	server string // https://HOST:PORT
	tls    *tls.Config
	every  pace

	start time.Time
	mu    sync.Mutex
	ok    map[string][]time.Duration // since start
	bad   map[string]map[string]int
	slow  map[string]span // the slowest success
}

// span is when an attempt began, since the prober's start, and how long it took.
type span struct{ at, took time.Duration }

func newProber(kubeconfig, server string, every pace) (*prober, error) {
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return nil, err
	}
	config.ServerName = "kubernetes" // whatever the address
	secured, err := rest.TLSConfigFor(config)
	if err != nil {
		return nil, err
	}
	// What an API server chooses anyway. The spare share of P-384 that Go 1.27 sends by default is of no use to it,
	// and 200 of them a second would take about a tenth of a processor from the lab.
	secured.CurvePreferences = []tls.CurveID{tls.X25519MLKEM768}
	return &prober{
		server: server, tls: secured, every: every,
		ok: map[string][]time.Duration{}, bad: map[string]map[string]int{}, slow: map[string]span{},
	}, nil
}

// client has connections of its own.
func (p *prober) client(keep bool) *http.Client {
	return &http.Client{Transport: &http.Transport{
		TLSClientConfig: p.tls.Clone(), ForceAttemptHTTP2: true, DisableKeepAlives: !keep,
		// As client-go has it, but for its pings: they would take 45 s.
		MaxIdleConnsPerHost: 25,
	}}
}

// run probes for as long as during takes, then until all kinds are back or patience is over, and tells what it saw.
func (p *prober) run(ctx context.Context, patience time.Duration, during func(context.Context)) (map[string]trace, error) {
	writer, reader := p.client(true), p.client(true)
	if err := p.makeObjects(ctx, writer); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p.start = time.Now()
	var turn atomic.Int64
	var all sync.WaitGroup
	all.Go(func() {
		p.often(ctx, kindNew, p.every.connect, func(ctx context.Context) error {
			client := p.client(false)
			defer client.CloseIdleConnections()
			return p.do(ctx, client, http.MethodGet, object(0)+"?resourceVersion=0", "")
		})
	})
	all.Go(func() {
		p.often(ctx, kindReused, p.every.read, func(ctx context.Context) error {
			return p.do(ctx, reader, http.MethodGet, object(0)+"?resourceVersion=0", "")
		})
	})
	all.Go(func() {
		p.often(ctx, kindWrite, p.every.write, func(ctx context.Context) error {
			return p.do(ctx, writer, http.MethodPatch, object(turn.Add(1)), fmt.Sprintf(`{"data":{"at":"%d"}}`, time.Now().UnixNano()))
		})
	})
	all.Go(func() { p.watch(ctx, p.client(true)) })
	during(ctx)
	for end := time.Now().Add(patience); !p.calm() && time.Now().Before(end) && ctx.Err() == nil; {
		pause.For(ctx, calmFor/10)
	}
	length := time.Since(p.start)
	cancel()
	all.Wait()
	return p.traces(length), nil
}

// All kinds are back when none has had a gap of calmGap for calmFor.
const (
	calmFor = 2 * time.Second
	calmGap = 500 * time.Millisecond
)

func (p *prober) calm() bool {
	now := time.Since(p.start)
	p.mu.Lock()
	defer p.mu.Unlock()
	return !slices.ContainsFunc(kinds(), func(kind string) bool {
		recent := slices.DeleteFunc(slices.Clone(p.ok[kind]), func(at time.Duration) bool { return at < now-calmFor })
		_, gap := longestGap(append(recent, now-calmFor), now)
		return gap >= calmGap
	})
}

// often starts an attempt at each tick.
func (p *prober) often(ctx context.Context, kind string, every time.Duration, attempt func(context.Context) error) {
	var under sync.WaitGroup
	defer under.Wait()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		under.Go(func() {
			limited, cancel := context.WithTimeout(ctx, attemptLimit)
			defer cancel()
			begun := time.Now()
			err := attempt(limited)
			switch {
			case ctx.Err() == nil:
				p.note(kind, time.Since(begun), err)
			case time.Since(begun) > time.Second: // it would hang still
				p.note(kind, time.Since(begun), errors.New("no answer to the end"))
			}
		})
	}
}

func (p *prober) note(kind string, took time.Duration, err error) {
	at := time.Since(p.start)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.ok[kind] = append(p.ok[kind], at)
		if took > p.slow[kind].took {
			p.slow[kind] = span{at - took, took}
		}
		return
	}
	if p.bad[kind] == nil {
		p.bad[kind] = map[string]int{}
	}
	p.bad[kind][fmt.Sprintf("%.1f s: %s", at.Seconds(), lastWords(err))]++
}

// lastWords leaves out addresses, which differ each time.
func lastWords(err error) string {
	if _, last, found := strings.CutLast(err.Error(), ": "); found {
		return last
	}
	return err.Error()
}

func (p *prober) do(ctx context.Context, client *http.Client, method, path, body string) error {
	req, err := http.NewRequestWithContext(ctx, method, p.server+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/merge-patch+json")
	if method == http.MethodPost {
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return errNotFound
	case resp.StatusCode >= 300:
		return fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(answer[:min(len(answer), 100)]))
	}
	return nil
}

var errNotFound = errors.New("404 Not Found")

// findObjects tells whether an earlier try has made them. Each question has a new connection and a limit: keepalived may
// still be moving the address back after the last fault, and tells no client that waits.
func (p *prober) findObjects(ctx context.Context) (there bool, err error) {
	client := p.client(false)
	client.Timeout = 2 * time.Second
	err = eventually(ctx, func(ctx context.Context) error {
		err := p.do(ctx, client, http.MethodGet, object(objects-1), "")
		if there = err == nil; errors.Is(err, errNotFound) {
			return nil
		}
		return err
	})
	if err != nil {
		return false, fmt.Errorf("the API is not back a minute after the last fault; with -seen, another call goes on from here: %w", err)
	}
	return there, nil
}

func (p *prober) makeObjects(ctx context.Context, client *http.Client) error {
	if there, err := p.findObjects(ctx); there || err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for i := range int64(objects) {
		body := fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"kuorum-probe-%d","labels":{"kuorum":"probe"}}}`, i)
		if err := p.do(limited, client, http.MethodPost, list, body); err != nil {
			return err
		}
	}
	return nil
}

// watch begins again, as every client of Kubernetes does, whenever a watch ends.
func (p *prober) watch(ctx context.Context, client *http.Client) {
	version := "0"
	for ctx.Err() == nil {
		err := p.watchOnce(ctx, client, watched+version, &version)
		if ctx.Err() == nil {
			p.note(kindWatch, 0, cmp.Or(err, errors.New("ended")))
		}
		select {
		case <-ctx.Done():
		case <-time.After(p.every.read):
		}
	}
}

func (p *prober) watchOnce(ctx context.Context, client *http.Client, path string, version *string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.server+path, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	events := json.NewDecoder(resp.Body)
	for {
		var event struct {
			Type   string
			Object struct {
				Metadata struct{ ResourceVersion string }
			}
		}
		if err := events.Decode(&event); err != nil {
			return err
		}
		if event.Type == "ERROR" {
			*version = "0" // compacted meanwhile
			return errors.New("the watch is too old")
		}
		*version = event.Object.Metadata.ResourceVersion
		p.note(kindWatch, 0, nil)
	}
}

func (p *prober) traces(length time.Duration) map[string]trace {
	p.mu.Lock()
	defer p.mu.Unlock()
	result := map[string]trace{}
	for _, kind := range kinds() {
		t := trace{OK: len(p.ok[kind]), Errors: p.bad[kind], Slowest: p.slow[kind].took, SlowestAt: p.slow[kind].at}
		for n := range maps.Values(p.bad[kind]) {
			t.Failed += n
		}
		t.At, t.Gap = longestGap(p.ok[kind], length)
		t.Unended = t.At+t.Gap == length
		result[kind] = t
	}
	return result
}

// longestGap is the longest time without a success, from the first success on: a
// client needs a moment to begin.
func longestGap(ok []time.Duration, length time.Duration) (at, gap time.Duration) {
	slices.Sort(ok)
	if len(ok) == 0 {
		return 0, length
	}
	for i, begun := range ok {
		ended := length
		if i+1 < len(ok) {
			ended = ok[i+1]
		}
		if ended-begun > gap {
			at, gap = begun, ended-begun
		}
	}
	return at, gap
}
