package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// runEmulated runs the specs that send SCTP, which few kernels of hosts know, on an emulated machine whose kernel does.
func (p place) runEmulated(ctx context.Context, o options) error {
	if err := errors.Join(os.RemoveAll(p.results), os.MkdirAll(p.results, 0o755)); err != nil {
		return err
	}
	k, err := p.kitchen(ctx)
	if err != nil {
		return err
	}
	archive := filepath.Join(k.shelf.dir, "agnhost.tar")
	if err := k.save(ctx, k.recipes["agnhost"], archive); err != nil {
		return err
	}
	start := time.Now()
	ended, err := p.watch(ctx, filepath.Join(p.results, "machine.log"), filepath.Join(p.top, "test", "vm", "emulate.sh"), filepath.Join(p.module, "sctp.sh"),
		archive, p.suite(), filepath.Join(p.top, "bin", "kuorum"))
	if err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "%s%s by the clock\n", ended.summary(), time.Since(start).Round(time.Second))
	if ended.count(failed) == 0 && !ended.has("intra-pod") {
		return fmt.Errorf("the lab with WireGuard has run no spec: the reason is in %s", p.results)
	}
	return p.verdict(o, ended, nil)
}

// save writes the image of r to a file that containerd can import.
func (k *kitchen) save(ctx context.Context, r recipe, file string) error {
	image, err := k.image(ctx, r)
	if err != nil {
		return fmt.Errorf("cannot make %s: %w", r.Names[0], err)
	}
	tag, err := name.NewTag("registry.k8s.io/" + r.Names[0])
	if err != nil {
		return err
	}
	return tarball.WriteToFile(file, tag, image)
}
