//go:build lab

package lab_test

import (
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// TestImageImport refuses a damaged archive and gives a whole one to every machine.
func TestImageImport(t *testing.T) {
	l := threeServers(t)
	archive := helloArchive(t, "imported:1") // other tests have imported hello:1
	data, err := os.ReadFile(archive)
	if err != nil {
		t.Fatal(err)
	}
	short := filepath.Join(t.TempDir(), "short.tar")
	if err := os.WriteFile(short, data[:len(data)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	if r := try(t, "-c", l.name, "image", "import", short); r.code != 1 || !strings.Contains(r.talk, "cut short") {
		t.Errorf("a short archive: code %d: %s", r.code, r.talk)
	}
	r := try(t, "-c", l.name, "image", "import", archive)
	if r.code != 0 {
		t.Fatal(r.talk)
	}
	for _, m := range []string{"cp1", "cp2", "cp3"} {
		got := l.run(t, "ctr", "--node", m, "images", "list", "name==docker.io/library/imported:1")
		if !strings.Contains(got, "io.cri-containerd.pinned=pinned") { // kubelet would remove it when the disk is full
			t.Errorf("%s has only\n%s", m, got)
		}
		if !strings.Contains(r.talk, m) {
			t.Errorf("import does not say what it did on %s: %s", m, r.talk)
		}
	}
	l.run(t, "image", "import", ociArchive(t, archive, "short:1")) // as skopeo names it
	t.Cleanup(func() { l.kubectl(t, "delete", "pod", "short", "--grace-period=1") })
	l.kubectl(t, "run", "short", "--image=short:1", "--image-pull-policy=Never")
	l.kubectl(t, "wait", "--for=condition=Ready", "pod/short", "--timeout=30s")
}

// newMachineHasImages: none that takes the place of a dead one could run its pods otherwise.
func (l *lab) newMachineHasImages(t *testing.T) {
	archive := helloArchive(t, "hello:1")
	l.run(t, "image", "import", archive, ociArchive(t, archive, "short:1"))
	l.run(t, "lab", "add", "--role", "worker", "late")
	for _, image := range []string{"hello", "short"} {
		l.kubectl(t, "run", image, "--image="+image+":1", "--image-pull-policy=Never", `--overrides={"spec":{"nodeName":"late"}}`)
	}
	l.kubectl(t, "wait", "--for=condition=Ready", "pod/hello", "pod/short", "--timeout=60s")
}

// ociArchive makes a compressed OCI archive of docker's, with that name for its image.
func ociArchive(t *testing.T, docker, image string) string {
	t.Helper()
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "oci.tar.gz")
	content, err := tarball.ImageFromPath(docker, nil)
	if err != nil {
		t.Fatal(err)
	}
	index, err := layout.Write(dir, empty.Index)
	if err == nil {
		err = index.AppendImage(content, layout.WithAnnotations(map[string]string{"org.opencontainers.image.ref.name": image}))
	}
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("tar", "-C", dir, "-czf", file, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return file
}

// TestImagesAreFetched: the host reaches a registry, the machines do not, and a pod has its image, also if it asks
// anew each time. Who asks for one that is nowhere reads why.
func TestImagesAreFetched(t *testing.T) {
	l := threeServers(t)
	archive := helloArchive(t, "hello:1")
	there := publish(t, otherHello(t, archive)) // kubelet asks the registry anew for what it has pulled by another name
	t.Cleanup(func() { l.kubectl(t, "delete", "pod", "fetched", "nowhere", "--grace-period=1") })
	l.kubectl(t, "run", "fetched", "--image="+there)
	l.kubectl(t, "run", "nowhere", "--image=127.0.0.1:1/team/hello")
	l.kubectl(t, "wait", "--for=condition=Ready", "pod/fetched", "--timeout=30s")
	eventually(t, 30*time.Second, func() error {
		if said := l.kubectl(t, "events", "--for=pod/nowhere"); !strings.Contains(said, "the computer of this lab cannot fetch it") {
			return fmt.Errorf("the events are\n%s", said)
		}
		return nil
	})
	l.run(t, "ctr", "images", "pull", there+":latest")
}

// otherHello does what the image in the archive does, and runs none of its files: it has all layers once more.
func otherHello(t *testing.T, archive string) v1.Image {
	t.Helper()
	image, err := tarball.ImageFromPath(archive, nil)
	if err != nil {
		t.Fatal(err)
	}
	layers, err := image.Layers()
	if err == nil {
		image, err = mutate.AppendLayers(image, layers...)
	}
	if err != nil {
		t.Fatal(err)
	}
	return image
}

// publish puts an image into a registry on the host's loopback, and returns its name there.
func publish(t *testing.T, image v1.Image) string {
	t.Helper()
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(server.Close)
	there := strings.TrimPrefix(server.URL, "http://") + "/team/hello"
	tag, err := name.NewTag(there)
	if err == nil {
		err = remote.Write(tag, image)
	}
	if err != nil {
		t.Fatal(err)
	}
	return there
}
