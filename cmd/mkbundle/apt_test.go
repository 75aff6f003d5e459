package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestServicesAreNotStarted: packages are told so while they are installed, and
// never again.
func TestServicesAreNotStarted(t *testing.T) {
	policy := filepath.Join(t.TempDir(), "policy-rc.d")
	failed := errors.New("no such package")
	err := withoutServices(policy, func() error {
		exit, ok := errors.AsType[*exec.ExitError](exec.CommandContext(t.Context(), policy).Run())
		if !ok || exit.ExitCode() != 101 {
			t.Errorf("the policy says %v", exit)
		}
		return failed
	})
	if _, there := os.Stat(policy); !errors.Is(err, failed) || !errors.Is(there, fs.ErrNotExist) {
		t.Errorf("got %v, and the policy: %v", err, there)
	}
	if err := os.WriteFile(policy, []byte("theirs"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := withoutServices(policy, func() error { return nil }); err != nil {
		t.Error(err)
	}
	if text, err := os.ReadFile(policy); string(text) != "theirs" || err != nil {
		t.Errorf("the policy of the machine is %q, %v", text, err)
	}
}

// madeUpDebian is a machine whose programs only note their calls, with "quietly" while no service may start. Its apt-get also
// runs that script, in the machine's root, when it installs.
func madeUpDebian(t *testing.T, installing string) (a apt, calls func() []string) {
	t.Helper()
	a = apt{root: t.TempDir()}
	script := "#!/bin/sh\ncd " + a.root + "\necho ${0##*/} $* $(test -e " + servicePolicy + " && echo quietly) >>calls\n" +
		"case $* in *--download-only) ;; install*) " + installing + ";; esac\n"
	for _, name := range []string{"apt-get", "dpkg", "systemctl", "nginx"} {
		write(t, a.path("bin/"+name), script)
		if err := os.Chmod(a.path("bin/"+name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", a.path("bin")+":"+os.Getenv("PATH"))
	return a, func() []string {
		t.Helper()
		for _, name := range []string{servicePolicy, unfinished} {
			if _, err := os.Stat(a.path(name)); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s is left: %v", name, err)
			}
		}
		text, _ := os.ReadFile(a.path("calls"))
		text = []byte(strings.ReplaceAll(string(text), " -y --no-install-recommends -o DPkg::Lock::Timeout=600", ""))
		return strings.Split(strings.TrimSpace(string(text)), "\n")
	}
}

// TestInstallationIsNotCutShort by ^C, and one that fails leaves no service enabled.
func TestInstallationIsNotCutShort(t *testing.T) {
	a, calls := madeUpDebian(t, "echo >begun; read word <interrupted; echo done >>calls; exit 100")
	if err := exec.CommandContext(t.Context(), "mkfifo", a.path("begun"), a.path("interrupted")).Run(); err != nil {
		t.Fatal(err)
	}
	ctx, interrupt := context.WithCancel(t.Context())
	go func() {
		_, _ = os.ReadFile(a.path("begun"))
		interrupt()
		_ = os.WriteFile(a.path("interrupted"), []byte("\n"), 0o600)
	}()
	if err := a.install(ctx, []string{"nginx"}); err == nil || !strings.Contains(err.Error(), "exit status 100") {
		t.Errorf("got %v", err)
	}
	want := []string{"apt-get update", "apt-get install nginx --download-only", "apt-get install nginx quietly", "done", "systemctl disable nginx"}
	if diff := cmp.Diff(want, calls()); diff != "" {
		t.Errorf("calls (-want +got):\n%s", diff)
	}
}

// TestKilledInstallationIsCompleted by the next run, to which nothing seems to be missing: else no service of the machine would be started again.
func TestKilledInstallationIsCompleted(t *testing.T) {
	killed := t.TempDir() // as the machine was in the middle
	a, calls := madeUpDebian(t, "cp -r usr var "+killed)
	err := a.install(t.Context(), []string{"nginx"})
	if err := errors.Join(err, os.Remove(a.path("calls")), os.CopyFS(a.root, os.DirFS(killed))); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(a.install(t.Context(), nil), a.install(t.Context(), nil)); err != nil {
		t.Fatal(err)
	}
	want := []string{"apt-get update quietly", "dpkg --configure --pending quietly", "apt-get install nginx --fix-broken --no-remove quietly", "systemctl disable nginx"}
	if diff := cmp.Diff(want, calls()); diff != "" {
		t.Errorf("calls (-want +got):\n%s", diff)
	}
}
