package main

import (
	"fmt"
	"io/fs"
	"path"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"sigs.k8s.io/yaml"
)

// recipe is an image as upstream's test/images makes it, from what is at hand without
// a registry: Debian's packages, programs of Go modules, and files beside those.
type recipe struct {
	Names    []string // below registry.k8s.io, with the tags that the suite asks for
	Packages string   // one of packageLists, with what they depend on; or
	Above    string   // another recipe, whose layers come first
	Files    []file
	Config   v1.Config
}

// file is one of an image, or a link if it has a target.
type file struct {
	To     string
	From   string // below the directory of built programs, or of upstream's test/images
	Text   string // in place of From
	Target string
	Mode   int64 // 0755 if there is none
}

// packageLists are few, since each is one layer, which a node pulls once. shell is enough for images that upstream
// makes of busybox or of Alpine alone, tools is for those whose users look up names and speak to others.
func packageLists() map[string][]string {
	return map[string][]string{
		"shell": {"bash", "busybox-static"},
		"tools": {
			"bash", "bind9-dnsutils", "busybox-static", "coreutils", "curl", "dash", "hostname", "iperf", "iproute2",
			"libc-bin", "netcat-openbsd", "nginx-light", "util-linux", "wget",
		},
	}
}

// readRecipes has one for each file of dir, by the name of that without .yaml.
func readRecipes(dir fs.FS) (map[string]recipe, error) {
	files, err := fs.Glob(dir, "*.yaml")
	if err != nil {
		return nil, err
	}
	all := map[string]recipe{}
	for _, name := range files {
		var r recipe
		text, err := fs.ReadFile(dir, name)
		if err == nil {
			err = yaml.UnmarshalStrict(text, &r)
		}
		if err != nil {
			return nil, fmt.Errorf("cannot read the recipe %s: %w", name, err)
		}
		all[strings.TrimSuffix(name, path.Ext(name))] = r
	}
	for name, r := range all {
		switch below, there := all[r.Above]; {
		case len(r.Names) == 0:
			return nil, fmt.Errorf("the recipe %s has no names", name)
		case r.Packages != "" && (r.Above != "" || packageLists()[r.Packages] == nil):
			return nil, fmt.Errorf("the recipe %s has the packages %q: there are shell and tools, for one that is above no other", name, r.Packages)
		case r.Above != "" && (!there || below.Above != ""):
			return nil, fmt.Errorf("the recipe %s is above %q: that must be a recipe, and above no other", name, r.Above)
		}
	}
	return all, nil
}
