package main

import (
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// recipe is an image as upstream's test/images makes it, from what is at hand without
// a registry: Debian's packages, programs of Go modules, and files beside those.
type recipe struct {
	names    []string // below registry.k8s.io, with the tags that the suite asks for
	packages []string // with what they depend on
	files    []file
	config   v1.Config
}

// file is one of an image, or a link if it has a target.
type file struct {
	to     string
	from   string // below the directory of built programs, or of upstream's test/images
	text   string // in place of from
	target string
	mode   int64 // 0755 if there is none
}

// shell is enough for images that upstream makes of busybox or of Alpine alone.
func shell() []string { return []string{"bash", "busybox-static"} }

// tools are for images whose users look up names and speak to others. They are all the same
// layer, which a node pulls once.
func tools() []string {
	return []string{
		"bash", "bind9-dnsutils", "busybox-static", "coreutils", "curl", "dash", "hostname", "iperf", "iproute2",
		"libc-bin", "netcat-openbsd", "nginx-light", "util-linux", "wget",
	}
}

func recipes() []recipe {
	agnhost := []file{
		{to: "agnhost", from: "agnhost"},
		{to: "agnhost-2", target: "agnhost"},
		{to: "localhost.crt", from: "agnhost/porter/localhost.crt", mode: 0o644},
		{to: "localhost.key", from: "agnhost/porter/localhost.key", mode: 0o644},
		{to: "usr/bin/nc", target: "/bin/nc.openbsd"}, // in place of busybox's, which knows no UDP
		{to: "bin/sh", target: "dash"},                // busybox's runs its own nc, whatever the PATH has
		// That of Debian's busybox knows no timeout, and crashes if it gets one. As that, this one is to try once.
		{to: "etc/wgetrc", text: "tries = 1\n", mode: 0o644},
	}
	pet := func(name string, more ...file) recipe {
		return recipe{
			names: []string{"e2e-test-images/" + name + ":1.8"}, packages: tools(),
			files: slices.Concat(agnhost, more, []file{
				{to: name + ".jpg", from: name + "/html/" + name + ".jpg", mode: 0o644},
				{to: "data.json", from: name + "/html/data.json", mode: 0o644},
			}),
			config: v1.Config{Entrypoint: []string{"/agnhost"}, Cmd: []string{"test-webserver"}},
		}
	}
	// The spec of image volumes looks there for the name of the system from which upstream makes its images.
	system := file{to: "etc/os-release", text: "PRETTY_NAME=\"Debian's packages in place of Alpine Linux\"\n", mode: 0o644}
	return []recipe{{
		names: []string{"e2e-test-images/agnhost:2.63.0", "e2e-test-images/agnhost:2.55"}, packages: tools(),
		files:  slices.Concat(agnhost, []file{{to: "coredns", from: "coredns"}}),
		config: v1.Config{Entrypoint: []string{"/agnhost"}, Cmd: []string{"pause"}},
	}, pet("nautilus"), pet("kitten", system), {
		names: []string{"e2e-test-images/busybox:1.37.0-1", "build-image/distroless-iptables:v0.9.6"}, packages: shell(),
		files: []file{
			{to: "bin/sysctl", target: "busybox"}, // Debian's is in /sbin
			// Specs look for what busybox's shell says, and call it /bin/sh. Others look for variables with names such
			// as data-1, which this old one keeps to itself, and call it sh.
			{to: "bin/sh", target: "busybox"},
			{to: "usr/local/bin/sh", target: "/bin/bash"},
		},
		config: v1.Config{Cmd: []string{"sh"}},
	}, {
		names: []string{"e2e-test-images/glibc-dns-testing:2.0.0"}, packages: tools(), config: v1.Config{Cmd: []string{"bash"}},
	}, {
		names: []string{"e2e-test-images/nginx:1.15-4"}, packages: tools(),
		files:  []file{{to: "etc/nginx/sites-enabled/default", target: "../sites-available/default"}},
		config: v1.Config{Cmd: []string{"nginx", "-g", "daemon off;"}},
	}, {
		names: []string{"e2e-test-images/nonewprivs:1.4"}, packages: shell(),
		files:  []file{{to: "usr/local/bin/nnp", from: "nonewprivs", mode: 0o4755}},
		config: v1.Config{Cmd: []string{"nnp"}},
	}, {
		names: []string{"e2e-test-images/nonroot:1.5"}, packages: shell(), config: v1.Config{User: "1234"},
	}, {
		names:  []string{"e2e-test-images/regression-issue-74839:1.4"},
		files:  []file{{to: "regression-issue-74839", from: "regression-issue-74839"}},
		config: v1.Config{Entrypoint: []string{"/regression-issue-74839"}},
	}, {
		names: []string{"e2e-test-images/sample-apiserver:1.29.2"}, packages: shell(),
		files:  []file{{to: "sample-apiserver", from: "sample-apiserver"}},
		config: v1.Config{Entrypoint: []string{"/sample-apiserver"}},
	}, {
		names: []string{"etcd:3.6.8-0"}, packages: shell(),
		files: []file{{to: "usr/local/bin/etcd", from: "etcd"}},
	}, {
		names:  []string{"pause:3.10.2"},
		files:  []file{{to: "pause", from: "pause"}},
		config: v1.Config{Entrypoint: []string{"/pause"}, User: "65535:65535"},
	}}
}
