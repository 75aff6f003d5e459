//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	typed "k8s.io/client-go/kubernetes/typed/core/v1"
)

// writer makes ConfigMaps one after another and
// keeps the names of those that the API acknowledged.
type writer struct {
	maps   typed.ConfigMapInterface
	prefix string
	every  time.Duration
	// patience is how long a fault may keep the writer waiting, if that is more
	// than a planned change may.
	patience time.Duration

	mu    sync.Mutex
	acked []string
	last  time.Time // of the last acknowledged write
	// gap is the longest time between two acknowledged writes, without that in which
	// the host's own disk took none: no cluster on it can write then.
	gap    time.Duration
	during string // when gap ended, and what the API said in it
	// outage is the sum of all gaps in which somebody who waits would have noticed.
	outage time.Duration
}

// underWrites runs a writer at the host's address until the function that it returns is called,
// which checks what the writer was told.
func (l *lab) underWrites(t *testing.T, prefix string) (w *writer, end func()) {
	t.Helper()
	return writeBy(t, l.client(t), prefix)
}

// underWritesAt is underWrites for a neighbour of all machines, who knows the API at HOST:PORT.
func (l *lab) underWritesAt(t *testing.T, address, prefix string) (w *writer, end func()) {
	t.Helper()
	config := l.configIn(t, podNetwork("/proc/"+l.switchPID(t)+"/ns/net"), address)
	config.QPS, config.Timeout = -1, 2*time.Second
	return writeBy(t, typed.NewForConfigOrDie(config), prefix)
}

func writeBy(t *testing.T, client *typed.CoreV1Client, prefix string) (w *writer, end func()) {
	t.Helper()
	w = &writer{maps: client.ConfigMaps("default"), prefix: prefix, every: 100 * time.Millisecond}
	ctx, cancel := context.WithCancel(t.Context())
	var done sync.WaitGroup
	done.Go(func() { w.run(ctx) })
	t.Cleanup(func() { cancel(); done.Wait() })
	return w, func() {
		t.Helper()
		w.goesOn(t)
		cancel()
		done.Wait()
		t.Logf("%d writes acknowledged, the longest gap between two: %v", len(w.acked), w.gap.Round(time.Millisecond))
		if w.outage > 0 {
			t.Log(w.during)
		}
		if w.gap > max(longestGap, w.patience) {
			t.Errorf("for %v nothing could be written, %s", w.gap, w.during)
		}
		w.checkKept(t)
	}
}

// longestGap is what a planned change of the members may cost writers. Most of
// it is for a busy computer: it is a quarter of a second on a quiet one.
const longestGap = 5 * time.Second

// goesOn waits until ten more writes are acknowledged.
func (w *writer) goesOn(t *testing.T) {
	t.Helper()
	have := w.count()
	eventually(t, 15*time.Second, func() error { return atLeast(w, have+10) })
}

// outageFrom is how much longer than the writer's own pause a gap is that counts as an outage.
const outageFrom = 300 * time.Millisecond

func (w *writer) run(ctx context.Context) {
	disk := &diskWatch{last: time.Now()}
	watching, end := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() { disk.run(watching) })
	defer watch.Wait()
	defer end()
	w.last = time.Now()
	var refusals []string // since then
	for i, stood := 0, time.Duration(0); ctx.Err() == nil; i++ {
		name := fmt.Sprintf("%s-%d", w.prefix, i)
		_, err := w.maps.Create(ctx, &corev1.ConfigMap{Name: name}, metav1.CreateOptions{})
		if err == nil {
			now := disk.stood()
			w.took(name, now-stood, refusals)
			stood, refusals = now, nil
		} else {
			refusals = append(refusals, err.Error())
		}
		select {
		case <-ctx.Done():
		case <-time.After(w.every):
		}
	}
}

// took notes an acknowledged write. The host's disk stood still for that long since
// the one before.
func (w *writer) took(name string, stood time.Duration, refusals []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	gap := max(0, time.Since(w.last)-stood)
	if gap > w.gap {
		w.gap = gap
		w.during = fmt.Sprintf("until %s, beside %v in which the host's disk took no write; the API said %q",
			time.Now().Format(time.StampMilli), stood.Round(time.Millisecond), refusals)
	}
	if gap >= w.every+outageFrom {
		w.outage += gap
	}
	w.acked, w.last = append(w.acked, name), time.Now()
}

func (w *writer) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.acked)
}

// checkKept looks for every acknowledged write and removes it.
func (w *writer) checkKept(t *testing.T) {
	t.Helper()
	var list *corev1.ConfigMapList
	eventually(t, time.Minute, func() (err error) {
		list, err = w.maps.List(t.Context(), metav1.ListOptions{})
		return err
	})
	have := map[string]bool{}
	for _, m := range list.Items {
		have[m.Name] = true
	}
	for _, name := range w.acked {
		if !have[name] {
			t.Errorf("the API acknowledged %s and lost it", name)
		}
	}
	maps.DeleteFunc(have, func(name string, _ bool) bool { return !strings.HasPrefix(name, w.prefix+"-") })
	eventually(t, time.Minute, func() error { return w.remove(t.Context(), have) })
}

// remove deletes ConfigMaps, many at a time: there may be ten thousand.
func (w *writer) remove(ctx context.Context, names map[string]bool) error {
	var group errgroup.Group
	group.SetLimit(16)
	for name := range names {
		group.Go(func() error {
			err := w.maps.Delete(ctx, name, metav1.DeleteOptions{})
			if apierrors.IsNotFound(err) {
				return nil
			}
			return err
		})
	}
	return group.Wait()
}

// diskWatch writes to the disk that the labs' machines are on, and tells how long it
// took no write: on a host that others share that can be seconds.
type diskWatch struct {
	mu    sync.Mutex
	last  time.Time     // it took a write; zero when nobody watches
	still time.Duration // in all before that
}

// standsFrom is how long a write takes from which on the disk counts as standing still.
const standsFrom = 300 * time.Millisecond

func (d *diskWatch) run(ctx context.Context) {
	defer d.note(time.Time{})
	file, err := os.CreateTemp(tests.dir, "watch-")
	if err != nil {
		return // the labs' machines have the same trouble, and their tests say so
	}
	defer func() { _ = os.Remove(file.Name()) }()
	defer file.Close()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		if _, err := file.WriteAt([]byte{1}, 0); err != nil || file.Sync() != nil {
			return
		}
		d.note(time.Now())
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// stood is how long the disk has stood still up to now.
func (d *diskWatch) stood() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.last.IsZero() {
		return d.still
	}
	return d.still + max(0, time.Since(d.last)-standsFrom)
}

func (d *diskWatch) note(took time.Time) {
	stood := d.stood()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.still, d.last = stood, took
}
