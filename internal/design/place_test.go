package design

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"kuorum/internal/cluster"
	"kuorum/internal/survival"
)

// TestPlaces: of all ways to place a control plane none survives more than the one that is taken,
// and none works a second a year longer.
func TestPlaces(t *testing.T) {
	r := rand.New(rand.NewPCG(8, 8))
	for range 300 {
		a := Unasked()
		for i := range 2 + r.IntN(2) {
			a.Zones = append(a.Zones, Zone{Name: string(rune('a' + i)), Machines: 1 + r.IntN(6)})
		}
		a.Endpoint = []string{"vip", "haproxy"}[r.IntN(2)]
		if r.IntN(4) > 0 {
			a.Compliance = []string{etcdApart}
		}
		w, voters := wantsOf(a), []int{3, 5}[r.IntN(2)]
		var all []controls
		for _, groups := range w.ways(voters) {
			all = append(all, w.everywhere(controls{left: w.room(), voters: voters}, groups)...)
		}
		got, fits := w.control(voters)
		if fits != (len(all) > 0) {
			t.Fatalf("%s: %d voters have room: %v, and there are %d ways", a.said(), voters, fits, len(all))
		}
		if !fits {
			continue
		}
		if best := slices.MaxFunc(all, controls.compare); best.mayLoseZones != got.mayLoseZones || best.mayLose != got.mayLose || (best.up-got.up)*survival.Year.Seconds() > 1 {
			t.Errorf("%s: %d voters are best at %+v, and are at %+v", a.said(), voters, best, got)
		}
	}
}

// everywhere has the groups at all places that there are, without any thought.
func (w wants) everywhere(c controls, groups []group) []controls {
	if len(groups) == 0 {
		c = w.judged(c)
		c.up = w.layoutOf(c.nodes).Up(w.rates())
		return []controls{c}
	}
	var all []controls
	counts := make([]int, len(c.left.zones))
	var from func(zone, left int)
	from = func(zone, left int) {
		if zone < len(counts) {
			for n := range min(left, c.left.zones[zone].Machines) + 1 {
				counts[zone] = n
				from(zone+1, left-n)
			}
			return
		}
		if apart := len(c.nodes) > 0 || slices.Max(counts) < groups[0].n; left == 0 && apart {
			all = append(all, w.everywhere(c.add(groups[0].role, slices.Clone(counts)), groups[1:])...)
		}
	}
	from(0, groups[0].n)
	return all
}

// podsHaveRoom tells whether all wishes about pods are met.
func podsHaveRoom(d *Design) bool {
	return !slices.ContainsFunc(d.Unmet, func(f cluster.Finding) bool {
		return strings.HasPrefix(f.Code, "wanted-pods") || f.Code == "wanted-workers"
	})
}

// gaveUp is how many wishes about the control plane were not met.
func gaveUp(d *Design) int {
	n := 0
	for _, f := range d.Unmet {
		if strings.HasPrefix(f.What, "there is no room for") || f.Code == "wanted-survive" || f.Code == "wanted-zones" {
			n++
		}
	}
	return n
}

// TestBeside: the neighbours of a design are what they are called.
func TestBeside(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	seen := map[string]int{}
	for range 500 {
		d := designed(t, anyAnswers(r))
		var this Alternative
		for _, column := range d.Beside {
			seen[column.Name]++
			if column.Name == "this" {
				this = column
			}
		}
		for _, column := range d.Beside {
			if column.Name == "cheaper" && column.price() >= this.price() || column.Name == "stronger" && column.Up <= this.Up {
				t.Fatalf("%s: %+v", d.Answers.said(), d.Beside)
			}
		}
	}
	if seen["this"] != 500 || seen["cheaper"] < 250 || seen["stronger"] < 250 {
		t.Errorf("500 designs have these beside them: %v", seen)
	}
	if d := designed(t, Unasked()); len(d.Beside) != 3 {
		t.Errorf("the usual one has %+v", d.Beside)
	}
	for text, more := range map[string]int{"{machines: 3}": 3, "{zones: 'a=2,b=2'}": 1, "{}": 0} {
		a := Unasked()
		if err := a.Read("a.yaml", []byte(text)); err != nil {
			t.Fatal(err)
		}
		d := designed(t, a)
		if stronger := d.Beside[len(d.Beside)-1]; stronger.Name != "stronger" || stronger.NoRoom != more {
			t.Errorf("%s: the stronger one has no room for %d machines: %+v", text, more, stronger)
		}
	}
}

// TestPodsHaveRoomAfterALoss: what is said to fit without a zone, or without some nodes, does,
// also where zones are of very different sizes.
func TestPodsHaveRoomAfterALoss(t *testing.T) {
	for _, text := range []string{
		"{zones: 'a=5,b=5,witness=1', apps: 40}", "{zones: 'a=40,b=2,c=2', apps: 100}", "{zones: 'a=2,b=2,c=40', apps: 300}",
		"{zones: 'a,b,c', apps: 300}", "{apps: 120}", "{apps: 125, survive: 2}", "{purpose: development, zones: 'a=1,b=1,c=1'}",
	} {
		a := Unasked()
		if err := a.Read("a.yaml", []byte(text)); err != nil {
			t.Fatal(err)
		}
		d := designed(t, a)
		c, err := plan(wantsOf(a))
		if err != nil {
			t.Fatal(err)
		}
		room, size := map[string]float64{}, c.worker
		if c.workers == 0 {
			size = c.server
		}
		all := 0.0
		for _, n := range d.Spec.Spec.Nodes {
			if n.Role == cluster.RoleWorker || c.workers == 0 && n.TakesPods() {
				cpus := size.ForPods(110).CPUs
				room[n.Zone] += cpus
				all += cpus
			}
		}
		told := slices.ContainsFunc(d.Unmet, func(f cluster.Finding) bool { return strings.HasPrefix(f.Code, "wanted-pods") })
		for zone, cpus := range room {
			if fits := all-cpus >= d.Load.CPUs; !fits && !told && len(a.Zones) > 1 {
				t.Errorf("%s: without zone %s there are %.0f of %.0f CPUs", text, zone, all-cpus, d.Load.CPUs)
			}
		}
		if all < d.Load.CPUs && !told {
			t.Errorf("%s: %.0f of %.0f CPUs", text, all, d.Load.CPUs)
		}
	}
}
