package podnet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
	"kuorum/internal/pause"
)

// Gate is where new pods wait for their policies: a directory with a file for each pod of this
// machine that has an address, and beside it the socket at which the Keeper answers. The API hears of
// the address some time later, and a Keeper that starts anew finds it there. A file is there until the runtime
// takes the pod's network away, whatever the API says of the pod.
type Gate string

// MachineGate is that of a node.
const MachineGate = Gate(component.RunDir + "/pods")

// holdBack is how long the Keeper takes at most to say that a pod must wait, once it has asked the API.
const holdBack = time.Second

// Sandbox is the network of a pod. A pod that starts anew gets another one, and another pod may
// have the name later.
type Sandbox struct {
	Namespace, Name, UID string
	Container            string // by which the runtime calls it
	Address              netip.Addr
	IPv6                 netip.Addr `json:",omitzero"` // its other one, if it has two
}

func (s Sandbox) id() kubeapi.Key { return kubeapi.Key{Namespace: s.Namespace, Name: s.Name} }

func (s Sandbox) addresses() []netip.Addr {
	if s.IPv6.IsValid() {
		return []netip.Addr{s.Address, s.IPv6}
	}
	return []netip.Addr{s.Address}
}

func (g Gate) socket() string { return string(g) + ".sock" }

// file is named by the address: whoever gets that next replaces what a runtime has left there that crashed.
func (g Gate) file(address netip.Addr) string { return filepath.Join(string(g), address.String()) }

func (g Gate) write(s Sandbox) error {
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return host.WriteFile(g.file(s.Address), data, 0o600)
}

// records are the files of a Gate by their names, as they were read last. A file is replaced, and never changed.
type records map[string]record

type record struct {
	Sandbox
	file fs.FileInfo
}

// read returns the sandboxes that there are, each with an address of its own. It opens only the files that are not in known, which it brings up to date.
func (g Gate) read(known records) ([]Sandbox, error) {
	files, err := os.ReadDir(string(g))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the addresses of this machine's pods: %w", err)
	}
	boxes := make([]Sandbox, 0, len(files))
	for _, f := range files {
		if r, ok := g.record(f, known[f.Name()]); ok {
			known[f.Name()], boxes = r, append(boxes, r.Sandbox)
		}
	}
	maps.DeleteFunc(known, func(name string, _ record) bool {
		_, there := slices.BinarySearchFunc(files, name, func(f fs.DirEntry, name string) int { return strings.Compare(f.Name(), name) })
		return !there
	})
	return boxes, nil
}

// record is last, if that is of the same file. There is none of a file that is being written, or has just gone.
func (g Gate) record(f fs.DirEntry, last record) (_ record, ok bool) {
	info, err := f.Info()
	if err != nil {
		return record{}, false
	}
	if os.SameFile(last.file, info) && last.file.ModTime().Equal(info.ModTime()) {
		return last, true
	}
	var box Sandbox
	data, err := os.ReadFile(filepath.Join(string(g), f.Name()))
	ok = err == nil && json.Unmarshal(data, &box) == nil && box.Address.String() == f.Name()
	return record{box, info}, ok
}

// remove forgets the sandbox of that container, if it is there.
func (g Gate) remove(container string) error {
	boxes, err := g.read(records{})
	for _, box := range boxes {
		if box.Container != container {
			continue
		}
		if gone := os.Remove(g.file(box.Address)); !errors.Is(gone, fs.ErrNotExist) {
			err = errors.Join(err, gone)
		}
	}
	return err
}

// listen makes the socket; what an earlier process left is replaced. None but root may write in
// its directory.
func (g Gate) listen(ctx context.Context) (net.Listener, error) {
	if err := os.MkdirAll(string(g), 0o700); err != nil {
		return nil, err
	}
	if err := os.Remove(g.socket()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	ln, err := (&net.ListenConfig{}).Listen(ctx, "unix", g.socket())
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(g.socket(), 0o600); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// awaitLoss blocks until somebody has removed the socket, or ctx ends.
func (g Gate) awaitLoss(ctx context.Context) {
	for ctx.Err() == nil {
		if _, err := os.Stat(g.socket()); errors.Is(err, fs.ErrNotExist) {
			return
		}
		pause.For(ctx, lookEvery)
	}
}

// serve answers POST with a Sandbox: 200 when its pod may run, else why not yet.
// It ends with ctx, or when the socket is gone.
func (k *Keeper) serve(ctx context.Context, ln net.Listener) error {
	server := &http.Server{ReadHeaderTimeout: holdBack, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var box Sandbox
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16)).Decode(&box); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		if err := k.admit(r.Context(), box); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	})}
	ctx, cancel := context.WithCancel(ctx)
	var closing sync.WaitGroup
	defer closing.Wait() // the listener removes the socket of its name, which would be the next one
	defer cancel()
	closing.Go(func() {
		k.Gate.awaitLoss(ctx)
		_ = server.Close()
	})
	if err := server.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("cannot answer new pods: %w", err)
	}
	return nil
}

// admit is why a new pod must not get its link yet; nil: it may.
func (k *Keeper) admit(ctx context.Context, box Sandbox) error {
	defer k.arrive(box, k.current(ctx, box))()
	limited, cancel := context.WithTimeout(ctx, holdBack)
	defer cancel()
	if err := cmp.Or(k.await(limited, box), ctx.Err()); err != nil { // if ctx has ended the API may not have been heard out
		return err
	}
	k.passed(box)
	return nil
}

// arrive notes a pod of which no process runs yet, and the policies that it needs, until leave is called.
func (k *Keeper) arrive(box Sandbox, current policySet) (leave func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.arriving[box] = current
	return func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.arriving, box)
	}
}

// forgetFormer has the kernel forget the connections that others have had at the addresses of pods that arrive: no policy is asked
// about packets of those. It is for pods whose policies are loaded, so that no new ones come about, and for all of them at once.
func (k *Keeper) forgetFormer(loaded map[Sandbox]netpolicy.Pod, policies policySet) error {
	var boxes []Sandbox
	var addresses []netip.Addr
	k.mu.Lock()
	for box, current := range k.arriving {
		if _, is := loaded[box]; is && policies.behind(current) == nil {
			boxes, addresses = append(boxes, box), append(addresses, box.addresses()...)
		}
	}
	k.mu.Unlock()
	if err := k.forget(addresses...); err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, box := range boxes {
		delete(k.arriving, box)
	}
	return nil
}

// await blocks until the kernel has the policies of a new pod, whose sandbox has been written. When
// ctx ends first it fails with what is missing.
func (k *Keeper) await(ctx context.Context, box Sandbox) error {
	signal(k.hurry)
	k.poke()
	for {
		k.mu.Lock()
		why, news := k.missing(box), k.news
		k.mu.Unlock()
		if why == nil {
			return nil
		}
		select {
		case <-news:
		case <-ctx.Done():
			return why
		}
	}
}
