package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	blobs "github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// build makes the suite, its runner and the images' programs, all of the versions in go.mod.
func (p place) build(ctx context.Context) error {
	for _, packages := range packageLists() {
		if err := fetch(ctx, p.packages(), packages); err != nil {
			return err
		}
	}
	version, err := p.kubernetes(ctx, "{{.Version}}")
	if err != nil {
		return err
	}
	stamp := "-ldflags=-s -w -X k8s.io/component-base/version.gitVersion=" + version
	for _, args := range [][]string{
		{
			"build", "-trimpath", "-gcflags=all=-dwarf=false", stamp, "-o", p.bin + "/", "github.com/onsi/ginkgo/v2/ginkgo", "k8s.io/sample-apiserver",
			"k8s.io/kubernetes/test/images/nonewprivs", "k8s.io/kubernetes/test/images/regression-issue-74839", "k8s.io/kubernetes/test/images/agnhost",
		},
		{"test", "-c", "-trimpath", "-gcflags=all=-dwarf=false", stamp, "-o", p.suite(), "k8s.io/kubernetes/test/e2e"},
	} {
		if args[0] == "test" && p.upToDate() {
			continue
		}
		fmt.Fprintf(os.Stderr, "building %s\n", args[len(args)-1])
		cmd := p.command(ctx, "go", args...)
		cmd.Dir, cmd.Env = p.module, append(os.Environ(), "CGO_ENABLED=0")
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("cannot build: %w", err)
		}
	}
	return nil
}

func (p place) suite() string    { return filepath.Join(p.bin, "e2e.test") }
func (p place) packages() string { return filepath.Join(p.dir, "packages") }

// upToDate tells whether the suite is younger than what it is built from: go links it anew each
// time, 200 MB.
func (p place) upToDate() bool {
	have, err := os.Stat(p.suite())
	if err != nil {
		return false
	}
	pins, err := os.Stat(filepath.Join(p.module, "go.sum"))
	return err == nil && pins.ModTime().Before(have.ModTime())
}

// kubernetes is what the go command knows of the pinned module.
func (p place) kubernetes(ctx context.Context, format string) (string, error) {
	cmd := exec.CommandContext(ctx, "go", "list", "-m", "-f", format, "k8s.io/kubernetes")
	cmd.Dir = p.module
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("cannot find the pinned Kubernetes: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// kitchen has the layers of earlier runs on its shelf.
func (p place) kitchen(ctx context.Context) (*kitchen, error) {
	source, err := p.kubernetes(ctx, "{{.Dir}}")
	if err != nil {
		return nil, err
	}
	recipes, err := readRecipes(os.DirFS(filepath.Join(p.module, "recipes")))
	if err != nil {
		return nil, err
	}
	self, err := os.Executable()
	return &kitchen{
		recipes: recipes, sources: []string{p.bin, filepath.Join(p.top, "build", "bundle", "bin"), filepath.Join(source, "test", "images")},
		debs: p.packages(), cook: self, shelf: shelf{dir: filepath.Join(p.dir, "blobs"), used: map[string]*layer{}},
	}, err
}

// serveImages makes all images and serves them to the lab until ctx ends.
func (p place) serveImages(ctx context.Context) error {
	k, err := p.kitchen(ctx)
	if err != nil {
		return err
	}
	made := map[string]v1.Image{}
	for _, r := range k.recipes {
		image, err := k.image(ctx, r)
		if err != nil {
			return fmt.Errorf("cannot make %s: %w", r.Names[0], err)
		}
		for _, called := range r.Names {
			made[called] = image
		}
	}
	if err := k.shelf.sweep(); err != nil { // before the registry puts the images' configurations there
		return fmt.Errorf("cannot remove the layers of earlier images: %w", err)
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", registry)
	if err != nil {
		return err
	}
	images := blobs.New(blobs.WithBlobHandler(blobs.NewDiskBlobHandler(k.shelf.dir)), blobs.Logger(slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)))
	server := &http.Server{Handler: images, ReadHeaderTimeout: time.Minute}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	go func() { _ = server.Serve(listener) }() // until it is closed
	for called, image := range made {
		tag, err := name.NewTag(registry+"/"+called, name.Insecure)
		if err != nil {
			return err
		}
		if err := remote.Write(tag, image, remote.WithContext(ctx)); err != nil {
			return fmt.Errorf("cannot serve %s: %w", called, err)
		}
	}
	return nil
}
