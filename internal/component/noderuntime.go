package component

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kuorum/internal/cluster"
)

// PauseImage is the sandbox image; it is made from the bundle, never pulled.
const PauseImage = "registry.k8s.io/pause:3.10.2"

func containerd(m Machine) Component {
	return Component{
		Name:  "containerd",
		Path:  m.bin("containerd"),
		Args:  []string{"--config=" + component("containerd.toml")},
		Files: append([]File{config("containerd.toml", containerdConfig(m))}, registries(m)...),
		Dirs:  []string{"/var/lib/containerd", "/etc/cni/net.d"},
		// Without the sandbox image the first pods would fail and back off.
		Ready:      both(runtimeReady(ContainerdSocket), fileReady(ImagesFile)),
		HangsAfter: shortSilence,
		// Shims and pods outlive containerd; it has little to finish.
		StopTimeout: 10 * time.Second,
		ExactTimers: true,
		// The eight processes that start a pod inherit it. All but the shim end before they have much garbage, and would
		// look for it all the time.
		Heap: []string{"GOGC=100"},
	}
}

func containerdConfig(m Machine) []byte {
	plugins := PluginDir
	if !m.Spec.ConnectsPods() {
		plugins = "/opt/cni/bin" // where installers of others put theirs
	}
	return fmt.Appendf(nil, `version = 4
root = '/var/lib/containerd'
state = '/run/containerd'
# Snapshotters and services that nothing here uses; each costs memory.
disabled_plugins = [
  'io.containerd.snapshotter.v1.blockfile', 'io.containerd.snapshotter.v1.btrfs',
  'io.containerd.snapshotter.v1.devmapper', 'io.containerd.snapshotter.v1.erofs',
  'io.containerd.snapshotter.v1.zfs', 'io.containerd.differ.v1.erofs',
  'io.containerd.tracing.processor.v1.otlp', 'io.containerd.internal.v1.tracing',
  'io.containerd.nri.v1.nri',
]

[plugins.'io.containerd.server.v1.grpc']
  address = '%s'

# A layer is on the disk before containerd notes that it has it: else a power
# cut leaves an image of empty files, which is never pulled again.
[plugins.'io.containerd.service.v1.diff-service']
  sync_fs = true

[plugins.'io.containerd.cri.v1.images']
  # The transfer service would unpack without that.
  use_local_image_pull = true

[plugins.'io.containerd.cri.v1.images'.pinned_images]
  sandbox = '%s'

[plugins.'io.containerd.cri.v1.images'.registry]
  config_path = '%s'

[plugins.'io.containerd.cri.v1.runtime']
  # Lowering oom_score_adj needs CAP_SYS_RESOURCE; without it every sandbox
  # would fail, so it is left alone there.
  restrict_oom_score_adj = %t
  # As often as kubelet looks itself. Each second, the default, wakes every pod's shim.
  stats_collect_period = '10s'

[plugins.'io.containerd.cri.v1.runtime'.cni]
  bin_dirs = ['%s', '%s']
  # Else a process more for each pod, to set its loopback up.
  use_internal_loopback = true
  conf_dir = '/etc/cni/net.d'

[plugins.'io.containerd.cri.v1.runtime'.containerd]
  default_runtime_name = 'runc'

[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc]
  runtime_type = 'io.containerd.runc.v2'

[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.runc.options]
  BinaryName = '%s'
  SystemdCgroup = false
`, ContainerdSocket, PauseImage, RegistriesDir, !m.LowerOOM, filepath.Join(m.Bundle, "bin"), plugins, m.bin("runc"))
}

// Synced is the flag of "ctr images import" with which an image outlives a power cut that comes right after (ADR 0056).
const Synced = "--local"

// RegistriesDir is where containerd, and whoever knows it, looks for what is said of registries.
const RegistriesDir = "/etc/containerd/certs.d"

// registries are the mirrors, and in a lab the host behind them, which fetches what nobody there could.
func registries(m Machine) []File {
	files := Mirrors(m.Spec)
	relay := m.Spec.RegistryRelay()
	if !m.Share.lab() || relay == "" {
		return files
	}
	if !slices.ContainsFunc(files, func(f File) bool { return f.Path == defaultRegistry }) {
		files = append(files, File{Path: defaultRegistry, Mode: 0o644, Reread: true})
	}
	for i := range files {
		files[i].Data = fmt.Appendf(files[i].Data, "\n# The lab's host.\n[host.'http://%s']\n  capabilities = ['pull', 'resolve']\n", relay)
	}
	return files
}

// defaultRegistry is of those that have no file of their own.
const defaultRegistry = RegistriesDir + "/_default/hosts.toml"

// Mirrors has a file for each registry that has some. The registry itself is asked last: containerd
// knows where it is. A mirror that is lost may not cost more than a moment: pods wait.
func Mirrors(spec *cluster.Spec) []File {
	var files []File
	for _, m := range spec.Spec.Registries.Mirrors {
		text := []byte("# From spec.registries.mirrors of cluster.yaml.\n")
		for _, endpoint := range m.Endpoints {
			text = fmt.Appendf(text, "\n[host.'%s']\n  capabilities = ['pull', 'resolve']\n  dial_timeout = '3s'\n", endpoint)
		}
		files = append(files, File{Path: filepath.Join(RegistriesDir, m.Directory(), "hosts.toml"), Data: text, Mode: 0o644, Reread: true})
	}
	return files
}

// StaticPods is where kubelet looks for pods of its own in a lab, as kubeadm has it. On other machines kubeadm may have left
// some there.
const StaticPods = "/etc/kubernetes/manifests"

func kubelet(m Machine) Component {
	dirs := []string{"/var/lib/kubelet"}
	if m.Share.lab() {
		dirs = append(dirs, StaticPods)
	}
	return Component{
		Name: "kubelet",
		Path: m.bin("kubelet"),
		Args: []string{
			"--config=" + component("kubelet.yaml"),
			"--kubeconfig=" + etc("kubelet.conf"),
			"--hostname-override=" + m.Node.Name,
			"--node-ip=" + strings.TrimSuffix(m.Node.Address+","+m.IPv6, ","),
			"--node-labels=" + labels(m.Node.AllLabels()),
			"--root-dir=/var/lib/kubelet",
		},
		Heap:        largeHeap(),
		After:       []string{"containerd", "endpoint"},
		Files:       []File{config("kubelet.yaml", kubeletConfig(m))},
		Dirs:        dirs,
		Ready:       httpReady("http://127.0.0.1:10248/healthz"),
		HangsAfter:  shortSilence,
		StopTimeout: 10 * time.Second,
	}
}

func labels(set map[string]string) string {
	var words []string
	for _, key := range slices.Sorted(maps.Keys(set)) {
		words = append(words, key+"="+set[key])
	}
	return strings.Join(words, ",")
}

// kubeletConfig asks for webhook authorization and a certificate of every
// caller. Eviction thresholds are absolute: a percentage of a large
// disk would evict pods with tens of GB free. But that of inodes is one: btrfs counts none, and
// a number would always be undercut. Images are not collected in a lab, since
// an imported one could not be pulled again (ADR 0010). Where there is an iptables, kubelet makes
// chains by which CNI plugins choose their kind of it: only somebody else's plugin does, and nobody
// would remove them from a machine that leaves.
func kubeletConfig(m Machine) []byte {
	k := m.Spec.Spec.Kubernetes
	text := fmt.Sprintf(`apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: %s
authentication:
  anonymous: {enabled: false}
  webhook: {enabled: true, cacheTTL: 2m}
  x509: {clientCAFile: %s}
authorization:
  mode: Webhook
cgroupDriver: cgroupfs
failCgroupV1: false
clusterDNS: [%s]
clusterDomain: %s
containerRuntimeEndpoint: unix://%s
enableServer: true
evictionHard: {memory.available: 100Mi, nodefs.available: 500Mi, imagefs.available: 500Mi, nodefs.inodesFree: "1%%"}
failSwapOn: false
healthzBindAddress: 127.0.0.1
makeIPTablesUtilChains: %t
maxPods: %d
readOnlyPort: 0
resolvConf: %s
serializeImagePulls: false
maxParallelImagePulls: 4
shutdownGracePeriod: 0s
tlsCertFile: %s
tlsPrivateKeyFile: %s
tlsMinVersion: VersionTLS12
`, m.Node.Address, pki("ca.crt"), m.Spec.Spec.DNS.Address, m.Spec.Spec.DNS.Domain, ContainerdSocket,
		!m.Spec.ConnectsPods(), k.MaxPods, cmp.Or(m.Resolver, ResolvConf), pki("kubelet.crt"), pki("kubelet.key"))
	if m.Share.lab() {
		text += "imageGCHighThresholdPercent: 100\nstaticPodPath: " + StaticPods + "\n"
	}
	if lease := k.NodeLifecycle.Lease(); lease != cluster.DefaultNodeLifecycle().Lease() {
		text += fmt.Sprintf("nodeLeaseDurationSeconds: %d\n", lease.Seconds())
	}
	if len(m.Node.Taints) > 0 {
		text += "registerWithTaints:\n" + yamlTaints(m.Node.Taints)
	}
	if len(k.FeatureGates) > 0 {
		text += "featureGates:\n" + yamlGates(k.FeatureGates)
	}
	return []byte(text)
}

func yamlTaints(taints []string) string {
	var text strings.Builder
	for _, taint := range taints {
		t, _ := cluster.ParseTaint(taint) // Validate has seen to it
		fmt.Fprintf(&text, "- {key: %q, value: %q, effect: %s}\n", t.Key, t.Value, t.Effect)
	}
	return text.String()
}

func yamlGates(gates map[string]bool) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(gates)) {
		fmt.Fprintf(&text, "  %s: %t\n", name, gates[name])
	}
	return text.String()
}

// kubeProxy runs in nftables mode. In a lab the limits of conntrack are the host
// kernel's, not the machine's: 0 leaves them as they are. Its timeouts are the machine's.
func kubeProxy(m Machine) Component {
	text := fmt.Sprintf(`apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
bindAddress: %[1]s
healthzBindAddress: %[5]s
metricsBindAddress: 127.0.0.1:%[6]d
clusterCIDR: %[2]s
hostnameOverride: %[3]q
clientConnection: {kubeconfig: %[4]s}
nftables: {minSyncPeriod: 100ms, syncPeriod: 30s}
`, m.Node.Address, m.Spec.Spec.Network.PodRanges(), m.Node.Name, etc("kube-proxy.conf"), ProxyHealth(m.Node), portProxyMetrics)
	if m.IPv6 != "" { // it looks for them once, when it starts; with another one it is restarted
		text += fmt.Sprintf("nodePortAddresses: [%s/32, \"%s/128\"]\n", m.Node.Address, m.IPv6)
	}
	if m.Share.lab() {
		text += "conntrack: {maxPerCore: 0, min: 0}\n"
	}
	if gates := m.Spec.Spec.Kubernetes.FeatureGates; len(gates) > 0 {
		text += "featureGates:\n" + yamlGates(gates)
	}
	return Component{
		Name:        "kube-proxy",
		Path:        m.bin("kube-proxy"),
		Args:        []string{"--config=" + component("kube-proxy.yaml")},
		Heap:        largeHeap(),
		After:       []string{"endpoint", "kubelet"},
		Files:       []File{config("kube-proxy.yaml", []byte(text))},
		Ready:       httpReady(proxyLives(m.Node)),
		HangsAfter:  shortSilence,
		StopTimeout: 5 * time.Second,
	}
}

// ProxyHealth is where the kube-proxy of a node tells how it is.
func ProxyHealth(n cluster.Node) netip.AddrPort {
	address, _ := netip.ParseAddr(n.Address) // Validate has seen to it
	return netip.AddrPortFrom(address, portProxy)
}

func proxyLives(n cluster.Node) string { return "http://" + ProxyHealth(n).String() + "/livez" }
