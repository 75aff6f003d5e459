package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/fault"
	"kuorum/internal/host"
	"kuorum/internal/kubeconfig"
	"kuorum/internal/shutdown"
	"kuorum/internal/step"
)

// Down is `kuorum down`: a lab stopped, and removed unless Keep is set.
type Down struct {
	Store          Store
	Name           string
	Keep           bool
	KubeconfigFile kubeconfig.File

	busy *os.File
}

// Steps is the whole procedure. Each step may be run again, also over what an
// interrupted up or down left.
func (d *Down) Steps() []step.Step {
	if d.Keep {
		return []step.Step{
			{Name: "heal the faults of lab " + d.Name, Do: d.heal},
			{Name: "end its pods", Do: d.endPods},
			{Name: "stop lab " + d.Name, Do: d.stop},
			{Name: "end its process", Do: d.end},
			{Name: "remove its control groups", Do: d.removeCgroups},
		}
	}
	return []step.Step{
		{Name: "end lab " + d.Name, Do: d.end},
		{Name: "remove its control groups", Do: d.removeCgroups},
		{Name: "remove its files", Do: d.removeFiles}, // first, for a disk that is full
		{Name: "remove it from the kubeconfig", Do: d.forget},
	}
}

// Close lets another up or down of the lab go on.
func (d *Down) Close() error {
	if d.busy == nil {
		return nil
	}
	return d.busy.Close()
}

func (d *Down) take() error {
	if d.busy != nil {
		return nil
	}
	busy, err := lockVerb(d.Store.lab(d.Name))
	d.busy = busy
	return err
}

// heal comes first, or a machine that is frozen or cut off would be left out.
func (d *Down) heal(ctx context.Context) error {
	if err := d.take(); err != nil {
		return err
	}
	_ = d.Store.lab(d.Name).call(ctx, http.MethodPost, fault.ClosePath, nil) // a lab that does not run has none; else stop tries again, and logs what fails
	return context.Cause(ctx)
}

// endPods has all nodes end theirs while the API is there: a server with few pods would be off before the others' hooks have
// run, and their Jobs are marked. Who does not answer, or cannot be asked, ends its pods as it stops.
func (d *Down) endPods(ctx context.Context) error {
	if err := d.take(); err != nil {
		return err
	}
	l := d.Store.lab(d.Name)
	status, unknown := l.Status(ctx)
	agents, unreached := l.Agents()
	if unknown != nil || unreached != nil {
		return context.Cause(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, shutdown.PathPatience)
	defer cancel()
	var all sync.WaitGroup
	for _, r := range status.Reports() {
		if r.Status != nil && r.Role.RunsPods() {
			all.Go(func() { _ = agents.Call(limited, r.Address, shutdown.Path, struct{}{}, nil) })
		}
	}
	all.Wait()
	return context.Cause(ctx)
}

// stop shuts every machine down cleanly. A lab that does not run is stopped.
func (d *Down) stop(ctx context.Context) error {
	if err := d.take(); err != nil {
		return err
	}
	l := d.Store.lab(d.Name)
	if _, ok := l.Running(); !ok {
		return nil
	}
	if err := l.call(ctx, "POST", "/v1/stop", nil); err != nil {
		return err
	}
	return poll(ctx, processPoll, l.gone)
}

// end kills the lab process; its machines end with it. One that has just been started has not
// written its number yet, so that is looked for until the process is gone.
func (d *Down) end(ctx context.Context) error {
	if err := d.take(); err != nil {
		return err
	}
	l := d.Store.lab(d.Name)
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var refused error // no later try would fare better
	err := poll(limited, processPoll, func() error {
		if pid, _ := l.Running(); pid > 0 && d.runs(pid) {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				refused = fmt.Errorf("cannot end process %d of lab %s: %w", pid, d.Name, err)
				return nil
			}
		}
		return l.gone()
	})
	return errors.Join(refused, err)
}

// runs tells whether a process is the lab's: a number that was written down long ago may be
// somebody else's by now.
func (d *Down) runs(pid int) bool {
	data, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	words := strings.Split(strings.TrimSuffix(string(data), "\x00"), "\x00")
	return slices.Contains(words, "process") && words[len(words)-1] == d.Name
}

// removeCgroups ends whatever is left of the machines and removes their
// groups, the one that all labs share when it is empty.
func (d *Down) removeCgroups(ctx context.Context) error {
	hierarchies, err := host.MountedHierarchies()
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := host.NewCgroup(hierarchies, d.Store.lab(d.Name).cgroupPath()).Remove(limited); err != nil {
		return err
	}
	host.NewCgroup(hierarchies, "/kuorum").RemoveIfEmpty()
	return nil
}

// hasTraces tells a lab, or what is left of one, from other people's files: theirs may be called poetry.lock or state.json.
func (l *Lab) hasTraces() bool {
	if info, err := os.Stat(l.dir + verbLock); err == nil && info.Mode().IsRegular() && info.Size() == 0 {
		return true
	}
	_, state := os.Stat(l.path("state.json"))
	_, spec := os.Stat(l.path("cluster.yaml"))
	return state == nil && spec == nil
}

// removeFiles removes the lab's directory. state.json goes first, so that an
// interrupted removal leaves no lab that looks whole.
func (d *Down) removeFiles(context.Context) error {
	l := d.Store.lab(d.Name)
	if err := os.Rename(l.path("state.json"), l.dir+lastState); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot remove lab %s: %w", d.Name, err)
	}
	if err := os.RemoveAll(l.dir); err != nil {
		return fmt.Errorf("cannot remove lab %s: %w", d.Name, err)
	}
	return nil
}

// forget removes the lab from the kubeconfigs of all who have brought it up, and then the
// files by which it is known when nothing else of it is left. The directory that held
// all labs goes when it is empty, bundles stay for the next `up`.
func (d *Down) forget(context.Context) error {
	own, err := filepath.Abs(d.KubeconfigFile.Path)
	if err != nil {
		return err
	}
	l := d.Store.lab(d.Name)
	state := l.lastState(own)
	var others error // they keep nobody from being rid of the lab
	for _, path := range state.Kubeconfigs {
		if path != own {
			other := kubeconfig.File{Path: path, UID: -1, GID: -1} // it keeps its owner
			others = errors.Join(others, state.remove(other, l.Context()))
		} else if err := state.remove(d.KubeconfigFile, l.Context()); err != nil {
			return errors.Join(err, others)
		}
	}
	for _, suffix := range []string{lastState, verbLock} {
		if err := os.Remove(l.dir + suffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot remove lab %s: %w", d.Name, err)
		}
	}
	_ = os.Remove(d.Store.labs()) // only when it is empty
	if others == nil {
		return nil
	}
	return &cluster.Problem{ // without their advice to try again: the next down would choose another lab
		What: fmt.Sprintf("lab %s is removed, but may still be in another kubeconfig", d.Name), Why: others.Error(),
		Do: "take the context, the cluster and the user " + l.Context() + " out of that by hand",
	}
}

// remove takes the entry of that name out of a kubeconfig, unless another lab has taken it since.
func (s State) remove(k kubeconfig.File, name string) error {
	server, err := k.Server(name)
	if err != nil || s.namesake(server) {
		return err
	}
	return k.Remove(name)
}

// lastState is that of a lab whose files are gone. In a kubeconfig that it does not list the lab's name is that
// of one elsewhere on the host (KUORUM_STATE). Where it is damaged it has the kubeconfigs that the caller guesses, and no port.
func (l *Lab) lastState(guess ...string) State {
	data, err := os.ReadFile(l.dir + lastState)
	if errors.Is(err, fs.ErrNotExist) {
		return State{}
	}
	var state State
	if err != nil || json.Unmarshal(data, &state) != nil {
		return State{Kubeconfigs: guess}
	}
	return state
}
