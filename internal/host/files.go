// Package host is the Linux machine kuorum runs on: files written so that a
// power cut cannot halve them, processes, namespaces, mounts, cgroups and
// links. Beside nftable and relay it is the only package that speaks netlink or
// raw system calls; it knows nothing of Kubernetes.
package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// WriteFile writes data to path so that a reader, or a machine that lost its
// power, sees the old content or the new, never a part: temporary file,
// fsync, rename, fsync of the directory. Missing parent directories are made
// with mode 0755.
func WriteFile(path string, data []byte, mode fs.FileMode) error {
	return WriteFileOf(-1, -1, path, data, mode)
}

// WriteFileOf is WriteFile of a file that is that user's and group's from the moment when it is there; -1: the caller's.
func WriteFileOf(uid, gid int, path string, data []byte, mode fs.FileMode) error {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("cannot make the directory of %s: %w", path, err)
	}
	tmp, err := os.CreateTemp(dir, temporary(path)+"*")
	if err != nil {
		return notWritten(path, err)
	}
	if err := errors.Join(give(tmp, uid, gid), fill(tmp, data, mode), tmp.Close()); err != nil {
		return errors.Join(notWritten(path, err), os.Remove(tmp.Name()))
	}
	if err := os.Rename(tmp.Name(), path); err != nil {
		return errors.Join(notWritten(path, err), os.Remove(tmp.Name()))
	}
	return SyncDir(dir)
}

// Replaceable is nil if WriteFile could write path, as far as can be told without a change.
func Replaceable(path string) error {
	var stat unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, 0, &stat) == nil && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return fmt.Errorf("cannot replace %s: it is mounted by itself, without its directory", path)
	}
	dir := filepath.Dir(path)
	err := unix.Access(dir, unix.W_OK)
	if errors.Is(err, fs.ErrNotExist) && dir != path {
		return Replaceable(dir)
	}
	if err != nil {
		return fmt.Errorf("cannot write to %s: %w", dir, err)
	}
	return nil
}

// temporary begins the names of the files that become path.
func temporary(path string) string { return ".tmp-" + filepath.Base(path) + "-" }

// RemoveTemporary removes what a WriteFile of path has left that was killed, or has lost its power. None may be under way.
// What cannot be removed stays: it is in nobody's way.
func RemoveTemporary(path string) {
	beside, _ := os.ReadDir(filepath.Dir(path))
	for _, entry := range beside {
		if strings.HasPrefix(entry.Name(), temporary(path)) {
			_ = os.Remove(filepath.Join(filepath.Dir(path), entry.Name()))
		}
	}
}

// notWritten leaves the temporary file's name out: it is another at each try, and callers log a reason when it changes.
func notWritten(path string, err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = errno
	}
	return fmt.Errorf("cannot write %s: %w", path, err)
}

// EnsureFile is WriteFile unless the file is as it should be: that takes no room on a full disk.
func EnsureFile(path string, data []byte, mode fs.FileMode) error {
	if FileIs(path, data, mode) {
		return nil
	}
	return WriteFile(path, data, mode)
}

// FileIs tells whether path can be read, and has that content and mode.
func FileIs(path string, data []byte, mode fs.FileMode) bool {
	if info, err := os.Lstat(path); err != nil || info.Mode() != mode {
		return false
	}
	have, err := os.ReadFile(path)
	return err == nil && bytes.Equal(have, data)
}

// RenameFile renames within one directory, so that a machine that loses its power later has the new name.
func RenameFile(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return notWritten(to, err)
	}
	return SyncDir(filepath.Dir(to))
}

// RemoveFile removes path so that a machine that loses its power later does not have it again. One that is
// not there is no error.
func RemoveFile(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := SyncDir(filepath.Dir(path)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil // nor is its directory
}

// WithoutLinks follows the symbolic links in as much of a path as exists.
func WithoutLinks(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	return filepath.Join(WithoutLinks(filepath.Dir(path)), filepath.Base(path))
}

func give(f *os.File, uid, gid int) error {
	if uid < 0 && gid < 0 {
		return nil
	}
	return f.Chown(uid, gid)
}

func fill(f *os.File, data []byte, mode fs.FileMode) error {
	if _, err := f.Write(data); err != nil {
		return err
	}
	if err := f.Chmod(mode); err != nil {
		return err
	}
	return f.Sync()
}

// SyncDir blocks until the names in dir, as they are now, would outlast a power cut.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("cannot sync %s: %w", dir, err)
	}
	return errors.Join(d.Sync(), d.Close())
}

// ErrLocked says that another process, or another part of this one, holds a
// lock.
var ErrLocked = errors.New("lock is held")

// LockExclusive takes the lock at path, a file made if it is missing and never removed,
// or fails at once with ErrLocked. Close releases it; so does the end of the
// process, however it comes.
//
// The lock (flock(2)) belongs to the open file, which a child shares from its
// fork until its exec. Whoever gets the lock therefore knows that each child of
// the former holder has either ended or shows its own program and environment.
func LockExclusive(path string) (io.Closer, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("cannot make the directory of %s: %w", path, err)
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot lock %s: %w", path, err)
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = ErrLocked
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot lock %s: %w", path, err), f.Close())
	}
	return f, nil
}

// AwaitLock is LockExclusive, and blocks while the lock is held. If ctx ends first the error is ErrLocked, and ctx's cause too.
func AwaitLock(ctx context.Context, path string) (io.Closer, error) {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		lock, err := LockExclusive(path)
		if !errors.Is(err, ErrLocked) {
			return lock, err
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", err, context.Cause(ctx))
		case <-tick.C:
		}
	}
}

// LastLines is the end of data, as tail -n has it, and all of it for a negative number. It shares data's memory.
func LastLines(data []byte, lines int) []byte {
	if lines < 0 {
		return data
	}
	if lines == 0 {
		return nil
	}
	at := len(bytes.TrimSuffix(data, []byte("\n"))) // the last line may be unfinished
	for range lines {
		at = bytes.LastIndexByte(data[:at], '\n')
		if at < 0 {
			return data
		}
	}
	return data[at+1:]
}
