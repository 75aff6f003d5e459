package review

import (
	"fmt"
	"math"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/sizing"
)

// Bounds of what is usual.
const (
	leastElection = 200 * time.Millisecond // with 100 ms etcd lost a leader that lived, see ADR 0022
	mostElection  = 10 * time.Second
	leastLease    = 5 * time.Second
	mostLease     = 30 * time.Second
	mostLife      = 366 * 24 * time.Hour
)

func timeRules() []Rule {
	tuning := doc("etcd, Tuning", "https://etcd.io/docs/v3.6/tuning/")
	elections := doc("Kubernetes, Leases", "https://kubernetes.io/docs/concepts/architecture/leases/")
	return []Rule{
		{
			Code: "election-short", Severity: cluster.SeverityWarning, Source: tuning,
			Means: "etcd takes a slow leader for a dead one",
			Why:   "a disk or a processor that is busy for a moment is enough, and each election stops all writes",
			Helps: "use 200ms or more; `kuorum etcd timers` measures what suits",
			look: func(s subject) []fault {
				if t := time.Duration(s.Spec.Spec.Etcd.ElectionTimeout); !s.EtcdExternal() && t < leastElection {
					return once(fmt.Sprintf("spec.etcd.electionTimeout is %v", t), fmt.Sprintf("use %v or more; kuorum etcd timers measures what suits", leastElection))
				}
				return nil
			},
		},
		{
			Code: "election-long", Severity: cluster.SeverityWarning, Source: tuning,
			Means: "nothing can be written for long when etcd's leader fails",
			Why:   "the others wait for the election timeout, and up to as long again, before one of them leads",
			Helps: "bring etcd's members closer together",
			look: func(s subject) []fault {
				if t := time.Duration(s.Spec.Spec.Etcd.ElectionTimeout); t > mostElection {
					return once(fmt.Sprintf("spec.etcd.electionTimeout is %v", t), "bring etcd's members closer together: ten times the way between them is enough")
				}
				return nil
			},
		},
		{
			Code: "lease-long", Severity: cluster.SeverityWarning, Source: elections,
			Means: "nobody schedules pods, or replaces lost ones, for long when a machine fails",
			Why:   "the others wait until the lease of the machine that is gone has run out",
			Helps: "use 15s",
			look:  leases(func(t time.Duration) bool { return t > mostLease }),
		},
		{
			Code: "lease-short", Severity: cluster.SeverityWarning, Source: elections,
			Means: "schedulers and controller-managers lose their lead when the API is slow",
			Why:   "one that cannot renew its lease in time ends, and begins anew",
			Helps: "use 15s",
			look:  leases(func(t time.Duration) bool { return t < leastLease }),
		},
		{
			Code: "grace-short", Severity: cluster.SeverityWarning, Source: doc("Kubernetes, Nodes", "https://kubernetes.io/docs/concepts/architecture/nodes/"),
			Means: "a short outage of the API can take the pods of all nodes out of their Services",
			Why:   "no kubelet is heard meanwhile, and a controller-manager that keeps its lead through it takes the nodes for dead; a new leader would count anew",
			Helps: "use 20s or more, or have the controller-manager give up sooner (`renewDeadline`)",
			look:  shortGrace,
		},
	}
}

// shortGrace: a leader bears an outage from one renewal of its lease to the deadline of the next. A node is silent for
// up to a heartbeat, a fifth of the grace period, before that and after it (ADR 0062).
func shortGrace(s subject) []fault {
	k := s.Spec.Spec.Kubernetes
	borne := k.ControllerManager.LeaderElection.RetryPeriod + k.ControllerManager.LeaderElection.RenewDeadline
	if k.NodeLifecycle.GracePeriod >= borne+2*k.NodeLifecycle.Heartbeat() {
		return nil
	}
	return once(fmt.Sprintf("spec.kubernetes.nodeLifecycle.gracePeriod is %v, and the controller-manager keeps its lead for up to %v without the API", k.NodeLifecycle.GracePeriod, borne),
		fmt.Sprintf("use %.0fs or more, or a shorter renewDeadline of the controller-manager", math.Ceil(time.Duration(borne*5/3).Seconds())))
}

// leases finds the programs that elect their leader with such a lease.
func leases(wrong func(time.Duration) bool) func(subject) []fault {
	return func(s subject) []fault {
		var faults []fault
		for _, program := range []string{cluster.ControllerManagerName, cluster.SchedulerName} {
			if t := time.Duration(s.Elections()[program].LeaseDuration); wrong(t) {
				faults = append(faults, fault{what: fmt.Sprintf("the lease of %s lasts %v", program, t), do: "use 15s"})
			}
		}
		return faults
	}
}

func otherRules() []Rule {
	return []Rule{
		{
			Code: "quota-small", Severity: cluster.SeverityWarning, Source: sizing.EtcdLimits(),
			Means: "etcd's database may reach its quota in normal work",
			Why:   "at the quota nothing can be written any more until somebody makes room",
			Helps: "have `spec.etcd.quotaMiB` follow the number of nodes: 2048 is for up to some hundred, 8192 is the most that etcd's makers advise",
			look: func(s subject) []fault {
				nodes, quota := len(s.KubernetesNodes()), s.Spec.Spec.Etcd.QuotaMiB
				usual := sizing.EtcdOf(sizing.UsualLoad(nodes)).QuotaMiB
				if s.EtcdExternal() || quota >= usual {
					return nil
				}
				return once(fmt.Sprintf("spec.etcd.quotaMiB is %d, and usual for %s is %d", quota, cluster.Count(nodes, "node"), usual), fmt.Sprintf("use %d", usual))
			},
		},
		{
			Code: "pod-security", Severity: cluster.SeverityWarning, Source: doc("Kubernetes, Pod Security Standards", "https://kubernetes.io/docs/concepts/security/pod-security-standards/"),
			Means: "any pod may take over its node",
			Why:   "whoever may create a pod may have it run as the node's root, see its disks and reach all others' secrets there",
			Helps: "use baseline, and give the namespaces that need more a label of their own",
			look: func(s subject) []fault {
				if s.Spec.Spec.Kubernetes.PodSecurity != "privileged" {
					return nil
				}
				return once("spec.kubernetes.podSecurity is privileged", "use baseline, and give the namespaces that need more a label of their own")
			},
		},
		{
			Code: "certificates-long", Severity: cluster.SeverityInfo, Source: doc("Kubernetes, PKI certificates and requirements", "https://kubernetes.io/docs/setup/best-practices/certificates/"),
			Means: "certificates live longer than a year",
			Why:   "a stolen one is good until it ends, since Kubernetes revokes none; nodes renew theirs by themselves, however short their life",
			Helps: "use 8760h, a year, or less",
			look: func(s subject) []fault {
				if life := time.Duration(s.Spec.Spec.Certificates.Life); life > mostLife {
					return once(fmt.Sprintf("spec.certificates.life is %d days", int(life.Hours()/24)), "use 8760h, a year, or less")
				}
				return nil
			},
		},
	}
}
