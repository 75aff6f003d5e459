package lesson

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"kuorum/internal/cluster"
)

func servers(t *testing.T, n int) Cluster {
	t.Helper()
	spec, err := cluster.New("demo", n, 0)
	if err != nil {
		t.Fatal(err)
	}
	return Cluster{Spec: spec}
}

func parsed(t *testing.T, body string) Cluster {
	t.Helper()
	spec, err := cluster.Parse("test", []byte("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nmetadata: {name: demo}\nspec: "+body+"\n"))
	if err != nil {
		t.Fatal(err)
	}
	return Cluster{Spec: spec}
}

// running adds how a cluster is while these nodes do not answer.
func (c Cluster) running(lost ...string) Cluster {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	s := &cluster.Status{Cluster: "demo", Time: now}
	away := " " + strings.Join(lost, " ") + " "
	var voters []cluster.Voter
	for i, n := range c.Spec.Spec.Nodes {
		r := cluster.NodeReport{Name: n.Name, Role: n.Role, Address: n.Address}
		dead := strings.Contains(away, " "+n.Name+" ")
		if c.Spec.HasMember(n) {
			voters = append(voters, cluster.Voter{Name: n.Name, Healthy: !dead})
		}
		if !dead {
			r.Status = &cluster.NodeStatus{
				Name: n.Name, Role: n.Role, Components: []cluster.ComponentStatus{{Name: "etcd"}, {Name: "kubelet"}},
				Certificates: []cluster.CertificateStatus{{File: "pki/a.crt", Until: now.Add(time.Duration(100-i) * 24 * time.Hour)}},
			}
			if c.Spec.HasMember(n) {
				r.Status.Etcd = &cluster.EtcdStatus{
					Term: 7, AppliedIndex: uint64(100 + i), DBBytes: int64(i+3) << 20, DBUsedBytes: 1 << 20, QuotaBytes: 2 << 30,
					FsyncP99: cluster.Duration(4 * time.Millisecond), PeerRTT: cluster.Duration(time.Millisecond),
					Members: []cluster.EtcdMember{{Name: "cp1"}, {Name: "cp9", Learner: true}},
				}
			}
			if c.Spec.ServersHoldVIP() && i == 1 {
				r.Status.VIP = &cluster.VIPStatus{State: cluster.VIPActive}
			}
		}
		s.Nodes = append(s.Nodes, r)
	}
	s.Quorum = cluster.SumOf(voters)
	if s.Quorum.Holds() {
		s.Leader = "cp2"
		s.Leaders = []cluster.LeaseStatus{{Name: cluster.SchedulerName, Holder: "cp2", Transitions: 1}, {Name: cluster.ControllerManagerName, Transitions: 2}}
	}
	return Cluster{Spec: c.Spec, Status: s}
}

// TestHere: each topic says what is so in clusters of all kinds.
func TestHere(t *testing.T) {
	apart := parsed(t, "{servers: 2, etcdNodes: 3, workers: 1}")
	external := parsed(t, `{servers: 2, etcd: {external: {endpoints: ["https://a:2379", "https://b:2379", "https://c:2379"]}}}`)
	zones := parsed(t, `{nodes: [{name: a, role: server, zone: x}, {name: b, role: server, zone: x, taints: ["k:NoSchedule"]}, {name: c, role: server, zone: y}]}`)
	balanced := parsed(t, "{endpoint: {type: haproxy}}")
	for _, tc := range []struct {
		topic string
		c     Cluster
		want  string // lines, with a bar between them
	}{
		{"high-availability", servers(t, 1), "The API stops when cp1 is lost."},
		{"high-availability", servers(t, 3), "Any machine may fail. The API stops when 2 are lost at once, such as cp1 and cp2."},
		{"high-availability", servers(t, 5), "Any 2 machines may fail. The API stops when 3 are lost at once, such as cp1, cp2 and cp3."},
		{"two-machines", servers(t, 2), "The API stops when cp1 is lost."},
		{"two-machines", external, "Any machine may fail. The API stops when 2 are lost at once, such as cp1 and cp2. Its etcd is not counted: somebody else runs it."},
		{"quorum", servers(t, 1), "cp1: 1 voter, quorum 1, may lose 0"},
		{"quorum", servers(t, 4), "cp1, cp2, cp3 and cp4: 4 voters, quorum 3, may lose 1"},
		{"quorum", apart, "e1, e2 and e3: 3 voters, quorum 2, may lose 1"},
		{"quorum", external, "https://a:2379, https://b:2379 and https://c:2379: 3 voters, quorum 2, may lose 1"},
		{"quorum", servers(t, 3).running("cp3"), "cp1, cp2 and cp3: 3 voters, 2 healthy, quorum 2, may lose 0"},
		{"quorum", servers(t, 3).running("cp1", "cp3"), "cp1, cp2 and cp3: 3 voters, 1 healthy, quorum 2, no quorum|Nothing can be written now. What to do: kuorum explain no-quorum"},
		{"even-voters", servers(t, 1), "1 voter may lose 0. With 2 it would be 0, with 3 it would be 1."},
		{"even-voters", servers(t, 3), "3 voters may lose 1. With 4 it would be 1, with 5 it would be 2."},
		{"even-voters", servers(t, 4), "4 voters may lose 1. With 3 it would be 1, with 5 it would be 2."},
		{"witness", servers(t, 3), "Nobody is only a witness: cp1, cp2 and cp3 vote, and take pods as well."},
		{"witness", zones, "These vote and take no pods: b."},
		{"witness", apart, "These vote and take no pods: e1, e2 and e3."},
		{"failure-domains", servers(t, 3), "Nobody has said which machines may fail together. Write it to cluster.yaml: spec.nodes[].zone"},
		{"failure-domains", zones, "zone x: a and b|zone y: c|The API stops when zone x is lost."},
		{"failure-domains", parsed(t, `{nodes: [{name: a, role: server, zone: x}, {name: b, role: server, zone: y}, {name: c, role: server, zone: z}]}`), "zone x: a|zone y: b|zone z: c|Any zone may fail."},
		{"split-brain", servers(t, 1), "There is nothing to part: 1 voter, quorum 1, may lose 0."},
		{"split-brain", servers(t, 3), "The network can part cp1, cp2 and cp3 in two in 3 ways. One side goes on in each of them."},
		{"split-brain", servers(t, 4), "The network can part cp1, cp2, cp3 and cp4 in two in 7 ways. In 3 of them neither side can write."},
		{"stacked-vs-external", servers(t, 2), "Stacked: etcd and the API servers are on cp1 and cp2."},
		{"stacked-vs-external", apart, "External: etcd is on e1, e2 and e3, the API servers are on cp1 and cp2."},
		{"stacked-vs-external", external, "External, and somebody else's: https://a:2379, https://b:2379 and https://c:2379"},
		{"availability", servers(t, 3), "With such machines this API would be away for 2.6 hours in a year."},
		{"availability", servers(t, 7), "With such machines this API would be away for 11 seconds in a year."},
		{"raft", servers(t, 3), "A write is done when 2 of 3 voters have it on their disks."},
		{"raft", servers(t, 3).running(), "A write is done when 2 of 3 voters have it on their disks.|cp2 leads, and the last entry is number 102."},
		{"raft", servers(t, 3).running("cp1", "cp2"), "A write is done when 2 of 3 voters have it on their disks.|Nobody leads now."},
		{"term", servers(t, 3), ""},
		{"term", servers(t, 3).running(), "etcd is in term 7.|The lease of kube-scheduler has changed hands 1 time.|The lease of kube-controller-manager has changed hands 2 times."},
		{"learner", servers(t, 3).running(), "The quorum is 2 of 3 voters, and stays so while a new member learns.|Without a vote, as yet: cp9"},
		{"etcd-timers", servers(t, 3), "The heartbeat is 100ms, the election timeout 1s: a lost leader is followed within about 2s."},
		{"etcd-timers", servers(t, 3).running(), "The heartbeat is 100ms, the election timeout 1s: a lost leader is followed within about 2s.|The slowest disk took 4ms for a write in the last minute.|The furthest member is 1ms away, there and back."},
		{"etcd-timers", external, "Those who run etcd have set its timers."},
		{"etcd-quota", servers(t, 1), "Writes stop at 2.0 GiB."},
		{"etcd-quota", external, "Those who run etcd have set its quota."},
		{"etcd-quota", servers(t, 3).running(), "The largest database has 5 MiB, of which 1 MiB are in use. Writes stop at 2.0 GiB."},
		{"backup", servers(t, 3).running("cp3"), "A snapshot of one of these is enough: cp1, cp2 and cp3.|It would have 4 MiB now."},
		{"leader-election", servers(t, 1), "1 server could do the work: cp1."},
		{"leader-election", servers(t, 2).running(), "2 servers could do the work: cp1 and cp2.|kube-scheduler is at work on cp2."},
		{"lease", servers(t, 3), "kube-scheduler: renewed every 2s, given up after 10s, free after 15s|kube-controller-manager: renewed every 2s, given up after 10s, free after 15s"},
		{"virtual-ip", servers(t, 3).running(), "198.18.0.254 is held by one of these: cp1, cp2 and cp3.|Now it is cp2."},
		{"virtual-ip", balanced, "198.18.0.254 is held by one of these: lb1 and lb2."},
		{"virtual-ip", parsed(t, "{endpoint: {type: local}}"), "There is none: each server answers at its own address."},
		{"virtual-ip", parsed(t, "{endpoint: {type: address, address: api.example.org}}"), "Clients use api.example.org, which somebody else looks after."},
		{"api-balancer", apart, "The API servers are on cp1 and cp2. Each of the nodes has a balancer of its own: cp1, cp2 and w1."},
		{"api-balancer", balanced, "The API servers are on cp1, cp2 and cp3. Each of the nodes has a balancer of its own: cp1, cp2 and cp3.|For all others there is HAProxy on lb1 and lb2."},
		{"static-pod", servers(t, 2), "The control plane has none on cp1 and cp2."},
		{"static-pod", servers(t, 2).running("cp1"), "Processes of cp2: etcd and kubelet."},
		{"node-lost", servers(t, 1), "All pods are on cp1: when it is lost they have nowhere to go."},
		{"node-lost", zones.running("c"), "a and c take pods. Those of a lost one leave their Services after 50s, and start on another after 5m50s.|c does not answer now."},
		{"taints", servers(t, 1), "cluster.yaml gives none: pods may go to cp1."},
		{"taints", zones, "b: k:NoSchedule"},
		{"cold-start", servers(t, 5), "3 of cp1, cp2, cp3, cp4 and cp5 are enough, whichever come first."},
		{"cold-start", apart, "2 of e1, e2 and e3 are enough, whichever come first, and one of cp1 and cp2."},
		{"cold-start", external, "Somebody else runs etcd. Once it is there, any one of cp1 and cp2 is enough."},
		{"certificates", servers(t, 1), "Certificates live 365 days here."},
		{"certificates", servers(t, 3).running(), "Certificates live 365 days here.|The first to end is pki/a.crt of cp3, in 98 days."},
		{"exam", servers(t, 1), "Pod Security level of namespaces without a label: baseline.|Addresses for Services of type LoadBalancer: none."},
		{"nothing", servers(t, 3), ""},
		{"quorum", Cluster{}, ""},
	} {
		if got := strings.Join(tc.c.Here(tc.topic), "|"); got != tc.want {
			t.Errorf("%s\n got %s\nwant %s", tc.topic, got, tc.want)
		}
	}
	for i, c := range []Cluster{servers(t, 1), servers(t, 3), servers(t, 4), servers(t, 9), apart, external, zones, balanced} {
		for name := range all(t) {
			if c.running().Here(name) == nil && (name != "term" || !c.Spec.EtcdExternal()) {
				t.Errorf("%s says nothing of cluster %d", name, i)
			}
			for _, line := range append(c.Here(name), c.running("cp1", "a", "e1", "e2").Here(name)...) {
				if line == "" || strings.Contains(line, "%!") {
					t.Errorf("%s says %q of cluster %d", name, line, i)
				}
			}
		}
	}
}

func TestSpan(t *testing.T) {
	for d, want := range map[time.Duration]string{
		100 * time.Hour: "100 hours", 5 * time.Hour / 2: "2.5 hours", 90 * time.Minute: "90 minutes", 90 * time.Second: "90 seconds", 0: "0 seconds",
	} {
		if got := span(d); got != want {
			t.Errorf("%v is %s, want %s", d, got, want)
		}
	}
	if got := fmt.Sprint(days(47*time.Hour), " ", days(49*time.Hour)); got != "47h0m0s 2 days" {
		t.Errorf("got %s", got)
	}
}
