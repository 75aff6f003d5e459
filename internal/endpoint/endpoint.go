// Package endpoint is the one API address that survives. A balancer runs on
// every node as a process of its own, spreads TCP connections over the
// kube-apiservers, checks these several times a second and cuts connections to
// those that died, so that clients connect again. It never looks into the
// bytes it forwards: TLS, HTTP/2, SPDY and WebSocket pass unchanged.
package endpoint

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"net"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/pause"
	"kuorum/internal/vrrp"
)

// Balancer leads clients to its backends, which may change while it serves. Its
// methods may be called from several goroutines.
type Balancer struct {
	cfg  Config // as it was at the start; the pool has the backends of now
	log  *slog.Logger
	pool *pool
	// keeper is nil where no virtual IP can be.
	keeper *keeper
	// refuse is closed when no more clients are wanted.
	refuse chan struct{}
}

// New makes a balancer that Serve starts. cfg.Listen names the addresses that
// Serve will get listeners of. It fails if cfg is wrong or its files cannot be
// read. Backends need not be there yet.
func New(cfg Config, log *slog.Logger) (*Balancer, error) {
	cfg = cfg.withDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("cannot use the balancer's configuration: %w", err)
	}
	if _, err := cfg.clientTLS(); err != nil {
		return nil, err
	}
	return &Balancer{cfg: cfg, log: log, pool: newPool(cfg, firstTurn(cfg.Listen), log), refuse: make(chan struct{})}, nil
}

// SetBackends replaces the backends and the name of the local one (empty:
// none). Those that stay, by name and address, keep their health and their
// connections; new ones are checked at once. Those that are gone get no
// connection after SetBackends has returned; the ones they have may end by
// themselves for the drain time and are closed then. It does not block. After
// an error, which says what is wrong with the arguments, nothing has changed.
func (b *Balancer) SetBackends(backends []Backend, local string) error {
	cfg := b.cfg
	cfg.Backends, cfg.Local = backends, local
	if err := cfg.validateBackends(); err != nil {
		return fmt.Errorf("cannot use the new backends: %w", err)
	}
	b.pool.replace(backends, local)
	return nil
}

// Serve balances what arrives at fronts, which it owns and closes. It blocks
// until ctx is done, then closes everything, also established connections, and
// returns nil; it fails when a listener does. It may be called once.
func (b *Balancer) Serve(ctx context.Context, fronts []net.Listener) error {
	return b.serve(ctx, fronts, nil)
}

// serve is Serve with a listener for the status server; nil means none.
func (b *Balancer) serve(ctx context.Context, fronts []net.Listener, status net.Listener) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		b.pool.run(ctx)
		return nil
	})
	group.Go(func() error { return b.forward(ctx, fronts) })
	if status != nil {
		group.Go(func() error { return b.serveStatus(ctx, status) })
	}
	b.log.InfoContext(ctx, "balancer started", "listen", b.cfg.Listen, "backends", len(b.pool.status()))
	return group.Wait()
}

// again runs a task until ctx is done, anew a second after each failure: a balancer is worth a lot without it.
func again(ctx context.Context, log *slog.Logger, task string, do func(context.Context) error) {
	for more := ctx.Err() == nil; more; more = pause.For(ctx, time.Second) {
		if err := do(ctx); err != nil {
			log.ErrorContext(ctx, "a task has failed, will try again", "task", task, "error", err)
		}
	}
}

// Run serves what the configuration file at path says and follows changes of
// its backends. It blocks until ctx is done, gives the virtual IP up, closes all
// connections, each at a moment at which its client seems to wait for no answer, within
// parting.Longest, and returns nil. Those with the virtual IP it closes at once,
// unless that has moved in order before: nobody would answer them. It fails at once if the file is
// wrong, the files it names cannot be read or an address cannot be listened on.
//
// The file is looked at once a second and must be replaced, not rewritten in
// place. A bad one is logged, and what was before stays. So is a change of
// anything but the backends and the local one: that needs a restart.
func Run(ctx context.Context, path string, repeaters vrrp.Repeaters, log *slog.Logger) error {
	data, err := readConfig(path)
	if err != nil {
		return err
	}
	cfg, err := parseConfig(path, data)
	if err != nil {
		return err
	}
	b, err := New(cfg, log)
	if err != nil {
		return err
	}
	if cfg.VIP != nil {
		b.keeper = newKeeper(*cfg.VIP, log)
		b.keeper.shun, b.keeper.repeaters = b.pool.shun, repeaters
	}
	fronts, status, err := b.listen(ctx)
	if err != nil {
		return err
	}
	return b.run(ctx, fronts, status, &follower{balancer: b, path: path, seen: data})
}

// run is Run once the balancer listens.
func (b *Balancer) run(ctx context.Context, fronts []net.Listener, status net.Listener, f *follower) error {
	serving, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	group, serving := errgroup.WithContext(serving)
	group.Go(func() error { return b.serve(serving, fronts, status) })
	group.Go(func() error {
		defer end()
		return b.partAt(ctx, serving)
	})
	running, cancel := context.WithCancel(ctx) // ends as it begins to part, or fails
	defer cancel()
	defer context.AfterFunc(serving, cancel)()
	if b.cfg.Control != "" {
		group.Go(func() error {
			again(running, b.log, "take orders", b.obey)
			return nil
		})
	}
	if b.keeper != nil {
		group.Go(func() error {
			b.keeper.run(running, serving, b.pool.outlook)
			return nil
		})
	}
	group.Go(func() error {
		watch(serving, FollowInterval, nil, f.look)
		return nil
	})
	return group.Wait()
}

// partAt parts when ctx ends, unless serving has ended before. Nobody can connect after that.
func (b *Balancer) partAt(ctx, serving context.Context) error {
	select {
	case <-serving.Done():
		return nil
	case <-ctx.Done():
	}
	if b.keeper != nil {
		b.keeper.part()
	}
	b.pool.partAll(serving, func() { close(b.refuse) })
	return nil
}

// listen opens what the configuration names; status is nil if not wanted.
func (b *Balancer) listen(ctx context.Context) (fronts []net.Listener, status net.Listener, err error) {
	defer func() {
		if err != nil {
			for _, ln := range fronts {
				_ = ln.Close()
			}
		}
	}()
	for _, address := range b.cfg.Listen {
		var here net.ListenConfig
		if b.cfg.VIP.is(address) {
			here.Control = host.Anywhere // it is listened on also while another machine has it
		}
		ln, err := listen(ctx, here, address)
		if b.cfg.VIP.is(address) && errors.Is(err, syscall.EAFNOSUPPORT) { // the node must not lose the API for that
			b.log.WarnContext(ctx, "this kernel has no IPv6", "error", err)
			continue
		}
		if err != nil {
			return fronts, nil, err
		}
		if b.keeper != nil && b.cfg.VIP.is(address) {
			b.keeper.watch(ln)
		}
		fronts = append(fronts, ln)
	}
	if b.cfg.Status != "" {
		status, err = listen(ctx, net.ListenConfig{}, b.cfg.Status)
	}
	return fronts, status, err
}

// listen explains the two errors that people meet.
func listen(ctx context.Context, config net.ListenConfig, address string) (net.Listener, error) {
	ln, err := config.Listen(ctx, "tcp", address)
	if err == nil {
		return ln, nil
	}
	problem := &cluster.Problem{What: "cannot listen on " + address, Err: err}
	_, port, _ := net.SplitHostPort(address)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		problem.Why = "another process listens there"
		problem.Do = fmt.Sprintf("find it with: ss -ltnp 'sport = :%s'", port)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		problem.Why = "no interface of this machine has that address"
		problem.Do = "compare with: ip -brief address"
	}
	return nil, problem
}

// firstTurn is the same after every restart and differs between machines.
func firstTurn(listen []string) uint {
	hash := fnv.New32a()
	_, _ = hash.Write([]byte(strings.Join(listen, " ")))
	return uint(hash.Sum32())
}

// FollowInterval is how often the configuration file is looked at. It is read
// whole: it is small, and nothing else is sure to tell a change.
const FollowInterval = time.Second

// follower hands what changes in a configuration file on to a balancer.
type follower struct {
	balancer *Balancer
	path     string
	seen     []byte // what the file held when it was last read
	unread   string // why it could not be read since then; empty if it could
}

// look logs what is wrong with the file once a change of it. It is not safe
// for concurrent use.
func (f *follower) look(ctx context.Context) {
	data, err := readConfig(f.path)
	if err != nil {
		if err.Error() != f.unread {
			f.refuse(ctx, err)
		}
		f.unread = err.Error()
		return
	}
	f.unread = ""
	if bytes.Equal(data, f.seen) {
		return
	}
	f.seen = data
	if err := f.apply(ctx, data); err != nil {
		f.refuse(ctx, err)
	}
}

func (f *follower) refuse(ctx context.Context, err error) {
	f.balancer.log.ErrorContext(ctx, "the configuration changed but is bad, going on with the one before", "error", err)
}

func (f *follower) apply(ctx context.Context, data []byte) error {
	cfg, err := parseConfig(f.path, data)
	if err != nil {
		return err
	}
	if err := f.balancer.SetBackends(cfg.Backends, cfg.Local); err != nil {
		return err
	}
	if f.balancer.keeper != nil && cfg.VIP != nil {
		if err := f.balancer.keeper.replace(*cfg.VIP); err != nil {
			return err
		}
	}
	if fields := fixedChanges(f.balancer.cfg, cfg); len(fields) > 0 {
		f.balancer.log.WarnContext(ctx, "the configuration changed in what needs a restart, which is ignored until then",
			"file", f.path, "fields", fields)
	}
	return nil
}

// fixedChanges names the fields that differ and cannot be followed: all but the
// two that SetBackends takes, and who else may hold the virtual IP.
func fixedChanges(running, file Config) []string {
	var fields []string
	if running.VIP != nil && file.VIP != nil {
		same := *file.VIP
		same.Peers, same.Rank = running.VIP.Peers, running.VIP.Rank
		file.VIP = &same
	}
	a, b := reflect.ValueOf(running), reflect.ValueOf(file)
	for i := range a.NumField() {
		name, _, _ := strings.Cut(a.Type().Field(i).Tag.Get("json"), ",")
		if slices.Contains([]string{"backends", "local"}, name) {
			continue
		}
		if !reflect.DeepEqual(a.Field(i).Interface(), b.Field(i).Interface()) {
			fields = append(fields, name)
		}
	}
	return fields
}
