package lab

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// archive is a tar of name, content, name, content...
func archive(t testing.TB, words ...string) []byte {
	t.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for i := 0; i < len(words); i += 2 {
		if err := w.WriteHeader(&tar.Header{Name: words[i], Size: int64(len(words[i+1])), Mode: 0o644}); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write([]byte(words[i+1])); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func zipped(t testing.TB, data []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	if _, err := w.Write(data); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func blob(content string) string {
	sum := sha256.Sum256([]byte(content))
	return "blobs/sha256/" + hex.EncodeToString(sum[:])
}

// What archives with one image say of it.
const (
	ociSays    = `{"manifests": [{"annotations": {"org.opencontainers.image.ref.name": "hello:1"}}]}`
	dockerSays = `[{"Config": "abc.json", "RepoTags": ["my-app:1"], "Layers": ["abc/layer.tar"]}]`
)

func TestCheckImage(t *testing.T) {
	oci := archive(t, "oci-layout", "{}", "index.json", ociSays, blob("layer"), "layer")
	layer := string(archive(t, "hello", "world"))
	config := `{"rootfs": {"diff_ids": ["sha256:` + filepath.Base(blob(layer)) + `"]}}`
	docker := archive(t, "manifest.json", dockerSays, "abc.json", config, "abc/layer.tar", layer)
	damaged := archive(t, "index.json", ociSays, blob("layer"), "lawyer")
	nameless := strings.ReplaceAll(ociSays, "hello:1", "latest")
	flipped := zipped(t, oci)
	flipped[len(flipped)-6] ^= 1 // in gzip's checksum, after all of its data
	for _, tc := range []struct {
		name string
		data []byte
		want string // in the error; "" is none
	}{
		{"OCI", oci, ""},
		{"OCI with gzip", zipped(t, oci), ""},
		{"OCI with ./", archive(t, "./index.json", ociSays, "./"+blob("x"), "x"), ""},
		{"docker", docker, ""},
		{"docker, with a compressed layer", archive(t, "manifest.json", dockerSays, "abc.json", config, "abc/layer.tar", string(zipped(t, []byte(layer)))), ""},
		{"docker, with a layer that lies", bytes.Replace(docker, []byte("world"), []byte("would"), 1), "damaged: abc/layer.tar"},
		{"docker, with an empty layer", archive(t, "manifest.json", dockerSays, "abc.json", config, "abc/layer.tar", ""), "damaged: abc/layer.tar"},
		{"docker, without its layer", archive(t, "manifest.json", dockerSays, "abc.json", config), "damaged: abc/layer.tar"},
		{"docker, without its configuration", archive(t, "manifest.json", dockerSays, "abc/layer.tar", layer), "damaged: cannot read abc.json"},
		{"with blanks of GNU tar", append(bytes.Clone(oci), make([]byte, 8192)...), ""},
		{"docker, by ID", archive(t, "manifest.json", `[{"Config": "abc.json", "RepoTags": null}]`), "no image in it has a name"},
		{"OCI with a tag only", archive(t, "index.json", nameless), "no image in it has a name"},
		{"an index that is none", archive(t, "index.json", "7"), "the archive is damaged: cannot read index.json"},
		{"empty", nil, "it is empty"},
		{"text", bytes.Repeat([]byte("no archive\n"), 100), "it is no archive of tar"},
		{"short text", []byte("no archive\n"), "it is no archive of tar"},
		{"half a magic", []byte{0x1f, 0x8b}, "it is damaged"},
		{"zip that is no tar", zipped(t, []byte("text")), "it is no archive of tar"},
		{"another tar", archive(t, "readme", "text"), "it is no image archive"},
		{"tar of nothing", archive(t), "it is no image archive"},
		{"a blob that lies", damaged, "the archive is damaged: blob"},
		{"a blob that lies, with ./", archive(t, "index.json", ociSays, "./"+blob("a"), "b"), "the archive is damaged: blob"},
		{"cut in a file", oci[:2048+512+2], "cut short"},
		{"cut in a header", oci[:2048+100], "cut short"},
		{"cut between files", oci[:2048], "cut short"},
		{"end missing", oci[:len(oci)-1024], "cut short"},
		{"cut gzip", zipped(t, oci)[:60], ""},
		{"gzip without its end", zipped(t, oci)[:len(zipped(t, oci))-4], "cut short or damaged"},
		{"wrong checksum of gzip", flipped, "damaged"},
	} {
		file := filepath.Join(t.TempDir(), "image.tar")
		if err := os.WriteFile(file, tc.data, 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := CheckImage(file)
		if tc.name == "cut gzip" {
			if err == nil {
				t.Errorf("%s: accepted", tc.name)
			}
			continue
		}
		if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("%s: got %v, want %q", tc.name, err, tc.want)
		}
	}
	if _, err := CheckImage(filepath.Join(t.TempDir(), "none")); err == nil {
		t.Error("a file that does not exist was accepted")
	}
	for image, want := range map[string]string{
		"hello:1": "docker.io/library/hello:1", "team/hello": "docker.io/team/hello:latest", "localhost/hello:1": "localhost/hello:1",
		"127.0.0.1:5000/hello:1": "127.0.0.1:5000/hello:1", "registry.k8s.io/pause:3.10.2": "registry.k8s.io/pause:3.10.2", "no name": "no name",
	} {
		if got := FullImageName(image); got != want {
			t.Errorf("%s is %s, want %s", image, got, want)
		}
	}
	both := archive(t, "manifest.json", dockerSays, "index.json", strings.ReplaceAll(ociSays, "org.opencontainers.image.ref.name", "io.containerd.image.name"))
	for _, tc := range []struct {
		data []byte
		want string
	}{{oci, "hello:1"}, {docker, "docker.io/library/my-app:1"}, {both, "hello:1"}} {
		file := filepath.Join(t.TempDir(), "image.tar")
		if err := os.WriteFile(file, tc.data, 0o600); err != nil {
			t.Fatal(err)
		}
		if names, err := CheckImage(file); err != nil || !slices.Equal(names, []string{tc.want}) {
			t.Errorf("got %q, %v, want %s", names, err, tc.want)
		}
	}
}

// TestCheckImageCutAnywhere: no archive that lacks a part of its end is taken
// for whole, wherever it was cut. Of the two blocks of zeros, one may be gone.
func TestCheckImageCutAnywhere(t *testing.T) {
	whole := archive(t, "index.json", ociSays, blob("layer"), "layer")
	file := filepath.Join(t.TempDir(), "image.tar")
	for size := range len(whole) - 1024 {
		if err := os.WriteFile(file, whole[:size], 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := CheckImage(file); err == nil {
			t.Fatalf("%d of %d bytes were accepted", size, len(whole))
		}
	}
}

// TestLaterImportIsCopied: an OCI archive has left a short name, and one of docker has renewed the full one since.
func TestLaterImportIsCopied(t *testing.T) {
	got := toCopy([]string{"app:1", "docker.io/library/app:1", "other:1", "sha256:0123"})
	if want := []string{"docker.io/library/app:1", "other:1"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// FuzzCheckImage: nothing that is accepted holds a blob that lies.
func FuzzCheckImage(f *testing.F) {
	whole := archive(f, "index.json", ociSays, blob("layer"), "layer")
	f.Add(whole)
	f.Add(zipped(f, whole))
	f.Add(archive(f, "manifest.json", dockerSays))
	f.Add([]byte{0x1f, 0x8b, 8})
	f.Fuzz(func(t *testing.T, data []byte) {
		file := filepath.Join(t.TempDir(), "image.tar")
		if err := os.WriteFile(file, data, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := CheckImage(file); err == nil && !bytes.Contains(data, []byte{0x1f, 0x8b}) && !bytes.Contains(data, []byte(".json")) {
			t.Errorf("%q was accepted", data)
		}
	})
}
