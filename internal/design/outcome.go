package design

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"kuorum/internal/agent"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/review"
	"kuorum/internal/sizing"
	"kuorum/internal/survival"
)

// Other is something else that may suit better than a cluster of one's own.
type Other struct {
	Name string `json:"name"`
	Why  string `json:"why"`
}

// otherTools says it plainly when kuorum is not the best answer.
func (c core) otherTools() []Other {
	all := []Other{}
	add := func(when bool, name, why string) {
		if when {
			all = append(all, Other{Name: name, Why: why})
		}
	}
	machines := len(c.spec.Spec.Nodes)
	add(c.place.managed != "" && c.Operator != team && !c.asks(etcdApart), c.place.managed,
		"the cloud runs the control plane and answers for it at night, for less than machines for one of your own cost")
	add(c.Purpose == Learning && machines == 1, "minikube or kind",
		"one node is enough to learn kubectl and manifests, and they bring a registry, add-ons and a dashboard. kuorum is for what happens between several servers: kuorum up")
	add(c.Purpose != Learning && machines == 1, "k3s",
		"one machine cannot be highly available, whatever runs on it; k3s takes less memory there")
	add(c.room().machines == 2 && !c.etcdAway(), "a third, small machine",
		"of two servers both would be needed for a quorum, so a second one does not help. With a third anywhere else, a small server that takes no pods, any one may fail (kuorum explain witness)")
	return all
}

// review is what a review says of the file, but for what is said already of wishes that
// cannot be had.
func (c core) review() []cluster.Finding {
	same := map[string]string{"zone-majority": "wanted-zones", "zones-two": "wanted-zones", "voters-one": "wanted-survive", "machines-few": "wanted-survive", "election-long": "wanted-rtt", "pods-one-zone": "wanted-pods-zones"}
	spec := *c.spec
	spec.Spec.Accepts = nil // the file accepts its warnings since its owner is told of them here
	return slices.DeleteFunc(review.Spec(&spec), func(f cluster.Finding) bool {
		return f.Code == "pods-one-zone" && c.bears.zones > 0 || slices.ContainsFunc(c.unmet, func(u cluster.Finding) bool { return u.Code == same[f.Code] })
	})
}

// Recovery is what a loss costs: data, and time.
type Recovery struct {
	Lost string `json:"lost"`
	Data string `json:"data"` // recovery point
	API  string `json:"api"`  // recovery time
	Pods string `json:"pods"` // the same for what ran there
}

const (
	nothing  = "nothing"
	goOn     = "they go on"
	whenBack = "when it is back"
)

// recovery has a line for each thing that can be lost.
func (c core) recovery() []Recovery {
	all := []Recovery{{"a process", nothing, c.elected(), goOn}} // at the worst it is etcd's leader
	if c.mayLose == 0 {
		all[0].API = "seconds, until it runs again"
	}
	for _, role := range []cluster.Role{cluster.RoleServer, cluster.RoleEtcd, cluster.RoleBalancer} {
		if c.count(role) > 0 {
			all = append(all, c.losing(role))
		}
	}
	if c.workers > 0 {
		all = append(all, Recovery{"a worker", c.lostData(), "at once", c.replaced(1, c.bears.machines)})
	}
	return slices.Concat(all, c.losingZones(), []Recovery{{"all disks of etcd", "all since the last snapshot", "when it is restored", goOn}})
}

// losingZones has a line for the zones that the API needs, each of them, and one for the others.
func (c core) losingZones() []Recovery {
	if len(c.Zones) < 2 {
		return nil
	}
	layout := survival.Of(c.spec)
	var needed []string
	for _, z := range c.Zones {
		if !layout.WorksWithout(z.Name) {
			needed = append(needed, z.Name)
		}
	}
	if needed == nil {
		return []Recovery{{"a " + c.zone(), c.lostData(), c.followed(), c.replaced(c.inLargestZone(), c.bears.zones)}}
	}
	all := []Recovery{{c.zone() + " " + strings.Join(needed, " or "), nothing + ", if its disks are well", whenBack, whenBack}}
	if len(needed) < len(c.Zones) {
		all = append(all, Recovery{"another " + c.zone(), c.lostData(), c.followed(), c.replaced(c.inLargestZone(), 0)})
	}
	return all
}

// losing is the loss of one machine that the API may need.
func (c core) losing(role cluster.Role) Recovery {
	r := Recovery{Lost: role.Noun(), Data: nothing, API: c.followed(), Pods: goOn}
	if role == cluster.RoleServer && c.take {
		r.Data, r.Pods = c.lostData(), c.replaced(1, c.bears.machines)
	}
	if role == cluster.RoleBalancer {
		r.API = "3 s at most" // until its HAProxy is not heard any more
	}
	l := survival.Of(c.spec).Apart()
	first := slices.IndexFunc(c.spec.Spec.Nodes, func(n cluster.Node) bool { return n.Role == role })
	if !l.WorksWithout(l[first].Name) {
		r.Data, r.API = nothing+", if its disk is well", whenBack
		if r.Pods != goOn {
			r.Pods = whenBack
		}
	}
	return r
}

// elected is how long etcd takes for another leader. It is no limit: votes may be split.
func (c core) elected() string { return fmt.Sprintf("about %v", 2*c.spec.Spec.Etcd.ElectionTimeout) }

// followed is how long the API is away when a machine of it is lost: until etcd has another
// leader, and until clients are led elsewhere.
func (c core) followed() string {
	text := c.elected()
	switch c.endpoint() {
	case cluster.EndpointAddress:
		return text + ", and the balancer's checks"
	case cluster.EndpointLocal:
		return text + ", at another address"
	case cluster.EndpointVIP, cluster.EndpointHAProxy:
	}
	return text
}

// lostData is what ends with a machine, or with a zone.
func (c core) lostData() string {
	if c.Volumes == local {
		return "its volumes, if disks are lost"
	}
	return nothing
}

// inLargestZone is how many nodes for pods may be lost with a zone.
func (c core) inLargestZone() int {
	nodes := c.inZones(cluster.RoleWorker)
	if c.take {
		for i, n := range c.inZones(cluster.RoleServer) {
			nodes[i] += n
		}
	}
	return slices.Max(nodes)
}

// replaced is when pods of so many lost nodes run elsewhere: of many nodes in a zone one counts
// as lost every 10 s (Kubernetes' default, --node-eviction-rate). bears is how many such losses the
// others have room for.
func (c core) replaced(nodes, bears int) string {
	if nodes >= c.takers() {
		return whenBack // there is no other
	}
	after := time.Duration(c.spec.Spec.Kubernetes.NodeLifecycle.Replaced()) + time.Duration(nodes-1)*10*time.Second
	text := fmt.Sprintf("about %.0f minutes", math.Ceil(after.Minutes()))
	if after > 2*time.Hour {
		text = fmt.Sprintf("up to %.0f hours", math.Ceil(after.Hours()))
	}
	if bears == 0 {
		text += ", if there is room"
	}
	if c.Volumes == local || c.Volumes == disks {
		text += "; see Volumes"
	}
	return text
}

// Limit is how far a design is from what Kubernetes and etcd are tested with.
type Limit struct {
	What string `json:"what"`
	Here string `json:"here"`
	Most string `json:"most"`
}

// takers is how many nodes take pods of users.
func (c core) takers() int {
	if c.take {
		return c.workers + c.count(cluster.RoleServer)
	}
	return c.workers
}

func (c core) limits() []Limit {
	number := func(n int) string { return fmt.Sprint(n) }
	e := c.spec.Spec.Etcd
	takers := c.takers()
	return []Limit{
		{"nodes", number(c.load.Nodes), number(sizing.MostNodes)},
		{"pods", number(c.load.Pods), number(sizing.MostPods)},
		{"containers, with two a pod", number(2 * c.load.Pods), number(sizing.MostContainers)},
		{"Services, with one an application", number(c.services()), number(sizing.MostServices)},
		{"pods a node, on average", number((c.load.Pods + takers - 1) / max(takers, 1)), number(sizing.MostPodsPerNode)},
		{"etcd's database, MB", number(sizing.EtcdOf(c.load).DatabaseMB), number(e.QuotaMiB) + ", its quota"},
		{"time between members, there and back", c.RTT.String(), fmt.Sprintf("%v, with etcd's own timers", mostRTT)},
	}
}

// Port is what must be open to machines.
type Port struct {
	Port string `json:"port"`
	To   string `json:"to"`
	From string `json:"from"`
	For  string `json:"for"`
}

// ports are those between machines; what listens on a machine for itself is not here.
func (c core) ports() []Port {
	tcp := func(port int) string { return fmt.Sprintf("%d/tcp", port) }
	const servers, nodes, all = "servers", "servers and workers", "all machines"
	list := []Port{
		{tcp(component.PortAPI), servers, "whoever uses the API", "the API"},
		{tcp(component.PortAPIServer), servers, all, "kube-apiserver, for the nodes' own balancers"},
	}
	if c.count(cluster.RoleBalancer) > 0 {
		list[0].To = "balancers"
	}
	if c.count(cluster.RoleEtcd) > 0 {
		list = append(list, Port{tcp(component.PortEtcdClient), "etcd nodes", "servers and etcd nodes", "etcd's clients"},
			Port{tcp(component.PortEtcdPeer), "etcd nodes", "etcd nodes", "etcd's members among themselves"})
	} else {
		list = append(list, Port{fmt.Sprintf("%d-%d/tcp", component.PortEtcdClient, component.PortEtcdPeer), servers, servers, "etcd, and its members among themselves"})
	}
	overlay := Port{"8472/udp", nodes, nodes, "packets of pods (VXLAN)"}
	if c.asks(encryption) {
		overlay = Port{"51820/udp", nodes, nodes, "packets of pods (WireGuard)"}
	}
	list = append(list,
		Port{tcp(agent.Port), all, all, "kuorum's agents"},
		Port{tcp(component.PortKubelet), nodes, servers, "kubelet: logs, exec"},
		Port{tcp(component.PortAPI), nodes, "their own pods", "the Service kubernetes"},
		overlay,
		Port{"30000-32767", nodes, "whoever uses a NodePort", "Services of the type NodePort"},
	)
	if c.spec.Spec.Endpoint.HasVIP() {
		holders := map[bool]string{true: servers, false: "balancers"}[c.spec.ServersHoldVIP()]
		list = append(list, Port{"protocol 112", holders, holders, "who holds the virtual IP (VRRP)"})
	}
	return list
}
