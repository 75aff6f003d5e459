package endpoint

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/vrrp"
)

// BackendStatus is an element of the list at /status.
type BackendStatus struct {
	Backend
	Healthy bool  `json:"healthy"`
	State   State `json:"state"`
	// Since when the backend has been in this state.
	Since       time.Time `json:"since"`
	Connections int       `json:"connections"`
	// LastError is the reason why the last check failed; empty if it did not.
	LastError string `json:"lastError,omitempty"`
	// Latency of the last check; 0 before the first.
	Latency cluster.Duration `json:"latency"`
}

func (p *pool) status() []BackendStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := make([]BackendStatus, 0, len(p.members))
	for _, m := range p.members {
		list = append(list, BackendStatus{
			Backend:     m.Backend,
			Healthy:     m.state == Healthy,
			State:       m.state,
			Since:       m.since,
			Connections: m.load,
			LastError:   m.problem,
			Latency:     cluster.Duration(m.latency),
		})
	}
	return list
}

// commonFor is how long trouble of all API servers is taken for what every balancer sees, if all of them can be reached:
// etcd elects, or a disk that they share stands still. What lasts longer may be this machine's own.
const commonFor = 10 * time.Second

// reach is how many machines of API servers answer, if only by their kernels.
type reach int

const (
	reachAll  reach = iota
	reachMost       // a quorum has answered since the others were lost
	reachSome       // neither these nor those are known to be one
	reachFew        // those that do not may be a quorum together, without this one
)

// reach needs the mutex. A machine that is cut off loses the others one by one, and must not take itself for the majority in between.
func (p *pool) reach() reach {
	away := slices.DeleteFunc(slices.Clone(p.members), func(m *member) bool { return !m.away.Load() })
	answered := 0
	for _, m := range p.members {
		if !slices.ContainsFunc(away, func(a *member) bool { return a == m || a.state != Down || m.heard.Before(a.missed) }) {
			answered++
		}
	}
	switch quorum := cluster.Quorum(len(p.members)); {
	case len(away) == 0:
		return reachAll
	case len(away) >= quorum:
		return reachFew
	case answered >= quorum:
		return reachMost
	}
	return reachSome
}

// outlook is how the API servers look from here.
type outlook struct {
	// lit: a client would be led to one that works, or no other balancer would do better: they have more
	// to do than they can, or all are in trouble.
	lit   bool
	reach reach
	works time.Time // when one has last said that it is ready, which takes a quorum of etcd
	// away are the machines of which not even the kernel answers, and since when their API servers are down; mostly nil.
	away map[netip.Addr]time.Time
}

func (p *pool) outlook() outlook {
	p.mu.Lock()
	defer p.mu.Unlock()
	o, common := outlook{reach: p.reach(), away: p.awayMachines()}, time.Since(p.dimmed) < commonFor
	for _, m := range p.members {
		common = common && m.state != Refused
		o.lit = o.lit || m.serves()
		if m.works.After(o.works) {
			o.works = m.works
		}
	}
	o.lit = o.lit || common && o.reach == reachAll
	return o
}

// awayMachines needs the mutex.
func (p *pool) awayMachines() (away map[netip.Addr]time.Time) {
	for _, m := range p.members {
		if m.state != Down || !m.away.Load() {
			continue
		}
		if away == nil {
			away = map[netip.Addr]time.Time{}
		}
		away[m.machine()] = m.since
	}
	return away
}

// Reached tells whether any API server answers its clients, by the last checks. It does not block.
func (b *Balancer) Reached() bool { return b.pool.reached() }

// reached tells whether a backend serves.
func (p *pool) reached() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.members, (*member).serves)
}

// serves tells whether m answers its clients, however slowly.
func (m *member) serves() bool { return m.state == Healthy || m.overloaded() }

// overloaded tells whether m drains since it has more to do than it can. One that starts is as slow, and of no use to anybody.
func (m *member) overloaded() bool {
	return m.state == Draining && !m.alive.IsZero() && time.Since(m.strained) < strainedFor
}

// StatesPath of the status server answers GET with States. With the query
// since=VERSION it waits until that is another version, for StatesPatience at most:
// whoever wants to know of each change need not ask in between.
const (
	StatesPath     = "/states"
	StatesPatience = 10 * time.Second
)

// States are the backends as the checks see them at one moment.
type States struct {
	// Version is another one, and never 0, after each change of a state or of the list,
	// and after each start of the balancer.
	Version  uint64          `json:"version"`
	Backends []BackendStatus `json:"backends"`
}

// change lets those know who wait for one. It needs the mutex.
func (p *pool) change() {
	p.version++
	close(p.turned)
	p.turned = make(chan struct{})
}

func (p *pool) edition() (version uint64, turned <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.version, p.turned
}

// states waits for another version than since, for StatesPatience at most, or until
// ctx ends.
func (p *pool) states(ctx context.Context, since uint64) States {
	version, turned := p.edition()
	if version == since {
		limit := time.NewTimer(StatesPatience)
		defer limit.Stop()
		select {
		case <-ctx.Done():
		case <-limit.C:
		case <-turned:
		}
		version, _ = p.edition()
	}
	// What changes after the version was read is told now, and once more.
	return States{Version: version, Backends: p.status()}
}

// handler serves /healthz (200 when a backend is healthy, else 503), /reached (200 also when one is overloaded),
// /status (a list of BackendStatus, in the order of the configuration), and
// StatesPath.
func (p *pool) handler() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		if !slices.ContainsFunc(p.status(), func(b BackendStatus) bool { return b.Healthy }) {
			http.Error(w, "no backend is healthy", http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte("ok\n"))
	})
	mux.HandleFunc("GET /reached", func(w http.ResponseWriter, _ *http.Request) {
		if !p.reached() {
			http.Error(w, "no backend answers its clients", http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, p.status())
	})
	mux.HandleFunc("GET "+StatesPath, func(w http.ResponseWriter, r *http.Request) {
		since, _ := strconv.ParseUint(r.URL.Query().Get("since"), 10, 64) // no number: nothing is known
		writeJSON(w, p.states(r.Context(), since))
	})
	return mux
}

func writeJSON(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(value) // the only error is a client that left
}

// serveStatus owns ln and returns nil when ctx is done.
func (b *Balancer) serveStatus(ctx context.Context, ln net.Listener) error {
	mux := b.pool.handler()
	if b.keeper != nil {
		mux.HandleFunc("GET "+VIPPath, b.keeper.tell)
	}
	server := &http.Server{
		Handler:           mux,
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       time.Minute,
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("cannot serve the balancer's status: %w", err)
	}
	return nil
}

// tell answers with the virtual IP's status.
func (k *keeper) tell(w http.ResponseWriter, _ *http.Request) {
	runner := k.router()
	if runner == nil {
		http.Error(w, errNoRouter.Error(), http.StatusServiceUnavailable)
		return
	}
	s := runner.Status()
	told := cluster.VIPStatus{
		Address: k.config().Address, State: string(s.State), Priority: int(s.Priority), Impaired: s.Impaired,
		Since: s.Since, Transitions: s.Transitions, Dropped: map[string]uint64{},
	}
	if s.Active.IsValid() {
		told.Holder = s.Active.String()
	}
	for why, n := range s.Dropped {
		told.Dropped[string(why)] = n
	}
	for _, c := range s.Changes {
		told.Changes = append(told.Changes, changeOf(c))
	}
	writeJSON(w, told)
}

func changeOf(c vrrp.Change) cluster.VIPChange {
	change := cluster.VIPChange{At: c.At, From: string(c.From), To: string(c.To), Reason: c.Reason}
	if c.Peer.IsValid() {
		change.Peer = c.Peer.String()
	}
	return change
}

// Ask reads what a balancer tells at the URL of one of its paths, in JSON. It blocks until that answers, or ctx ends.
func Ask(ctx context.Context, url string, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Client{}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("the balancer answers %s", resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(into)
}
