// Package kubeconfig merges clusters into the user's own kubeconfig, as kubectl
// does: under client-go's lock, and without touching what is not ours.
package kubeconfig

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"kuorum/internal/host"
)

// File is the user's own file that clusters are merged into.
type File struct {
	Path string
	// UID and GID own the file when it is not root's: the user who called
	// sudo. -1 leaves the owner alone.
	UID, GID int
	// Switch makes a merged cluster the current context.
	Switch bool
}

// Find chooses the file as kubectl does: the first existing one in
// $KUBECONFIG, else its last, else ~/.kube/config; under sudo the home of the
// user who called it.
func Find(env func(string) string, home func(user string) (string, error)) (File, error) {
	k := File{UID: -1, GID: -1, Switch: true}
	user := env("SUDO_USER")
	sudo := user != "" && user != "root"
	if sudo {
		uid, errUID := strconv.Atoi(env("SUDO_UID"))
		gid, errGID := strconv.Atoi(env("SUDO_GID"))
		if err := errors.Join(errUID, errGID); err != nil {
			return k, fmt.Errorf("cannot tell who called sudo: %w", err)
		}
		k.UID, k.GID = uid, gid
	}
	for _, path := range filepath.SplitList(env("KUBECONFIG")) {
		if path == "" {
			continue
		}
		k.Path = path
		if _, err := os.Stat(path); err == nil {
			break
		}
	}
	if k.Path != "" {
		return k, nil
	}
	dir := env("HOME")
	if sudo {
		var err error
		if dir, err = home(user); err != nil {
			return k, fmt.Errorf("cannot find the home of %s (KUBECONFIG=FILE names the kubeconfig): %w", user, err)
		}
	}
	k.Path = filepath.Join(dir, ".kube", "config")
	return k, nil
}

// Check is nil if the file can be read and written, or made, as far as can be told without a change.
func (k File) Check() error {
	if _, err := load(k.Path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("cannot read %s: %w", k.Path, err)
	}
	target, err := k.target()
	if err != nil {
		return err
	}
	return cmp.Or(host.Replaceable(target), host.Replaceable(k.Path+".lock"))
}

// Merge puts the current cluster, user and context of the kubeconfig at path
// into the file under one name, in place of older ones of that name, and leaves
// everything else as it is, the namespace that the user has chosen there too.
func (k File) Merge(path, name string) error {
	own, err := load(path)
	if err != nil {
		return fmt.Errorf("cannot read the cluster's kubeconfig: %w", err)
	}
	cluster, user, err := own.chosen()
	if err != nil {
		return fmt.Errorf("cannot use the cluster's kubeconfig: %w", err)
	}
	return k.modify(func(config tree) {
		config.put(clusters, name, cluster)
		config.put(users, name, user)
		context := mapping(scalar("cluster"), scalar(name), scalar("user"), scalar(name))
		if before := config.get(contexts, name); before != nil {
			if chosen := value(before, "namespace"); chosen != nil {
				set(context, "namespace", scalar(chosen.Value))
			}
		}
		config.put(contexts, name, context)
		if k.Switch {
			config.setCurrent(name)
		}
	})
}

// Current is the name of the file's current context, empty when it has none.
func (k File) Current() (string, error) {
	config, err := load(k.Path)
	if err != nil {
		return "", fmt.Errorf("cannot read %s: %w", k.Path, err)
	}
	return config.current(), nil
}

// Server is the address of the file's cluster of that name; empty: it has none. A file that does not exist
// has none, nor does a device.
func (k File) Server(name string) (string, error) {
	config, err := load(k.Path)
	if errors.Is(err, os.ErrNotExist) || special(k.Path) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("cannot read %s: %w", k.Path, err)
	}
	if cluster := config.get(clusters, name); cluster != nil {
		if server := value(cluster, "server"); server != nil {
			return server.Value, nil
		}
	}
	return "", nil
}

// LeadsTo tells whether the file's current context has a user, and a cluster at that server.
func (k File) LeadsTo(server string) bool {
	config, err := load(k.Path)
	if err != nil {
		return false
	}
	cluster, _, err := config.chosen()
	if err != nil {
		return false
	}
	at := value(cluster, "server")
	return at != nil && at.Value == server
}

// load reads no device and no pipe: a write would put a file in its place.
func load(path string) (tree, error) {
	if special(path) {
		return tree{}, errors.New("it is no regular file")
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return tree{}, err
	}
	return parse(data)
}

func special(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular()
}

// Remove takes the entries of that name out of the file and nothing else; a
// file that does not exist holds none, nor does a device. One that holds none need not be writable.
func (k File) Remove(name string) error {
	config, err := load(k.Path)
	none := errors.Is(err, os.ErrNotExist) || special(k.Path) || err == nil && !config.names(name)
	if none && !lockedByUs(k.Path) { // else one that was killed may have left that
		return nil
	}
	return k.modify(func(config tree) {
		for _, list := range []string{clusters, users, contexts} {
			config.remove(list, name)
		}
		if config.current() == name {
			config.setCurrent("")
		}
	})
}

// modify reads, changes and writes the file under the same lock file that
// kubectl takes (client-go's, PATH.lock).
func (k File) modify(change func(tree)) error {
	if err := k.makeDir(filepath.Dir(k.Path)); err != nil {
		return err
	}
	follows := lockedByUs(k.Path)
	unlock, err := lock(k.Path)
	if err != nil {
		return err
	}
	defer unlock()
	if target, err := k.target(); follows && err == nil { // a copy has all of the user's keys
		host.RemoveTemporary(target)
	}
	config, err := load(k.Path)
	if errors.Is(err, os.ErrNotExist) {
		config, err = newTree(), nil
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: it is left as it is: %w", k.Path, err)
	}
	before, errBefore := config.encode()
	change(config)
	after, err := config.encode()
	if err := errors.Join(errBefore, err); err != nil {
		return fmt.Errorf("cannot write %s: %w", k.Path, err)
	}
	if bytes.Equal(before, after) {
		return nil
	}
	if _, err := parse(after); err != nil { // an alias has lost its anchor
		return fmt.Errorf("cannot change %s, since other entries refer to the cluster's: it is left as it is: %w", k.Path, err)
	}
	return k.write(after)
}

// makeDir gives each directory that it makes to the user, who could not pass one of root's.
func (k File) makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := k.makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil { // another may have made it just now
		return fmt.Errorf("cannot make %s: %w", dir, err)
	}
	if k.UID < 0 {
		return nil
	}
	if err := os.Chown(dir, k.UID, k.GID); err != nil {
		return fmt.Errorf("cannot give %s to its user: %w", dir, err)
	}
	return nil
}

// target is the file that a link leads to.
func (k File) target() (string, error) {
	target, err := filepath.EvalSymlinks(k.Path)
	if link, broken := os.Readlink(k.Path); err != nil && broken == nil {
		return "", fmt.Errorf("cannot write %s: it leads to %s, which cannot be reached: %w", k.Path, link, err)
	}
	if err != nil {
		target = k.Path // it does not exist yet
	}
	return target, nil
}

func (k File) write(data []byte) error {
	target, err := k.target()
	if err != nil {
		return err
	}
	owner := k
	if info, err := os.Stat(target); err == nil {
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			owner.UID, owner.GID = int(stat.Uid), int(stat.Gid)
		}
	}
	return host.WriteFileOf(owner.UID, owner.GID, target, data, 0o600)
}
