package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"kuorum/internal/bundle"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/kubeconfig"
	"kuorum/internal/pki"
	"kuorum/internal/registry"
	"kuorum/internal/step"
)

// Up is `kuorum up`: a lab made, or started again, and waited for.
type Up struct {
	Store  Store
	Spec   *cluster.Spec
	Bundle *bundle.Bundle
	// External is what a new cluster shows to an etcd that somebody else runs; nil: it
	// has its own, or the lab exists.
	External *pki.ExternalEtcd
	// KubeconfigFile is merged into; "" leaves everybody's kubeconfig alone.
	KubeconfigFile kubeconfig.File
	// Wait for nodes and a first pod; false returns when the machines are on.
	Wait bool

	bundleDir string // once it is unpacked
	lab       *Lab
	busy      *os.File // lock against another up or down of the same lab
}

// Steps is the whole procedure. Each step may be run again, so an interrupted
// `up` is completed by the next.
func (u *Up) Steps() []step.Step {
	name := u.Spec.Metadata.Name
	steps := []step.Step{
		{Name: "check this host", Do: u.check},
	}
	if u.External != nil {
		steps = append(steps, step.Step{Name: "check that etcd is empty, if it can be reached from here", Do: u.checkEtcd})
	}
	steps = append(steps, []step.Step{
		{Name: "unpack the bundle", Do: u.unpack},
		{Name: "write lab " + name, Do: u.write},
		{Name: "power the machines on", Do: u.power},
	}...)
	if u.KubeconfigFile.Path != "" {
		steps = append(steps, step.Step{Name: "merge the kubeconfig into " + u.KubeconfigFile.Path, Do: u.merge})
	}
	if u.Wait {
		steps = append(steps, step.Step{Name: "wait for the API", Do: u.whileItRuns(u.waitAPI)})
	}
	if u.Wait && u.Spec.ConnectsPods() {
		steps = append(steps,
			step.Step{Name: fmt.Sprintf("wait for %d nodes to be Ready", len(u.Spec.KubernetesNodes())), Do: u.whileItRuns(u.waitNodes)},
			step.Step{Name: "run a first pod", Do: u.whileItRuns(u.waitPod)},
		)
	}
	return steps
}

// Close lets another up or down of the lab go on. If nothing was made, nothing
// is left.
func (u *Up) Close() error {
	if u.busy == nil {
		return nil
	}
	var err error
	l := u.Store.lab(u.Spec.Metadata.Name)
	_, made := os.Stat(l.dir)
	_, removing := os.Stat(l.dir + lastState) // the next down finds that by the lock
	if errors.Is(made, fs.ErrNotExist) && errors.Is(removing, fs.ErrNotExist) {
		err = os.Remove(l.dir + verbLock)
		_ = os.Remove(u.Store.labs()) // only when it is empty
	}
	return errors.Join(err, u.busy.Close())
}

// Lab is the lab, once Steps have run.
func (u *Up) Lab() *Lab { return u.lab }

func (u *Up) check(ctx context.Context) error {
	l := u.Store.lab(u.Spec.Metadata.Name)
	if err := checkHost(ctx, u.Store.Root, u.Spec, l); err != nil {
		return err
	}
	if err := u.checkKubeconfig(); err != nil {
		return err
	}
	return u.take(l)
}

// take locks the lab, unless a directory of somebody else's is in its place: with the lock beside it down would remove that.
func (u *Up) take(l *Lab) error {
	files, _ := os.ReadDir(l.dir) // as a rule there is none
	names, err := u.Store.Names()
	if err != nil {
		return err
	}
	if len(files) > 0 && !slices.Contains(names, l.Name) {
		return &cluster.Problem{
			What: fmt.Sprintf("cannot make lab %q", l.Name), Why: l.dir + " has files, and is no lab",
			Do: "choose another name, or another place for labs: KUORUM_STATE=DIRECTORY", Exit: cluster.ExitRefused,
		}
	}
	u.busy, err = lockVerb(l)
	return err
}

// lockVerb keeps two of up and down from working on one lab at a time.
func lockVerb(l *Lab) (*os.File, error) {
	busy, err := lock(l.dir + verbLock)
	return busy, l.busyIf(err)
}

// Busy is nil unless an up or down of that lab is under way.
func (s Store) Busy(name string) error {
	l := s.lab(name)
	return l.busyIf(vacant(l.dir + verbLock))
}

// busyIf says in users' words that somebody holds the verbLock. Other errors stay as they are.
func (l *Lab) busyIf(err error) error {
	if !errors.Is(err, syscall.EWOULDBLOCK) {
		return err
	}
	return &cluster.Problem{
		What: fmt.Sprintf("another kuorum is working on lab %q", l.Name),
		Why:  "an up or down of it has not ended yet",
		Do:   "wait for it, or end it with ^C, then try again",
	}
}

func (u *Up) unpack(ctx context.Context) (err error) {
	u.bundleDir, err = u.Bundle.Unpack(ctx, u.Store.BundleDir(), nil)
	if err == nil {
		_ = u.Store.prune(ctx, u.bundleDir) // what stays is tried again by the next call
	}
	return err
}

// prune removes the bundles of other versions, 400 MB each, once no lab runs that may start programs from one.
func (s Store) prune(ctx context.Context, keep string) error {
	names, err := s.Names()
	if err != nil {
		return err
	}
	for _, name := range names {
		if _, running := s.lab(name).Running(); running {
			return nil
		}
	}
	return bundle.Prune(ctx, s.BundleDir(), keep)
}

// write makes the lab on disk. A lab that exists keeps its port and its machines'
// disks, and the host's keys follow theirs; it must have the same Spec.
func (u *Up) write(context.Context) error {
	l, err := u.Store.Open(u.Spec.Metadata.Name)
	if err == nil {
		u.lab = l
		if err := sameSpec(l, u.Spec); err != nil {
			return err
		}
		return l.letHostIn(time.Now())
	}
	if !errors.Is(err, ErrNoLab) {
		return err
	}
	port, err := freePort(u.Spec.Spec.Lab.Port)
	if err != nil {
		return err
	}
	u.lab, err = u.Store.create(u.External, u.Spec, port, time.Now())
	return err
}

func sameSpec(l *Lab, wanted *cluster.Spec) error {
	have, err := l.Spec.YAML()
	if err != nil {
		return err
	}
	asked := *wanted
	asked.Spec.Accepts = l.Spec.Spec.Accepts // no machine looks at it
	want, err := asked.YAML()
	if err != nil {
		return err
	}
	if string(have) == string(want) {
		return nil
	}
	return &cluster.Problem{
		What: fmt.Sprintf("lab %q exists and is not what you ask for", l.Name),
		Why:  firstDifference(string(have), string(want)),
		Do:   fmt.Sprintf("kuorum up %s    (starts it as it is)\n      kuorum down %s  (removes it; then up makes it anew)", l.Name, l.Name),
		Exit: cluster.ExitRefused,
	}
}

func freePort(wanted int) (int, error) {
	ln, err := listenAPI(wanted)
	if problem, ok := errors.AsType[*cluster.Problem](err); ok { // a lab that exists cannot have another: up would refuse the file
		problem.Do += ", or choose another with spec.lab.port in cluster.yaml"
	}
	if err != nil {
		return 0, err
	}
	defer ln.Close()
	return ln.Addr().(*net.TCPAddr).Port, nil //nolint:forcetypeassert // a TCP listener's address
}

func listenAPI(port int) (*net.TCPListener, error) {
	ln, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
	if err != nil {
		return nil, &cluster.Problem{
			What: fmt.Sprintf("cannot listen on 127.0.0.1:%d for the lab's API", port), Err: err,
			Do: fmt.Sprintf("find who has it with: ss -ltnp 'sport = :%d'; end it", port),
		}
	}
	return ln, nil
}

// listen takes the lab's port, or another if somebody has it by now and nobody has asked for that very one.
func (l *Lab) listen(now time.Time) (*net.TCPListener, error) {
	ln, err := listenAPI(l.State.Port)
	if err == nil || l.Spec.Spec.Lab.Port != 0 {
		return ln, err
	}
	if ln, err = listenAPI(0); err != nil {
		return nil, err
	}
	l.State.FormerPorts = append(l.State.FormerPorts, l.State.Port)
	l.State.Port = ln.Addr().(*net.TCPAddr).Port //nolint:forcetypeassert // a TCP listener's address
	if err := errors.Join(l.FollowAuthorities(now), l.writeState()); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// power starts the lab process, which powers every machine on; in a lab that
// runs, machines that are off are powered on.
func (u *Up) power(ctx context.Context) error {
	if _, ok := u.lab.Running(); ok {
		return u.lab.call(ctx, "POST", "/v1/start", nil)
	}
	ln, err := u.lab.listen(time.Now())
	if err != nil {
		return err
	}
	defer ln.Close()
	api, err := ln.File()
	if err != nil {
		return fmt.Errorf("cannot hand the API's listener over: %w", err)
	}
	defer api.Close()
	held, err := lock(u.lab.path("lab.lock"))
	if err != nil {
		return err
	}
	defer held.Close()
	return u.spawn(ctx, api, held)
}

// spawn starts the lab process in a network namespace of its own and waits
// for its report. The process outlives us: it has its own session, and its
// output goes to the lab's log.
func (u *Up) spawn(ctx context.Context, api, held *os.File) error {
	log, err := os.OpenFile(u.lab.path("lab.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o640)
	if err != nil {
		return fmt.Errorf("cannot open the lab's log: %w", err)
	}
	defer log.Close()
	read, write, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("cannot make a pipe: %w", err)
	}
	defer read.Close()
	cmd := exec.CommandContext(context.WithoutCancel(ctx), u.Store.Exe, "lab", "process", "--state", u.Store.Root, "--bundle", u.bundleDir, u.lab.Name)
	cmd.Env = component.Frugal()
	for _, name := range registry.Variables() {
		if value, set := os.LookupEnv(name); set {
			cmd.Env = append(cmd.Env, name+"="+value)
		}
	}
	cmd.Dir = "/"
	cmd.Stdout, cmd.Stderr = log, log
	outside, err := os.Open("/proc/self/ns/net")
	if err != nil {
		return fmt.Errorf("cannot give the lab process a way to registries: %w", err)
	}
	defer outside.Close()
	cmd.ExtraFiles = []*os.File{api, write, held, outside}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: host.NetworkNamespace}
	passOnNothing()
	err = cmd.Start()
	_ = write.Close() // ours; the child has its own
	if err != nil {
		return fmt.Errorf("cannot start the lab process: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = read.Close() })
	defer stop()
	var answer report
	if err := json.NewDecoder(read).Decode(&answer); err != nil {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		answer.Error = "the lab process ended early"
	}
	if answer.Error != "" {
		return &cluster.Problem{What: "cannot start lab " + u.lab.Name, Why: answer.Error, Log: u.lab.path("lab.log")}
	}
	return cmd.Process.Release()
}

// passOnNothing keeps the descriptors that our caller has left open from our children: his lock, or the pipe
// whose end he waits for, would be held for as long as the lab runs.
func passOnNothing() {
	open, _ := os.ReadDir("/proc/self/fd") // no lab comes this far without /proc
	for _, entry := range open {
		if fd, err := strconv.Atoi(entry.Name()); err == nil && fd > syscall.Stderr {
			syscall.CloseOnExec(fd)
		}
	}
}

func (u *Up) merge(context.Context) error {
	file, err := filepath.Abs(u.KubeconfigFile.Path)
	if err != nil {
		return err
	}
	if !slices.Contains(u.lab.State.Kubeconfigs, file) {
		u.lab.State.Kubeconfigs = append(u.lab.State.Kubeconfigs, file)
		if err := u.lab.writeState(); err != nil {
			return err
		}
	}
	return u.KubeconfigFile.Merge(u.lab.Kubeconfig(), u.lab.Context())
}

// IsIn tells whether a user's kubeconfig has this lab, and no other of its name (KUORUM_STATE).
func (l *Lab) IsIn(k kubeconfig.File) (bool, error) {
	file, err := filepath.Abs(k.Path)
	if err != nil || !slices.Contains(l.State.Kubeconfigs, file) {
		return false, err
	}
	server, err := k.Server(l.Context())
	return server != "" && !l.State.namesake(server), err
}

// IsCurrent tells whether kubectl works on this lab by those files, and on no other of its name.
func (l *Lab) IsCurrent(files kubeconfig.List) bool {
	return files.Current() == l.Context() && !l.State.namesake(files.Server(l.Context()))
}

// firstDifference names the first line in which two texts differ.
func firstDifference(have, want string) string {
	a, b := strings.Split(have, "\n"), strings.Split(want, "\n")
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return fmt.Sprintf("it has %q where you ask for %q", strings.TrimSpace(a[i]), strings.TrimSpace(b[i]))
		}
	}
	return fmt.Sprintf("it has %d lines of configuration, you ask for %d", len(a), len(b))
}
