package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/doctor"
	"kuorum/internal/etcd"
	"kuorum/internal/host"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
)

func notTooMany(machines int) error {
	if machines <= doctor.MostInLab {
		return nil
	}
	return &cluster.Problem{
		What: fmt.Sprintf("%d machines are too many for a lab", machines), Why: fmt.Sprintf("it has %d at most, on one computer", doctor.MostInLab),
		Do: "make fewer of them; those of a file by --scale", Exit: cluster.ExitUsage,
	}
}

// notOnSwitch refuses a machine at the address of the lab's switch.
func notOnSwitch(spec *cluster.Spec) error {
	n, found := spec.OnSwitch()
	if !found {
		return nil
	}
	return &cluster.Problem{
		What: fmt.Sprintf("%s cannot have %s in a lab", n.Name, n.Address), Why: "the lab's switch has the second address of " + spec.Spec.Network.Nodes,
		Do: "give it another address; on machines of your own it may stay", Exit: cluster.ExitUsage,
	}
}

// fitsRoutes refuses a new lab whose cluster.yaml has ranges that the host uses. One that exists starts in whatever network the host is by now.
func (l *Lab) fitsRoutes(spec *cluster.Spec) error {
	if files, _ := os.ReadDir(l.dir); len(files) > 0 {
		return nil
	}
	return doctor.FitsRoutes(spec.Spec.Network)
}

// checkHost refuses what could not work before anything is made, in the words
// of `kuorum doctor`.
func checkHost(ctx context.Context, root string, spec *cluster.Spec, l *Lab) error {
	if err := RequireRoot(); err != nil {
		return err
	}
	facts, err := doctor.Measure(ctx, root)
	if err != nil {
		return err
	}
	if err := doctor.FirstProblem(append(facts.System(), doctor.Backend(spec.Spec.Network)...)); err != nil {
		return err
	}
	if err := checkPath(l); err != nil {
		return err
	}
	if len(spec.Balancers()) > 0 {
		if err := doctor.Balancer().Problem(); err != nil {
			return err
		}
	}
	if _, running := l.Running(); running {
		return nil // it has what it needs
	}
	if err := cmp.Or(notTooMany(len(spec.Spec.Nodes)), notOnSwitch(spec), l.fitsRoutes(spec)); err != nil {
		return err
	}
	need := l.Need(spec)
	if err := checkSpace(facts, need); err != nil {
		return err
	}
	if err := doctor.OverlayDisk(facts.Disk.Dir, host.TryOverlay(facts.Disk.Dir)).Problem(); err != nil {
		return err
	}
	return letInotify(facts, need)
}

// checkKubeconfig refuses a file that cannot take the lab, or in which that would cost somebody his way to another cluster.
func (u *Up) checkKubeconfig() error {
	if u.KubeconfigFile.Path == "" {
		return nil
	}
	if err := cmp.Or(u.KubeconfigFile.Check(), u.harmsKubeconfig()); err != nil {
		return &cluster.Problem{
			What: "cannot merge the cluster into your kubeconfig", Err: err,
			Do: "name another one with KUBECONFIG=FILE, or add --no-kubeconfig: kuorum kubectl needs none", Exit: cluster.ExitRefused,
		}
	}
	return nil
}

func (u *Up) harmsKubeconfig() error {
	name := u.Spec.Metadata.Name
	path, err := filepath.Abs(u.KubeconfigFile.Path)
	if err != nil {
		return err
	}
	target := host.WithoutLinks(path)
	owner := u.Store.lab(filepath.Base(filepath.Dir(target)))
	if owner.Name != name && host.WithoutLinks(owner.Kubeconfig()) == target { // also if that lab is gone: the file would be in its way
		return fmt.Errorf("%s is the own one of lab %q", path, owner.Name)
	}
	server, err := u.KubeconfigFile.Server(contextName(name))
	if err != nil || server == "" || strings.HasPrefix(server, onHost) {
		return err
	}
	if l, err := u.Store.Open(name); err == nil && slices.Contains(l.State.Kubeconfigs, path) {
		return nil // a user has changed this lab's entry
	}
	return fmt.Errorf("%s has a cluster %s already, at %s, whose keys would be lost", path, contextName(name), server)
}

// Need is what must be free for the lab to start with the machines of spec. Those that have run have their disks.
func (l *Lab) Need(spec *cluster.Spec) doctor.Need {
	run := 0
	for _, n := range spec.Spec.Nodes {
		if _, err := os.Stat(l.path("machines", n.Name, ConsoleLog)); err == nil {
			run++
		}
	}
	return doctor.LabNeed(spec).Less(run)
}

// etcdPatience is how long a look at somebody else's etcd may take.
const etcdPatience = 5 * time.Second

// checkEtcd refuses an etcd that has another cluster's data. One that cannot be
// reached from here is left to the servers, which look again.
func (u *Up) checkEtcd(ctx context.Context) error {
	config, err := pki.ExternalEtcdTLS(u.External.CA, u.External.Client)
	if err != nil {
		return err
	}
	client, err := etcd.Dial(etcd.Config{Endpoints: u.Spec.Spec.Etcd.External.Endpoints, TLS: config})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }() // nothing was written
	limited, cancel := context.WithTimeout(ctx, etcdPatience)
	defer cancel()
	if err := membership.Vacant(limited, client); errors.Is(err, membership.ErrForeign) {
		return err
	}
	return context.Cause(ctx)
}

// CheckRoom refuses a further machine that this host has no room for, and raises
// its limit of inotify instances where that is all that is missing.
func (l *Lab) CheckRoom(ctx context.Context, role cluster.Role) error {
	if err := notTooMany(len(l.Spec.Spec.Nodes) + 1); err != nil {
		return err
	}
	facts, err := doctor.Measure(ctx, l.dir)
	if err != nil {
		return err
	}
	if role == cluster.RoleBalancer {
		if err := doctor.Balancer().Problem(); err != nil {
			return err
		}
	}
	need := doctor.MachineNeed(role)
	if err := checkSpace(facts, need); err != nil {
		return err
	}
	return letInotify(facts, need)
}

// checkSpace refuses what this host has no room for, but for inotify instances.
func checkSpace(facts doctor.Facts, need doctor.Need) error {
	facts.Inotify.Limit = facts.Inotify.Enough(need)
	return doctor.FirstProblem(facts.Space(need))
}

// letInotify raises the host's limit of inotify instances when it is low, or too few are free, once
// nothing else is in the way: 128, the kernel's own, is too low for a second lab,
// and a program that gets none ends. Where it may not be raised, the error says what
// to do.
func letInotify(facts doctor.Facts, need doctor.Need) error {
	const usual = 1024
	limit := max(facts.Inotify.Enough(need), usual) // labs in other containers, and those that just start, were not counted
	if limit <= facts.Inotify.Limit || host.LimitInotify(limit) == nil {
		return nil
	}
	return doctor.FirstProblem(facts.Space(need))
}

// RequireRoot refuses to go on without root's rights, with an fs.ErrPermission.
func RequireRoot() error {
	if os.Geteuid() == 0 {
		return nil
	}
	return &cluster.Problem{
		What: "this needs root", Why: "a lab is made of namespaces, mounts and control groups", Err: fs.ErrPermission,
	}
}

// maxSocketPath is what the kernel takes for a unix socket (unix(7)).
const maxSocketPath = 107

func checkPath(l *Lab) error {
	path := l.path(controlSocket)
	if len(path) <= maxSocketPath {
		return nil
	}
	return &cluster.Problem{
		What: "the place for labs has too long a path", Why: fmt.Sprintf("a socket's path has at most %d bytes, %s has %d", maxSocketPath, path, len(path)),
		Do: "use a shorter one: KUORUM_STATE=/var/lib/kuorum",
	}
}
