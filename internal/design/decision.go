package design

import (
	"fmt"
	"math"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/review"
	"kuorum/internal/sizing"
	"kuorum/internal/survival"
)

// Decision is one choice, with all that counts for and against it: no part of it is empty but
// Example and Field.
type Decision struct {
	Code   string `json:"code"`
	Topic  string `json:"topic"`
	Choice string `json:"choice"`
	Why    string `json:"why"`
	Costs  string `json:"costs"`
	// Loses is what it does not survive.
	Loses    string         `json:"doesNotSurvive"`
	Cheaper  string         `json:"cheaper"`
	Stronger string         `json:"stronger"`
	Example  string         `json:"example,omitempty"` // to use with it
	Field    string         `json:"field,omitempty"`   // of cluster.yaml that follows from it
	Source   cluster.Source `json:"source"`
	// Also are documents behind single figures.
	Also []cluster.Source `json:"alsoSee,omitempty"`
}

// decisions lists them in the order in which people read them.
func (c core) decisions() []Decision {
	all := []Decision{c.decideVoters(), c.decideEtcd(), c.decideZones(), c.decideEndpoint()}
	if c.Where != here { // there all machines are one computer
		all = append(all, c.decideSize())
	}
	all = append(all, c.decideNodes(), c.decideServers(), c.decideRanges(), c.decideBackend(), c.decideTimers(), c.decideQuota())
	if c.Disks == mixed && c.workers > 0 {
		all = append(all, c.decideLabels())
	}
	return append(all, c.decideVolumes(), c.decideRules(), c.decideBackup())
}

func (c core) decideVoters() Decision {
	n, spare := c.voters, cluster.MayLose(c.voters)
	d := Decision{
		Code: "voters", Topic: "Quorum", Choice: cluster.Count(n, "member") + " of etcd", Field: "spec.nodes", Source: review.EtcdFAQ(),
		Why:      fmt.Sprintf("%s: quorum %d, may lose %d. An even number would lose no more, and has one more that can fail.", cluster.Count(n, "voter"), cluster.Quorum(n), spare),
		Costs:    fmt.Sprintf("%s, and each write waits until %d of %d have it on their disks", cluster.Count(n, "machine"), cluster.Quorum(n), n),
		Loses:    fmt.Sprintf("%s at a time: nothing can be written until one is back; pods that run go on", cluster.Count(spare+1, "voter")),
		Cheaper:  fmt.Sprintf("%s, which may lose %d", cluster.Count(n-2, "member"), spare-1),
		Stronger: fmt.Sprintf("%d members, which may lose %d", n+2, spare+1),
	}
	if n == 1 {
		d.Why = "1 voter: quorum 1, may lose 0. A second one would not help: both would be needed."
		d.Costs, d.Cheaper = "1 machine", none
		d.Loses = "its machine: the API is gone until that is back, and all data if its disk is lost"
	}
	if n >= review.MostVoters {
		d.Stronger = "none: each write waits for more than half of them. Several clusters survive more"
	}
	return d
}

func (c core) decideEtcd() Decision {
	d := Decision{
		Code: "etcd-stacked", Topic: "Where etcd is", Choice: "on the servers (stacked)", Field: "spec.nodes", Source: review.TopologyPage(),
		Why:      "one kind of machine to look after, and each API server asks the member beside it.",
		Costs:    "both share a disk: it must be quick, and nothing else may fill it",
		Loses:    "a server that fails: an API server and a voter are gone at once",
		Cheaper:  none,
		Stronger: "etcd on machines and disks of its own: --compliance external-etcd",
	}
	n := c.count(cluster.RoleEtcd)
	if n == 0 {
		return d
	}
	reason := "your rules ask for it."
	if c.large {
		reason = fmt.Sprintf("with %d nodes both an API server and etcd fill a large machine.", c.load.Nodes)
	}
	return Decision{
		Code: "etcd-apart", Topic: d.Topic, Choice: "on machines of its own (external etcd)", Field: d.Field, Source: d.Source,
		Why:      reason + " A busy API server takes no disk or processor from etcd, and who breaks into one does not have the other.",
		Costs:    cluster.Count(n, "machine") + " more, and a way over the network for each read and write",
		Loses:    "what each kind alone does not: the API needs etcd's quorum and a server",
		Cheaper:  "etcd on the servers (stacked)",
		Stronger: "two more members, and one more server",
	}
}

func (c core) decideZones() Decision {
	d := Decision{Code: "zones", Topic: "Failure domains", Field: "spec.nodes", Source: review.ZonesPage(), Cheaper: "all machines in one place"}
	if len(c.Zones) < 2 {
		d.Choice = "not known"
		d.Why = "a rack, a switch or a power line takes all of its machines at once. If more than half of the voters are there, the API goes with it."
		d.Costs, d.Loses, d.Cheaper = "nothing", "whatever all machines share", none
		d.Stronger = "three places: --zones a,b,c"
		return d
	}
	holds := map[string]int{}
	for _, n := range c.spec.EtcdNodes() {
		holds[n.Zone]++
	}
	var parts []string
	for _, z := range c.Zones {
		parts = append(parts, fmt.Sprintf("%s %d", z.Name, holds[z.Name]))
	}
	d.Choice = "voters: " + strings.Join(parts, ", ")
	d.Costs = fmt.Sprintf("each write crosses between %s: about %v", c.ZonesAre, time.Duration(c.RTT))
	if c.mayLoseZones == 0 {
		d.Why = fmt.Sprintf("one %s has half of the voters or more, however they are spread.", c.zone())
		d.Loses = c.zone() + " " + cluster.List(survival.Of(c.spec).WeakestPlaces())
		d.Stronger = "one more machine in a third place, as a witness"
		return d
	}
	d.Why = fmt.Sprintf("more than half of the voters are left when any %s fails.", c.zone())
	if c.mayLoseZones > 1 {
		d.Why = fmt.Sprintf("more than half of the voters are left when any %d %s fail.", c.mayLoseZones, c.ZonesAre)
	}
	d.Loses = fmt.Sprintf("%d %s at a time", c.mayLoseZones+1, c.ZonesAre)
	d.Stronger = fmt.Sprintf("%d places with voters, of which %d may be lost", 2*c.mayLoseZones+3, c.mayLoseZones+1)
	return d
}

func (c core) decideEndpoint() Decision {
	d := Decision{Code: "endpoint", Topic: "Address of the API", Field: "spec.endpoint", Source: c.place.source}
	switch c.endpoint() {
	case cluster.EndpointVIP:
		c.decideVIP(&d)
	case cluster.EndpointHAProxy:
		d.Choice = "HAProxy and keepalived on machines of their own"
		d.Why = "servers can be replaced while clients' address and connections stay where they are."
		d.Costs = cluster.Count(c.count(cluster.RoleBalancer), "machine") + "; they must be on one L2 network (no router between them)"
		d.Loses = "all balancers at a time"
		d.Cheaper, d.Stronger = "a virtual IP of the servers: --endpoint vip", "a balancer more"
	case cluster.EndpointAddress:
		d.Choice = "a load balancer for TCP in front of port 6443 of the servers"
		d.Why = "an address moves between machines only where no router is between them."
		if c.place.cloud() {
			d.Choice = c.place.balancer + " in front of port 6443 of the servers"
			d.Why = "the network there drops the packets of an address that a machine takes by itself (ARP), so a virtual IP does not work."
		}
		d.Costs = "the balancer; its name is in the certificates, so make it first, and say it: --api-address"
		d.Loses = "the balancer, which some clouds have in one zone only; the figures above are without it. Nodes need none: each has its own"
		d.Cheaper, d.Stronger = "each server's own address: --endpoint local", "a balancer in each zone, and a name that leads to all of them"
	case cluster.EndpointLocal:
		d.Choice = "each server's own address"
		d.Why = "you asked for it. Nodes find the API by their own balancers all the same."
		d.Loses = "for clients that know one server: that server"
		d.Costs, d.Cheaper, d.Stronger = "nothing", none, "one address that stays: --endpoint auto"
	}
	return d
}

func (c core) decideVIP(d *Decision) {
	d.Choice = "a virtual IP that one server holds (VRRP)"
	d.Why = "another server has it half a second after that one is gone, and no further machine is needed."
	d.Costs = "nothing; all servers must be on one L2 network (no router between them)"
	if c.place.moving != "" {
		d.Costs = "a setting of the network there: " + c.place.moving
	}
	d.Loses = "a network that parts the servers from their clients"
	d.Cheaper, d.Stronger = "each server's own address: clients try one after the other", "HAProxy and keepalived on machines of their own, where servers are replaced often: --endpoint haproxy"
	if c.count(cluster.RoleServer) == 1 {
		d.Why = "there is one server now. When more come the address stays, and another one can take it."
		d.Loses, d.Cheaper = "the server", "the server's own address: --endpoint local"
	}
}

// decideSize is about the machines that the API runs on.
func (c core) decideSize() Decision {
	size, servers := c.sizeOf(cluster.RoleServer), c.count(cluster.RoleServer)
	least, most := sizing.Advised(c.load.Nodes)
	d := Decision{
		Code: "server-size", Topic: "Size of the servers", Choice: fmt.Sprintf("%s each", size), Field: "spec.nodes", Source: sizing.Published()[0].Source, Also: sizing.ServerSources(),
		Why: fmt.Sprintf("the middle of what Kubernetes' own tests, k0s, k3s, RKE2 and OpenShift have for %s, and no less than etcd's own table. API server, controller-manager, scheduler and etcd take about %d GiB together, and %.1f CPUs of all servers when most pods start.",
			cluster.Count(c.load.Nodes, "node"), sizing.ControlPlaneMemory(c.load), max(sizing.ControlPlaneCPUs(c.load), 0.1)),
		Costs:    fmt.Sprintf("%d CPUs and %d GiB", servers*size.CPUs, servers*size.Memory),
		Loses:    fmt.Sprintf("more than %d pods that start in a second: the API gets slow", sizing.MostStarts(sizing.Server(c.load, servers), servers)),
		Cheaper:  fmt.Sprintf("%s, the least that one of them advises", least.Plus(c.server).Rounded()),
		Stronger: fmt.Sprintf("%s, the most", most.Plus(c.server).Rounded()),
	}
	if c.server.CPUs > 0 {
		d.Why += fmt.Sprintf(" The pods on each take %s more.", c.server)
	}
	return d
}

func (c core) decideNodes() Decision {
	d := Decision{Code: "nodes", Topic: "Nodes for pods", Field: "spec.nodes", Source: sizing.Reserved()}
	needs := fmt.Sprintf("%s of %s, and %d %% to grow: %s. With %s each (a guess unless you say it: --pod-cpu, --pod-memory) they ask for %s and %.0f GiB in busy hours. ",
		cluster.Count(c.Apps, "application"), cluster.Count(c.Replicas, "pod"), c.Growth, cluster.Count(c.need.pods, "pod"), c.podWords(), cluster.Count(int(math.Ceil(c.need.cpus)), "CPU"), c.need.memory)
	still := c.spare()
	if c.short {
		still = "Not all of it fits, see above."
	}
	d.Why = needs + still
	d.Loses = "more than that: pods wait for room. Pods of a lost node are replaced after about 6 minutes, Kubernetes' default; spec.kubernetes.nodeLifecycle makes it sooner"
	d.Cheaper = "fewer replicas"
	if c.Growth > 0 {
		d.Cheaper = "no room for growth: --growth 0"
	}
	if c.workers == 0 {
		d.Choice = "the servers themselves"
		d.Costs = "a pod that takes too much disk takes it from " + c.onServers() + ": set limits"
		d.Stronger = "workers of their own: --servers-take-pods no"
		return d
	}
	d.Choice, d.Field = fmt.Sprintf("%s with %s each", cluster.Count(c.workers, "worker"), c.worker), c.firstWorker()
	if c.server.CPUs > 0 {
		d.Choice += ", and the servers"
	}
	d.Costs = fmt.Sprintf("%d CPUs and %d GiB", c.workers*c.worker.CPUs, c.workers*c.worker.Memory)
	d.Stronger = "one more worker for each further failure"
	if c.Where == here {
		d.Choice, d.Costs = cluster.Count(c.workers, "worker"), "processor and memory of this computer"
	}
	return d
}

// firstWorker is where cluster.yaml begins with them.
func (c core) firstWorker() string { return fmt.Sprintf("spec.nodes[%d]", c.count(cluster.RoleServer)) }

// spare says what of the nodes may be lost without a pod being short of room.
func (c core) spare() string {
	noun, n := "node", c.bears.machines
	if c.bears.zones > 0 {
		noun, n = c.zone(), c.bears.zones
	}
	switch n {
	case 0:
		return "That fits."
	case 1:
		return "It still fits when any " + noun + " fails."
	}
	return fmt.Sprintf("It still fits when any %d %ss fail.", n, noun)
}

// onServers is what pods on servers may disturb.
func (c core) onServers() string {
	if c.etcdAway() {
		return "the API server"
	}
	return "etcd"
}

func (c core) decideServers() Decision {
	source := cluster.Source{Name: "Kubernetes, Taints and tolerations", Address: "https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/"}
	if c.take {
		gone := "that server's voter is gone with them"
		if c.etcdAway() {
			gone = "that API server is gone with them"
		}
		return Decision{
			Code: "servers-take-pods", Topic: "Pods on servers", Choice: "yes", Field: "spec.nodes", Source: source,
			Why:      "no machine stands idle, which is what counts with few of them.",
			Costs:    c.onServers() + " shares processor, memory and disk with your pods",
			Loses:    "pods that fill a disk or take all memory: " + gone,
			Cheaper:  none,
			Stronger: "a taint on servers: --servers-take-pods no",
		}
	}
	return Decision{
		Code: "servers-tainted", Topic: "Pods on servers", Choice: "no, they have a taint", Field: "spec.nodes", Source: source,
		Why:      "nothing that you deploy can take processor, memory or disk from the API server and etcd.",
		Costs:    "what the servers have to spare stands idle",
		Loses:    "all workers at a time: pods have nowhere to go, though the API works",
		Cheaper:  "fewer machines, which may have to be larger: --servers-take-pods yes",
		Stronger: none,
	}
}
