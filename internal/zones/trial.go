package zones

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"time"

	"kuorum/internal/component"
	"kuorum/internal/host"
)

// patience is for a CoreDNS to begin. It waits 5 s for an API that does not answer, and begins then.
const patience = 20 * time.Second

// refusal is what is wrong with files: CoreDNS has ended by itself instead of beginning with them, or would answer
// elsewhere. What else keeps a trial from its end, such as a busy machine, says nothing of them.
type refusal string

func (r refusal) Error() string { return string(r) }

// try has another CoreDNS begin with files, since it has no way to check them only, and asks it for the Service.
// It is at an address where nobody else does, and ends at once, at the latest with this process.
func (k *Keeper) try(ctx context.Context, files map[string]string) (err error) {
	defer func() { err = errors.Join(err, os.RemoveAll(k.Scratch)) }()
	if err := os.RemoveAll(k.Scratch); err != nil {
		return err
	}
	corefile, dir := filepath.Join(k.Scratch, "Corefile"), filepath.Join(k.Scratch, component.CustomDNS)
	if err := errors.Join(host.WriteFile(corefile, k.Corefile, 0o600), replace(dir, nil, files)); err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	cmd := exec.CommandContext(limited, k.CoreDNS, "-conf", corefile)
	cmd.Env = component.Frugal()
	said, err := cmd.StdoutPipe()
	if err != nil {
		return fmt.Errorf("cannot try DNS zones: %w", err)
	}
	cmd.Stderr = cmd.Stdout
	runtime.LockOSThread() // with whose end the kernel ends the program
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("cannot try DNS zones: %w", err)
	}
	err = begun(said)
	if limited.Err() != nil {
		err = fmt.Errorf("CoreDNS has not begun with it within %v", patience)
	}
	if err == nil {
		err = k.Service.knownAt(ctx, net.JoinHostPort(component.TrialAddress, k.port))
	}
	cancel()
	_ = cmd.Wait() // it was killed, or err has why it ended
	if err == nil || errors.Is(err, errUnknown) && !cmd.ProcessState.Exited() {
		return err
	}
	why := strings.ReplaceAll(err.Error(), dir+"/", "")
	if _, known := errors.AsType[refusal](err); known || cmd.ProcessState.Exited() {
		return refusal(why)
	}
	return errors.New(why)
}

// server is how CoreDNS tells of one: "example.org.:53 on 127.0.0.1".
var server = regexp.MustCompile(`^(\S+:\d+)(?: on (\S+))?$`)

// begun reads what a CoreDNS says until that is its version, with which it has begun to answer, and
// every server is where it should be. The error is the last that it has said otherwise.
func begun(said io.Reader) error {
	last := "CoreDNS has ended without a word"
	for lines := bufio.NewScanner(said); lines.Scan(); {
		line := strings.TrimSpace(lines.Text())
		if strings.HasPrefix(line, "CoreDNS-") {
			return nil
		}
		if s := server.FindStringSubmatch(line); s != nil && s[2] != component.TrialAddress {
			return refusal(s[1] + " would not be at the address of the cluster's DNS: leave out bind, and put what it does in braces")
		}
		if line != "" {
			last = line
		}
	}
	return errors.New(last)
}
