package main

import (
	"context"
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"kuorum/internal/host"
)

// need is something of the distribution's, and the Debian package that has it.
type need struct {
	what     string
	packages []string
	there    func(context.Context) bool
}

// buildNeeds is for runc, which is linked with libseccomp, and for the pause
// program, which is C.
func buildNeeds() []need {
	return []need{
		program("gcc", "gcc", "libc6-dev"),
		program("pkg-config", "pkg-config"),
		{"libseccomp's header files", []string{"libseccomp-dev"}, func(ctx context.Context) bool {
			return exec.CommandContext(ctx, "pkg-config", "--exists", "libseccomp").Run() == nil
		}},
	}
}

// runtimeNeeds is for kube-proxy, flannel and portmap, which write their rules
// by the program nft.
func runtimeNeeds() []need { return []need{program("nft", "nftables")} }

// testNeeds is for the tests alone: keepalived is who our virtual router must
// get on with, and judges the files that we write for it as HAProxy and nginx do
// for theirs; of the static busybox they make an image with a shell.
func testNeeds() []need {
	return []need{
		program("keepalived", "keepalived"),
		{"a static busybox", []string{"busybox-static"}, staticBusybox},
		program("haproxy", "haproxy"), program("curl", "curl"), // by which keepalived asks HAProxy
		program("nginx", "nginx"),
		program("iptables", "iptables"), // which most machines have: kubelet and CNI plugins would use it
		// Those for whom kuorum design export writes files.
		program("cloud-init", "cloud-init"), program("ansible-inventory", "ansible-core"), program("vagrant", "vagrant"),
		program("openssl", "openssl"), program("systemd-analyze", "systemd"),
		// A whole Debian to try kuorum on.
		program("mmdebstrap", "mmdebstrap", "debian-archive-keyring"), program("qemu-system-x86_64", "qemu-system-x86"), program("mke2fs", "e2fsprogs"),
		{"nginx's module stream", []string{"libnginx-mod-stream"}, func(context.Context) bool {
			_, err := os.Stat("/usr/lib/nginx/modules/ngx_stream_module.so")
			return err == nil
		}},
	}
}

// staticBusybox is alone in an image. That of Debian's package busybox needs its libc.
func staticBusybox(context.Context) bool {
	path, err := host.Program("busybox")
	if err != nil {
		return false
	}
	program, err := elf.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = program.Close() }()
	return !slices.ContainsFunc(program.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP })
}

func program(name string, packages ...string) need {
	return need{"the program " + name, packages, func(context.Context) bool {
		_, err := host.Program(name) // also where no user's PATH leads: what is there must not be taken for newly installed
		return err == nil
	}}
}

// ensure installs what is missing, where it may; elsewhere it tells how.
func ensure(ctx context.Context, needs []need) error {
	var what, packages []string
	for _, n := range slices.DeleteFunc(needs, func(n need) bool { return n.there(ctx) }) {
		what = append(what, n.what)
		packages = append(packages, n.packages...)
	}
	if _, err := exec.LookPath("apt-get"); err == nil && os.Geteuid() == 0 {
		return apt{root: "/"}.install(ctx, packages)
	}
	if len(what) == 0 {
		return nil
	}
	return fmt.Errorf("missing: %s. On Debian, as root: apt-get install -y --no-install-recommends %s", strings.Join(what, ", "), strings.Join(packages, " "))
}
