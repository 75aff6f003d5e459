package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"kuorum/internal/host"
)

// apt installs Debian's packages for their programs alone: no service of theirs is started, now or with the machine.
type apt struct {
	root string // of the files below; "/" but for tests
}

const (
	// servicePolicy is the program that Debian's packages ask before they start their services.
	servicePolicy = "usr/sbin/policy-rc.d"
	// unfinished lists the packages while dpkg is at work. Who finds it does what a run that was killed has left undone.
	unfinished = "var/lib/misc/mkbundle-installs"
	// noCloudInit keeps cloud-init, which is installed for its judgement alone, from making this machine anew when it starts the next time.
	noCloudInit = "etc/cloud/cloud-init.disabled"
)

func (a apt) path(name string) string { return filepath.Join(a.root, name) }

// install does nothing if there are no packages, and none are unfinished. Once dpkg has begun, now or in a run that was killed, ctx ends nothing:
// half of that would be in the way of whatever else the machine installs.
func (a apt) install(ctx context.Context, packages []string) error {
	left, _ := os.ReadFile(a.path(unfinished)) // as a rule there is none
	packages = slices.Compact(slices.Sorted(slices.Values(append(strings.Fields(string(left)), packages...))))
	if len(packages) == 0 {
		return nil
	}
	say("installing %s", strings.Join(packages, " "))
	// Another apt may be at work: that of a run that was killed, or the one with which a new machine upgrades itself.
	install := append([]string{"apt-get", "install", "-y", "--no-install-recommends", "-o", "DPkg::Lock::Timeout=600"}, packages...)
	if err := debian(ctx, "apt-get", "update"); err != nil {
		return err
	}
	if len(left) > 0 {
		return a.change(ctx, packages, func(ctx context.Context) error {
			_ = debian(ctx, "dpkg", "--configure", "--pending") // apt-get refuses to work before; it mends the rest, or says what is wrong
			return debian(ctx, append(install, "--fix-broken", "--no-remove")...)
		})
	}
	if err := debian(ctx, append(install, "--download-only")...); err != nil {
		return err
	}
	return a.change(ctx, packages, func(ctx context.Context) error { return debian(ctx, install...) })
}

// change lets do install packages, to the end, and disables their services, also if it fails half-way.
func (a apt) change(ctx context.Context, packages []string, do func(context.Context) error) error {
	if slices.Contains(packages, "cloud-init") {
		if err := host.WriteFile(a.path(noCloudInit), nil, 0o644); err != nil {
			return fmt.Errorf("cannot keep cloud-init from changing this machine: %w", err)
		}
	}
	if err := host.WriteFile(a.path(unfinished), []byte(strings.Join(packages, "\n")+"\n"), 0o644); err != nil {
		return fmt.Errorf("cannot note what is being installed: %w", err)
	}
	defer context.AfterFunc(ctx, func() { say("this ends when dpkg is done") })()
	ctx = context.WithoutCancel(ctx)
	err := withoutServices(a.path(servicePolicy), func() error { return do(ctx) })
	return errors.Join(err, disableServices(ctx, packages), os.Remove(a.path(unfinished)))
}

// withoutServices lets do install packages without their services being started:
// nginx would take port 80 of this machine. A policy that is there is left alone,
// unless it is ours of a run that was interrupted.
func withoutServices(policy string, do func() error) error {
	const forbid = "#!/bin/sh\n# mkbundle installs packages\nexit 101\n"
	if have, err := os.ReadFile(policy); err == nil && string(have) != forbid {
		return do()
	}
	if err := host.WriteFile(policy, []byte(forbid), 0o755); err != nil {
		return fmt.Errorf("cannot keep services from being started: %w", err)
	}
	return errors.Join(do(), os.Remove(policy))
}

// disableServices keeps what was installed for its program alone from being started
// with this machine: Debian enables each service as it installs it.
func disableServices(ctx context.Context, packages []string) error {
	var services []string
	for _, name := range []string{"haproxy", "keepalived", "nginx"} {
		if _, err := host.Program(name); err == nil && slices.Contains(packages, name) {
			services = append(services, name)
		}
	}
	if _, err := exec.LookPath("systemctl"); err != nil || services == nil {
		return nil //nolint:nilerr // nobody starts services here
	}
	if err := debian(ctx, append([]string{"systemctl", "disable"}, services...)...); err != nil {
		return fmt.Errorf("cannot disable the services that were installed for their programs: %w", err)
	}
	return nil
}

// debian runs a program of the distribution that is to ask nothing, and which the terminal's signals do not reach.
func debian(ctx context.Context, argv ...string) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) } // apt-get downloads by children
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("cannot run %s: %w\n%s", strings.Join(argv, " "), err, bytes.TrimSpace(out))
	}
	return nil
}
