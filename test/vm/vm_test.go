//go:build lab

// Package vm_test tries kuorum where most people run it: on a whole Debian with systemd, cgroup v2 and a
// kernel that loads its modules when somebody asks for them.
package vm_test

import (
	"context"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestFreshDebian has newcomer.sh say that all is well.
func TestFreshDebian(t *testing.T) {
	if runtime.GOARCH != "amd64" {
		t.Skip("the emulated machine is one for amd64")
	}
	dir := t.TempDir()
	tests, image := filepath.Join(dir, "host.test"), filepath.Join(dir, "hello.tar")
	run(t, "go", "test", "-c", "-o", tests, "../../internal/host")
	run(t, "sh", "../../examples/hello/build.sh", image)
	if said := run(t, "./emulate.sh", "newcomer.sh", "../../bin/kuorum", tests, image); !strings.Contains(said, "== all is well") {
		t.Errorf("the machine has said:\n%s", said)
	}
}

// run returns what a program says, which is ended when it takes longer than any of them should beside the
// tests of labs.
func run(t *testing.T, name string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	// Some have children, which would hold the output open, and files that they remove.
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, time.Minute
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", name, err, out)
	}
	return string(out)
}
