package lesson

import (
	"fmt"
	"strings"
	"time"

	"kuorum/internal/cluster"
)

func (c Cluster) leaderElection() []string {
	servers := c.Spec.Servers()
	lines := say("%s could do the work: %s.", cluster.Count(len(servers), "server"), cluster.List(names(servers)))
	if c.Status == nil {
		return lines
	}
	for _, l := range c.Status.Leaders {
		if l.Holder != "" {
			lines = append(lines, fmt.Sprintf("%s is at work on %s.", l.Name, l.Holder))
		}
	}
	return lines
}

func (c Cluster) lease() []string {
	var lines []string
	elections := c.Spec.Elections()
	for _, program := range []string{cluster.SchedulerName, cluster.ControllerManagerName} {
		e := elections[program]
		lines = append(lines, fmt.Sprintf("%s: renewed every %v, given up after %v, free after %v",
			program, e.RetryPeriod, e.RenewDeadline, e.LeaseDuration))
	}
	return lines
}

func (c Cluster) virtualIP() []string {
	e := c.Spec.Spec.Endpoint
	switch {
	case e.Type == cluster.EndpointAddress:
		return say("Clients use %s, which somebody else looks after.", e.Address)
	case !e.HasVIP():
		return say("There is none: each server answers at its own address.")
	}
	holders := names(c.Spec.VIPHolders())
	lines := say("%s is held by one of these: %s.", e.Address, cluster.List(holders))
	for _, r := range c.statuses() {
		if v := r.Status.VIP; v != nil && v.State == cluster.VIPActive {
			lines = append(lines, "Now it is "+r.Name+".")
		}
	}
	return lines
}

func (c Cluster) apiBalancer() []string {
	lines := say("The API servers are on %s. Each of the nodes has a balancer of its own: %s.",
		cluster.List(names(c.Spec.Servers())), cluster.List(names(c.Spec.KubernetesNodes())))
	if balancers := c.Spec.Balancers(); len(balancers) > 0 {
		lines = append(lines, "For all others there is HAProxy on "+cluster.List(names(balancers))+".")
	}
	return lines
}

func (c Cluster) staticPod() []string {
	for _, r := range c.statuses() {
		if r.Role != cluster.RoleServer {
			continue
		}
		var programs []string
		for _, p := range r.Status.Components {
			programs = append(programs, p.Name)
		}
		return say("Processes of %s: %s.", r.Name, cluster.List(programs))
	}
	return say("The control plane has none on %s.", cluster.List(names(c.Spec.KubernetesNodes())))
}

func (c Cluster) nodeLost() []string {
	takers := names(c.takers())
	var lines []string
	switch len(takers) {
	case 0:
		lines = say("No node takes pods that tolerate nothing.")
	case 1:
		lines = say("All pods are on %s: when it is lost they have nowhere to go.", takers[0])
	default:
		l := c.Spec.Spec.Kubernetes.NodeLifecycle
		lines = say("%s take pods. Those of a lost one leave their Services after %v, and start on another after %v.", cluster.List(takers), l.GracePeriod, l.Replaced())
	}
	if c.Status == nil {
		return lines
	}
	for _, r := range c.Status.Nodes {
		if r.Status == nil {
			lines = append(lines, r.Name+" does not answer now.")
		}
	}
	return lines
}

func (c Cluster) taints() []string {
	var lines []string
	for _, n := range c.Spec.KubernetesNodes() {
		if len(n.Taints) > 0 {
			lines = append(lines, n.Name+": "+strings.Join(n.Taints, ", "))
		}
	}
	if lines == nil {
		return say("cluster.yaml gives none: pods may go to %s.", cluster.List(names(c.Spec.KubernetesNodes())))
	}
	return lines
}

func (c Cluster) coldStart() []string {
	if c.Spec.EtcdExternal() {
		return say("Somebody else runs etcd. Once it is there, any one of %s is enough.", cluster.List(names(c.Spec.Servers())))
	}
	members := c.members()
	if c.Spec.EtcdApart() {
		return say("%d of %s are enough, whichever come first, and one of %s.", cluster.Quorum(len(members)), cluster.List(members), cluster.List(names(c.Spec.Servers())))
	}
	return say("%d of %s are enough, whichever come first.", cluster.Quorum(len(members)), cluster.List(members))
}

func (c Cluster) certificates() []string {
	life := time.Duration(c.Spec.Spec.Certificates.Life)
	lines := say("Certificates live %s here.", days(life))
	var first cluster.CertificateStatus
	node := ""
	for _, r := range c.statuses() {
		for _, f := range r.Status.Certificates {
			if node == "" || f.Until.Before(first.Until) {
				first, node = f, r.Name
			}
		}
	}
	if node == "" {
		return lines
	}
	left := first.Until.Sub(c.Status.Time)
	if left <= 0 {
		return append(lines, fmt.Sprintf("%s of %s has ended: kuorum explain certificate-expired", first.File, node))
	}
	return append(lines, fmt.Sprintf("The first to end is %s of %s, in %s.", first.File, node, days(left)))
}

func days(d time.Duration) string {
	if d < 48*time.Hour {
		return d.Round(time.Minute).String()
	}
	return cluster.Count(int(d.Hours()/24), "day")
}

func (c Cluster) exam() []string {
	pool := "none"
	if n := len(c.Spec.Spec.Network.LoadBalancers.Pool()); n > 0 {
		pool = fmt.Sprint(n)
	}
	return append(say("Pod Security level of namespaces without a label: %s.", c.Spec.Spec.Kubernetes.PodSecurity),
		say("Addresses for Services of type LoadBalancer: %s.", pool)...)
}
