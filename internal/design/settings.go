package design

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/sizing"
)

func (c core) decideRanges() Decision {
	n := c.spec.Spec.Network
	pods, _ := netip.ParsePrefix(n.Pods) // valid, see roomForAll
	d := Decision{
		Code: "ranges", Topic: "Addresses", Choice: fmt.Sprintf("machines %s, pods %s, Services %s", n.Nodes, n.Pods, n.Services), Field: "spec.network",
		Source: sizing.LargeClusters(), Also: []cluster.Source{sizing.Thresholds()},
		Why:      fmt.Sprintf("each node takes a /%d of the pods' range, and there is room for twice as many nodes. Both ranges, of pods and Services, must be free where your pods' packets go, and cannot be changed later.", n.PodPrefix),
		Costs:    "addresses that nothing near your pods can have",
		Loses:    fmt.Sprintf("a cluster that grows beyond %d nodes", 1<<(n.PodPrefix-pods.Bits())),
		Cheaper:  "a smaller range, where addresses are scarce: spec.network.pods",
		Stronger: "a larger one",
	}
	if c.Network == "" && c.Where != here {
		d.Why += " The machines' own addresses are examples: say their network with --network, or write them into the file."
	}
	return d
}

func (c core) decideBackend() Decision {
	n := c.spec.Spec.Network
	d := Decision{
		Code: "pod-network", Topic: "Pod network", Choice: fmt.Sprintf("flannel, %s, over links with an MTU of %d", n.Backend, n.MTU), Field: "spec.network.backend",
		Source:   cluster.Source{Name: "flannel, Backends", Address: "https://github.com/flannel-io/flannel/blob/master/Documentation/backends.md"},
		Why:      "packets of pods travel inside those of their nodes (UDP 8472), so any network between the nodes will do.",
		Costs:    "50 bytes of each packet, and some processor",
		Loses:    "who listens between the nodes: packets are not encrypted",
		Cheaper:  "host-gw, where no router is between the nodes",
		Stronger: "WireGuard, which encrypts them: --compliance encryption",
	}
	if c.asks(encryption) {
		d.Why = "packets of pods travel encrypted between their nodes (UDP 51820), over any network."
		d.Costs = "80 bytes of each packet, and much more processor where most traffic is between nodes"
		d.Loses = "what goes to nodes' own addresses or leaves their network: that is as its programs send it"
		d.Cheaper, d.Stronger = "vxlan, where nobody listens between the nodes", none
	}
	return d
}

func (c core) decideTimers() Decision {
	e := c.spec.Spec.Etcd
	d := Decision{
		Code: "etcd-timers", Topic: "etcd's timers", Field: "spec.etcd.heartbeat",
		Choice:   fmt.Sprintf("heartbeat %v, election %v", e.Heartbeat, e.ElectionTimeout),
		Source:   cluster.Source{Name: "etcd, Tuning", Address: "https://etcd.io/docs/v3.6/tuning/"},
		Why:      "a heartbeat is about the time between the members, an election ten times that.",
		Costs:    fmt.Sprintf("when the leader fails, nothing can be written for %v to %v", e.ElectionTimeout, 2*e.ElectionTimeout),
		Loses:    fmt.Sprintf("a leader that stands still for %v: another is elected", e.ElectionTimeout),
		Cheaper:  "longer ones, where disks are slow at times",
		Stronger: "members that are closer together",
	}
	if time.Duration(e.Heartbeat) == usualHeartbeat {
		d.Why = "etcd's own defaults, which suit machines that are up to 100 ms apart."
		d.Stronger = "shorter ones, once ways and disks are measured: kuorum etcd timers --apply"
	}
	return d
}

func (c core) decideQuota() Decision {
	e := sizing.EtcdOf(c.load)
	d := Decision{
		Code: "etcd-disk", Topic: "etcd's disk", Field: "spec.etcd.quotaMiB", Source: sizing.EtcdHardware(), Also: sizing.EtcdSources(),
		Choice:   fmt.Sprintf("an SSD that does %d fsyncs a second, one after the other; quota %d MiB", e.Fsyncs, c.spec.Spec.Etcd.QuotaMiB),
		Why:      fmt.Sprintf("writes a second: %.1f from the nodes alone, %.1f when most pods start. The database grows to about %d MB.", e.WritesIdle, e.WritesBusy, e.DatabaseMB),
		Costs:    fmt.Sprintf("%s, which the system can share", cluster.Count(c.voters, "SSD")),
		Loses:    "a disk that is full or slow: 99 of 100 writes must be on it within 10 ms (kuorum doctor --pre measures it)",
		Cheaper:  "hard disks, to learn or to test",
		Stronger: "an SSD for etcd alone",
	}
	if c.Disks == hdd {
		d.Choice = fmt.Sprintf("hard disks, of which etcd will be slow; quota %d MiB", c.spec.Spec.Etcd.QuotaMiB)
		d.Costs = "every write waits for a disk that turns, 5 to 15 ms and more when others use it; leaders may be lost"
		d.Cheaper, d.Stronger = none, fmt.Sprintf("%s with 40 GB, for etcd alone", cluster.Count(c.voters, "SSD"))
	}
	return d
}

func (c core) decideLabels() Decision {
	return Decision{
		Code: "labels", Topic: "Disks by label", Choice: "workers have the label " + diskLabel + ": ssd or hdd", Field: c.firstWorker(),
		Source:   cluster.Source{Name: "Kubernetes, Assign pods to nodes", Address: "https://kubernetes.io/docs/tasks/configure-pod-container/assign-pods-nodes/"},
		Why:      "pods that need a quick disk choose it by a nodeSelector. Which machine has which is a guess here: correct it.",
		Costs:    "servers and etcd come first: give them SSDs",
		Loses:    "a label that is not true: its pods have a slow disk",
		Cheaper:  "no labels, where no pod needs a quick disk",
		Stronger: "SSDs in all machines: --disks ssd",
		Example:  "# in a pod's template\nspec:\n  nodeSelector:\n    " + diskLabel + ": ssd\n",
	}
}

func (c core) decideVolumes() Decision {
	source := cluster.Source{Name: "Kubernetes, Storage classes", Address: "https://kubernetes.io/docs/concepts/storage/storage-classes/"}
	switch c.Volumes {
	case local:
		return Decision{
			Code: "volumes-local", Topic: "Volumes", Choice: "on the nodes' own disks", Source: source,
			Why:      "nothing is quicker, and a database with copies of its own needs nothing more.",
			Costs:    "somebody has to make a PersistentVolume for each disk",
			Loses:    "a node: its volumes are gone with it, and their pods wait for it",
			Cheaper:  none,
			Stronger: "disks that follow their pod: --volumes disks",
			Example:  storageClass{provisioner: "kubernetes.io/no-provisioner"}.manifest("local"),
		}
	case disks:
		return withDriver(c.place.disks, Decision{
			Code: "volumes-disks", Topic: "Volumes", Choice: "disks that follow their pod to another node", Source: source,
			Why:      "a pod finds its data again wherever it starts, in the same zone.",
			Loses:    "the zone that the disk is in, and the storage itself. Pods of a StatefulSet wait until a lost node is back, or somebody says that it is off (kuorum explain node-lost)",
			Cheaper:  "the nodes' own disks, for databases that copy their data themselves: --volumes local",
			Stronger: "a database with a copy in each zone",
		})
	case files:
		return withDriver(c.place.files, Decision{
			Code: "volumes-files", Topic: "Volumes", Choice: "files that many pods use at once", Source: source,
			Why:      "pods on different nodes read and write the same files.",
			Loses:    "the file server, which must be highly available on its own",
			Cheaper:  "a disk for each pod, where no two need the same: --volumes disks",
			Stronger: "object storage, or a database: they have copies of their own",
		})
	}
	return Decision{
		Code: "volumes-none", Topic: "Volumes", Choice: none, Source: source,
		Why:   "pods keep nothing, so any node can replace any other.",
		Costs: "a database elsewhere for what must be kept", Loses: "what a pod writes on its own disk: it ends with the pod",
		Cheaper: none, Stronger: "disks that follow their pod: --volumes disks",
	}
}

// withDriver adds how such volumes are made, where somebody knows.
func withDriver(class storageClass, d Decision) Decision {
	if class.provisioner == "" {
		d.Costs = "storage of your own that all nodes reach (Ceph, a SAN), and its CSI driver"
		return d
	}
	d.Costs = "somebody has to install the driver " + class.provisioner
	d.Example = class.manifest(strings.TrimPrefix(d.Code, "volumes-"))
	return d
}

// manifest is the StorageClass. A volume is made where its pod is to run, not before.
func (s storageClass) manifest(name string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "apiVersion: storage.k8s.io/v1\nkind: StorageClass\nmetadata: {name: %s}\nprovisioner: %s\nvolumeBindingMode: WaitForFirstConsumer\n", name, s.provisioner)
	if len(s.parameters) > 0 {
		b.WriteString("parameters:\n")
	}
	for _, p := range s.parameters {
		fmt.Fprintf(&b, "  %s: %q\n", p[0], p[1])
	}
	return b.String()
}

func (c core) decideRules() Decision {
	log := "1.1 GB, of 30 days at most"
	if c.Where == here {
		log = "64 MB"
	}
	d := Decision{
		Code: "security", Topic: "Rules", Choice: "Secrets encrypted on disk, a log of changes, pods at baseline", Field: "spec.kubernetes.podSecurity",
		Source:   cluster.Source{Name: "Kubernetes, Pod Security Standards", Address: "https://kubernetes.io/docs/concepts/security/pod-security-standards/"},
		Why:      "every kuorum cluster has them. The log is /var/log/kuorum/audit.log on each server, and holds the last " + log + ".",
		Costs:    "a little processor for each request",
		Loses:    "who reads a server's disk: the key is there as well",
		Cheaper:  none,
		Stronger: "restricted instead of baseline, for namespaces whose pods need no root",
	}
	if c.asks(audit) {
		d.Costs = "a place where the logs of all servers are collected as they are written"
	}
	if c.asks(encryption) {
		d.Loses += ". Volumes are encrypted only if their StorageClass says so"
	}
	return d
}

func (c core) decideBackup() Decision {
	return Decision{
		Code: "backup", Topic: "Backups", Choice: "a snapshot of etcd elsewhere, every few hours",
		Source:   cluster.Source{Name: "Kubernetes, Operating etcd clusters", Address: "https://kubernetes.io/docs/tasks/administer-cluster/configure-upgrade-etcd/"},
		Why:      "a quorum is no backup: what somebody deletes is deleted on all members at once. Keep /etc/kuorum/pki and /etc/kuorum/encryption.yaml of a server too, apart from the snapshots: without that key their Secrets cannot be read.",
		Costs:    fmt.Sprintf("about %d MB each, and somebody who sees that they arrive", sizing.EtcdOf(c.load).DatabaseMB),
		Loses:    "what was written since the last one",
		Cheaper:  "one a day",
		Example:  "kuorum etcdctl snapshot save etcd.snapshot\n",
		Stronger: "try it: a snapshot that nobody has restored is a hope",
	}
}
