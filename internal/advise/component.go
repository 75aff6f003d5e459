package advise

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"kuorum/internal/cluster"
)

// Phases of a component that matter here, see cluster.ComponentStatus.
const (
	phaseStarting = "starting"
	phaseReady    = "ready"
	phaseBackoff  = "backoff"
)

// Components that others need.
const (
	etcd       = "etcd"
	apiserver  = "kube-apiserver"
	endpoint   = "endpoint"
	haproxy    = "haproxy"
	containerd = "containerd"
	kubelet    = "kubelet"
	flannel    = "flannel"
	// writes to etcd are no component, but leaders need them as if they were:
	// one that cannot renew its lease ends.
	writes = "writes"
)

// needs lists what a component cannot work without, on its own node but for
// etcd, which may be elsewhere. While one of those is down, it is the cause.
func needs(name string) []string {
	switch name {
	case apiserver:
		return []string{etcd}
	case "kube-controller-manager", "kube-scheduler":
		return []string{apiserver, endpoint, writes}
	case kubelet:
		return []string{containerd, endpoint}
	case flannel, "kube-proxy", "coredns":
		return []string{endpoint, kubelet}
	}
	return nil
}

// components has a finding for each component that is not ready, and has
// nothing but itself to blame.
func (v *view) components() []cluster.Finding {
	var all []cluster.Finding
	for _, r := range v.answering() {
		for _, c := range r.Status.Components {
			if c.Phase == phaseReady || astray(r) || v.blocked(r, c) {
				continue
			}
			all = append(all, componentFinding(r, c))
		}
	}
	return all
}

func componentFinding(r cluster.NodeReport, c cluster.ComponentStatus) cluster.Finding {
	f := cluster.Finding{
		Code:     codeComponentDown,
		Severity: cluster.SeverityWarning,
		Node:     r.Name,
		What:     fmt.Sprintf("%s of %s is not ready: %s", c.Name, r.Name, c.Phase),
		Why:      strings.Join(exits(c), "; "),
		Do:       fmt.Sprintf("kuorum logs %s %s", r.Name, c.Name),
	}
	if since := r.Status.Time.Sub(c.Since); !c.Since.IsZero() && since >= time.Second {
		f.What += " for " + since.Truncate(time.Second).String()
	}
	if slices.Contains([]string{etcd, apiserver, kubelet, containerd}, c.Name) {
		f.Severity = cluster.SeverityCritical
	}
	if c.Phase == phaseBackoff {
		f.Code = codeComponentCrashLoop
		f.What = fmt.Sprintf("%s of %s keeps ending: %s", c.Name, r.Name, cluster.Count(c.Restarts, "restart"))
	}
	return f
}

// stale is what runs as an earlier cluster.yaml had it, on all nodes at once: a
// single cure is asked for.
func (v *view) stale() []cluster.Finding {
	var nodes, what []string
	for _, r := range v.answering() {
		if len(r.Status.Stale) > 0 {
			nodes = append(nodes, r.Name)
			what = append(what, strings.Join(r.Status.Stale, " and ")+" of "+r.Name)
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	return []cluster.Finding{{
		Code:     codeRestartDue,
		Severity: cluster.SeverityInfo,
		What:     "a change does not count everywhere yet: " + strings.Join(nodes, ", "),
		Why:      strings.Join(what, ", ") + ": they start again in turn, each when the others can do without it",
		Do:       "nothing; if it stays: kuorum logs " + nodes[0] + " agent",
	}}
}

// policies are the nodes on which NetworkPolicies do not count as they should.
func (v *view) policies() []cluster.Finding {
	var all []cluster.Finding
	for _, r := range v.answering() {
		if r.Status.Policies != "" {
			all = append(all, cluster.Finding{
				Code:     codePoliciesNotKept,
				Severity: cluster.SeverityCritical,
				Node:     r.Name,
				What:     fmt.Sprintf("%s does not keep the NetworkPolicies as they are now", r.Name),
				Why:      r.Status.Policies,
				Do:       "kuorum logs " + r.Name + " agent",
			})
		}
	}
	return all
}

// zones are additions to the cluster's DNS that nodes refuse: most often all of them, for one reason
// and with a single cure.
func (v *view) zones() []cluster.Finding {
	var nodes []string
	why := ""
	for _, r := range v.answering() {
		if r.Status.Zones != "" {
			nodes, why = append(nodes, r.Name), r.Status.Zones
		}
	}
	if len(nodes) == 0 {
		return nil
	}
	return []cluster.Finding{{
		Code:     codeZonesRefused,
		Severity: cluster.SeverityWarning,
		What:     "the cluster's own DNS zones are refused as they are now by " + strings.Join(nodes, ", "),
		Why:      why,
		Do:       "kuorum kubectl -n kube-system edit configmap coredns-custom",
	}}
}

// exits is why a component is not ready, and how it ended last.
func exits(c cluster.ComponentStatus) []string {
	var parts []string
	if c.Message != "" {
		parts = append(parts, c.Message)
	}
	if c.LastExit != "" && !strings.Contains(c.Message, c.LastExit) {
		parts = append(parts, "ended last with "+c.LastExit)
	}
	return parts
}

// blocked tells whether another finding is the reason for a component that is
// not ready.
func (v *view) blocked(r cluster.NodeReport, c cluster.ComponentStatus) bool {
	if r.Status.PodsAway && (c.Name == kubelet || c.Name == endpoint) || c.Name == flannel && v.unregistered(r) {
		return true
	}
	if c.Name == etcd {
		return v.etcdBlocked(r, c)
	}
	if c.Name == endpoint || c.Name == haproxy {
		return !v.sum.Holds() || v.noAPI()
	}
	if c.Name == apiserver && (!v.sum.Holds() || foreignWhy(r) != "") {
		return true
	}
	return slices.ContainsFunc(needs(c.Name), func(need string) bool { return v.down(r, need) })
}

// etcdBlocked tells whether the findings of members say all about a node's
// etcd, which is not ready. They do not if its process ends by itself.
func (v *view) etcdBlocked(r cluster.NodeReport, c cluster.ComponentStatus) bool {
	for _, id := range v.alarmed(cluster.AlarmCorrupt) {
		if v.nodeOfID(id) == r.Name {
			return true // it compares itself with the others and ends
		}
	}
	switch v.nodeFault(r) {
	case faultNone, faultLagging:
		return c.Phase != phaseBackoff && (len(v.alarmed(cluster.AlarmCorrupt)) > 0 || !v.sum.Holds())
	case faultSilent:
		return c.Phase != phaseBackoff
	default:
		return true
	}
}

// down tells whether something that components need is not there on a node.
func (v *view) down(r cluster.NodeReport, need string) bool {
	switch need {
	case writes:
		return !v.writable()
	case etcd:
		if !v.hasMember(r) { // it is on other machines
			return !v.sum.Holds() || len(v.alarmed(cluster.AlarmCorrupt)) > 0
		}
		if v.nodeFault(r) != faultNone || len(v.alarmed(cluster.AlarmCorrupt)) > 0 {
			return true
		}
	case apiserver, endpoint:
		if !v.sum.Holds() {
			return true
		}
	}
	phase := phaseOf(*r.Status, need)
	return phase != "" && phase != phaseReady
}

// writable tells whether etcd takes writes.
func (v *view) writable() bool {
	return v.sum.Holds() && len(v.alarmed(cluster.AlarmNoSpace)) == 0 && len(v.alarmed(cluster.AlarmCorrupt)) == 0
}

// noAPI tells whether there is an API server that does not work, or cannot be
// seen, and none that works.
func (v *view) noAPI() bool {
	missing := false
	for _, n := range v.spec.Servers() {
		r := v.report(n.Name)
		if !answered(r) {
			missing = true
			continue
		}
		switch phaseOf(*r.Status, apiserver) {
		case phaseReady:
			return false
		case "":
		default:
			missing = true
		}
	}
	return missing
}

// phaseOf is the phase of a node's component; empty when it has none such.
func phaseOf(s cluster.NodeStatus, name string) string { return componentOf(s, name).Phase }

func componentOf(s cluster.NodeStatus, name string) cluster.ComponentStatus {
	for _, c := range s.Components {
		if c.Name == name {
			return c
		}
	}
	return cluster.ComponentStatus{}
}

// settling is what a Node gets to become Ready after its programs have. A kubelet looks every 10 s whether it has something to tell.
const settling = 30 * time.Second

// conditions is what Kubernetes holds against nodes, where no other finding is the reason.
func (v *view) conditions() []cluster.Finding {
	var all []cluster.Finding
	for _, r := range v.answering() {
		for _, c := range r.Status.Conditions {
			switch {
			case !v.unexplained(r, c):
			case c.Type == cluster.NodeReady:
				all = append(all, v.notReady(r, c))
			default:
				all = append(all, pressure(r, c))
			}
		}
	}
	return all
}

// unexplained tells whether the node's kubelet could have taken c back, and has had the time to.
func (v *view) unexplained(r cluster.NodeReport, c cluster.NodeCondition) bool {
	disk, _ := diskSpace(r)
	if !v.writable() || r.Status.PodsAway || c.Type == cluster.NodeDiskPressure && disk.Code == codeDiskFull {
		return false
	}
	recent := func(since time.Time) bool { return c.Type == cluster.NodeReady && r.Status.Time.Sub(since) < settling }
	needed := []string{kubelet, containerd, endpoint}
	if c.Type == cluster.NodeReady && !c.Missing { // without a Node it is the other way round
		needed = append(needed, flannel)
	}
	return !recent(c.Since) && !slices.ContainsFunc(r.Status.Components, func(p cluster.ComponentStatus) bool {
		return slices.Contains(needed, p.Name) && (p.Phase != phaseReady || recent(p.Since))
	})
}

// unregistered tells whether it is a finding that the node has no Node.
func (v *view) unregistered(r cluster.NodeReport) bool {
	return slices.ContainsFunc(r.Status.Conditions, func(c cluster.NodeCondition) bool { return c.Missing && v.unexplained(r, c) })
}

func (v *view) notReady(r cluster.NodeReport, c cluster.NodeCondition) cluster.Finding {
	f := cluster.Finding{
		Code: codeNodeNotReady, Severity: cluster.SeverityWarning, Node: r.Name,
		What: r.Name + " is not Ready in Kubernetes, and gets no pods", Why: c.Message, Do: "kuorum logs " + r.Name + " kubelet",
	}
	switch {
	case c.Missing: // a kubelet registers only as it starts
		f.Do = "kuorum lab reboot " + r.Name
	case !v.spec.ConnectsPods():
		f.Do = "Install your pod network, or mend it: spec.network.backend is none. If that works: " + f.Do
	}
	return f
}

func pressure(r cluster.NodeReport, c cluster.NodeCondition) cluster.Finding {
	f := cluster.Finding{
		Code: codeNodePressure, Severity: cluster.SeverityWarning, Node: r.Name,
		What: fmt.Sprintf("%s has %s: it may evict pods, and turns new ones away", r.Name, c.Type), Why: c.Message,
		Do: "kuorum kubectl describe node " + r.Name,
	}
	if c.Type == cluster.NodeDiskPressure { // a kubelet says so for five minutes after there is room again
		f.Severity, f.Do = cluster.SeverityInfo, "nothing, if its disk was full in the last five minutes; else it lacks inodes: df -i on "+r.Name
	}
	return f
}
