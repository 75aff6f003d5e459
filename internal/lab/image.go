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
	if err != nil {
		return nil, err
	}
	if index, ok := all[ociIndex]; ok { // containerd heeds no other then
		return imageNames(ociIndex, index.json)
	}
	index, ok := all[dockerIndex]
	if !ok {
		return nil, errors.New("it is no image archive: it holds neither index.json (OCI) nor manifest.json (docker)")
	}
	names, err := imageNames(dockerIndex, index.json)
	return names, cmp.Or(err, checkLayers(all))
}

// What an archive says of its images.
const (
	ociIndex    = "index.json"
	dockerIndex = "manifest.json"
	jsonAtMost  = 4 << 20 // bytes that are kept of each such file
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

// checkLayers compares the layers of a docker archive, whose names need not be digests, with what their images' configurations say.
func checkLayers(all map[string]archived) error {
	var images []struct {
		Config string
		Layers []string
	}
	if err := json.Unmarshal(all[dockerIndex].json, &images); err != nil {
		return fmt.Errorf("the archive is damaged: cannot read %s: %w", dockerIndex, err)
	}
	for _, image := range images {
		var config struct {
			RootFS struct {
				DiffIDs []string `json:"diff_ids"`
			}
		}
		if err := json.Unmarshal(all[path.Clean(image.Config)].json, &config); err != nil {
			return fmt.Errorf("the archive is damaged: cannot read %s: %w", image.Config, err)
		}
		for _, name := range image.Layers {
			layer, ok := all[path.Clean(name)]
			if !ok || layer.diffID != "" && !slices.Contains(config.RootFS.DiffIDs, layer.diffID) {
				return fmt.Errorf("the archive is damaged: %s is missing, or is no layer of its image", name)
			}
		}
	}
	return nil
}

// archived is what is kept of a file in an archive.
type archived struct {
	json   []byte // its content, if it begins like that
	diffID string // its digest, unless it is compressed, or a link
}

// readArchive reads in to its end, and returns its files by their names.
func readArchive(in io.Reader) (map[string]archived, error) {
	all := map[string]archived{}
	last := &lastBlock{in: in}
	archive := tar.NewReader(last)
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil && len(all) == 0 {
			return nil, fmt.Errorf("it is no archive of tar, plain or compressed with gzip: %w", err)
		}
		if err != nil {
			return nil, fmt.Errorf("the archive is cut short or damaged: %w", err)
		}
		if all[path.Clean(header.Name)], err = readEntry(header, archive); err != nil {
			return nil, err
		}
	}
	// A tar cut between two files reads like a whole one, but for the blocks of
	// zeros that end it; gzip's checksum comes after those.
	if len(all) > 0 && last.block != [512]byte{} {
		return nil, errors.New("the archive is cut short: its end is missing")
	}
	if _, err := io.Copy(io.Discard, in); err != nil {
		return nil, fmt.Errorf("the archive is cut short or damaged: %w", err)
	}
	return all, nil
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

// What is compressed begins so (RFC 1952, RFC 8878).
const gzipMagic, zstdMagic = "\x1f\x8b", "\x28\xb5\x2f\xfd"

func uncompressed(f *os.File) (io.Reader, error) {
	in := bufio.NewReaderSize(f, 1<<20)
	magic, err := in.Peek(len(gzipMagic))
	if err != nil {
		return nil, errors.New("it is empty")
	}
	if string(magic) != gzipMagic {
		return in, nil
	}
	z, err := gzip.NewReader(in)
	if err != nil {
		return nil, fmt.Errorf("it is damaged: %w", err)
	}
	return z, nil
}

// readEntry reads one file of the archive; a blob must have the digest that
// its name says.
func readEntry(header *tar.Header, content io.Reader) (file archived, err error) {
	sum := sha256.New()
	head, err := io.ReadAll(io.TeeReader(io.LimitReader(content, jsonAtMost), sum))
	if err == nil {
		_, err = io.Copy(sum, content)
	}
	if err != nil {
		return file, fmt.Errorf("the archive is cut short or damaged in %s: %w", header.Name, err)
	}
	got := hex.EncodeToString(sum.Sum(nil))
	if digest, blob := strings.CutPrefix(path.Clean(header.Name), "blobs/sha256/"); blob && header.Typeflag == tar.TypeReg && got != digest {
		return file, fmt.Errorf("the archive is damaged: blob %.12s has the content of %.12s", digest, got)
	}
	if header.Typeflag == tar.TypeReg && !bytes.HasPrefix(head, []byte(gzipMagic)) && !bytes.HasPrefix(head, []byte(zstdMagic)) {
		file.diffID = "sha256:" + got
	}
	if bytes.IndexAny(bytes.TrimSpace(head), "[{") == 0 {
		file.json = head
	}
	return file, nil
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
	names := toCopy(strings.Fields(list.String()))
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

// toCopy leaves out the names that each machine makes itself, and a short one beside its full one: kubelet
// knows the full one only, which may be of a later import, and would lead to the older image after the copy.
func toCopy(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		full := FullImageName(name)
		return name == component.PauseImage || strings.HasPrefix(name, "sha256:") || full != name && slices.Contains(names, full)
	})
}
