package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/kubeconfig"
	"kuorum/internal/lab"
	"kuorum/internal/membership"
)

func (a *app) toolCommand(name string) *cobra.Command {
	about := map[string]string{
		"kubectl": "The real kubectl, on the chosen cluster",
		"etcdctl": "The real etcdctl, on all etcd members of the chosen cluster",
		"etcdutl": "The real etcdutl, for snapshot files",
		"crictl":  "The real crictl, on one machine (--node NODE before its own words)",
		"ctr":     "The real ctr, as crictl",
	}
	return &cobra.Command{
		Use:                name + " ...",
		Short:              about[name],
		DisableFlagParsing: true,
		ValidArgsFunction:  a.completeTool,
		RunE: func(cmd *cobra.Command, args []string) error {
			if onMachine() {
				return a.toolOnMachine(name, args)
			}
			return a.tool(cmd, name, args)
		},
	}
}

// completeTool offers machines behind --node, and becomes kubectl for that one's words: it answers shells as we do.
func (a *app) completeTool(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
	switch {
	case cmd.Name() == "kubectl":
		request := cobra.ShellCompRequestCmd
		if slices.Contains(a.process.Args, cobra.ShellCompNoDescRequestCmd) {
			request = cobra.ShellCompNoDescRequestCmd
		}
		_ = cmd.RunE(cmd, slices.Concat([]string{request}, args, []string{word})) // it returns only when it fails
		return nil, cobra.ShellCompDirectiveError
	case slices.Equal(args, []string{"--node"}):
		return a.completeNodes(cmd, nil, word)
	}
	return nil, cobra.ShellCompDirectiveDefault
}

// onMachine tells whether this process runs on a node itself.
func onMachine() bool {
	_, err := os.Stat(component.BundleLink)
	return err == nil
}

// toolOnMachine becomes the tool, with the node's own files.
func (a *app) toolOnMachine(name string, args []string) error {
	if err := a.meansOwn(component.EtcDir); err != nil {
		return err
	}
	etc := func(file string) string { return filepath.Join(component.EtcDir, file) }
	endpoints, keys := ownEtcd(component.EtcDir)
	env := map[string]map[string]string{
		"kubectl": {"KUBECONFIG": a.kubeconfigs(filepath.Join(component.VarDir, "kubectl.conf"), etc("admin.conf"))},
		"etcdctl": etcdctlEnv(args, endpoints, keys),
		"crictl":  {"CONTAINER_RUNTIME_ENDPOINT": "unix://" + component.ContainerdSocket, "IMAGE_SERVICE_ENDPOINT": "unix://" + component.ContainerdSocket},
		"ctr":     {"CONTAINERD_ADDRESS": component.ContainerdSocket, "CONTAINERD_NAMESPACE": "k8s.io"},
	}[name]
	if name == "ctr" {
		args = withRegistries(args)
	}
	path := filepath.Join(component.BundleLink, "bin", name)
	return become(path, append([]string{path}, args...), a.environ(env))
}

// withRegistries has ctr pull from where kubelet's images come: by itself it knows of no mirror. A later --hosts-dir counts.
func withRegistries(args []string) []string {
	i := slices.Index(args, "pull")
	if i < 1 || !slices.Contains([]string{"images", "image", "i"}, args[i-1]) {
		return args
	}
	return slices.Insert(slices.Clone(args), i+1, "--hosts-dir", component.RegistriesDir)
}

// kubeconfigs are files for kubectl: its user's own before the administrator's. It writes into the first that is there what is
// new, such as another user with his context, and the administrator's is put right, or read by others who want one of each.
func (a *app) kubeconfigs(own, admin string) string {
	if chosen := a.process.Env("KUBECONFIG"); onMachine() && chosen != "" && chosen != lab.MachineKubeconfig {
		return chosen
	}
	file, err := os.OpenFile(own, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err == nil {
		_, err = file.WriteString("apiVersion: v1\nkind: Config\n")
		err = errors.Join(err, file.Close())
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return admin
	}
	return own + ":" + admin
}

// etcdctlEnv is where etcdctl finds etcd and what it shows it. It ends if a variable and a
// flag say the same thing, so what its user says is left out. A snapshot is one member's, and refused with
// more endpoints: it is taken of the first.
func etcdctlEnv(args, endpoints []string, keys component.EtcdFiles) map[string]string {
	if isSnapshot(args) && len(endpoints) > 0 {
		endpoints = endpoints[:1]
	}
	env := map[string]string{
		"ETCDCTL_ENDPOINTS": strings.Join(endpoints, ","), "ETCDCTL_CACERT": keys.CA, "ETCDCTL_CERT": keys.Cert, "ETCDCTL_KEY": keys.Key,
		"NO_PROXY": "*", // as for API servers; from a lab's network none could be reached
	}
	for _, arg := range args {
		if flag, is := strings.CutPrefix(arg, "--"); is {
			flag, _, _ = strings.Cut(flag, "=")
			delete(env, "ETCDCTL_"+strings.ToUpper(flag))
		}
	}
	return env
}

func isSnapshot(args []string) bool {
	i := slices.Index(args, "snapshot")
	return i >= 0 && slices.Contains(args[i:], "save")
}

// ownEtcd is where the node whose files are below dir finds etcd, and what it shows
// it. On a machine that is none the tool says itself that nobody answers.
func ownEtcd(dir string) ([]string, component.EtcdFiles) {
	disk, err := membership.Read(dir)
	if err != nil {
		return []string{component.EtcdClient}, component.EtcdFilesOf(&cluster.Spec{}, dir)
	}
	node, _ := disk.Spec.Node(disk.Name)
	return component.EtcdEndpoints(disk.Spec, node), component.EtcdFilesOf(disk.Spec, dir)
}

func (a *app) tool(cmd *cobra.Command, name string, args []string) error {
	if name == "etcdutl" {
		return a.becomeBundled(name, args, nil)
	}
	if name == "kubectl" && len(args) > 0 && args[0] == "completion" {
		return a.becomeBundled(name, args, nil) // needs no cluster
	}
	l, err := a.open()
	if err != nil {
		return err
	}
	switch name {
	case "kubectl":
		return a.kubectl(l, args)
	case "etcdctl":
		return a.etcdctl(l, args)
	}
	return a.runtimeTool(cmd, l, name, args)
}

// kubectl becomes the tool with the lab's own kubeconfig. Only root may read that; a user for whom sudo has made the lab
// has the context in his, and mostly it is his current one.
func (a *app) kubectl(l *lab.Lab, args []string) error {
	env := map[string]string{"KUORUM_CLUSTER": l.Name} // a plugin may call us, also by the name kubectl
	f, err := os.Open(l.Kubeconfig())
	if err == nil {
		if l.LacksAPI(a.context) {
			a.talk("warning: no API server is ready in lab %s: what needs one may take a minute to fail\n  see: kuorum status\n", l.Name)
		}
		env["KUBECONFIG"] = a.kubeconfigs(l.UserKubeconfig(), l.Kubeconfig())
		return errors.Join(f.Close(), a.becomeBundled("kubectl", args, env))
	}
	if l.IsCurrent(kubeconfig.ListOf(a.process.Env, a.home)) {
		return a.becomeBundled("kubectl", args, env)
	}
	return &cluster.Problem{What: "labs belong to root", Err: err}
}

// etcdctl becomes the tool inside the lab's network, with every member as an
// endpoint; its files are the caller's own. An etcd that somebody else runs
// elsewhere is asked from the host's network.
func (a *app) etcdctl(l *lab.Lab, args []string) error {
	keys := component.EtcdFiles{CA: l.Client("etcd-ca.crt"), Cert: l.Client("etcd.crt"), Key: l.Client("etcd.key")}
	look := l.Power
	if isSnapshot(args) {
		look = l.Status
	}
	status, _ := look(a.context) // whoever needs the lab to run says so
	endpoints, best := bestFirst(component.ClientURLs(l.Nodes()), status.Machines)
	chosen := etcdctlEnv(args, endpoints, keys)
	theirs := a.process.Env("ETCDCTL_ENDPOINTS")
	if stranger := notAmong(endpoints, theirs); stranger != "" {
		a.talk("warning: ETCDCTL_ENDPOINTS has %s, which is no member of lab %s\n  for its members: unset ETCDCTL_ENDPOINTS\n", stranger, l.Name)
	}
	if _, ours := chosen["ETCDCTL_ENDPOINTS"]; ours && theirs == "" && isSnapshot(args) && flaw(best) != "" {
		a.talk("warning: the best member that answers is %s, %s\n  see: kuorum status\n", best.Name, flaw(best))
	}
	env := a.environ(chosen)
	if l.Spec.EtcdExternal() && !insideLab(l.Spec) {
		path, err := a.bundled("etcdctl")
		if err != nil {
			return err
		}
		return become(path, append([]string{"etcdctl"}, args...), env)
	}
	pid, ok := l.Running()
	if !ok || pid == 0 {
		return &cluster.Problem{What: fmt.Sprintf("lab %q is not running", l.Name), Do: "kuorum up " + l.Name, Exit: cluster.ExitNoQuorum}
	}
	path, err := a.bundled("etcdctl")
	if err != nil {
		return err
	}
	return host.ExecInNetwork(pid, path, append([]string{"etcdctl"}, args...), env)
}

// notAmong is the first of a list with commas that is none of those endpoints, with its scheme or without; empty: all are.
func notAmong(endpoints []string, list string) string {
	for one := range strings.SplitSeq(list, ",") {
		if !slices.Contains(endpoints, one) && !slices.Contains(endpoints, "https://"+one) {
			return one
		}
	}
	return ""
}

// bestFirst sorts the endpoints of members by byWorth, as far as machines tell of them, and returns the machine of the first.
func bestFirst(endpoints []string, machines []lab.MachineStatus) (sorted []string, best lab.MachineStatus) {
	at := map[string]lab.MachineStatus{}
	for _, m := range machines {
		at[component.ClientURL(cluster.Node{Address: m.Address})] = m
	}
	sorted = slices.SortedStableFunc(slices.Values(endpoints), func(a, b string) int { return byWorth(at[a], at[b]) })
	if len(sorted) > 0 {
		best = at[sorted[0]]
	}
	return sorted, best
}

// byWorth puts the machine first whose member of etcd has the best data. Where only the first is asked, another
// would give old or damaged data and not say so, or be waited for without end.
func byWorth(a, b lab.MachineStatus) int {
	doubtA, appliedA := worth(a)
	doubtB, appliedB := worth(b)
	return cmp.Or(cmp.Compare(doubtA, doubtB), cmp.Compare(appliedB, appliedA))
}

// doubt is how much speaks against the data of a machine's member.
type doubt int

const (
	memberFollows doubt = iota
	memberLeaderless
	memberUnknown
	memberCorrupt
	memberDown
	memberOff
)

// flaw is what is known to be wrong with a snapshot of that machine's member, if it gives one.
func flaw(m lab.MachineStatus) string {
	d, _ := worth(m)
	return map[doubt]string{
		memberLeaderless: "which has no leader and may lack the latest writes",
		memberCorrupt:    "whose data is damaged: keep your older snapshots",
	}[d]
}

// worth is the doubt about a machine's member, and the last entry that it has applied.
func worth(m lab.MachineStatus) (d doubt, applied uint64) {
	if m.Power != lab.PowerOn {
		return memberOff, 0
	}
	if m.Agent == nil || m.Agent.Etcd == nil {
		return memberUnknown, 0
	}
	switch e := m.Agent.Etcd; {
	case e.Error != "":
		return memberDown, 0
	case cluster.Damaged(e.ID, e.Alarms):
		return memberCorrupt, e.AppliedIndex
	case e.Leader == "":
		return memberLeaderless, e.AppliedIndex
	default:
		return memberFollows, e.AppliedIndex
	}
}

// runtimeTool runs on the machine itself: crictl and ctr need its sockets and its files.
func (a *app) runtimeTool(cmd *cobra.Command, l *lab.Lab, tool string, args []string) error {
	name, args, err := takeNode(args)
	if err != nil {
		return err
	}
	if name == "" {
		status, err := l.Power(cmd.Context())
		if err != nil {
			return err
		}
		m, err := someMachine(status)
		if err != nil {
			return err
		}
		name = m.Name
	}
	return a.inMachine(cmd.Context(), l, name, append([]string{"/usr/local/bin/kuorum", tool}, args...), a.process.In)
}

// takeNode takes a leading --node NODE out of a tool's arguments.
func takeNode(args []string) (name string, rest []string, err error) {
	if len(args) == 0 {
		return "", args, nil
	}
	if value, ok := strings.CutPrefix(args[0], "--node="); ok {
		args = append([]string{"--node", value}, args[1:]...)
	}
	if args[0] != "--node" {
		return "", args, nil
	}
	if len(args) < 2 || args[1] == "" {
		return "", nil, usage("--node needs the name of a machine")
	}
	return args[1], args[2:], nil
}

func (a *app) becomeBundled(name string, args []string, env map[string]string) error {
	path, err := a.bundled(name)
	if err != nil {
		return err
	}
	return become(path, append([]string{name}, args...), a.environ(env))
}

// bundled is the path of an unpacked program. What an earlier command
// unpacked is used as it is: `up` verifies it. It fails after a ^C, of which the program would not hear.
func (a *app) bundled(name string) (string, error) {
	if err := context.Cause(a.context); err != nil {
		return "", err
	}
	store, err := a.store()
	if err != nil {
		return "", err
	}
	b, err := a.bundle()
	if err != nil {
		return "", err
	}
	path := filepath.Join(b.Dir(store.BundleDir()), "bin", name)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	dir, err := b.Unpack(a.context, store.BundleDir(), nil)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, "bin", name), nil
}

// environ is our environment with vars that the caller has not set himself; those that say which cluster is
// meant, and by which way, in any case. No name is there twice: programs would see the first, the caller's.
func (a *app) environ(vars map[string]string) []string {
	set := maps.Clone(vars)
	maps.DeleteFunc(set, func(key, _ string) bool {
		return a.process.Env(key) != "" && !slices.Contains([]string{"KUBECONFIG", "KUORUM_CLUSTER", "NO_PROXY"}, key)
	})
	var env []string
	for _, variable := range a.process.Environ {
		key, _, _ := strings.Cut(variable, "=")
		if _, ours := set[key]; !ours {
			env = append(env, variable)
		}
	}
	for key, value := range set {
		env = append(env, key+"="+value)
	}
	return env
}

func become(path string, argv, env []string) error {
	err := syscall.Exec(path, argv, env)
	return fmt.Errorf("cannot run %s: %w", path, err)
}
