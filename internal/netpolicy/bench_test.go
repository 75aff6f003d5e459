package netpolicy

import (
	"fmt"
	"net/netip"
	"runtime"
	"testing"
)

// large has 1,000 policies, each with its own application to protect and to let in, and 1,000 pods, all of this
// machine. What every second policy lets in is in all namespaces: sets have some 200 addresses.
func large(pods int) World {
	w := World{Namespaces: map[string]map[string]string{}}
	for i := range 50 {
		name := fmt.Sprintf("team-%d", i)
		w.Namespaces[name] = map[string]string{"kubernetes.io/metadata.name": name, "stage": fmt.Sprint(i % 3)}
	}
	for i := range pods {
		w.Pods = append(w.Pods, Pod{
			Namespace: fmt.Sprintf("team-%d", i%50), Name: fmt.Sprintf("app-%d", i), Here: true,
			Address: netip.AddrFrom4([4]byte{10, 244, byte(i >> 8), byte(i)}),
			Labels: map[string]string{
				"app": fmt.Sprint(i / 50 % 20), "tier": fmt.Sprint(i / 50 % 5), "pod-template-hash": fmt.Sprint(i), "version": "1",
			},
			Ports: []NamedPort{{"http", "TCP", 8080}},
		})
	}
	for i := range 1000 {
		tier := Selector{MatchLabels: map[string]string{"tier": fmt.Sprint(i % 5)}}
		peer := Peer{PodSelector: &tier}
		if i%2 == 0 {
			peer.NamespaceSelector = &Selector{MatchExpressions: []Expression{{"stage", "NotIn", []string{fmt.Sprint(i)}}}}
		}
		rules := []Rule{{From: []Peer{peer}, To: []Peer{peer}, Ports: []Port{{Port: "http"}, {Port: 443.0}}}}
		w.Policies = append(w.Policies, Policy{
			Metadata: Metadata{Namespace: fmt.Sprintf("team-%d", i%50), Name: fmt.Sprintf("policy-%d", i)},
			Spec: PolicySpec{
				PodSelector: Selector{MatchLabels: map[string]string{"app": fmt.Sprint(i / 50)}},
				PolicyTypes: []string{"Ingress", "Egress"}, Ingress: rules, Egress: rules,
			},
		})
	}
	return w
}

// oneMore are large worlds before and after a pod has come. They share all other objects, as an agent's do.
func oneMore() (few, more World) {
	more = large(1001)
	few = more
	few.Pods = more.Pods[:1000]
	return few, more
}

func BenchmarkCompile(b *testing.B) {
	w := large(1000)
	b.ReportAllocs()
	var r Rules
	for b.Loop() {
		r = Compile(w, IPv4Only, Rules{})
	}
	held(b, r)
}

// BenchmarkOneMore is what a pod that comes costs.
func BenchmarkOneMore(b *testing.B) {
	few, w := oneMore()
	before := Compile(few, IPv4Only, Rules{})
	b.ReportAllocs()
	change := ""
	for b.Loop() {
		change = Compile(w, IPv4Only, before).Change(before).String()
	}
	b.ReportMetric(float64(len(change)), "letters")
}

// held reports the memory that rules occupy, which nobody else may have.
func held(b *testing.B, r Rules) {
	b.Helper()
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	with := heap()
	runtime.KeepAlive(r)
	b.ReportMetric(with-heap(), "held-B")
}
