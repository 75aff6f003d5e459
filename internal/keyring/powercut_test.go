package keyring

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"kuorum/internal/host"
)

// errPower is a power cut.
var errPower = errors.New("the power is cut")

// cutAfter takes n steps and then no more.
func cutAfter(n int) disk {
	step := func(do func() error) error {
		if n--; n < 0 {
			return errPower
		}
		return do()
	}
	return disk{
		put: func(path string, data []byte, mode fs.FileMode) error {
			return step(func() error { return host.EnsureFile(path, data, mode) })
		},
		rename: func(from, to string) error { return step(func() error { return host.RenameFile(from, to) }) },
	}
}

// TestPowerCutAtEachFile: whichever file of a phase was the last to be written,
// the node has after its next start either all of them or none, and the rotation
// goes on from there.
func TestPowerCutAtEachFile(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	old := w.begin(t, "cp1")
	for _, phase := range Phases() {
		for {
			now, waiting := w.survey(t).Next(w.spec.Spec.Nodes)
			if now == phase {
				break
			}
			w.move(t, now, waiting[0])
		}
		cuts := 0
		for ; w.copied(t).cutInside(t, phase, cuts); cuts++ {
			if cuts > 100 {
				t.Fatalf("%s does not come to its end", phase)
			}
		}
		if cuts < 3 {
			t.Errorf("%s takes %d steps", phase, cuts)
		}
	}
	w.finish(t)
	w.checkDone(t, old)
}

// TestPowerCutWhileNextIsRemoved: what is left of the authorities that were put
// aside keeps nobody from replacing the authorities again.
func TestPowerCutWhileNextIsRemoved(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.begin(t, "cp1")
	dir := w.dir("cp1")
	cut := func(path string) error { // it has removed one file
		if err := os.Remove(filepath.Join(path, "ca.key")); !errors.Is(err, fs.ErrNotExist) {
			return errors.Join(err, errPower)
		}
		return nil
	}
	if err := clearNext(dir, cut); !errors.Is(err, errPower) {
		t.Fatalf("the power was not cut: %v", err)
	}
	_, err := Finish(dir)
	must(t, err)
	if _, err := os.Stat(filepath.Join(dir, forgottenDir)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("keys are left in %s: %v", forgottenDir, err)
	}
	must(t, os.Mkdir(filepath.Join(dir, nextDir), 0o755)) // all that another cut has left
	old := w.begin(t, "cp1")
	w.finish(t)
	w.checkDone(t, old)
}

// copied is another world of the same.
func (w *world) copied(t *testing.T) *world {
	t.Helper()
	other := &world{spec: w.spec, root: t.TempDir()}
	must(t, os.CopyFS(other.root, os.DirFS(w.root)))
	return other
}

// cutInside has the power cut while cp1 is brought into a phase. It is false
// when there was no such moment.
func (w *world) cutInside(t *testing.T, phase Phase, cut int) bool {
	t.Helper()
	dir := w.dir("cp1")
	set, err := Keys(dir)
	must(t, err)
	next, err := successor(dir, set)
	must(t, err)
	changed, err := after(set, next, phase)
	must(t, err)
	have, err := Files(dir)
	must(t, err)
	files, err := filesOf(changed, w.spec, w.node("cp1"), have)
	must(t, err)
	err = write(dir, files, cutAfter(cut))
	if err == nil {
		return false
	}
	if !errors.Is(err, errPower) {
		t.Fatal(err)
	}
	written, err := Finish(dir)
	must(t, err)
	if cut > 0 && len(written) != len(files) {
		t.Errorf("%s, cut after %d steps: it completes %d of %d", phase, cut, len(written), len(files))
	}
	now, err := Files(dir)
	must(t, err)
	changes := 0
	for _, f := range files {
		if string(now[f.Path]) == string(f.Data) {
			changes++
		}
	}
	want := len(files)
	if cut == 0 {
		want = 0
	}
	if changes != want {
		t.Errorf("%s, cut after %d steps: %d of %d are new", phase, cut, changes, want)
	}
	if _, err := os.Stat(filepath.Join(dir, pendingFile)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s, cut after %d steps: keys are left in %s: %v", phase, cut, pendingFile, err)
	}
	// Next, another node is moved, or this one again: to forget also clears what
	// was put aside.
	again := cut == 0 || phase == PhaseForget
	if now, waiting := w.survey(t).Next(w.spec.Spec.Nodes); now != phase || (waiting[0].Name == "cp1") != again {
		t.Errorf("%s, cut after %d steps: next is %s of %s", phase, cut, now, waiting[0].Name)
	}
	must(t, Change(dir, w.spec, w.node("cp1"), Order{Phase: phase})) // is repeated
	if now, waiting := w.survey(t).Next(w.spec.Spec.Nodes); now != phase || waiting[0].Name != "cp2" {
		t.Errorf("%s, cut after %d steps and repeated: next is %s of %s", phase, cut, now, waiting[0].Name)
	}
	return true
}
