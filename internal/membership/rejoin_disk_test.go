package membership

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/datadir"
)

// TestStartOverIsCompleted, whenever it is interrupted: the new member never starts with the old
// one's data.
func TestStartOverIsCompleted(t *testing.T) {
	t.Parallel()
	spec, err := cluster.New("demo", 3, 0)
	must(t, err)
	dir, data := t.TempDir(), t.TempDir()
	must(t, Disk{Spec: spec, Name: "cp3", Initial: component.Founders(spec)}.Write(dir))
	old := filepath.Join(data, etcdDir, "member")
	must(t, errors.Join(os.MkdirAll(old, 0o700), os.WriteFile(filepath.Join(dir, datadir.BeganFile), nil, 0o600)))
	// The name of a directory cannot be given to a file: it ends when all is put away but the data.
	blocked := filepath.Join(data, leftDir)
	must(t, errors.Join(os.WriteFile(blocked, nil, 0o600), NoteRejoin(dir)))
	want := component.InitialCluster{Members: "cp3=https://198.18.0.13:2380", State: component.InitialExisting}
	if err := StartOver(dir, data, want); err == nil {
		t.Fatal("the data cannot be put away")
	}
	must(t, errors.Join(os.Remove(blocked), Resume(dir, data)))
	disk, err := Read(dir)
	if err != nil || disk.Initial != want || !disk.Joining {
		t.Errorf("got %+v, %v", disk.Initial, err)
	}
	if Rejoins(dir) {
		t.Error("it would be done again")
	}
	for _, gone := range []string{old, filepath.Join(dir, datadir.BeganFile), filepath.Join(dir, startOverFile)} {
		if _, err := os.Stat(gone); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is there yet: %v", gone, err)
		}
	}
	must(t, os.MkdirAll(old, 0o700)) // the new member's
	if err := Resume(dir, data); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(old); err != nil {
		t.Errorf("done again, it takes the new member's data: %v", err)
	}
}

// startsOver has a node's member write a file of that name, and be replaced as note has it.
func startsOver(t *testing.T, data, file string, note func(dir string) error) {
	t.Helper()
	spec, err := cluster.New("demo", 3, 0)
	must(t, err)
	dir, member := t.TempDir(), filepath.Join(data, etcdDir, "member")
	must(t, errors.Join(Disk{Spec: spec, Name: "cp3"}.Write(dir), os.MkdirAll(member, 0o700), os.WriteFile(filepath.Join(member, file), nil, 0o600)))
	must(t, errors.Join(note(dir), StartOver(dir, data, component.Founders(spec))))
	if _, err := os.Stat(member); err == nil {
		t.Fatal("the next member has the data of this one")
	}
}

// TestLinkToEtcdsDiskStays, or the next member would be on another disk than its owner has chosen.
func TestLinkToEtcdsDiskStays(t *testing.T) {
	t.Parallel()
	data, fast := t.TempDir(), t.TempDir()
	must(t, os.Symlink(fast, filepath.Join(data, etcdDir)))
	for _, file := range []string{"first", "second"} {
		startsOver(t, data, file, NoteRejoin)
		_, link := os.Readlink(filepath.Join(data, etcdDir))
		_, kept := os.Stat(filepath.Join(data, leftDir, etcdDir, "member", file))
		must(t, errors.Join(link, kept))
	}
}

// TestRepeatedRebuildKeepsTheOldData: who has mended the wrong side of an alarm has no other copy.
func TestRepeatedRebuildKeepsTheOldData(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	startsOver(t, data, "voter", NoteRejoin)
	startsOver(t, data, "learner", NoteTakenBack)
	startsOver(t, data, "ordered too", func(dir string) error { return errors.Join(NoteTakenBack(dir), NoteRejoin(dir)) })
	_, err := os.Stat(filepath.Join(data, leftDir, etcdDir, "member", "voter"))
	must(t, err)
}
