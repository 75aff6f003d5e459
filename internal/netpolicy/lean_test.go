package netpolicy

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// burdened is w with so many labels more on its first pods.
func burdened(w World, pods, labels int) World {
	w.Pods = slices.Clone(w.Pods)
	for i, p := range w.Pods[:pods] {
		w.Pods[i].Labels = map[string]string{}
		maps.Copy(w.Pods[i].Labels, p.Labels)
		for n := range labels {
			w.Pods[i].Labels[strconv.Itoa(n)] = ""
		}
	}
	return w
}

// TestLeanWorldHasTheSameRules, also when selectors come to name other labels.
func TestLeanWorldHasTheSameRules(t *testing.T) {
	d := dice{rand.New(rand.NewPCG(3, 3)), IPv4Only}
	var r Rules
	c := d.cluster()
	for range 1_000 {
		c = d.next(c)
		w := c.world(t)
		lean := burdened(w, len(w.Pods), 2*manyLabels).Lean()
		r = Compile(lean, IPv4Only, r)
		if diff := cmp.Diff(Compile(w, IPv4Only, Rules{}).Whole().String(), r.Whole().String()); diff != "" {
			t.Fatal(diff)
		}
		if slices.ContainsFunc(lean.Pods, func(p Pod) bool { return len(p.Labels) > manyLabels }) {
			t.Fatal("a pod has kept labels that nobody asks for")
		}
	}
}

// BenchmarkManyLabels is what any change costs while 50 of the pods have 50,000 each.
func BenchmarkManyLabels(b *testing.B) {
	w := burdened(large(1000), 50, 50_000)
	for name, world := range map[string]func() World{"all": func() World { return w }, "lean": w.Lean} {
		b.Run(name, func(b *testing.B) {
			before := Compile(world(), IPv4Only, Rules{})
			for b.Loop() {
				Compile(world(), IPv4Only, before)
			}
		})
	}
}
