// Package keyring is a node's keys and certificates on its disk: how they are
// read, replaced as one, and how new authorities take the place of the old ones
// while everything runs.
package keyring

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/pki"
)

// Keys reads a server's secrets from below dir, which is /etc/kuorum.
func Keys(dir string) (*pki.Set, error) {
	files, err := readAll(filepath.Join(dir, "pki"))
	if err != nil {
		return nil, fmt.Errorf("cannot read this server's keys: %w", err)
	}
	return pki.ParseSet(files)
}

func readAll(root string) (map[string][]byte, error) {
	files := map[string][]byte{}
	err := walkLinked(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || strings.HasSuffix(path, staged) {
			return err
		}
		data, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) { // see walk; a key that is missing is missed by pki.ParseSet
			return nil
		}
		files[strings.TrimPrefix(path, root+"/")] = data
		return err
	})
	return files, err
}

// Files reads the certificates, keys and kubeconfigs of a node by their paths
// below dir.
func Files(dir string) (map[string][]byte, error) {
	files := map[string][]byte{}
	err := walk(dir, []string{".crt", ".key", ".pub", ".pem", ".conf"}, func(name string, data []byte) { files[name] = data })
	if err != nil {
		return nil, fmt.Errorf("cannot read the node's certificates: %w", err)
	}
	return files, nil
}

func walk(dir string, extensions []string, see func(name string, data []byte)) error {
	return walkLinked(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !slices.Contains(extensions, filepath.Ext(path)) {
			return err
		}
		data, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) { // the temporary file of somebody who writes
			return nil
		}
		see(strings.TrimPrefix(path, dir+"/"), data)
		return err
	})
}

// walkLinked is filepath.WalkDir for those who keep their keys on another disk: dir may be a symbolic link, and so may its pki.
func walkLinked(dir string, visit fs.WalkDirFunc) error {
	return filepath.WalkDir(filepath.Clean(dir)+"/", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type() == fs.ModeSymlink && path == filepath.Join(dir, "pki") {
			return filepath.WalkDir(path+"/", visit)
		}
		return visit(path, entry, err)
	})
}

// tokenKeys is the file of the public keys by which tokens of service accounts count,
// below pki on a server.
const tokenKeys = "sa.pub"

// Trust names the keys of the authorities below dir that are trusted, by the
// paths of pki.AuthorityPaths, and on a server those for tokens; the first of
// each signs. One that cannot be read is left out: the programs that use it tell.
func Trust(dir string) map[string][]string {
	trust := map[string][]string{}
	for _, name := range pki.AuthorityPaths(cluster.RoleServer) { // nobody has more
		data, err := os.ReadFile(filepath.Join(dir, "pki", name))
		if err != nil {
			continue
		}
		if keys, err := pki.Authorities(data); err == nil {
			trust[name] = keys
		}
	}
	for _, k := range TokenKeys(dir) {
		trust[tokenKeys] = append(trust[tokenKeys], k.Key)
	}
	return trust
}

// TokenKeys are those by which the server of dir takes tokens of service accounts; none
// if they cannot be read, and on a node that is no server.
func TokenKeys(dir string) []cluster.TokenKey {
	data, err := os.ReadFile(filepath.Join(dir, "pki", tokenKeys))
	if err != nil {
		return nil
	}
	keys, err := pki.TokenKeys(data)
	if err != nil {
		return nil
	}
	return keys
}

// EndedTokens is the file of the keys for tokens without those that count no more;
// none while all do, and on a node that is no server.
func EndedTokens(dir string, now time.Time) ([]pki.File, error) {
	data, err := os.ReadFile(filepath.Join(dir, "pki", tokenKeys))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	living, err := pki.LivingKeys(data, now)
	if err != nil || bytes.Equal(living, data) {
		return nil, err
	}
	return []pki.File{{Path: "pki/" + tokenKeys, Data: living, Mode: 0o644}}, nil
}
