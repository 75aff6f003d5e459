package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kuorum/internal/advise"
	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/etcd"
	"kuorum/internal/host"
	"kuorum/internal/lab"
	"kuorum/internal/lull"
	"kuorum/internal/membership"
	"kuorum/internal/pki"
)

// target is the cluster that a command works on: a lab of this host, or the
// cluster of the node that the command runs on.
type target struct {
	spec *cluster.Spec
	// reports asks the agents of all nodes now; it takes 2 s at most.
	reports func(context.Context) ([]cluster.NodeReport, error)
	// etcd prepares to ask the members at endpoints; the caller closes it.
	etcd func(endpoints ...string) (*etcd.Client, error)
	// agents asks one agent.
	agents func() (*agent.Client, error)
	// again finds the same cluster as it is now; nil: it stays as it is.
	again func() (target, error)
	// by is the same cluster by another cluster.yaml, where that of this machine may be old; nil: it is not.
	by func(*cluster.Spec) target
	// byDisks tells that spec has the nodes whose own disks say so, as on a lab's host.
	byDisks bool
}

// newerWait is how long servers may take to read from etcd what a quorum agrees on.
const newerWait = 2 * time.Second

// look asks all nodes how they are. A machine that was off, or whose disk is full, may have a cluster.yaml from
// before others joined, and would take their members for nobody's: where at least half of the servers that
// answer follow another one, the target that is returned is by theirs, as a quorum has it.
func (t target) look(ctx context.Context) (target, []cluster.NodeReport, error) {
	reports, err := t.reports(ctx)
	if err == nil && t.byDisks {
		t, reports = t.withoutRemoved(ctx, reports)
	}
	if err != nil || t.by == nil {
		return t, reports, err
	}
	alike, others := t.followers(reports)
	if len(others) == 0 || len(others) < alike {
		return t, reports, nil
	}
	newer := t.agreed(ctx, others)
	if newer == nil || newer.Digest() == t.spec.Digest() {
		return t, reports, nil
	}
	next := t.by(newer)
	reports, err = next.reports(ctx)
	return next, reports, err
}

// withoutRemoved leaves out silent nodes that a quorum does not have any more: one that was removed while it was dead does not know that.
func (t target) withoutRemoved(ctx context.Context, reports []cluster.NodeReport) (target, []cluster.NodeReport) {
	silent := func(name string) bool {
		return slices.ContainsFunc(reports, func(r cluster.NodeReport) bool { return r.Name == name && r.Status == nil })
	}
	_, others := t.followers(reports)
	if len(others) == 0 || !slices.ContainsFunc(t.spec.Spec.Nodes, func(n cluster.Node) bool { return silent(n.Name) }) ||
		!cluster.SumOf(advise.Voters(t.spec, reports)).Holds() {
		return t, reports
	}
	limited, cancel := context.WithTimeout(ctx, newerWait/2) // a status has 3 s, and the silent may have taken half
	defer cancel()
	agreed := t.agreed(limited, others)
	if agreed == nil {
		return t, reports
	}
	removed := func(name string) bool {
		_, listed := agreed.Node(name)
		return !listed && silent(name)
	}
	spec := *t.spec
	spec.Spec.Nodes = slices.DeleteFunc(slices.Clone(spec.Spec.Nodes), func(n cluster.Node) bool { return removed(n.Name) })
	t.spec = &spec
	return t, slices.DeleteFunc(slices.Clone(reports), func(r cluster.NodeReport) bool { return removed(r.Name) })
}

// followers counts the servers that answer and follow t's cluster.yaml, and names those that follow another.
func (t target) followers(reports []cluster.NodeReport) (alike int, others []cluster.Node) {
	digest := t.spec.Digest()
	for _, r := range reports {
		switch {
		case r.Role != cluster.RoleServer || r.Status == nil:
		case r.Status.Config == digest:
			alike++
		default:
			others = append(others, cluster.Node{Name: r.Name, Address: r.Address})
		}
	}
	return alike, others
}

// agreed is the cluster.yaml that a quorum has, by one of these servers. Without a quorum it is nil: nobody
// knows a better one than that of this machine.
func (t target) agreed(ctx context.Context, servers []cluster.Node) *cluster.Spec {
	agents, err := t.agents()
	if err != nil {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, newerWait)
	defer cancel()
	var spec cluster.Spec
	if err := (agent.Servers{Client: agents, Nodes: servers}).Call(limited, membership.SpecPath, nil, &spec); err != nil {
		return nil
	}
	return &spec
}

// now is t by the cluster.yaml of this moment: nodes join and leave while somebody looks on.
func (t target) now() target {
	if t.again == nil {
		return t
	}
	next, err := t.again()
	if err != nil || next.spec.Digest() == t.spec.Digest() {
		return t // with its connections
	}
	next.again = t.again
	return next
}

// call asks the cluster's servers, but for the one that it is about, if there is
// one.
func (t target) call(ctx context.Context, path string, in, out any, but string) error {
	agents, err := t.agents()
	if err != nil {
		return err
	}
	servers := agent.Servers{Client: agents, Nodes: t.spec.Servers(), But: but}
	if len(servers.Nodes) == 1 && servers.Nodes[0].Name == but {
		return &cluster.Problem{
			What: but + " is the only server", Why: "no other could take its part, or tell the end",
			Do: "let another server join first: kuorum token create", Exit: cluster.ExitRefused,
		}
	}
	return servers.Call(ctx, path, in, out)
}

func (a *app) target() (target, error) {
	if onMachine() {
		again := func() (target, error) { return nodeTarget(component.EtcDir) }
		t, err := again()
		t.again = again
		return t, cmp.Or(a.meansOwn(component.EtcDir), err)
	}
	l, err := a.open()
	if err != nil {
		return target{}, err
	}
	t := labTarget(l)
	t.again = func() (target, error) {
		now, err := a.open()
		if err != nil {
			return target{}, err
		}
		return labTarget(now), nil
	}
	return t, nil
}

// meansOwn refuses another cluster's name on the node whose files are in dir: that can only work on its own.
func (a *app) meansOwn(dir string) error {
	named := cmp.Or(a.cluster, a.process.Env("KUORUM_CLUSTER"))
	if named == "" {
		return nil
	}
	if disk, err := membership.Read(dir); err == nil && disk.Spec.Metadata.Name != named {
		return usage("this machine is a node of cluster %s, and cannot work on %q", disk.Spec.Metadata.Name, named)
	}
	return nil
}

func labTarget(l *lab.Lab) target {
	t := target{spec: l.Nodes(), agents: l.Agents, reports: l.Reports, byDisks: true}
	t.etcd = func(endpoints ...string) (*etcd.Client, error) {
		config := etcd.Config{Endpoints: endpoints, Dial: l.Dial, Lull: t.awaitLull}
		return dialEtcd(config, l.Client("etcd-ca.crt"), l.Client("etcd.crt"), l.Client("etcd.key"))
	}
	return t
}

// awaitLull is etcd.Config.Lull for a command. Where agents cannot be asked the lead is handed over all the same.
func (t target) awaitLull(ctx context.Context) (end func()) {
	agents, err := t.agents()
	if err != nil {
		return func() {}
	}
	return lull.Await(ctx, t.spec, func(ctx context.Context, n cluster.Node, o lull.Order) error {
		return agents.Call(ctx, n.Address, o.Path(), struct{}{}, &struct{}{})
	})
}

// dialEtcd adds to config what the files have: an authority, a certificate and
// its key.
func dialEtcd(config etcd.Config, files ...string) (*etcd.Client, error) {
	var data [][]byte
	for _, name := range files {
		content, err := os.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, &cluster.Problem{What: "cannot talk to etcd from here: only servers and etcd nodes hold its certificates", Err: err, Do: "run it on a server"}
		}
		if err != nil {
			return nil, fmt.Errorf("cannot talk to etcd: %w", err)
		}
		data = append(data, content)
	}
	var err error
	if config.TLS, err = pki.EtcdClientTLS(data[0], pki.Pair{Cert: data[1], Key: data[2]}); err != nil {
		return nil, err
	}
	return etcd.Dial(config)
}

// nodeTarget is for a command on a node: it asks the other agents as the
// node's own agent does, whether that runs or not.
func nodeTarget(dir string) (target, error) {
	unreadable := func(err error) error {
		return &cluster.Problem{What: "cannot read this node's own files", Err: err}
	}
	file := filepath.Join(dir, "cluster.yaml")
	text, err := os.ReadFile(file)
	if err != nil {
		return target{}, unreadable(err)
	}
	spec, err := cluster.Parse(file, text)
	if err != nil {
		return target{}, err
	}
	agents, err := membership.NodeClient(dir)
	if err != nil {
		return target{}, unreadable(err)
	}
	return targetBy(spec, agents, dir), nil
}

// targetBy is the cluster of a cluster.yaml, as the machine whose files are in dir may ask it.
func targetBy(spec *cluster.Spec, agents *agent.Client, dir string) target {
	keys := component.EtcdFilesOf(spec, dir)
	t := target{
		spec:   spec,
		agents: func() (*agent.Client, error) { return agents, nil },
		reports: func(ctx context.Context) ([]cluster.NodeReport, error) {
			return reportsFrom(ctx, agents, spec, dir), nil
		},
		by: func(newer *cluster.Spec) target { return targetBy(newer, agents, dir) },
	}
	t.etcd = func(endpoints ...string) (*etcd.Client, error) {
		return dialEtcd(etcd.Config{Endpoints: endpoints, Lull: t.awaitLull}, keys.CA, keys.Cert, keys.Key)
	}
	return t
}

// reportsFrom asks all agents from the machine whose files are in dir. Its own is
// asked on the loopback when its address is not on this machine any more: it is
// the one that tells what to do.
func reportsFrom(ctx context.Context, agents *agent.Client, spec *cluster.Spec, dir string) []cluster.NodeReport {
	name, err := os.ReadFile(filepath.Join(dir, "node"))
	own := strings.TrimSpace(string(name))
	have, other := host.Addresses()
	nodes := slices.Clone(spec.Spec.Nodes)
	for i, n := range nodes {
		here := slices.ContainsFunc(have, func(a netip.Addr) bool { return a.String() == n.Address })
		if err == nil && other == nil && n.Name == own && !here {
			nodes[i].Address = "127.0.0.1"
		}
	}
	reports := agents.Reports(ctx, nodes)
	for i := range reports {
		reports[i].Address = spec.Spec.Nodes[i].Address
	}
	return reports
}

// verdict is the exit code of a command that has printed what it found and
// has no more to say.
type verdict int

func (v verdict) Error() string { return fmt.Sprintf("exit code %d", int(v)) }

// bytesText is a size as people write it.
func bytesText(n int64) string {
	for _, unit := range []struct {
		size int64
		name string
	}{{1 << 40, "TiB"}, {1 << 30, "GiB"}, {1 << 20, "MiB"}} {
		if n >= unit.size {
			return strings.TrimSuffix(fmt.Sprintf("%.1f", float64(n)/float64(unit.size)), ".0") + " " + unit.name
		}
	}
	return fmt.Sprintf("%d KiB", n>>10)
}
