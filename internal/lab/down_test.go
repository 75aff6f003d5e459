package lab

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/kubeconfig"
)

// newKubeconfig is a user's, with those labs in it.
func newKubeconfig(t *testing.T, labs ...*Lab) kubeconfig.File {
	t.Helper()
	file := kubeconfig.File{Path: filepath.Join(t.TempDir(), "config"), UID: -1, GID: -1}
	for _, l := range labs {
		if err := (&Up{lab: l, KubeconfigFile: file}).merge(t.Context()); err != nil {
			t.Fatal(err)
		}
		if server, err := file.Server(l.Context()); err != nil || server != l.Server() {
			t.Fatalf("it was not merged: %v", err)
		}
	}
	return file
}

// takeDown runs the steps of a down of the lab "one", but for so many of the last.
func takeDown(t *testing.T, s Store, own kubeconfig.File, but int) error {
	t.Helper()
	d := &Down{Store: s, Name: "one", KubeconfigFile: own}
	steps := d.Steps()
	for _, step := range steps[:len(steps)-but] {
		if err := step.Do(t.Context()); err != nil {
			return errors.Join(err, d.Close())
		}
	}
	return d.Close()
}

// TestDownWithABadKubeconfig: the files go first, so that a full disk is no more.
func TestDownWithABadKubeconfig(t *testing.T) {
	s, l := testLab(t)
	own := newKubeconfig(t, l)
	if err := os.WriteFile(own.Path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := takeDown(t, s, own, 0)
	if _, gone := os.Stat(l.dir); err == nil || !errors.Is(gone, fs.ErrNotExist) {
		t.Errorf("the lab's files: %v; the kubeconfig: %v", gone, err)
	}
	if names, err := s.Names(); err != nil || len(names) != 1 {
		t.Errorf("nobody can try again: %v, %v", names, err)
	}
}

// TestDownAfterAFailedMerge: a kubeconfig that could not be changed then need not be now.
func TestDownAfterAFailedMerge(t *testing.T) {
	s, l := testLab(t)
	own := newKubeconfig(t)
	if err := errors.Join(os.WriteFile(own.Path, []byte("kind: Config\n"), 0o600), os.WriteFile(own.Path+".lock", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if (&Up{lab: l, KubeconfigFile: own}).merge(t.Context()) == nil {
		t.Fatal("it was merged in spite of the lock")
	}
	if err := takeDown(t, s, own, 0); err != nil {
		t.Error(err)
	}
}

// TestDownCleansAllKubeconfigs: who brings a lab up as root may remove it by sudo.
func TestDownCleansAllKubeconfigs(t *testing.T) {
	for name, before := range map[string]func(Store, *Lab) error{
		"at once":                     func(Store, *Lab) error { return nil },
		"after an interrupted one":    func(s Store, _ *Lab) error { return takeDown(t, s, newKubeconfig(t), 1) },
		"with a damaged cluster.yaml": func(_ Store, l *Lab) error { return os.WriteFile(l.path("cluster.yaml"), []byte("{"), 0o644) },
		"after an interrupted one and an up": func(s Store, l *Lab) error {
			interrupted := takeDown(t, s, newKubeconfig(t), 1)
			_, err := s.create(nil, l.Spec, l.State.Port+1, time.Now())
			return errors.Join(interrupted, err)
		},
	} {
		s, l := testLab(t)
		other, own := newKubeconfig(t, l, l), newKubeconfig(t, l)
		if err := errors.Join(before(s, l), takeDown(t, s, own, 0)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		for _, file := range []kubeconfig.File{other, own} {
			if server, err := file.Server(l.Context()); err != nil || server != "" {
				t.Errorf("%s: it is still in %s: %v", name, file.Path, err)
			}
		}
		if _, err := os.Stat(s.labs()); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: files are left: %v", name, err)
		}
	}
}

func TestInterruptedDownOutlastsAFailedUp(t *testing.T) {
	s, l := testLab(t)
	u := &Up{Store: s, Spec: l.Spec}
	if err := errors.Join(takeDown(t, s, newKubeconfig(t, l), 1), u.take(l), u.Close()); err != nil {
		t.Fatal(err)
	}
	if names, err := s.Names(); err != nil || len(names) != 1 {
		t.Errorf("nobody can try again: %v, %v", names, err)
	}
}

func TestDownWithADamagedStateCleansTheUsersKubeconfig(t *testing.T) {
	s, l := testLab(t)
	own := newKubeconfig(t, l)
	if err := errors.Join(os.WriteFile(l.path("state.json"), []byte("{"), 0o644), takeDown(t, s, own, 0)); err != nil {
		t.Fatal(err)
	}
	if server, err := own.Server(l.Context()); err != nil || server != "" {
		t.Errorf("it is still there: %v", err)
	}
}

func TestDownLeavesANamesakeInTheKubeconfig(t *testing.T) {
	_, stays := testLab(t)
	elsewhere, namesake := testLab(t)
	own := newKubeconfig(t, stays)
	if has, err := namesake.IsIn(own); err != nil || has {
		t.Errorf("new authorities of the one would be written to the entry of the other: %v", err)
	}
	if err := takeDown(t, elsewhere, own, 0); err != nil {
		t.Fatal(err)
	}
	if has, err := stays.IsIn(own); err != nil || !has {
		t.Errorf("the lab that stays has lost its entry: %v", err)
	}
}

// TestDownLeavesAnEntryThatANamesakeHasTaken, and removes one that leads to where the lab itself was.
func TestDownLeavesAnEntryThatANamesakeHasTaken(t *testing.T) {
	s, l := testLab(t)
	stays, err := Store{Root: t.TempDir()}.create(nil, l.Spec, 6443, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	busy, err := listenAPI(0)
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	l.State.Port = int(netip.MustParseAddrPort(busy.Addr().String()).Port())
	if err := l.FollowAuthorities(time.Now()); err != nil {
		t.Fatal(err)
	}
	taken, stale := newKubeconfig(t, l, stays), newKubeconfig(t, l)
	moved, err := l.listen(time.Now())
	if err != nil {
		t.Fatal(err)
	}
	defer moved.Close()
	if has, err := l.IsIn(taken); err != nil || has {
		t.Errorf("new authorities of the one would be written to the entry of the other: %v", err)
	}
	if err := takeDown(t, s, taken, 0); err != nil {
		t.Fatal(err)
	}
	for file, want := range map[kubeconfig.File]string{taken: stays.Server(), stale: ""} {
		if server, err := file.Server(l.Context()); err != nil || server != want {
			t.Errorf("a kubeconfig leads to %q, want %q: %v", server, want, err)
		}
	}
}

// TestDownSaysThatItIsDone: who gives it again for a kubeconfig that could not be changed would lose his other lab.
func TestDownSaysThatItIsDone(t *testing.T) {
	s, l := testLab(t)
	other, own := newKubeconfig(t, l), newKubeconfig(t, l)
	if err := os.WriteFile(other.Path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	err := takeDown(t, s, own, 0)
	if p, ok := errors.AsType[*cluster.Problem](err); !ok || !strings.Contains(p.What, "is removed") || !strings.Contains(p.Why, other.Path) {
		t.Errorf("it says %v", err)
	}
}

// TestOtherDirectoriesAreNoLabs: down removes what has a name, and KUORUM_STATE may be somebody's home.
func TestOtherDirectoriesAreNoLabs(t *testing.T) {
	s := Store{Root: t.TempDir()}
	for name, text := range map[string]string{"one/monday": "", "notes": "", "game/state.json": "{}", "poetry.lock": "[[package]]", ".lock": "", "a.removed": ""} {
		if err := host.WriteFile(filepath.Join(s.labs(), name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	u := &Up{Store: s, Spec: newSpec(t, 1, 0)}
	if err := errors.Join(u.take(s.lab("one")), u.Close()); err == nil || !strings.Contains(err.Error(), "is no lab") {
		t.Errorf("up says %v", err)
	}
	if names, err := s.Names(); err != nil || names != nil {
		t.Errorf("labs are %q: %v", names, err)
	}
}
