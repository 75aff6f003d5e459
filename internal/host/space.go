package host

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Space is how many bytes the file system of path has, and how many of them
// are free.
func Space(path string) (free, size int64, err error) {
	var s syscall.Statfs_t
	if err := syscall.Statfs(path, &s); err != nil {
		return 0, 0, fmt.Errorf("cannot measure the file system of %s: %w", path, err)
	}
	free, size = room(s)
	return free, size, nil
}

// room counts as df does, and kubelet, which evicts pods by that: without what is kept for root.
func room(s syscall.Statfs_t) (free, size int64) {
	return int64(s.Bavail) * s.Bsize, int64(s.Blocks) * s.Bsize //nolint:gosec // no disk has 2^63 bytes
}

// Allocate has a file take the blocks for its first size bytes, and writes none of them. It makes the file if need be.
func Allocate(path string, size int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return notWritten(path, err)
	}
	if err := errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, size), f.Close()); err != nil {
		return notWritten(path, err)
	}
	return nil
}

// Allocated is for how many of its bytes a file has blocks, which a copy may have lost; 0 where there is no file to be seen.
func Allocated(path string) int64 {
	var s unix.Stat_t
	if unix.Stat(path, &s) != nil {
		return 0
	}
	return min(s.Size, s.Blocks*512)
}

// Existing is path, or the nearest directory above it that exists: what is
// going to be made there will be on the same file system.
func Existing(path string) string {
	for path != "/" && path != "." {
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			return path
		}
		path = filepath.Dir(path)
	}
	return path
}

// KnowsFileSystem tells whether the kernel can mount file systems of a kind ("overlay"). Most
// distributions have them as modules, which the kernel loads when root asks for one by its name, as here.
func KnowsFileSystem(kind string) bool {
	fd, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	switch {
	case err == nil:
		_ = unix.Close(fd)
		return true
	case errors.Is(err, unix.ENODEV):
		return false
	}
	// It takes root to ask. Others look for it.
	loaded, _ := os.ReadFile("/proc/filesystems")
	release, _ := KernelRelease()
	modules, _ := os.ReadFile(filepath.Join("/lib/modules", release, "modules.dep"))
	return strings.Contains(string(loaded), "\t"+kind+"\n") || strings.Contains(string(modules), "/"+kind+".ko")
}

// FileSystem is the kind ("ext4") of the file system that an absolute path is
// on, from the lines of a /proc/PID/mountinfo; empty when none has it. Of
// several mounts at one place the last one is seen.
func FileSystem(mountinfo []byte, path string) string {
	kind, longest := "", -1
	for line := range strings.Lines(string(mountinfo)) {
		before, after, ok := strings.Cut(line, " - ")
		left, right := strings.Fields(before), strings.Fields(after)
		if !ok || len(left) < 5 || len(right) < 1 {
			continue
		}
		at := strings.TrimSuffix(left[4], "/")
		if (path == at || strings.HasPrefix(path, at+"/")) && len(at) >= longest {
			kind, longest = right[0], len(at)
		}
	}
	return kind
}
