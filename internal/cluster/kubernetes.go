package cluster

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/validate/content"
)

// Kubernetes settings that kuorum does not leave to upstream's defaults.
type Kubernetes struct {
	// PodSecurity is the level that namespaces without a label enforce:
	// "privileged", "baseline" (default) or "restricted".
	PodSecurity string `json:"podSecurity,omitempty"`
	// AllowExternalIPs lets Services have externalIPs. Whoever may make a Service takes the traffic
	// to any address with them (CVE-2020-8554), so by default nobody gets new ones.
	AllowExternalIPs bool `json:"allowExternalIPs,omitempty"`
	// MaxPods a node.
	MaxPods int `json:"maxPods,omitempty"`
	// FeatureGates of all Kubernetes programs, by name.
	FeatureGates map[string]bool `json:"featureGates,omitempty"`
	// NodeLifecycle is how long Kubernetes waits for a node that has gone silent.
	NodeLifecycle NodeLifecycle `json:"nodeLifecycle"`
	// ControllerManager and Scheduler run on each server, and one of each is at work.
	ControllerManager Elected `json:"controllerManager"`
	Scheduler         Elected `json:"scheduler"`
}

// NodeLifecycle has the two waits between the death of a node and new pods in place of its own, in whole seconds (ADR 0062).
type NodeLifecycle struct {
	// GracePeriod is how long a node may be silent before it is not ready, and Services lead past its pods.
	GracePeriod Duration `json:"gracePeriod,omitempty"`
	// Toleration is how long pods stay on a node that is not ready, unless they say otherwise.
	Toleration Duration `json:"toleration,omitempty"`
}

// DefaultNodeLifecycle is what upstream's own flags default to.
func DefaultNodeLifecycle() NodeLifecycle {
	return NodeLifecycle{GracePeriod: Duration(50 * time.Second), Toleration: Duration(5 * time.Minute)}
}

func (l *NodeLifecycle) fill() {
	usual := DefaultNodeLifecycle()
	l.GracePeriod, l.Toleration = cmp.Or(l.GracePeriod, usual.GracePeriod), cmp.Or(l.Toleration, usual.Toleration)
}

// paced is the grace period by which the other timers are set: none is slower than upstream's.
func (l NodeLifecycle) paced() Duration {
	return min(l.GracePeriod, DefaultNodeLifecycle().GracePeriod)
}

// Lease is the duration of a kubelet's lease, which it renews after a quarter: five times in the grace period, as upstream has it.
func (l NodeLifecycle) Lease() Duration {
	return Duration(time.Duration(l.paced() * 4 / 5).Truncate(time.Second))
}

// Heartbeat is the time between two renewals of a kubelet's lease.
func (l NodeLifecycle) Heartbeat() Duration { return l.Lease() / 4 }

// MonitorPeriod is how often the controller-manager looks at the nodes' leases: ten times in the grace period.
func (l NodeLifecycle) MonitorPeriod() Duration { return l.paced() / 10 }

// Replaced is about how long after a node's death its pods are replaced.
func (l NodeLifecycle) Replaced() Duration { return l.GracePeriod + l.Toleration }

// Elected is a program of which the servers elect one to do the work.
type Elected struct {
	LeaderElection LeaderElection `json:"leaderElection"`
}

// LeaderElection is how upstream's programs elect a leader: whoever holds a Lease.
// RetryPeriod * 1.2 < RenewDeadline < LeaseDuration.
type LeaderElection struct {
	// LeaseDuration is how long the others wait after the last renewal that they
	// saw before one of them takes the lease, in whole seconds.
	LeaseDuration Duration `json:"leaseDuration,omitempty"`
	// RenewDeadline is how long the leader tries to renew before it ends.
	RenewDeadline Duration `json:"renewDeadline,omitempty"`
	// RetryPeriod is between two renewals; the others look after one to 2.2 of it.
	RetryPeriod Duration `json:"retryPeriod,omitempty"`
	// ResourceName and ResourceNamespace are the Lease's, whose namespace must exist.
	ResourceName      string `json:"resourceName,omitempty"`
	ResourceNamespace string `json:"resourceNamespace,omitempty"`
	ResourceLock      string `json:"resourceLock,omitempty"` // "leases": upstream has no other any more
}

// Elections are how the servers elect one of each program that only one of them
// does the work of, by the program's name.
func (s *Spec) Elections() map[string]LeaderElection {
	return map[string]LeaderElection{
		ControllerManagerName: s.Spec.Kubernetes.ControllerManager.LeaderElection,
		SchedulerName:         s.Spec.Kubernetes.Scheduler.LeaderElection,
	}
}

// The defaults of a leader election are upstream's.
const (
	defaultLeaseDuration = 15 * time.Second
	defaultRenewDeadline = 10 * time.Second
	defaultRetryPeriod   = 2 * time.Second
	defaultLeaseSpace    = "kube-system"
	leaseLock            = "leases"
)

// DefaultElection is how the program of that name elects its leader unless its
// cluster.yaml says otherwise: what upstream's own flags default to.
func DefaultElection(program string) LeaderElection {
	var l LeaderElection
	l.fill(program)
	return l
}

func (l *LeaderElection) fill(program string) {
	l.LeaseDuration = cmp.Or(l.LeaseDuration, Duration(defaultLeaseDuration))
	l.RenewDeadline = cmp.Or(l.RenewDeadline, Duration(defaultRenewDeadline))
	l.RetryPeriod = cmp.Or(l.RetryPeriod, Duration(defaultRetryPeriod))
	l.ResourceName = cmp.Or(l.ResourceName, program)
	l.ResourceNamespace = cmp.Or(l.ResourceNamespace, defaultLeaseSpace)
	l.ResourceLock = cmp.Or(l.ResourceLock, leaseLock)
}

// featureGate has no {0,99}: that would be compiled into a hundred copies, in
// each of our processes.
var featureGate = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9]*$`)

const maxFeatureGate = 100 // characters

func (v *validator) kubernetes() {
	k := v.spec.Spec.Kubernetes
	v.oneOf("spec.kubernetes.podSecurity", k.PodSecurity, "privileged", defaultPodSecurity, "restricted")
	v.between("spec.kubernetes.maxPods", k.MaxPods, 10, 500)
	for _, gate := range slices.Sorted(maps.Keys(k.FeatureGates)) {
		if len(gate) > maxFeatureGate || !featureGate.MatchString(gate) {
			v.refuse(child("spec.kubernetes.featureGates", gate), "the name of a feature gate has letters and digits only, %d at most", maxFeatureGate)
		}
	}
	v.seconds("spec.kubernetes.nodeLifecycle.gracePeriod", k.NodeLifecycle.GracePeriod, minGrace, maxGrace)
	v.seconds("spec.kubernetes.nodeLifecycle.toleration", k.NodeLifecycle.Toleration, time.Second, maxToleration)
	manager, scheduler := k.ControllerManager.LeaderElection, k.Scheduler.LeaderElection
	v.election(managerElection, manager)
	v.election(schedulerElection, scheduler)
	if manager.ResourceName == scheduler.ResourceName && manager.ResourceNamespace == scheduler.ResourceNamespace {
		v.clash([]string{schedulerElection + ".resourceName", managerElection + ".resourceName", schedulerElection, managerElection},
			"%s is the lease of the controller-manager and of the scheduler: only one of them would work", quote(scheduler.ResourceName))
	}
}

const (
	managerElection   = "spec.kubernetes.controllerManager.leaderElection"
	schedulerElection = "spec.kubernetes.scheduler.leaderElection"

	minLease, maxLease = time.Second, 10 * time.Minute
	minRetry           = 100 * time.Millisecond // below it the API would do little else

	minGrace, maxGrace = 5 * time.Second, time.Hour // a heartbeat each second
	maxToleration      = 24 * time.Hour
)

// election checks what client-go and upstream's own validation demand: a program
// that finds it otherwise does not start.
func (v *validator) election(path string, l LeaderElection) {
	lease, renew, retry := time.Duration(l.LeaseDuration), time.Duration(l.RenewDeadline), time.Duration(l.RetryPeriod)
	leasePath, renewPath, retryPath := path+".leaseDuration", path+".renewDeadline", path+".retryPeriod"
	leaseOK := v.span(leasePath, lease, minLease, maxLease)
	renewOK := v.span(renewPath, renew, minRetry, maxLease)
	retryOK := v.span(retryPath, retry, minRetry, maxLease)
	if leaseOK && lease%time.Second != 0 {
		v.refuse(leasePath, "%v is not a whole number of seconds, which is what a Lease holds", lease)
	}
	if leaseOK && renewOK && lease <= renew {
		v.clash([]string{leasePath, renewPath},
			"%v is not longer than renewDeadline, %v: another could lead while the leader still tries to renew", lease, renew)
	}
	if longest := retry + retry/5; renewOK && retryOK && renew <= longest { // client-go's JitterFactor
		v.clash([]string{renewPath, retryPath},
			"%v is not longer than 1.2 times retryPeriod, %v: the leader could not try twice", renew, longest)
	}
	v.oneOf(path+".resourceLock", l.ResourceLock, leaseLock)
	if len(content.IsDNS1123Subdomain(l.ResourceName)) > 0 {
		v.refuse(path+".resourceName", "%s is no name of a Lease: use lower-case letters, digits, '-' and '.'", quote(l.ResourceName))
	}
	if len(content.IsDNS1123Label(l.ResourceNamespace)) > 0 {
		v.refuse(path+".resourceNamespace", "%s is no name of a namespace: use lower-case letters, digits and '-'", quote(l.ResourceNamespace))
	}
}

// seconds checks a duration that Kubernetes takes as a number of them.
func (v *validator) seconds(path string, d Duration, least, most time.Duration) {
	if v.span(path, time.Duration(d), least, most) && time.Duration(d)%time.Second != 0 {
		v.refuse(path, "%v is not a whole number of seconds", d)
	}
}
