package lab

import (
	"archive/tar"
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	reference "github.com/google/go-containerregistry/pkg/name"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
)

// CheckImage reads an image archive to its end, and returns the names of its images. It
// refuses one that is cut short or damaged, or has no image with a name, before any
// machine has seen it. OCI archives (oci-layout, index.json) and docker's
// (manifest.json) are accepted, plain or compressed with gzip.
func CheckImage(file string) ([]string, error) {
	names, err := checkImage(file)
	if err != nil {
		return nil, &cluster.Problem{
			What: "cannot import " + file, Err: err,
			Do: "make the archive again, for example with: docker save -o " + path.Base(file) + " NAME:TAG",
		}
	}
	return names, nil
}

func checkImage(file string) ([]string, error) {
	if info, err := os.Stat(file); err == nil && !info.Mode().IsRegular() {
		return nil, errors.New("it is no regular file, and has to be read once for each machine")
	}
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	in, err := uncompressed(f)
	if err != nil {
		return nil, err
	}
	all, err := readArchive(in)
	switch {
	case err != nil:
		return nil, err
	case len(all) == 0:
		return nil, errors.New("it is no image archive: it holds neither index.json (OCI) nor manifest.json (docker)")
	}
	for _, name := range []string{ociIndex, dockerIndex} { // containerd heeds the first that is there
		if data, ok := all[name]; ok {
			return imageNames(name, data)
		}
	}
	return nil, nil
}

// What an archive says of its images.
const (
	ociIndex    = "index.json"
	dockerIndex = "manifest.json"
	indexAtMost = 4 << 20 // bytes of it that are read
)

// imageNames are the names by which pods can ask for the images of an index. containerd makes
// up another one for an image that has only a tag, and none for one that has nothing.
func imageNames(index string, data []byte) ([]string, error) {
	var oci struct {
		Manifests []struct{ Annotations map[string]string }
	}
	var docker []struct{ RepoTags []string }
	var into any = &oci
	if index == dockerIndex {
		into = &docker
	}
	if err := json.Unmarshal(data, into); err != nil {
		return nil, fmt.Errorf("the archive is damaged: cannot read %s: %w", index, err)
	}
	var names []string
	for _, m := range oci.Manifests {
		name := cmp.Or(m.Annotations["io.containerd.image.name"], m.Annotations["org.opencontainers.image.ref.name"])
		if strings.ContainsAny(name, "/:@") {
			names = append(names, name)
		}
	}
	for _, m := range docker {
		for _, tag := range m.RepoTags {
			names = append(names, FullImageName(tag)) // as containerd has it then
		}
	}
	if len(names) == 0 {
		return nil, errors.New("no image in it has a name, and pods ask by names")
	}
	return names, nil
}

// readArchive reads in to its end, and returns the indexes of images that it holds.
func readArchive(in io.Reader) (map[string][]byte, error) {
	indexes := map[string][]byte{}
	last := &lastBlock{in: in}
	archive := tar.NewReader(last)
	entries := 0
	for ; ; entries++ {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil && entries == 0 {
			return nil, fmt.Errorf("it is no archive of tar, plain or compressed with gzip: %w", err)
		}
		if err != nil {
			return nil, fmt.Errorf("the archive is cut short or damaged: %w", err)
		}
		var index bytes.Buffer
		name := path.Clean(header.Name)
		content := io.Reader(archive)
		if name == ociIndex || name == dockerIndex {
			content = io.MultiReader(io.TeeReader(io.LimitReader(archive, indexAtMost), &index), archive)
		}
		if err := checkEntry(header, content); err != nil {
			return nil, err
		}
		if name == ociIndex || name == dockerIndex {
			indexes[name] = index.Bytes()
		}
	}
	// A tar cut between two files reads like a whole one, but for the blocks of
	// zeros that end it; gzip's checksum comes after those.
	if entries > 0 && last.block != [512]byte{} {
		return nil, errors.New("the archive is cut short: its end is missing")
	}
	if _, err := io.Copy(io.Discard, in); err != nil {
		return nil, fmt.Errorf("the archive is cut short or damaged: %w", err)
	}
	return indexes, nil
}

// lastBlock is a reader that remembers the last 512 bytes it gave.
type lastBlock struct {
	in    io.Reader
	block [512]byte
}

func (l *lastBlock) Read(p []byte) (int, error) {
	n, err := l.in.Read(p)
	if n >= len(l.block) {
		copy(l.block[:], p[n-len(l.block):n])
		return n, err
	}
	copy(l.block[:], l.block[n:])
	copy(l.block[len(l.block)-n:], p[:n])
	return n, err
}

func uncompressed(f *os.File) (io.Reader, error) {
	in := bufio.NewReaderSize(f, 1<<20)
	magic, err := in.Peek(2)
	if err != nil {
		return nil, errors.New("it is empty")
	}
	if magic[0] != 0x1f || magic[1] != 0x8b {
		return in, nil
	}
	z, err := gzip.NewReader(in)
	if err != nil {
		return nil, fmt.Errorf("it is damaged: %w", err)
	}
	return z, nil
}

// checkEntry reads one file of the archive; a blob must have the digest that
// its name says.
func checkEntry(header *tar.Header, content io.Reader) error {
	sum := sha256.New()
	if _, err := io.Copy(sum, content); err != nil {
		return fmt.Errorf("the archive is cut short or damaged in %s: %w", header.Name, err)
	}
	digest, blob := strings.CutPrefix(path.Clean(header.Name), "blobs/sha256/")
	if !blob || header.Typeflag != tar.TypeReg {
		return nil
	}
	if got := hex.EncodeToString(sum.Sum(nil)); got != digest {
		return fmt.Errorf("the archive is damaged: blob %.12s has the content of %.12s", digest, got)
	}
	return nil
}

// FullImageName is where pods look for an image of that name: "hello:1" is docker.io/library/hello:1.
func FullImageName(image string) string {
	ref, err := reference.ParseReference(image)
	if err != nil || strings.HasPrefix(image, "localhost/") { // which is podman's, and no part of Docker Hub
		return image
	}
	return strings.Replace(ref.Name(), reference.DefaultRegistry, "docker.io", 1)
}

// ImportImage gives a checked archive to one machine's containerd. images are the names that
// CheckImage has found in it.
func (l *Lab) ImportImage(ctx context.Context, machine MachineStatus, file string, images []string) error {
	f, err := os.Open(file)
	if err != nil {
		return fmt.Errorf("cannot open the archive: %w", err)
	}
	defer f.Close()
	archive, err := uncompressed(f) // ctr takes no other with component.Synced
	if err != nil {
		return fmt.Errorf("cannot read the archive: %w", err)
	}
	if err := machine.importImages(ctx, archive, images); err != nil {
		return fmt.Errorf("cannot import %s on %s: %w", file, machine.Name, err)
	}
	return nil
}

// pinned labels what was imported: kubelet would remove it when the disk is full for a moment, and it could not be pulled again.
const pinned = "io.cri-containerd.pinned"

func (m MachineStatus) importImages(ctx context.Context, archive io.Reader, images []string) error {
	err := m.images(ctx, archive, io.Discard, "import", component.Synced, "--label", pinned+"=pinned", "-")
	for _, image := range images {
		if full := FullImageName(image); err == nil && full != image { // OCI archives' names are kept as they are
			err = m.images(ctx, nil, io.Discard, "tag", "--force", image, full)
		}
	}
	return err
}

// images runs a command of `ctr images` on the machine.
func (m MachineStatus) images(ctx context.Context, in io.Reader, out io.Writer, args ...string) error {
	var talk strings.Builder
	if err := m.run(ctx, command{argv: append([]string{programPath, "ctr", "images"}, args...), stdin: in, stdout: out, stderr: &talk}); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(talk.String()))
	}
	return nil
}

// CopyImages gives a machine the imported images of the first other one whose containerd is ready, if there is any:
// its pods would ask a registry for them. It blocks until they are on its disk.
func (l *Lab) CopyImages(ctx context.Context, name string) error {
	status, err := l.Status(ctx)
	if err != nil {
		return err
	}
	to, err := status.Machine(name)
	i := slices.IndexFunc(status.Machines, func(m MachineStatus) bool { return m.Name != name && m.hasReady("containerd") })
	if err != nil || i < 0 {
		return err
	}
	if err := status.Machines[i].copyImages(ctx, to); err != nil {
		return fmt.Errorf("cannot copy images from %s: %w", status.Machines[i].Name, err)
	}
	return nil
}

func (m MachineStatus) copyImages(ctx context.Context, to MachineStatus) error {
	var list strings.Builder
	if err := m.images(ctx, nil, &list, "list", "--quiet", fmt.Sprintf("labels.%q==pinned", pinned)); err != nil {
		return err
	}
	names := slices.DeleteFunc(strings.Fields(list.String()), func(name string) bool {
		return name == component.PauseImage || strings.HasPrefix(name, "sha256:") // each machine makes these itself
	})
	if len(names) == 0 {
		return nil
	}
	read, write := io.Pipe()
	exported := make(chan error, 1)
	go func() {
		exported <- errors.Join(m.images(ctx, nil, write, append([]string{"export", "--local", "-"}, names...)...), write.Close())
	}()
	return errors.Join(to.importImages(ctx, read, names), read.Close(), <-exported)
}
