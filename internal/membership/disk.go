package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/pki"
)

// Files of a node, below /etc/kuorum. nameFile is written last and makes the
// machine a node.
const (
	specFile    = "cluster.yaml"
	nameFile    = "node"
	initialFile = "etcd-initial-cluster.json"
	joiningFile = "joining"
	keysDir     = "pki"     // may be a link to another disk, or a mount point
	leavingFile = "leaving" // nameFile, from the first step of Leave to the last
)

// leftDir is where, in the data directory, what a node leaves behind goes.
const leftDir = "left"

// leftLock is held, in the data directory, by who moves anything to leftDir: an agent may, and a command that finds none.
const leftLock = "left.lock"

// Directories of a node's data that are of its cluster alone.
const (
	etcdDir    = "etcd"
	historyDir = "history"
)

// ErrNoNode says that a machine is not a node of a cluster.
var ErrNoNode = errors.New("this machine is not a node of any cluster")

// Disk is what makes a machine a node: all that its agent needs to start it
// again without anybody else.
type Disk struct {
	Spec    *cluster.Spec
	Name    string
	Files   []pki.File               // keys, certificates, kubeconfigs; Read leaves them out
	Initial component.InitialCluster // how its etcd starts for the first time
	Joining bool                     // the cluster has not said yet that the join is complete
}

// Write puts d below dir. A machine that loses its power meanwhile is no node,
// and Write may be called again.
func (d Disk) Write(dir string) error {
	for _, f := range d.Files {
		if err := host.WriteFile(filepath.Join(dir, f.Path), f.Data, f.Mode); err != nil {
			return err
		}
	}
	if err := WriteInitial(dir, d.Initial); err != nil {
		return err
	}
	if err := WriteSpec(dir, d.Spec); err != nil {
		return err
	}
	if d.Joining {
		if err := host.WriteFile(filepath.Join(dir, joiningFile), nil, 0o644); err != nil {
			return err
		}
	}
	return host.WriteFile(filepath.Join(dir, nameFile), []byte(d.Name+"\n"), 0o644)
}

// join is Write on a machine that is no node. No key stays of an attempt that failed: that may have been a server's, and the next may be a worker's.
func (d Disk) join(dir string) error {
	if err := removeKeys(dir); err != nil {
		return err
	}
	if err := d.Write(dir); err != nil {
		return errors.Join(err, removeKeys(dir))
	}
	return nil
}

// removeKeys removes keys, certificates and kubeconfigs below dir, if the machine is sure to be no node.
func removeKeys(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, nameFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, pattern := range []string{keysDir + "/*", "*.conf", "encryption.yaml", ".tmp-*"} {
		names, _ := fs.Glob(os.DirFS(dir), pattern) // it is a good one
		for _, name := range names {
			if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
				return fmt.Errorf("cannot remove the keys of a join that failed: %w", err)
			}
		}
	}
	return nil
}

// WriteInitial replaces what the node's etcd is told when it starts for the first time.
func WriteInitial(dir string, initial component.InitialCluster) error {
	text, err := json.MarshalIndent(initial, "", "  ")
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", initialFile, err)
	}
	return host.WriteFile(filepath.Join(dir, initialFile), append(text, '\n'), 0o644)
}

// WriteSpec replaces the node's cluster.yaml.
func WriteSpec(dir string, spec *cluster.Spec) error {
	text, err := spec.YAML()
	if err != nil {
		return err
	}
	return host.WriteFile(filepath.Join(dir, specFile), text, 0o644)
}

// SpecWritten is when WriteSpec has last written below dir; zero if that is not known.
func SpecWritten(dir string) time.Time {
	info, err := os.Stat(filepath.Join(dir, specFile))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// Read is what Write has put below dir, but for Files. It returns ErrNoNode
// where nothing is.
func Read(dir string) (Disk, error) {
	name, err := os.ReadFile(filepath.Join(dir, nameFile))
	if errors.Is(err, fs.ErrNotExist) {
		return Disk{}, ErrNoNode
	}
	if err != nil {
		return Disk{}, fmt.Errorf("cannot read the node's name: %w", err)
	}
	d := Disk{Name: strings.TrimSpace(string(name))}
	text, err := os.ReadFile(filepath.Join(dir, specFile))
	if err != nil {
		return Disk{}, fmt.Errorf("cannot read the node's cluster.yaml: %w", err)
	}
	if d.Spec, err = cluster.Parse(filepath.Join(dir, specFile), text); err != nil {
		return Disk{}, err
	}
	data, err := os.ReadFile(filepath.Join(dir, initialFile))
	if err != nil {
		return Disk{}, fmt.Errorf("cannot read how the node's etcd starts: %w", err)
	}
	if err := json.Unmarshal(data, &d.Initial); err != nil {
		return Disk{}, fmt.Errorf("cannot read %s: %w", filepath.Join(dir, initialFile), err)
	}
	_, err = os.Stat(filepath.Join(dir, joiningFile))
	d.Joining = err == nil
	return d, nil
}

// Joined notes that the node's join is complete.
func Joined(dir string) error {
	if err := os.Remove(filepath.Join(dir, joiningFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Leave makes the machine no node any more: first its name becomes the note that it leaves, then its keys
// and etcd's data are moved to the directory left of data, in place of what an
// earlier node left there, and so is its account of who led. Its key for WireGuard is
// removed: two nodes may not have the same. Nothing of the node may run. If it is interrupted, Resume
// completes it. The error is host.ErrLocked while another process puts something away.
func Leave(dir, data string) error {
	if err := leaveLocked(dir, data); err != nil {
		return fmt.Errorf("cannot leave: %w", err)
	}
	return nil
}

func leaveLocked(dir, data string) error {
	lock, err := lockLeft(data)
	if err != nil {
		return err
	}
	defer lock.Close()
	etc, name := filepath.Join(data, leftDir, "etc"), filepath.Join(dir, nameFile)
	if _, err := os.Stat(name); err == nil { // no earlier attempt has put anything there
		if err := os.RemoveAll(etc); err != nil {
			return err
		}
		if err := host.RenameFile(name, filepath.Join(dir, leavingFile)); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(filepath.Dir(etc), 0o700); err != nil {
		return err
	}
	keys := filepath.Join(dir, keysDir)
	if err := errors.Join(moveContent(keys, filepath.Join(etc, keysDir)), moveContent(dir, etc, leavingFile, keysDir)); err != nil {
		return err
	}
	_ = host.SyncDir(keys)  // before leavingFile goes, which may be on another disk
	_ = syscall.Rmdir(keys) // a link or a mount point stays for those of the next node
	if err := errors.Join(putAway(data, etcdDir, ""), putAway(data, historyDir, ""), host.RemoveFile(filepath.Join(data, component.WireGuardKey))); err != nil {
		return err
	}
	return host.RemoveFile(filepath.Join(dir, leavingFile))
}

// lockLeft takes leftLock. It waits a moment for that: a child that its last holder was just starting has it until its exec.
func lockLeft(data string) (io.Closer, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return host.AwaitLock(ctx, filepath.Join(data, leftLock))
}

// leaving tells whether Leave has begun, and not ended.
func leaving(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, leavingFile))
	return err == nil
}

// awaitPutAway waits for a Leave that is under way, as one is right after a removal. It refuses if that has failed.
func awaitPutAway(ctx context.Context, dir, data string) error {
	if !leaving(dir) {
		return nil
	}
	lock, err := host.AwaitLock(ctx, filepath.Join(data, leftLock))
	if err != nil {
		return fmt.Errorf("cannot wait until the last node of this machine is put away: %w", err)
	}
	defer lock.Close()
	if !leaving(dir) {
		return nil
	}
	return &cluster.Problem{
		What: "this machine has not put its last node away yet", Why: "the keys of that one may be in " + dir,
		Do: "kuorum leave --force    (completes it, or says why it cannot)", Exit: cluster.ExitRefused,
	}
}

// HasLeft tells whether Leave has come to its end: the machine has neither keys nor data of etcd in their places.
func HasLeft(dir, data string) bool {
	_, member := os.Stat(filepath.Join(data, etcdDir, "member"))
	_, key := os.Stat(filepath.Join(data, component.WireGuardKey))
	return hasOnly(dir, keysDir) && hasOnly(filepath.Join(dir, keysDir), "") && errors.Is(member, fs.ErrNotExist) && errors.Is(key, fs.ErrNotExist)
}

// hasOnly tells whether a directory, if it is there, has no entry of another name.
func hasOnly(dir, name string) bool {
	entries, err := os.ReadDir(dir)
	return ignoreMissing(err) == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() != name })
}

// putAway moves a directory of data, if it is there, in place of what was put away
// before with the same suffix to its name. A link or a mount point stays, without what was in it.
func putAway(data, name, suffix string) error {
	from, to := filepath.Join(data, name), filepath.Join(data, leftDir, name+suffix)
	defer func() { // The note that this is to be done goes next, and may be on another disk.
		for _, dir := range []string{filepath.Dir(to), data, from} {
			_ = host.SyncDir(dir) // one that is gone, or on a disk that has failed, must not keep the node
		}
	}()
	if _, err := os.Stat(from); errors.Is(err, fs.ErrNotExist) {
		return nil // an earlier attempt has done it
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	if isLink(to) { // as earlier versions have left it: it may lead to from
		if err := os.Remove(to); err != nil {
			return err
		}
	}
	if !isLink(from) {
		err := syscall.Rename(from, to) // os.Rename looks at to first, and that may hold half of what is in from
		if errors.Is(err, fs.ErrExist) {
			return errors.Join(os.RemoveAll(to), os.Rename(from, to))
		}
		if !errors.Is(err, syscall.EBUSY) && !errors.Is(err, syscall.EXDEV) { // else it is a file system of its own
			return err
		}
	}
	if err := moveContent(from, to); err != nil { // that disk cannot be read, or the other one is full
		return setAside(from, suffix)
	}
	return nil
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}

// setAside moves what is in dir to a directory in it, which takes neither room nor a disk that can be read.
func setAside(dir, suffix string) error {
	const name = ".left"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	aside := filepath.Join(dir, name+suffix)
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), name) || e.Name() == "lost+found" })
	if len(entries) == 0 {
		return nil // an earlier attempt has done it
	}
	if err := errors.Join(os.RemoveAll(aside), os.Mkdir(aside, 0o700)); err != nil {
		return err
	}
	for _, e := range entries {
		if err := os.Rename(filepath.Join(dir, e.Name()), filepath.Join(aside, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

// moveContent copies, since the directories may be on different file systems, and dir itself may be a mount
// point. Entry by entry leaves dir, each as a whole and when its copy is sure to stay: what an interrupted attempt
// has moved is in to alone, and stays there. Entries with the names in but stay in dir.
func moveContent(dir, to string, but ...string) error {
	gone := filepath.Join(dir, ".gone") // what has been copied
	if err := os.RemoveAll(gone); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return ignoreMissing(err)
	}
	for _, e := range slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return slices.Contains(but, e.Name()) }) {
		from := filepath.Join(dir, e.Name())
		if err := copyEntry(from, filepath.Join(to, e.Name()), e.Type()); err != nil {
			return err
		}
		if err := errors.Join(os.Rename(from, gone), os.RemoveAll(gone)); err != nil {
			return err
		}
	}
	return nil
}

// copyEntry puts a copy that survives a power cut in place of what is at to.
func copyEntry(from, to string, kind fs.FileMode) error {
	if kind.IsRegular() {
		data, err := os.ReadFile(from)
		if err != nil {
			return err
		}
		return host.WriteFile(to, data, 0o600)
	}
	if err := errors.Join(os.RemoveAll(to), os.MkdirAll(filepath.Dir(to), 0o700)); err != nil {
		return err
	}
	defer syscall.Sync()
	if kind.IsDir() {
		if err := os.CopyFS(to, os.DirFS(from)); err != nil {
			return errors.Join(err, os.RemoveAll(to)) // half of it is of no use, and may fill the disk
		}
		return nil
	}
	where, err := os.Readlink(from) // a node has nothing else
	if err != nil {
		return err
	}
	return os.Symlink(where, to)
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// ExternalID is the ID of a server's cluster in an etcd that somebody else runs.
func ExternalID(dir string) (string, error) {
	data, err := os.ReadFile(filepath.Join(dir, "pki/etcd-external/id"))
	if err != nil {
		return "", fmt.Errorf("cannot tell this cluster from others in etcd: %w", err)
	}
	return strings.TrimSpace(string(data)), nil
}
