package design

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
	"kuorum/internal/review"
	"kuorum/internal/survival"
)

// anyAnswers are what somebody could say, sense or none. Numbers stay small enough for all
// losses to be tried.
func anyAnswers(r *rand.Rand) Answers {
	a := Unasked()
	for _, q := range Questions() {
		if r.IntN(2) == 0 || q.Name == "voters" && r.IntN(4) > 0 {
			continue
		}
		text := ""
		switch {
		case len(q.Options) > 0:
			text = q.Options[r.IntN(len(q.Options))].Word
		case q.Name == "zones":
			var zones []string
			for i := range 1 + r.IntN(5) {
				zones = append(zones, fmt.Sprintf("%d=%d", i+1, 1+r.IntN(6)))
			}
			text = strings.Join(zones, ",")
		case q.Name == "name":
			text = "shop"
		case q.Name == "network":
			text = []string{"10.0.0.0/16", "192.168.0.0/16", "172.16.0.0/16", "10.96.0.0/20", "10.244.0.0/20"}[r.IntN(5)]
		case q.Name == "api-address":
			text = "api.shop.internal:443"
		case q.Name == "rtt":
			text = []string{"1ms", "30ms", "200ms", "5s"}[r.IntN(4)]
		case q.Name == "pod-cpu":
			text = []string{"100m", "0.5", "2", "12"}[r.IntN(4)]
		case q.Name == "pod-memory":
			text = []string{"64Mi", "1.5Gi", "4Gi"}[r.IntN(3)]
		case q.Name == "apps":
			text = fmt.Sprint(1 + r.IntN(300))
		case q.Name == "replicas":
			text = fmt.Sprint(1 + r.IntN(20))
		default:
			text = fmt.Sprint(1 + r.IntN(12))
		}
		if err := q.Of(&a).Set(text); err != nil {
			panic(err) // a question does not take its own answer
		}
	}
	return a
}

func designed(t *testing.T, a Answers) *Design {
	t.Helper()
	d, err := New(a)
	if err != nil {
		t.Fatalf("%s: %v", a.said(), err)
	}
	return d
}

// TestAnyAnswersGiveAGoodFile: whatever people say, the file is valid, means what the
// design means, and passes a review. It accepts warnings only where people want it so, or where
// what they want cannot be had.
func TestAnyAnswersGiveAGoodFile(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	for range 1000 {
		a := anyAnswers(r)
		d := designed(t, a)
		data, err := d.YAML()
		if err != nil {
			t.Fatalf("%s: %v", a.said(), err)
		}
		parsed, err := cluster.Parse("cluster.yaml", data)
		if err != nil {
			t.Fatalf("%s: %v\n%s", a.said(), err, data)
		}
		if diff := cmp.Diff(d.Spec, parsed); diff != "" {
			t.Fatalf("%s: the file means something else:\n%s", a.said(), diff)
		}
		if found := review.Spec(parsed); review.Wrong(found) {
			t.Fatalf("%s: a review finds %+v", a.said(), found)
		}
		if alone := a.Survive == 0 || a.SurviveZones == 0 || a.Voters == 1; len(d.Unmet) == 0 && !alone && len(d.Spec.Spec.Accepts) > 0 {
			t.Fatalf("%s: all wishes are met, and the file accepts %v", a.said(), d.Spec.Spec.Accepts)
		}
	}
}

// TestSurvivesWhatItSays loses every set of machines, and every set of zones, of random
// designs: as many as are promised, whichever they are, and not all sets with one more.
func TestSurvivesWhatItSays(t *testing.T) {
	r := rand.New(rand.NewPCG(2, 2))
	for range 200 {
		a := anyAnswers(r)
		d := designed(t, a)
		needed := slices.DeleteFunc(slices.Clone(d.Spec.Spec.Nodes), func(n cluster.Node) bool { return n.Role == cluster.RoleWorker })
		if len(needed) > 11 {
			continue // 2,048 sets of machines are enough to try
		}
		if got := mostLosses(d.Spec, needed, func(n cluster.Node) string { return n.Name }); got != d.Survives.Machines {
			t.Fatalf("%s survives the loss of any %d machines, not %d", a.said(), got, d.Survives.Machines)
		}
		if len(a.Zones) < 2 {
			continue
		}
		if got := mostLosses(d.Spec, needed, func(n cluster.Node) string { return n.Zone }); got != d.Survives.Zones {
			t.Fatalf("%s survives the loss of any %d zones, not %d", a.said(), got, d.Survives.Zones)
		}
	}
}

// mostLosses is how many things can be lost, whichever they are, and the API works.
func mostLosses(s *cluster.Spec, nodes []cluster.Node, thing func(cluster.Node) string) int {
	var things []string
	for _, n := range nodes {
		if !slices.Contains(things, thing(n)) {
			things = append(things, thing(n))
		}
	}
	fewest := len(things)
	for set := range 1 << len(things) {
		size, votes, voters, serves, balances := 0, 0, 0, false, len(s.Balancers()) == 0
		for i := range things {
			size += set >> i & 1
		}
		for _, n := range nodes {
			lives := set>>slices.Index(things, thing(n))&1 == 0
			if s.HasMember(n) {
				voters++
				if lives {
					votes++
				}
			}
			serves = serves || lives && n.Role == cluster.RoleServer
			balances = balances || lives && n.Role == cluster.RoleBalancer
		}
		if works := serves && balances && 2*votes > voters; !works {
			fewest = min(fewest, size)
		}
	}
	return fewest - 1
}

// TestMoreMoney: with more machines, in all or in any zone, or with another zone, as much may be lost as
// before, or more; and where it is the same, the API is down for no second a year longer. Where more machines make
// room for a wish that had none, that is what they are for: etcd and balancers apart are more that can fail. Even then
// no less survives of what is to, and the API is down for a few minutes a year longer at most.
func TestMoreMoney(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 3))
	for range 1500 {
		a := anyAnswers(r)
		more := a
		more.Zones = slices.Clone(a.Zones)
		switch {
		case len(a.Zones) == 0:
			a.Machines = 1 + r.IntN(12)
			more.Machines = a.Machines + 1 + r.IntN(4)
		case r.IntN(4) == 0:
			more.Zones = append(more.Zones, Zone{Name: "another", Machines: 1 + r.IntN(6)})
		default:
			more.Zones[r.IntN(len(a.Zones))].Machines += 1 + r.IntN(3)
		}
		if r.IntN(4) == 0 && len(a.Zones) > 0 {
			a.Machines = 1 + r.IntN(12)
			more.Machines = a.Machines + r.IntN(4)
		}
		less, better := designed(t, a), designed(t, more)
		if gaveUp(less) > gaveUp(better) {
			w := wantsOf(a)
			longer := better.Survives.Availability.Down - less.Survives.Availability.Down
			if slices.Compare(w.reached(lossesOf(better)), w.reached(lossesOf(less))) < 0 || longer > cluster.Duration(5*time.Minute) {
				t.Errorf("%s: %+v; with %d machines in %s only %+v", a.said(), less.Survives, more.Machines, more.Zones, better.Survives)
			}
			continue
		}
		lost := slices.Compare(mayLose(better), mayLose(less))
		if lost < 0 || lost == 0 && better.Survives.Availability.Down > less.Survives.Availability.Down {
			t.Errorf("%s: %+v; with %d machines in %s only %+v", a.said(), less.Survives, more.Machines, more.Zones, better.Survives)
		}
		if lost == 0 && podsHaveRoom(less) && !podsHaveRoom(better) {
			t.Errorf("%s: all pods have room; with %d machines in %s %+v", a.said(), more.Machines, more.Zones, better.Unmet)
		}
	}
}

func lossesOf(d *Design) controls {
	return controls{mayLose: d.Survives.Machines, mayLoseZones: d.Survives.Zones}
}

// mayLose is what may be lost, the worst first: zones and machines without the API, and the worst
// zone without all copies of the data.
func mayLose(d *Design) []int {
	zones := map[string]bool{}
	for _, n := range d.Spec.EtcdNodes() {
		zones[n.Zone] = true
	}
	return []int{d.Survives.Zones, d.Survives.Machines, min(len(zones), 2)}
}

// TestContradictions: what cannot be had is said, with the nearest that can.
func TestContradictions(t *testing.T) {
	for _, c := range []struct {
		name    string
		answer  func(*Answers)
		code    string
		why     string
		voters  int
		machine int // that may be lost
	}{
		{"two sites survive one", func(a *Answers) {
			a.Zones, a.ZonesAre, a.SurviveZones = Zones{{"north", 5}, {"south", 5}}, sites, 1
		}, "wanted-zones", "that takes 3 sites", 3, 1},
		{"200,000 pods on 10 nodes", func(a *Answers) { a.Apps, a.Replicas, a.Growth, a.Machines = 2000, 100, 0, 10 }, "wanted-pods", "Kubernetes is tested with 150000 pods", 3, 1},
		{"four voters", func(a *Answers) { a.Voters = 4 }, "wanted-voters", "4 voters: quorum 3, may lose 1; 3: quorum 2, may lose 1", 3, 1},
		{"two voters", func(a *Answers) { a.Voters = 2 }, "wanted-voters", "2 voters: quorum 2, may lose 0", 3, 1},
		{"eleven voters", func(a *Answers) { a.Voters = 11 }, "wanted-voters", "7 at most", 7, 3},
		{"two machines survive one", func(a *Answers) { a.Machines, a.Survive = 2, 1 }, "wanted-survive", "that takes 3; 3 voters take 3 machines, and there is room for 2", 1, 0},
		{"five may fail", func(a *Answers) { a.Survive = 5 }, "wanted-survive", "7 are the most that make sense", 7, 3},
		{"too few voters", func(a *Answers) { a.Voters, a.Survive = 3, 2 }, "wanted-survive", "that takes 5, and there are to be 3", 3, 1},
		{"zones that nobody has named", func(a *Answers) { a.SurviveZones = 1 }, "wanted-zones", "it is not said which machines are in which", 3, 1},
		{"a zone before a second machine", func(a *Answers) { a.Zones, a.Survive, a.SurviveZones = Zones{{"a", 1}, {"b", 1}, {"c", 4}}, 2, 1 }, "wanted-survive", "of 5 voters too many would be in one zone", 3, 1},
		{"two of three zones", func(a *Answers) { a.Zones, a.SurviveZones = Zones{{"a", 0}, {"b", 0}, {"c", 0}}, 2 }, "wanted-zones", "that takes 5 zones", 3, 1},
		{"balancers for which there is no room", func(a *Answers) { a.Endpoint, a.Machines = "haproxy", 4 }, "wanted-balancers", "3 voters and all beside take 5 machines", 3, 1},
		{"continents", func(a *Answers) {
			a.Zones, a.RTT = Zones{{"a", 0}, {"b", 0}, {"c", 0}}, cluster.Duration(300*time.Millisecond)
		}, "wanted-rtt", "each write waits", 3, 1},
		{"etcd on hard disks", func(a *Answers) { a.Disks, a.Apps = hdd, 3000 }, "wanted-disks", "on one that turns", 3, 1},
		{"more nodes than Kubernetes is tested with", func(a *Answers) { a.Apps, a.Replicas, a.Growth, a.PodCPU = 2000, 10, 0, 40_000 }, "wanted-pods", "tested with 5000 nodes", 3, 1},
		{"one computer for all of it", func(a *Answers) { a.Where, a.Apps = here, 5000 }, "wanted-pods-here", "a lab has 100 at most", 3, 1},
		{"more Services than Kubernetes is tested with", func(a *Answers) { a.Apps, a.Replicas, a.Growth = 20000, 1, 0 }, "wanted-services", "tested with 10000", 3, 1},
		{"pods that nothing carries", func(a *Answers) { a.PodCPU = 100_000 }, "wanted-pods", "the largest that are reckoned with have 64 CPUs", 3, 1},
		{"servers without pods, and nobody else", func(a *Answers) { a.ServersTakePods, a.Machines = no, 3 }, "wanted-workers", "the API needs all 3", 3, 1},
		{"etcd apart on one machine", func(a *Answers) { a.Machines, a.Compliance = 1, []string{etcdApart} }, "wanted-external-etcd", "3 voters and all beside take 5 machines, and there is room for 1", 1, 0},
		{"etcd apart on two machines", func(a *Answers) { a.Machines, a.Compliance = 2, []string{etcdApart} }, "wanted-external-etcd", "3 voters and all beside take 5 machines, and there is room for 2", 1, 0},
		{"two voters apart on two machines", func(a *Answers) { a.Voters, a.Machines, a.Compliance = 2, 2, []string{etcdApart} }, "wanted-external-etcd", "there is room for 2", 1, 0},
		{"one voter apart", func(a *Answers) { a.Voters, a.Endpoint, a.Compliance = 1, "haproxy", []string{etcdApart} }, "wanted-external-etcd", "one more that stops the API alone", 1, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := Unasked()
			c.answer(&a)
			d := designed(t, a)
			i := slices.IndexFunc(d.Unmet, func(f cluster.Finding) bool { return f.Code == c.code })
			if i < 0 || !strings.Contains(d.Unmet[i].Why, c.why) || d.Unmet[i].Do == "" {
				t.Fatalf("unmet: %+v", d.Unmet)
			}
			if got := len(d.Spec.EtcdNodes()); got != c.voters || d.Survives.Machines != c.machine {
				t.Errorf("%d voters, of which %d may be lost: want %d and %d", got, d.Survives.Machines, c.voters, c.machine)
			}
		})
	}
}

// TestPeopleGetWhatTheyExpect is for cases with one right answer.
func TestPeopleGetWhatTheyExpect(t *testing.T) {
	for _, c := range []struct {
		name   string
		answer func(*Answers)
		check  func(*Design) bool
	}{
		{"learning is a lab of three", func(a *Answers) { a.Purpose = Learning }, func(d *Design) bool {
			return d.OnOneComputer() && len(d.Spec.Spec.Nodes) == 3 && len(d.Spec.Servers()[0].Taints) == 0
		}},
		{"one machine to learn on", func(a *Answers) { a.Purpose, a.Machines = Learning, 1 }, func(d *Design) bool { return d.Instead[0].Name == "minikube or kind" }},
		{"no virtual IP in a cloud", func(a *Answers) { a.Where = "aws" }, func(d *Design) bool {
			return d.Spec.Spec.Endpoint.Type == cluster.EndpointAddress && d.Instead[0].Name == "Amazon EKS"
		}},
		{"a team runs its own in a cloud", func(a *Answers) { a.Where, a.Operator = "google", team }, func(d *Design) bool { return len(d.Instead) == 0 && d.Spec.Spec.Network.MTU == 1460 }},
		{"two machines want a third", func(a *Answers) { a.Machines = 2 }, func(d *Design) bool { return d.Instead[0].Name == "a third, small machine" && len(d.Unmet) == 0 }},
		{"two machines may fail", func(a *Answers) { a.Survive = 2 }, func(d *Design) bool { return len(d.Spec.Servers()) == 5 }},
		{"five machines are enough for etcd apart", func(a *Answers) { a.Compliance, a.Machines = []string{etcdApart}, 5 }, func(d *Design) bool {
			return len(d.Spec.EtcdNodes()) == 3 && len(d.Spec.Servers()) == 2 && d.Survives.Machines == 1 && len(d.Unmet) == 0
		}},
		{"three machines carry forty applications", func(a *Answers) { a.Machines, a.Apps = 3, 40 }, func(d *Design) bool {
			return len(d.Unmet) == 0 && d.Machines[0].CPUs == 24 && d.Machines[0].Memory == 48
		}},
		{"five carry sixty, all together", func(a *Answers) { a.Machines, a.Apps = 5, 60 }, func(d *Design) bool { return len(d.Unmet) == 0 && len(d.Spec.Spec.Nodes) <= 5 }},
		{"the API's address is no machine's", func(a *Answers) { a.Network, a.APIAddress, a.Endpoint = "10.0.0.0/24", "10.0.0.11:443", "address" }, func(d *Design) bool {
			return d.Spec.Spec.Endpoint.Address == "10.0.0.11:443" && d.Spec.Servers()[0].Address == "10.0.0.12" && len(d.Unmet) == 0
		}},
		{"nor where it is a virtual IP", func(a *Answers) { a.Network, a.APIAddress, a.Endpoint = "10.0.0.0/24", "10.0.0.11", "vip" }, func(d *Design) bool {
			return d.Spec.Spec.Endpoint.Address == "10.0.0.11" && d.Spec.Servers()[0].Address == "10.0.0.12" && len(d.Unmet) == 0
		}},
		{"a virtual IP on OpenStack", func(a *Answers) { a.Where, a.Endpoint = "openstack", "vip" }, func(d *Design) bool { return d.Spec.Spec.Endpoint.HasVIP() && len(d.Unmet) == 0 }},
		{"a very large cluster has etcd apart", func(a *Answers) { a.Apps, a.Replicas = 3000, 30 }, func(d *Design) bool { return d.Load.Nodes > 1000 && len(d.Spec.EtcdNodes()) == 3 && len(d.Unmet) == 0 }},
		{"etcd apart", func(a *Answers) { a.Compliance = []string{etcdApart} }, func(d *Design) bool { return len(d.Spec.EtcdNodes()) == 3 && len(d.Spec.Servers()) == 3 }},
		{"slow ways, slow timers", func(a *Answers) {
			a.Zones, a.RTT = Zones{{"a", 9}, {"b", 9}, {"c", 9}}, cluster.Duration(300*time.Millisecond)
		}, func(d *Design) bool {
			return time.Duration(d.Spec.Spec.Etcd.ElectionTimeout) == 3*time.Second
		}},
		{"production keeps pods off servers", func(*Answers) {}, func(d *Design) bool { return len(d.Spec.Workers()) > 1 && len(d.Spec.Servers()[0].Taints) == 1 }},
		{"unless it may not", func(a *Answers) { a.Machines = 3 }, func(d *Design) bool { return len(d.Spec.Workers()) == 0 && len(d.Spec.Servers()[0].Taints) == 0 }},
		{"disks have labels", func(a *Answers) { a.Disks = mixed }, func(d *Design) bool { return d.Spec.Workers()[0].Labels["disktype"] == "ssd" }},
	} {
		a := Unasked()
		c.answer(&a)
		if d := designed(t, a); !c.check(d) {
			t.Errorf("%s: %d servers, %d workers, endpoint %+v, instead %+v, unmet %+v", c.name, len(d.Spec.Servers()), len(d.Spec.Workers()), d.Spec.Spec.Endpoint, d.Instead, d.Unmet)
		}
	}
}

// TestDecisionsAreExplained: each has all of its parts, and is there once. So is each wish that
// cannot be had.
func TestDecisionsAreExplained(t *testing.T) {
	r := rand.New(rand.NewPCG(4, 4))
	unmet := map[string]bool{}
	for range 1000 {
		d := designed(t, anyAnswers(r))
		seen := map[string]bool{}
		for _, c := range d.Reasons {
			if c.Topic == "" || c.Choice == "" || c.Why == "" || c.Costs == "" || c.Loses == "" || c.Cheaper == "" || c.Stronger == "" || !strings.HasPrefix(c.Source.Address, "https://") || c.Source.Name == "" || seen[c.Code] {
				t.Fatalf("%+v", c)
			}
			seen[c.Code] = true
		}
		for _, f := range d.Unmet {
			if seen[f.What] || f.What == "" || f.Why == "" || f.Do == "" {
				t.Fatalf("%s: %+v", d.Answers.said(), f)
			}
			seen[f.What] = true
			unmet[f.Code] = true
		}
	}
	for _, w := range Wishes() {
		delete(unmet, w.Code)
	}
	if len(unmet) > 0 {
		t.Errorf("these are not explained: %v", unmet)
	}
}

// TestWishes: each that cannot be had is explained, also on the page.
func TestWishes(t *testing.T) {
	page, err := os.ReadFile("../../docs/design.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, w := range Wishes() {
		row := "| `" + w.Code + "` | " + w.Means + " | " + w.Do + " |"
		if !strings.Contains(string(page), row) {
			t.Errorf("docs/design.md should have the line\n%s", row)
		}
	}
}

func TestSmallNetworkIsRefused(t *testing.T) {
	a := Unasked()
	a.Network, a.Apps = "10.0.0.0/28", 3000
	_, err := New(a)
	problem, ok := errors.AsType[*cluster.Problem](err)
	if !ok || problem.ExitCode() != cluster.ExitUsage || !strings.HasPrefix(problem.What, "10.0.0.0/28 has addresses for 12 machines") {
		t.Errorf("%v", err)
	}
}

// TestSmallNetworkOfALab: only what is designed needs room, not what stands beside it.
func TestSmallNetworkOfALab(t *testing.T) {
	a := Unasked()
	a.Purpose, a.Machines, a.Network = Learning, 3, "10.0.0.0/29"
	if d := designed(t, a); len(d.Spec.Spec.Nodes) != 3 {
		t.Errorf("%+v", d.Spec.Spec.Nodes)
	}
}

func TestScaled(t *testing.T) {
	a := Unasked()
	a.Apps, a.Zones = 2000, Zones{{"a", 500}, {"b", 500}, {"c", 500}}
	s := designed(t, a).Spec
	small, err := Scaled(s, 6)
	if err != nil {
		t.Fatal(err)
	}
	zones := map[string]int{}
	for _, n := range small.Spec.Nodes {
		zones[n.Zone]++
	}
	if diff := cmp.Diff(map[string]int{"a": 2, "b": 2, "c": 2}, zones); diff != "" {
		t.Errorf("machines of each zone (-want +got):\n%s", diff)
	}
	if before, after := survival.Of(s).WeakestPlaces(), survival.Of(small).WeakestPlaces(); !slices.Equal(before, after) {
		t.Errorf("it fails with %v, the design with %v", after, before)
	}
	if _, err := Scaled(s, 3); err == nil || !strings.Contains(err.Error(), "4 are needed") {
		t.Errorf("with no node for pods: %v", err)
	}
	if same, err := Scaled(s, 5000); err != nil || same != s {
		t.Errorf("larger than it is: %v", err)
	}
}

// BenchmarkDesign reckons with any answers, small clusters and those of thousands.
func BenchmarkDesign(b *testing.B) {
	r := rand.New(rand.NewPCG(5, 5))
	slowest := time.Duration(0)
	for b.Loop() {
		a := anyAnswers(r)
		if r.IntN(4) == 0 {
			a.Apps, a.Zones, a.Network = 1+r.IntN(20000), nil, ""
		}
		if r.IntN(8) == 0 { // there are 21,146 ways to part nine
			a.Machines, a.Network, a.Zones = 0, "", make(Zones, 9)
			for i := range a.Zones {
				a.Zones[i].Name = fmt.Sprint("zone-", i)
			}
		}
		begin := time.Now()
		if _, err := New(a); err != nil {
			b.Fatal(err)
		}
		slowest = max(slowest, time.Since(begin))
	}
	b.ReportMetric(float64(slowest.Microseconds())/1000, "ms/slowest")
}
