package node

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"kuorum/internal/addresspool"
	"kuorum/internal/bundle"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/host"
	"kuorum/internal/keyring"
	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
	"kuorum/internal/pause"
	"kuorum/internal/podnet"
	"kuorum/internal/zones"
)

// cniFile is the first by its name, which containerd takes: others leave theirs behind.
const cniFile = "/etc/cni/net.d/00-kuorum.conflist"

// prepare sets what a node needs of its machine.
func prepare(m component.Machine) error {
	err := errors.Join(os.MkdirAll(component.RunDir, 0o755), link(m.Bundle, component.BundleLink))
	if err != nil || !m.Node.Role.RunsPods() {
		return err
	}
	return errors.Join(
		servePods(m), probeEtcd(m),
		link(m.Kuorum, filepath.Join(component.PluginDir, component.PolicyPlugin)),
		// Where the books look for them.
		link(filepath.Join(component.EtcDir, "pki"), "/etc/kubernetes/pki"),
		link(filepath.Join(component.EtcDir, "admin.conf"), "/etc/kubernetes/admin.conf"),
		os.MkdirAll("/var/lib/kubelet", 0o700), link(filepath.Join(component.EtcDir, "components/kubelet.yaml"), "/var/lib/kubelet/config.yaml"),
	)
}

// probeEtcd has the kernel find out within seconds, and not after two hours, that idle connections with an etcd on another
// machine are dead. An API server has some sixty with each member, leaves them to the kernel's defaults, and fails a write
// on each that has outlived that machine's power. Other programs that use the defaults give up a peer that answers no probe for ten minutes.
func probeEtcd(m component.Machine) error {
	if m.Node.Role != cluster.RoleServer || m.Spec.HasMember(m.Node) {
		return nil
	}
	const keepalive = "net/ipv4/tcp_keepalive_"
	return errors.Join(host.Sysctl(keepalive+"probes", "120"), host.Sysctl(keepalive+"intvl", "5"), host.Sysctl(keepalive+"time", "10"))
}

// servePods has the kernel pass pods' packets on, and take their questions to the DNS.
func servePods(m component.Machine) error {
	dns, err := netip.ParseAddr(m.Spec.Spec.DNS.Address)
	if err != nil {
		return fmt.Errorf("cannot read the DNS address: %w", err)
	}
	return errors.Join(host.Sysctl("net/ipv4/ip_forward", "1"), forwardIPv6(m), host.AnswerAsGateway(), host.AddLoopbackAddress(dns))
}

// forwardIPv6 is for machines whose pods have that too.
func forwardIPv6(m component.Machine) error {
	if m.IPv6 == "" {
		return nil
	}
	own, err := netip.ParseAddr(m.IPv6)
	if err != nil {
		return fmt.Errorf("cannot read this machine's address of IPv6: %w", err)
	}
	link, err := host.LinkOf(own)
	if err != nil {
		return err
	}
	return host.ForwardIPv6(link)
}

// writeOrKeep is writeFiles, but an agent that begins does with older files of those that are read again, and tries later: on
// a full disk it must come as far as to kubelet, which makes room.
func (a *Agent) writeOrKeep(c component.Component) error {
	err := writeFiles(c)
	if err == nil || a.supervisor != nil || !hasFiles(c) {
		return err
	}
	a.options.Log.Error("cannot follow a change, will try again", "error", err)
	a.refused = true
	c.Files = slices.DeleteFunc(slices.Clone(c.Files), func(f component.File) bool { return f.Reread })
	return writeFiles(c)
}

// importImages gives containerd the images of the bundle, so that none has to
// be pulled. Kubelet waits for it: component.ImagesFile is part of
// containerd's readiness.
func (a *Agent) importImages(ctx context.Context) error {
	// Without that file there are no pods yet. A power cut leaves the records of their addresses empty, and who has an address without
	// a name keeps it for ever. The directory stays: on a full disk the plugin could make none, and no pod be evicted.
	if _, err := os.Stat(component.ImagesFile); err != nil {
		records, _ := filepath.Glob(component.AddressesDir + "/*") // the pattern is good
		for _, record := range records {
			if err := os.Remove(record); err != nil {
				a.options.Log.Warn("the address of a pod that is gone may stay taken", "error", err)
			}
		}
	}
	images := bundle.Images{Dir: a.options.Bundle, Socket: component.ContainerdSocket, Flag: component.Synced, Note: component.ImagesFile}
	a.retry(ctx, "import images", images.Import)
	return nil
}

// keepCNI writes the pods' network configuration as soon as flannel knows the
// node's range, for which pods wait, and puts it back within seconds when
// somebody changes it.
func (a *Agent) keepCNI(ctx context.Context, subnetFile, path string) error {
	for said, wait := "", 100*time.Millisecond; ; {
		err := writeCNI(subnetFile, path, a.machine.Spec.Spec.Network.LoadBalancers.Addresses...)
		switch outcome := fmt.Sprint(err); {
		case outcome == said || errors.Is(err, fs.ErrNotExist):
		case err == nil:
			said, wait = outcome, 5*time.Second
			a.options.Log.Info("done", "step", "configure pod network")
		default:
			said = outcome
			a.options.Log.Warn("cannot configure the pod network", "error", err)
		}
		if !pause.For(ctx, wait) {
			return nil
		}
	}
}

// writeCNI writes the configuration at path for the range in subnetFile, unless
// it is there already. services are the addresses that Services may have.
func writeCNI(subnetFile, path string, services ...string) error {
	data, err := os.ReadFile(subnetFile)
	if err != nil {
		return err
	}
	subnets, mtu, err := component.ParseSubnet(data)
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", subnetFile, err)
	}
	want := component.CNI(subnets, mtu, services...)
	have, err := os.ReadFile(path)
	if err == nil && bytes.Equal(have, want) {
		return nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return host.WriteFile(path, want, 0o644)
}

// keepPolicies has the kernel keep the NetworkPolicies of this machine's pods.
func (a *Agent) keepPolicies(ctx context.Context) error {
	api, err := kubeapi.New(filepath.Join(component.EtcDir, "flannel.conf"), askAPI)
	if err != nil {
		return err
	}
	dns, err := netip.ParseAddr(a.machine.Spec.Spec.DNS.Address)
	if err != nil {
		return fmt.Errorf("cannot read the DNS address: %w", err)
	}
	keeper := podnet.New(podnet.Config{
		Node: a.machine.Node.Name, DNS: dns, IPv6: a.machine.Spec.Spec.Network.DualStack(), VXLAN: component.VXLAN(a.machine.Spec),
		Balancer: a.podsBalancer, Gate: podnet.MachineGate, API: api, Log: a.options.Log,
	})
	a.policies.Store(keeper)
	return cmp.Or(keeper.Run(ctx), ctx.Err())
}

// podsBalancer is by what pods reach the API. A removed node runs none, and the NetworkPolicies of another pod network would not know of it.
func (a *Agent) podsBalancer() (b netpolicy.Balancer) {
	if !a.machine.Spec.ConnectsPods() || a.options.struck {
		return b
	}
	own, _ := netip.ParseAddr(a.machine.Node.Address) // Validate has seen to all of them
	b.Address = netip.AddrPortFrom(own, component.PortAPI)
	for _, n := range a.spec.Load().Servers() {
		address, _ := netip.ParseAddr(n.Address)
		b.Servers = append(b.Servers, netip.AddrPortFrom(address, component.PortAPIServer))
	}
	return b
}

// keepTables leads the Services kube-dns and kubernetes to the machine itself, and has components write their rules
// again when somebody has removed them.
func (a *Agent) keepTables(ctx context.Context) {
	a.tables.Store(a.newTables())
	a.tables.Load().Run(ctx)
}

func (a *Agent) newTables() *podnet.Tables {
	spec := a.machine.Spec
	return &podnet.Tables{
		DNSService: spec.DNSServiceIP().String(), DNS: spec.Spec.DNS.Address, Network: spec.Spec.Network,
		APIService: spec.ServiceIP().String(), Balancer: a.podsBalancer().Address, Log: a.options.Log,
		Restore: func() error { return servePods(a.machine) },
		Writers: a.supervisor, ProxyHealth: component.ProxyHealth(a.machine.Node), IPv6: a.machine.IPv6 != "",
	}
}

// keepZones has the machine's DNS serve what the cluster adds to it, and ask whom the machine asks.
func (a *Agent) keepZones(ctx context.Context) error {
	api, err := kubeapi.New(filepath.Join(component.EtcDir, "flannel.conf"), askAPI)
	if err != nil {
		return err
	}
	keeper := zones.New(zones.Config{
		CoreDNS:  filepath.Join(a.options.Bundle, "bin", "coredns"),
		Corefile: component.Corefile(a.machine, component.TrialAddress, component.TrialAddress),
		Service:  zones.Service{Name: "kubernetes.default.svc." + a.machine.Spec.Spec.DNS.Domain, Address: a.machine.Spec.ServiceIP()},
		Own:      []string{a.machine.Spec.Spec.DNS.Address, a.machine.Spec.DNSServiceIP().String()},
		Dir:      component.CustomDNSDir(), Scratch: filepath.Join(component.RunDir, "dns-trial"),
		OwnCorefile: a.corefile, Ready: component.DNSReady(), API: api, APIReached: component.APIReached(), Log: a.options.Log,
		Restart: func(ctx context.Context) error { return a.supervisor.Restart(ctx, "coredns", nil) },
	})
	a.zones.Store(keeper)
	keeper.Run(ctx)
	return ctx.Err()
}

const (
	// answersWithin is how long a new member that has all data may need to answer.
	answersWithin = 500 * time.Millisecond
	// littleData is for how many bytes it is worth to start again: etcd compares them with the other members' first.
	littleData = 64 << 20
)

// answerSoon starts the etcd of a new member again when it has the leader's snapshot and answers nobody. A member makes
// itself known first of all. When the snapshot has that already it does not learn that it was done, and tries again after
// 5 s and two elections. Who does not answer is not promoted, so nobody needs it yet.
func (a *Agent) answerSoon(ctx context.Context) {
	for whole := false; !a.joined(); whole = hasSnapshot(component.EtcdData) {
		if a.etcdAnswers(ctx) || ctx.Err() != nil {
			return
		}
		if !whole {
			continue
		}
		if err := a.supervisor.Restart(ctx, "etcd", nil); err != nil {
			a.options.Log.Info("etcd answers a little later", "reason", err)
		}
		return
	}
}

// etcdAnswers waits for an answer for answersWithin.
func (a *Agent) etcdAnswers(ctx context.Context) bool {
	limited, cancel := context.WithTimeout(ctx, answersWithin)
	defer cancel()
	client, err := a.member.etcd.At(component.EtcdClient) // one that was refused would not try again now
	if err == nil {
		defer func() { _ = client.Close() }()
		if client.Status(limited).Error == "" {
			return true
		}
	}
	<-limited.Done()
	return false
}

// hasSnapshot tells whether an etcd has the leader's snapshot in its data directory, and that is little.
func hasSnapshot(data string) bool {
	found, _ := filepath.Glob(filepath.Join(data, "member/snap/*.snap"))
	db, err := os.Stat(filepath.Join(data, "member/snap/db"))
	return len(found) > 0 && err == nil && db.Size() <= littleData
}

// nameservers are whom this machine's CoreDNS asks for names that are not the cluster's.
func nameservers(spec *cluster.Spec) []string {
	file, _ := os.ReadFile(component.ResolvConf) // without it the C library does as with one that is empty
	return component.Nameservers(spec, file)
}

// corefile is that of this machine's CoreDNS, as it should be now.
func (a *Agent) corefile() component.File {
	machine := a.machine
	machine.Spec = a.spec.Load()
	machine.Nameservers = nameservers(machine.Spec)
	return component.OwnCorefile(machine)
}

// giveAddresses gives Services of type LoadBalancer their addresses, where cluster.yaml has some.
func (a *Agent) giveAddresses(ctx context.Context) {
	if pool := a.machine.Spec.Spec.Network.LoadBalancers.Pool(); len(pool) > 0 {
		addresspool.Keeper{Pool: pool, API: throughBalancer(a.server.api.Client), Log: a.options.Log}.Run(ctx)
	}
}

// applyObjects gives the system's own parts their permissions as soon as this server's API server answers. Then it keeps what
// people delete: the Service kube-dns, and this server's label, which goes with a Node that its kubelet makes anew.
func (a *Agent) applyObjects(ctx context.Context) error {
	client := a.server.api
	if err := a.supervisor.Wait(ctx, "kube-apiserver"); err != nil {
		return nil //nolint:nilerr // ctx has ended
	}
	a.retry(ctx, "apply system objects", func(ctx context.Context) error {
		return client.apply(ctx, slices.Concat(component.SystemObjects(), component.ElectionObjects(a.spec.Load()), component.AdmissionObjects())...)
	})
	dns := func(ctx context.Context) error { return client.apply(ctx, component.DNSObjects(a.spec.Load())...) }
	var beside sync.WaitGroup // it may fail for good: another Service can have taken its address
	beside.Go(func() { a.maintain(ctx, "apply the Service kube-dns", dns) })
	forget := func(ctx context.Context) error { return client.forgetAuthorities(ctx, a.etc) }
	beside.Go(func() { a.maintain(ctx, "remove old authorities from the API", forget) })
	a.maintain(ctx, "label the node", func(ctx context.Context) error { return client.labelServer(ctx, a.machine.Node.Name) })
	beside.Wait()
	return nil
}

// maintain is retry, and then does it again each minute until ctx ends.
func (a *Agent) maintain(ctx context.Context, what string, do func(context.Context) error) {
	a.retry(ctx, what, do)
	for pause.For(ctx, time.Minute) {
		if do(ctx) != nil { // retry would log each success
			a.retry(ctx, what, do)
		}
	}
}

// roleLabel marks a server as kubectl and the books know it; a kubelet may not give itself this label (NodeRestriction).
const roleLabel = `{"metadata":{"labels":{"node-role.kubernetes.io/control-plane":""}}}`

// apiClient is what an agent asks its own API server.
type apiClient struct{ *kubeapi.Client }

// apply creates or updates objects by server-side apply (KEP-555), and takes over fields that others have changed: they are the system's.
func (c apiClient) apply(ctx context.Context, objects ...component.Object) error {
	for _, o := range objects {
		if err := c.Patch(ctx, o.Path+"?fieldManager=kuorum&force=true", kubeapi.Apply, o.Body); err != nil {
			return err
		}
	}
	return nil
}

func (c apiClient) labelServer(ctx context.Context, name string) error {
	return c.Patch(ctx, nodesPath+name, kubeapi.MergePatch, roleLabel)
}

// forgetAuthorities has the cluster publish none that the server of dir has forgotten.
func (c apiClient) forgetAuthorities(ctx context.Context, dir string) error {
	var published keyring.Published
	if err := c.Get(ctx, keyring.PublishedPath, &published); err != nil {
		return err
	}
	patch, err := published.Forget(dir)
	if patch == "" {
		return err
	}
	return c.Patch(ctx, keyring.PublishedPath, kubeapi.MergePatch, patch)
}

// takeTurn readies what outdated components read when the next agent starts them anew: the
// cluster.yaml of now, and the keys for tokens without those that count no more.
func (a *Agent) takeTurn() error {
	a.renewing.Lock()
	defer a.renewing.Unlock()
	files, err := keyring.EndedTokens(a.etc, time.Now())
	return errors.Join(err, keyring.Write(a.etc, files), startBy(startedFile, a.spec.Load()))
}

// link makes path lead to target. Something else of that name is left alone:
// it is not ours.
func link(target, path string) error {
	if old, err := os.Readlink(path); err == nil && old != target {
		if err := os.Remove(path); err != nil {
			return fmt.Errorf("cannot replace %s: %w", path, err)
		}
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("cannot link %s: %w", path, err)
	}
	if err := os.Symlink(target, path); err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("cannot link %s: %w", path, err)
	}
	return nil
}

// stopComponents ends the balancer late: requests that are under way pass through it,
// and an API server that stops in order needs a moment to send its clients away. flanneld is the last: the balancer
// may hold the addresses of Services, and where flanneld does WireGuard's part their packets pass through it.
// It has a minute of its own, however much of ctx was spent on servers that are silent.
func (a *Agent) stopComponents(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	defer a.dropAddresses()
	if a.vip != nil {
		a.vip.Stops(ctx, a.machine.Node.Name+" stops")
	}
	return errors.Join(a.supervisor.Stop(ctx, "endpoint", "flannel"), a.supervisor.Stop(ctx, "flannel"), a.supervisor.Stop(ctx))
}
