package main

import (
	"archive/tar"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// layer is an archive on the disk that is served as it is: on one machine compression
// costs more than it saves.
type layer struct {
	path   string
	digest v1.Hash
	size   int64
}

func (l *layer) Digest() (v1.Hash, error)             { return l.digest, nil }
func (l *layer) DiffID() (v1.Hash, error)             { return l.digest, nil }
func (l *layer) Compressed() (io.ReadCloser, error)   { return os.Open(l.path) }
func (l *layer) Uncompressed() (io.ReadCloser, error) { return os.Open(l.path) }
func (l *layer) Size() (int64, error)                 { return l.size, nil }
func (l *layer) MediaType() (types.MediaType, error)  { return types.DockerUncompressedLayer, nil }

// shelf keeps layers from one run to the next: below sha256 by their digests, as the registry wants them, and below
// made-of a link to each, by the digest of what it was made of.
type shelf struct {
	dir  string
	used map[string]*layer // in this run, by the paths of their links
}

// layer is the one that fill writes, unless one was made of the same text, and of files with the same content.
func (s *shelf) layer(text string, files []string, fill func(*tar.Writer) error) (*layer, error) {
	sum := sha256.New()
	fmt.Fprintf(sum, "%q", text)
	for _, file := range files {
		one, err := measure(file)
		if err != nil {
			return nil, err
		}
		fmt.Fprint(sum, one.digest)
	}
	link := filepath.Join(s.dir, "made-of", fmt.Sprintf("%x", sum.Sum(nil)))
	if s.used[link] == nil {
		l, err := s.keep(link, fill)
		if err != nil {
			return nil, err
		}
		s.used[link] = l
	}
	return s.used[link], nil
}

// keep writes the layer again if it is not what its name says, as after a power cut.
func (s *shelf) keep(link string, fill func(*tar.Writer) error) (*layer, error) {
	if to, err := os.Readlink(link); err == nil {
		if l, err := measure(filepath.Join(filepath.Dir(link), to)); err == nil && l.digest.Hex == filepath.Base(to) {
			return l, nil
		}
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(link), 0o755), os.MkdirAll(filepath.Join(s.dir, "sha256"), 0o755), os.RemoveAll(link)); err != nil {
		return nil, err
	}
	f, err := os.Create(filepath.Join(s.dir, "sha256", "new"))
	if err != nil {
		return nil, err
	}
	w := tar.NewWriter(f)
	if err := errors.Join(fill(w), w.Close(), f.Close()); err != nil {
		return nil, err
	}
	l, err := measure(f.Name())
	if err != nil {
		return nil, err
	}
	l.path = filepath.Join(s.dir, "sha256", l.digest.Hex)
	return l, errors.Join(os.Rename(f.Name(), l.path), os.Symlink(filepath.Join("..", "sha256", l.digest.Hex), link))
}

func measure(file string) (*layer, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	digest, size, err := v1.SHA256(f)
	return &layer{file, digest, size}, err
}

// sweep removes all but the layers that were used.
func (s *shelf) sweep() error {
	used := map[string]bool{}
	for link, l := range s.used {
		used[link], used[l.path] = true, true
	}
	all, err := filepath.Glob(filepath.Join(s.dir, "*", "*"))
	for _, file := range all {
		if !used[file] {
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}
