package main

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
)

// settings are what scripts of Debian's base system would write. The accounts are those that the
// suite expects in agnhost, and whom nginx runs as.
var settings = map[string]string{
	"etc/nsswitch.conf": "hosts: files dns\n",
	"etc/passwd":        "root:x:0:0:root:/root:/bin/sh\nwww-data:x:33:33::/var/www:/bin/false\nuser-defined-in-image:x:1000:1000::/home:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
	"etc/group":         "root:x:0:\nwww-data:x:33:\nuser-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\nnogroup:x:65534:\n",
}

// kitchen is where images are made.
type kitchen struct {
	recipes map[string]recipe
	sources []string // directories of recipes' files
	debs    string   // packages that were fetched
	cook    string   // this program, which is an ingredient of every layer
	shelf   shelf
}

// layers are those of r, from the lowest.
func (k *kitchen) layers(ctx context.Context, r recipe) (layers []v1.Layer, err error) {
	if r.Above != "" {
		if layers, err = k.layers(ctx, k.recipes[r.Above]); err != nil {
			return nil, err
		}
	}
	if r.Packages != "" {
		base, err := k.base(ctx, packageLists()[r.Packages])
		if err != nil {
			return nil, err
		}
		layers = append(layers, base)
	}
	if len(r.Files) == 0 {
		return layers, nil
	}
	ingredients := []string{k.cook}
	for _, f := range r.Files {
		if f.From == "" {
			continue
		}
		source, err := k.find(f.From)
		if err != nil {
			return nil, err
		}
		ingredients = append(ingredients, source)
	}
	top, err := k.shelf.layer(fmt.Sprintf("%#v", r.Files), ingredients, func(w *tar.Writer) error { return k.put(w, r.Files) })
	return append(layers, top), err
}

// image is that of r.
func (k *kitchen) image(ctx context.Context, r recipe) (v1.Image, error) {
	layers, err := k.layers(ctx, r)
	if err != nil {
		return nil, err
	}
	image, err := mutate.AppendLayers(empty.Image, layers...)
	if err != nil {
		return nil, err
	}
	config := v1.ConfigFile{Architecture: "amd64", OS: "linux", Config: r.Config}
	config.Config.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	file, err := image.ConfigFile()
	if err != nil {
		return nil, err
	}
	config.RootFS = file.RootFS
	return mutate.ConfigFile(image, &config)
}

// put adds a recipe's own files.
func (k *kitchen) put(w *tar.Writer, files []file) error {
	for _, f := range files {
		head := &tar.Header{Name: f.To, Linkname: f.Target, Typeflag: tar.TypeSymlink, Mode: 0o777}
		var content []byte
		if f.Target == "" {
			var err error
			if content, err = k.content(f); err != nil {
				return err
			}
			head = &tar.Header{Name: f.To, Typeflag: tar.TypeReg, Mode: f.Mode, Size: int64(len(content))}
			if head.Mode == 0 {
				head.Mode = 0o755
			}
		}
		if err := add(w, head, bytes.NewReader(content)); err != nil {
			return err
		}
	}
	return nil
}

// content is what is in f, which is no link.
func (k *kitchen) content(f file) ([]byte, error) {
	if f.Text != "" {
		return []byte(f.Text), nil
	}
	source, err := k.find(f.From)
	if err != nil {
		return nil, err
	}
	return os.ReadFile(source)
}

// find is the path of a file in the first of the sources that has it.
func (k *kitchen) find(name string) (string, error) {
	for _, dir := range k.sources {
		if info, err := os.Stat(filepath.Join(dir, name)); err == nil && info.Mode().IsRegular() {
			return filepath.Join(dir, name), nil
		}
	}
	return "", fmt.Errorf("cannot find %s in %v", name, k.sources)
}

func add(w *tar.Writer, head *tar.Header, content io.Reader) error {
	if err := w.WriteHeader(head); err != nil {
		return err
	}
	_, err := io.Copy(w, content)
	return err
}

// base is a root file system of packages and of all that they depend on. Their scripts
// are not run: links and accounts are all that is missing then.
func (k *kitchen) base(ctx context.Context, packages []string) (*layer, error) {
	debs, err := filepath.Glob(filepath.Join(packagesDir(k.debs, packages), "*.deb"))
	if err != nil || len(debs) == 0 {
		return nil, errors.Join(errors.New("its packages were not fetched"), err)
	}
	return k.shelf.layer("packages", append([]string{k.cook}, debs...), func(w *tar.Writer) error {
		there := map[string]bool{}
		for _, deb := range debs {
			if err := unpack(ctx, deb, w, there); err != nil {
				return fmt.Errorf("cannot unpack %s: %w", deb, err)
			}
		}
		return furnish(ctx, w, there)
	})
}

// packagesDir has packages and all that they depend on.
func packagesDir(debs string, packages []string) string {
	sum := sha256.Sum256([]byte(strings.Join(packages, " ")))
	return filepath.Join(debs, hex.EncodeToString(sum[:8]))
}

// fetch leaves in packagesDir one version of each package. It needs the host's network; all else can be done in the lab's.
func fetch(ctx context.Context, debs string, packages []string) error {
	dir := packagesDir(debs, packages)
	if err := download(ctx, debs, packages); err != nil || !hasTwoVersions(dir) {
		return err
	}
	if err := os.RemoveAll(dir); err != nil { // apt puts an update beside what it replaces
		return err
	}
	return download(ctx, debs, packages)
}

func hasTwoVersions(dir string) bool {
	files, _ := os.ReadDir(dir) // whoever unpacks them finds out what is wrong
	seen := map[string]bool{}
	for _, file := range files {
		name, _, _ := strings.Cut(file.Name(), "_")
		if seen[name] {
			return true
		}
		seen[name] = true
	}
	return false
}

// download has apt find out what a machine without any package would need for these.
func download(ctx context.Context, debs string, packages []string) error {
	dir := packagesDir(debs, packages)
	if err := os.MkdirAll(filepath.Join(dir, "partial"), 0o755); err != nil {
		return err
	}
	nothing := filepath.Join(debs, "status")
	if err := os.WriteFile(nothing, nil, 0o644); err != nil {
		return err
	}
	options := []string{
		"install", "--download-only", "--yes", "--no-install-recommends", "-o", "Dir::State::status=" + nothing,
		"-o", "Dir::Cache::archives=" + dir + "/", "-o", "Debug::NoLocking=1",
	}
	if out, err := exec.CommandContext(ctx, "apt-get", append(options, packages...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("cannot fetch packages: %w\n%s", err, out)
	}
	return nil
}

// unpack copies a package's files, but for those that are read by people, and notes
// the names of all.
func unpack(ctx context.Context, deb string, w *tar.Writer, there map[string]bool) error {
	data, err := exec.CommandContext(ctx, "dpkg-deb", "--fsys-tarfile", deb).Output()
	if err != nil {
		return err
	}
	files := tar.NewReader(bytes.NewReader(data))
	for {
		head, err := files.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		head.Name = path.Clean(head.Name)
		if there[head.Name] || strings.HasPrefix(head.Name, "usr/share/") {
			continue
		}
		there[head.Name] = true
		if head.Typeflag != tar.TypeDir {
			there[path.Base(head.Name)] = true
		}
		if err := add(w, head, files); err != nil {
			return err
		}
	}
}

// furnish adds what scripts of packages and of the base system would: busybox under the
// names of programs that no package has, settings, and directories.
func furnish(ctx context.Context, w *tar.Writer, there map[string]bool) error {
	applets, err := exec.CommandContext(ctx, "busybox", "--list-full").Output()
	if err != nil {
		return fmt.Errorf("cannot ask busybox for its names: %w", err)
	}
	var heads []*tar.Header
	for name := range strings.FieldsSeq(string(applets)) {
		if !there[path.Base(name)] {
			heads = append(heads, &tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: "/bin/busybox", Mode: 0o777})
		}
	}
	for _, name := range []string{"run", "uploads"} {
		heads = append(heads, &tar.Header{Name: name, Typeflag: tar.TypeDir, Mode: 0o755})
	}
	heads = append(heads, &tar.Header{Name: "tmp", Typeflag: tar.TypeDir, Mode: 0o1777})
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		heads = append(heads, &tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644, Size: int64(len(settings[name]))})
	}
	for _, head := range heads {
		if err := add(w, head, strings.NewReader(settings[head.Name])); err != nil {
			return err
		}
	}
	return nil
}
