package review

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"kuorum/internal/cluster"
)

func parse(t *testing.T, body string) *cluster.Spec {
	t.Helper()
	s, err := cluster.Parse("cluster.yaml", []byte("apiVersion: kuorum.dev/v1alpha1\nkind: Cluster\nspec:\n"+body))
	if err != nil {
		t.Fatalf("%v\n%s", err, body)
	}
	return s
}

// Nodes for the cases: NAME ROLE ZONE, a line each.
func nodesOf(lines ...string) string {
	text := "  nodes:\n"
	for _, line := range lines {
		f := strings.Fields(line)
		text += "  - {name: " + f[0] + ", role: " + f[1]
		if len(f) > 2 {
			text += ", " + strings.Join(f[2:], " ")
		}
		text += "}\n"
	}
	return text
}

const (
	tainted = `taints: ["node-role.kubernetes.io/control-plane:NoSchedule"]`
	three   = "  servers: 3\n"
)

// examples has for each rule a file that breaks it, and one that is nearly the same and
// does not.
func examples() map[string]struct{ bad, good string } {
	zones := func(b, c string) string { return nodesOf("a server zone: x", "b server zone: "+b, "c server zone: "+c) }
	return map[string]struct{ bad, good string }{
		"voters-one":  {"  servers: 1\n  workers: 2\n", three},
		"voters-even": {"  servers: 4\n", "  servers: 5\n"},
		"voters-many": {"  servers: 9\n", "  servers: 7\n"},
		"servers-one": {"  servers: 1\n  etcdNodes: 3\n", "  servers: 2\n  etcdNodes: 3\n"},

		"machines-few": {"  servers: 1\n  workers: 1\n", "  servers: 1\n  workers: 2\n"},

		"zone-majority": {zones("x", "y") + "  - {name: w, role: worker, zone: z}\n", zones("y", "z")},
		"zones-two":     {zones("x", "y"), zones("y", "z")},
		"zones-one":     {zones("x", "x"), zones("y", "z")},
		"zones-unknown": {three, zones("y", "z")},
		"host-gw-zones": {zones("y", "z") + "  network: {backend: host-gw}\n", zones("y", "z")},

		"balancer-one":     {nodesOf("a server", "b server", "c server", "l balancer") + "  endpoint: {type: haproxy}\n", three + "  endpoint: {type: haproxy}\n"},
		"endpoint-none":    {three + "  endpoint: {type: local}\n", "  servers: 1\n  endpoint: {type: local}\n"},
		"endpoint-example": {three + "  endpoint: {type: address, address: api.example.org}\n", three + "  endpoint: {type: address, address: api.kuorum.dev}\n"},

		"pods-nowhere":      {nodesOf("a server " + tainted), nodesOf("a server")},
		"pods-one-node":     {nodesOf("a server "+tainted, "b server "+tainted, "c server "+tainted, "w worker"), three},
		"pods-one-zone":     {zones("y", "z") + "  - {name: w, role: worker, zone: x}\n  - {name: v, role: worker, zone: x}\n", zones("y", "z") + "  - {name: w, role: worker, zone: x}\n"},
		"servers-take-pods": {three + "  workers: 3\n", nodesOf("a server "+tainted, "b server "+tainted, "c server "+tainted, "u worker", "v worker", "w worker", "x worker taints: [\"dedicated=db:NoSchedule\"]")},
		"pods-many":         {three + "  kubernetes: {maxPods: 200}\n", three},
		"pods-range":        {three + "  workers: 1\n  network: {pods: 10.244.0.0/22}\n", three + "  network: {pods: 10.244.0.0/22}\n"},

		"election-short": {three + "  etcd: {heartbeat: 10ms, electionTimeout: 100ms}\n", three + "  etcd: {heartbeat: 20ms, electionTimeout: 200ms}\n"},
		"election-long":  {three + "  etcd: {electionTimeout: 20s}\n", three + "  etcd: {electionTimeout: 10s}\n"},
		"lease-long":     {three + lease("60s", "40s"), three + lease("30s", "20s")},
		"lease-short":    {three + lease("3s", "2900ms"), three + lease("5s", "4s")},
		"grace-short":    {three + "  kubernetes: {nodeLifecycle: {gracePeriod: 18s}}\n", three + "  kubernetes: {nodeLifecycle: {gracePeriod: 20s}}\n"},

		"quota-small":       {three + "  etcd: {quotaMiB: 1024}\n", three + "  etcd: {quotaMiB: 4096}\n"},
		"pod-security":      {three + "  kubernetes: {podSecurity: privileged}\n", three},
		"certificates-long": {three + "  certificates: {life: 20000h}\n", three},
	}
}

func lease(duration, renew string) string {
	return "  kubernetes: {scheduler: {leaderElection: {leaseDuration: " + duration + ", renewDeadline: " + renew + "}}}\n"
}

func codes(findings []cluster.Finding) []string {
	var all []string
	for _, f := range findings {
		all = append(all, f.Code)
	}
	return all
}

func TestRules(t *testing.T) {
	cases := examples()
	for _, r := range Rules() {
		c, found := cases[r.Code]
		if !found {
			t.Errorf("%s has no example", r.Code)
			continue
		}
		delete(cases, r.Code)
		bad := Spec(parse(t, c.bad))
		i := slices.IndexFunc(bad, func(f cluster.Finding) bool { return f.Code == r.Code })
		if i < 0 {
			t.Errorf("%s is not found in\n%s", r.Code, c.bad)
			continue
		}
		if f := bad[i]; f.What == "" || f.Why == "" || f.Do == "" || f.Severity != r.Severity || r.Means == "" || r.Helps == "" || r.Source.Name == "" || r.Source.Address == "" {
			t.Errorf("%s does not say all: %+v", r.Code, f)
		}
		if good := codes(Spec(parse(t, c.good))); slices.Contains(good, r.Code) {
			t.Errorf("%s is found in\n%s", r.Code, c.good)
		}
	}
	for code := range cases {
		t.Errorf("there is no rule %s", code)
	}
}

// TestGoodFileHasNothing: a cluster as the guides draw it.
func TestGoodFileHasNothing(t *testing.T) {
	file := nodesOf("a server zone: x, "+tainted, "b server zone: y, "+tainted, "c server zone: z, "+tainted, "u worker zone: x", "v worker zone: y", "w worker zone: z")
	if got := Spec(parse(t, file)); len(got) != 0 || got == nil {
		t.Errorf("%+v", got)
	}
}

// TestSpread: after what is advised the same warning does not come back.
func TestSpread(t *testing.T) {
	for _, c := range []struct{ file, do string }{
		{nodesOf("a server zone: x", "b server zone: x", "c server zone: x", "d server zone: y", "e server zone: y", "f server zone: y"), "have 5 or 7 servers, in three zones or more"},
		{nodesOf("a server zone: x", "b server zone: x", "c server zone: x", "v worker zone: y", "w worker zone: z"), "spread the servers over three zones"},
		{nodesOf("a server zone: x", "b server zone: x", "c server"), "spread the servers over three zones"},
		{nodesOf("a server zone: x", "b server zone: y", "c server zone: z", "l balancer zone: x", "m balancer zone: x") + "  endpoint: {type: haproxy}\n", "put one of the balancers into another zone"},
		{nodesOf("a server zone: x", "b server zone: x", "e etcd zone: x", "f etcd zone: y", "g etcd zone: z"), "put one of the servers into another zone"},
		{nodesOf("a server zone: x", "b server zone: x", "e etcd zone: x", "f etcd zone: x", "g etcd zone: y", "w worker zone: z"), "spread the etcd nodes over three zones or more, so that none has half of them: a small machine is enough in the third, as a witness; put one of the servers"},
	} {
		found := Spec(parse(t, c.file))
		i := slices.IndexFunc(found, func(f cluster.Finding) bool { return f.Code == "zone-majority" })
		if i < 0 || !strings.HasPrefix(found[i].Do, c.do) {
			t.Errorf("%+v: want %s\n%s", found, c.do, c.file)
		}
	}
}

func TestWorstFirst(t *testing.T) {
	got := codes(Spec(parse(t, nodesOf("a server "+tainted, "b server "+tainted)+"  endpoint: {type: local}\n")))
	if want := []string{"pods-nowhere", "voters-even", "endpoint-none"}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}

// TestPageHasEveryRule: people who are told a code find it, with what the rule rests on.
func TestPageHasEveryRule(t *testing.T) {
	page, err := os.ReadFile("../../docs/design.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range Rules() {
		row := "| `" + r.Code + "` | " + string(r.Severity) + " | " + r.Means + " | [" + r.Source.Name + "](" + r.Source.Address + ") |"
		if !strings.Contains(string(page), strings.ReplaceAll(row, "(docs/", "(")) {
			t.Errorf("docs/design.md should have the line\n%s", row)
		}
	}
}

const joins = "kuorum token create --role server, and on the machine the line that it prints, with --name "

func TestDiff(t *testing.T) {
	a := parse(t, "  servers: 3\n  workers: 1\n")
	b := parse(t, nodesOf("cp1 server address: 198.18.0.61", "cp2 server", "cp3 server", "cp4 server zone: x")+"  etcd: {heartbeat: 50ms}\n  network: {mtu: 1400}\n")
	got, err := Diff(a, b)
	if err != nil {
		t.Fatal(err)
	}
	want := []Change{
		{"spec.etcd.heartbeat", "100ms", "50ms", "kuorum etcd timers --heartbeat 50ms --election-timeout 1s"},
		{"spec.network.mtu", "1500", "1400", "a new cluster: this stays as it was made"},
		{"spec.nodes.cp1.address", "198.18.0.11", "198.18.0.61", "kuorum node address cp1=198.18.0.61 && kuorum node address cp2=198.18.0.11 && kuorum node address cp3=198.18.0.12"},
		{"spec.nodes.cp2.address", "198.18.0.12", "198.18.0.11", "kuorum node address cp1=198.18.0.61 && kuorum node address cp2=198.18.0.11 && kuorum node address cp3=198.18.0.12"},
		{"spec.nodes.cp3.address", "198.18.0.13", "198.18.0.12", "kuorum node address cp1=198.18.0.61 && kuorum node address cp2=198.18.0.11 && kuorum node address cp3=198.18.0.12"},
		{"spec.nodes.cp4", "", "server at 198.18.0.13 x", joins + "cp4 --zone x"},
		{"spec.nodes.w1", "worker at 198.18.0.101", "", "kuorum node remove w1"},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	a = parse(t, nodesOf(`a server zone: x, labels: {disk: ssd, rack: "1"}, taints: ["k=1:NoSchedule", "l:NoExecute"]`, "b server zone: x", "c server"))
	b = parse(t, nodesOf(`a server zone: y, labels: {disk: hdd}, taints: ["m:NoExecute", "k=2:NoSchedule"]`, "b server", "c server"))
	if got, err = Diff(a, b); err != nil {
		t.Fatal(err)
	}
	var how []string
	for _, c := range got {
		how = append(how, strings.TrimPrefix(c.How, "kuorum kubectl "))
	}
	commands := []string{
		"label node a disk=hdd --overwrite", "label node a rack-", "taint node a m:NoExecute k=2:NoSchedule l:NoExecute- --overwrite",
		"kuorum node remove a, then " + joins + "a --zone y, then kuorum kubectl taint node a m:NoExecute k=2:NoSchedule --overwrite, then kuorum kubectl label node a disk=hdd",
		"kuorum node remove b, then " + joins + "b",
	}
	if diff := cmp.Diff(commands, how); diff != "" {
		t.Errorf("commands (-want +got):\n%s", diff)
	}
	none, empty := parse(t, nodesOf("a server", "b server zone: x", "c server")), parse(t, nodesOf(`a server zone: x, labels: {ingress: ""}`, "b server zone: x", "c server"))
	for _, c := range []struct {
		from, to *cluster.Spec
		first    string
	}{{none, empty, "label node a ingress= --overwrite"}, {empty, none, "label node a ingress-"}} {
		if got, err := Diff(c.from, c.to); err != nil || len(got) != 2 || got[0].How != "kuorum kubectl "+c.first {
			t.Errorf("want %s: %+v, %v", c.first, got, err)
		}
	}
	if same, err := Diff(a, a); err != nil || len(same) != 0 {
		t.Errorf("a file and itself: %v, %v", same, err)
	}
	moved := parse(t, nodesOf("a server", "b server zone: x, moved: {times: 2}", "c server"))
	if same, err := Diff(none, moved); err != nil || len(same) != 0 {
		t.Errorf("a node that has moved: %v, %v", same, err)
	}
}

// TestDiffOfOneNode: what brings a node to its new state must last, and be possible.
func TestDiffOfOneNode(t *testing.T) {
	for _, c := range []struct{ from, to, how string }{
		{"b server address: 198.18.0.21", "b server address: 198.18.0.22", "kuorum node address b=198.18.0.22"},
		{
			`b server labels: {"topology.kubernetes.io/region": "n"}`, `b server labels: {"topology.kubernetes.io/region": "s"}`,
			"kuorum node remove b, then " + joins + "b, then kuorum kubectl label node b topology.kubernetes.io/region=s",
		},
		{"b server", `b server labels: {"topology.kubernetes.io/region": "s"}`, "kuorum kubectl label node b topology.kubernetes.io/region=s --overwrite"},
	} {
		got, err := Diff(parse(t, nodesOf("a server", c.from, "c server")), parse(t, nodesOf("a server", c.to, "c server")))
		if err != nil || len(got) != 1 || got[0].How != c.how {
			t.Errorf("%s to %s: %+v, %v", c.from, c.to, got, err)
		}
	}
	a, b := parse(t, nodesOf("a server address: 198.18.0.21", "b server address: 198.18.0.22", "c server")), parse(t, nodesOf("a server address: 198.18.0.22", "b server address: 198.18.0.21", "c server"))
	const around = "kuorum node address a=A-FREE-ADDRESS && kuorum node address b=198.18.0.21 && kuorum node address a=198.18.0.22"
	if got, err := Diff(a, b); err != nil || len(got) != 2 || got[0].How != around {
		t.Errorf("two that take each other's places: %+v, %v", got, err)
	}
}

// TestDiffOfTwoClusters: nothing leads from one to the other, least of all the removal of
// all servers.
func TestDiffOfTwoClusters(t *testing.T) {
	named := func(name string, s *cluster.Spec) *cluster.Spec { s.Metadata.Name = name; return s }
	mine := nodesOf("a server", "b server", "c server")
	away := nodesOf("a server", "x etcd", "y etcd", "z etcd")
	for why, c := range map[string][2]*cluster.Spec{
		"their names differ":                    {named("one", parse(t, mine)), named("two", parse(t, mine))},
		"they have no server in common":         {parse(t, mine), parse(t, nodesOf("d server", "e server", "a worker"))},
		"they have no member of etcd in common": {parse(t, mine), parse(t, away)},
		"":                                      {parse(t, away), parse(t, nodesOf("a server", "z etcd"))},
	} {
		if got := Apart(c[0], c[1]); got != why {
			t.Errorf("%q, want %q", got, why)
		}
		changes, err := Diff(c[0], c[1])
		if err != nil || len(changes) == 0 {
			t.Fatal(changes, err)
		}
		for _, change := range changes {
			if (change.How == "") != (why != "") {
				t.Errorf("%q: %+v", why, change)
			}
		}
	}
	external := parse(t, three+"  etcd: {external: {endpoints: [\"https://192.0.2.1:2379\"]}}\n")
	if got := Apart(external, external); got != "" {
		t.Errorf("a cluster with somebody else's etcd and itself: %s", got)
	}
}
