// Package zones keeps what a cluster adds to its DNS on one machine. It hears from the API of the
// ConfigMap that has it, and lets the machine's CoreDNS read it once another CoreDNS has begun with
// it, and still knows Services. What is refused changes nothing: the zones that were there before stay
// in service, also without the API and after a reboot. It keeps whom CoreDNS asks for all other names, too.
package zones

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/kubeapi"
)

const (
	object = "kube-system/" + component.CustomDNS
	path   = "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.name%3D" + component.CustomDNS

	// again is when it looks once more: at files that somebody may have changed, and at what was
	// refused, since that may have been for want of something else.
	again  = time.Minute
	soon   = time.Second     // when CoreDNS was not ready
	awhile = 5 * time.Second // when the API was away
	// settled is when CoreDNS has read a change: it looks for one every 7.5 to 12.5 s, and takes a moment.
	settled = 15 * time.Second
)

// errNotReady says that a change must wait. A CoreDNS that begins, or reads them again, reads its files
// twice, and takes what it has read the second time for what it serves: what changes in between would never be.
var errNotReady = errors.New("CoreDNS is not ready yet")

var errNoAPI = errors.New("the change waits for the API: without that CoreDNS would forget all Services")

// API tells of a collection as kubeapi.Client.Follow does.
type API interface {
	Follow(ctx context.Context, path string, heed func(kubeapi.Event))
}

// Config is what a Keeper must know.
type Config struct {
	CoreDNS string // the program
	// Corefile is what zones are tried with: as the machine's own, but at component.TrialAddress.
	Corefile []byte
	Service  Service                     // what must still be known with them
	Own      []string                    // addresses at which the machine's own answers
	Dir      string                      // what its Corefile imports
	Scratch  string                      // a directory for the trial; it is removed before and after
	Ready    func(context.Context) error // whether the machine's own serves
	Restart  func(context.Context) error // has the machine's own begin anew; it fails if none runs
	API      API
	Log      *slog.Logger

	OwnCorefile func() component.File       // of the machine's own, as it should be now
	APIReached  func(context.Context) error // whether this machine reaches an API server
}

// Keeper keeps the zones of one machine.
type Keeper struct {
	Config
	wake chan struct{} // one waits there after a change
	// written is when Run has changed the files; the next change waits for pause after that.
	written time.Time
	waits   time.Time     // since when a change has waited for CoreDNS to be ready; zero: none does
	pause   time.Duration // settled, but for tests
	port    string        // of DNS, but for tests
	// lastCorefile is what OwnCorefile was at the last look.
	lastCorefile []byte
	unwritten    time.Time // when the disk has not taken that; each try may cost a trial

	mu      sync.Mutex
	data    map[string]string // of the ConfigMap
	known   bool              // data is as the API has it
	refused error             // why something else is in service
}

// New makes a Keeper that Run starts.
func New(c Config) *Keeper {
	return &Keeper{Config: c, wake: make(chan struct{}, 1), pause: settled, port: "53"}
}

// Err is why the machine's DNS is not as the API has told, if so.
func (k *Keeper) Err() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.refused
}

// Run keeps the zones until ctx ends, and leaves them in service then.
func (k *Keeper) Run(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { k.API.Follow(ctx, path, k.heed) })
	look, nameservers := time.NewTimer(again), time.NewTicker(lookForNameservers)
	defer look.Stop()
	defer nameservers.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-nameservers.C:
			k.followNameservers(ctx)
		case <-k.wake:
			look.Reset(k.align(ctx))
		case <-look.C:
			look.Reset(k.align(ctx))
		}
	}
}

func (k *Keeper) heed(e kubeapi.Event) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch e.Kind {
	case kubeapi.Begun:
		k.data, k.known = nil, false
	case kubeapi.Put:
		var now struct{ Data map[string]string }
		if err := json.Unmarshal(e.Object, &now); err != nil {
			k.Log.Error("cannot read a ConfigMap", "name", object, "error", err)
			return
		}
		k.data = now.Data
	case kubeapi.Gone:
		k.data = nil
	case kubeapi.Synced:
		k.known = true
	case kubeapi.Failed:
		k.Log.Info("the DNS zones here stay as they are for now, will try again", "reason", e.Err)
	}
	select {
	case k.wake <- struct{}{}:
	default: // it will look
	}
}

// align has the machine's DNS serve what the API has told, and returns when to look again.
func (k *Keeper) align(ctx context.Context) time.Duration {
	k.mu.Lock()
	data, known := k.data, k.known
	k.mu.Unlock()
	var err error
	if known {
		err = k.change(ctx, data)
	}
	err = cmp.Or(err, k.relieve(ctx))
	if ctx.Err() != nil || errors.Is(err, errNotReady) {
		return soon
	}
	if known || err != nil { // without the API nobody brings back what relieve has removed
		k.report(err)
	}
	if errors.Is(err, errNoAPI) {
		return awhile
	}
	return again
}

// report has Err say that from now on.
func (k *Keeper) report(err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err != nil && (k.refused == nil || k.refused.Error() != err.Error()) {
		k.Log.Warn("the DNS zones here are not as the cluster has them", "name", object, "reason", err)
	}
	k.refused = err
}

// change puts data into service, or leaves all as it is.
func (k *Keeper) change(ctx context.Context, data map[string]string) error {
	wanted, err := files(data, k.Own)
	if err != nil {
		return err
	}
	have, err := read(k.Dir)
	if err != nil || maps.Equal(have, wanted) {
		k.waits = time.Time{}
		return err
	}
	if time.Since(k.written) < k.pause || k.begins(ctx) {
		return errNotReady
	}
	if err := k.judge(ctx, wanted); err != nil {
		return err
	}
	if k.begins(ctx) { // since the trial has begun
		return errNotReady
	}
	k.Log.Info("the DNS zones change", "from", object, "files", len(wanted))
	k.written = time.Now()
	unready := !k.waits.IsZero()
	if err := replace(k.Dir, have, wanted); err != nil || !unready {
		return err
	}
	if err := k.Restart(ctx); err != nil { // it may only be slow to begin: see errNotReady
		k.Log.Info("the zones are read when CoreDNS begins the next time", "reason", err)
	}
	return nil
}

// begins tells whether CoreDNS may be about to be ready. One that is not for long may end again and again
// because of the zones that it has, and must not keep their correction out.
func (k *Keeper) begins(ctx context.Context) bool {
	if k.Ready(ctx) == nil {
		k.waits = time.Time{}
		return false
	}
	if k.waits.IsZero() {
		k.waits = time.Now()
	}
	return time.Since(k.waits) < k.pause
}

// judge is why files cannot be put into service now. Without the API none can: a CoreDNS that
// reads its files again forgets all Services.
func (k *Keeper) judge(ctx context.Context, files map[string]string) error {
	err := k.try(ctx, files)
	if !errors.Is(err, errUnknown) {
		return err
	}
	if len(files) == 0 || k.try(ctx, nil) != nil {
		return errNoAPI
	}
	if err = k.try(ctx, files); !errors.Is(err, errUnknown) { // the API may have come back in between
		return err
	}
	return fmt.Errorf("%w; hosts and template in an override need fallthrough, and no server block may be for the cluster's domain or one above it", err)
}

// relieve takes the zones out of service if the machine has no DNS because of them.
func (k *Keeper) relieve(ctx context.Context) error {
	if k.Ready(ctx) == nil {
		return nil
	}
	return k.dropRefused(ctx)
}

// dropRefused takes the zones out of service, and says why, if CoreDNS refuses today what it took before. They
// come back when it takes them again.
func (k *Keeper) dropRefused(ctx context.Context) error {
	have, err := read(k.Dir)
	if err != nil || len(have) == 0 {
		return err
	}
	why, refused := errors.AsType[refusal](cmp.Or(loops(have, k.Own), k.try(ctx, have)))
	if !refused {
		return nil
	}
	if err := k.try(ctx, nil); err != nil && !errors.Is(err, errUnknown) {
		return nil //nolint:nilerr // without them it would have none either
	}
	return errors.Join(why, replace(k.Dir, have, nil))
}

// imported are the keys of the ConfigMap that count, and the names of their files.
var imported = regexp.MustCompile(`^[-._a-zA-Z0-9]+\.(server|override)$`)

func read(dir string) (map[string]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("cannot look for DNS zones: %w", err)
	}
	have := map[string]string{}
	for _, e := range entries {
		if !imported.MatchString(e.Name()) {
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, fmt.Errorf("cannot read a DNS zone: %w", err)
		}
		have[e.Name()] = string(text)
	}
	return have, nil
}

// replace makes the files in dir those that are wanted. Should CoreDNS read them just then, it takes
// them as they are, or keeps what it has, and reads them again after 10 s.
func replace(dir string, have, wanted map[string]string) error {
	for name, text := range wanted {
		if err := host.EnsureFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return err
		}
	}
	for name := range have {
		if _, stays := wanted[name]; stays {
			continue
		}
		if err := os.Remove(filepath.Join(dir, name)); err != nil {
			return fmt.Errorf("cannot remove a DNS zone: %w", err)
		}
	}
	return nil
}
