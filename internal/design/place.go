package design

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"kuorum/internal/cluster"
	"kuorum/internal/review"
	"kuorum/internal/survival"
)

// controls are the machines that the API needs, and where each is.
type controls struct {
	nodes        []cluster.Node // with role and zone, and no names yet
	left         room
	voters       int
	mayLose      int // machines, whichever they are
	mayLoseZones int
	up           float64
}

// room is for how many further machines there is some: in each zone, and in all.
type room struct {
	zones    Zones
	machines int
}

// group is a number of machines with one role.
type group struct {
	role cluster.Role
	n    int
}

// ways are what comes with so many voters, each way with fewer machines than the one before.
// As many of each kind may be lost, or the others would be for nothing, unless somebody wants so
// many voters; servers without etcd are cheap, so there should be one more for the day of an
// upgrade.
func (w wants) ways(voters int) [][]group {
	spare := cluster.MayLose(voters)
	least := spare
	if w.Voters != 0 {
		least = min(spare, w.Survive)
	}
	balancers := [][]group{nil}
	if w.endpoint() == cluster.EndpointHAProxy {
		balancers = nil
		for n := max(spare+1, 2); n >= max(least+1, 2); n-- {
			balancers = append(balancers, []group{{cluster.RoleBalancer, n}})
		}
	}
	var ways [][]group
	for _, others := range balancers {
		if !w.etcdAway() {
			ways = append(ways, append([]group{{cluster.RoleServer, voters}}, others...))
			continue
		}
		for servers := min(spare+2, voters); servers > least; servers-- {
			ways = append(ways, append([]group{{cluster.RoleEtcd, voters}, {cluster.RoleServer, servers}}, others...))
		}
	}
	return ways
}

// least is how many machines so many voters take, with what comes with them.
func (w wants) least(voters int) int {
	ways, n := w.ways(voters), 0
	for _, g := range ways[len(ways)-1] {
		n += g.n
	}
	return n
}

// control places so many voters and what comes with them, in the way that survives most. It
// tells whether there is room.
func (w wants) control(voters int) (controls, bool) {
	var fit []controls
	for _, groups := range w.ways(voters) {
		fit = append(fit, w.placed(controls{left: w.room(), voters: voters}, groups)...)
	}
	if len(fit) == 0 {
		return controls{}, false
	}
	most := slices.MaxFunc(fit, controls.compare)
	fit = slices.DeleteFunc(fit, func(c controls) bool { return c.compare(most) < 0 })
	for i := range fit { // only now: it takes longest
		fit[i].up = w.layoutOf(fit[i].nodes).Up(w.rates())
	}
	return slices.MaxFunc(fit, controls.compare), true
}

// placed are all ways to place groups of machines beside those that have a place. What is possible
// in some room is possible in more, so more machines never lead to a worse one.
func (w wants) placed(c controls, groups []group) []controls {
	if len(groups) == 0 {
		return []controls{w.judged(c)}
	}
	var all []controls
	for _, parts := range partings(groups[0].n, groups[0].n) {
		if len(c.nodes) == 0 && len(parts) == 1 && c.voters > 1 && len(w.Zones) > 1 {
			continue // a copy of the data must be in another zone
		}
		for _, order := range c.orders() {
			if with, fits := c.with(groups[0].role, parts, order); fits {
				all = append(all, w.placed(with, groups[1:])...)
			}
		}
	}
	return all
}

// partings are all ways to part n machines, with most in one part at most, the largest first.
func partings(n, most int) [][]int {
	if n == 0 {
		return [][]int{nil}
	}
	var all [][]int
	for first := min(n, most); first > 0; first-- {
		for _, rest := range partings(n-first, first) {
			all = append(all, append([]int{first}, rest...))
		}
	}
	return all
}

// orders are those in which zones may take the parts of a group, the largest part first: those
// that the API needs already, since each further one can fail too; those with most room; or
// those that it does not need yet, since machines there fail on their own. A test compares
// what comes of it with all that is possible.
func (c controls) orders() [][]int {
	needed := map[string]int{}
	for _, n := range c.nodes {
		needed[n.Zone]++
	}
	var all [][]int
	for _, prefer := range []int{1, 0, -1} {
		order := make([]int, len(c.left.zones))
		for i := range order {
			order[i] = i
		}
		slices.SortStableFunc(order, func(i, j int) int {
			a, b := c.left.zones[i], c.left.zones[j]
			return cmp.Or(prefer*cmp.Compare(needed[b.Name], needed[a.Name]), cmp.Compare(b.Machines, a.Machines))
		})
		if !slices.ContainsFunc(all, func(other []int) bool { return slices.Equal(order, other) }) {
			all = append(all, order)
		}
	}
	return all
}

// with has machines more, in parts of these sizes. It tells whether there was room.
func (c controls) with(role cluster.Role, parts, order []int) (controls, bool) {
	counts, total := make([]int, len(order)), 0
	for i, n := range parts {
		if i == len(order) || n > c.left.zones[order[i]].Machines {
			return controls{}, false
		}
		counts[order[i]] = n
		total += n
	}
	if total > c.left.machines {
		return controls{}, false
	}
	return c.add(role, counts), true
}

// add has so many machines more in each zone, where there is room for them. One after the other
// is in another zone, so that their names tell nothing.
func (c controls) add(role cluster.Role, counts []int) controls {
	c.nodes, c.left.zones = slices.Clone(c.nodes), slices.Clone(c.left.zones)
	for round := range slices.Max(counts) {
		for i, n := range counts {
			if n > round {
				c.nodes = append(c.nodes, cluster.Node{Role: role, Zone: c.left.zones[i].Name})
				c.left.zones[i].Machines--
				c.left.machines--
			}
		}
	}
	return c
}

// judged has what may be lost.
func (w wants) judged(c controls) controls {
	l := w.layoutOf(c.nodes)
	c.mayLose = len(l.WeakestMachines()) - 1
	if len(w.Zones) > 1 {
		c.mayLoseZones = len(l.WeakestPlaces()) - 1
	}
	return c
}

// compare orders by what may be lost, zones first, and then by how much of the time the API works.
func (c controls) compare(other controls) int {
	return cmp.Or(cmp.Compare(c.mayLoseZones, other.mayLoseZones), cmp.Compare(c.mayLose, other.mayLose), cmp.Compare(c.up, other.up))
}

// layoutOf is where the nodes are. Those of which nobody has named the zone are in one all the
// same: whatever takes that takes them all.
func (w wants) layoutOf(nodes []cluster.Node) survival.Layout {
	s := cluster.Spec{Spec: cluster.Body{Nodes: named(nodes)}}
	l := survival.Of(&s)
	for i := range l {
		if len(w.Zones) < 2 {
			l[i].Place = "one"
		}
	}
	return l
}

func (c core) layout() survival.Layout { return c.layoutOf(c.nodes) }

// named gives the nodes the names that kuorum gives where it counts machines.
func named(nodes []cluster.Node) []cluster.Node {
	prefix := map[cluster.Role]string{cluster.RoleServer: "cp", cluster.RoleEtcd: "e", cluster.RoleWorker: "w", cluster.RoleBalancer: "lb"}
	all, seen := slices.Clone(nodes), map[cluster.Role]int{}
	for i := range all {
		role := all[i].Role
		seen[role]++
		all[i].Name = prefix[role] + strconv.Itoa(seen[role])
	}
	return all
}

// chooseControls is the smallest control plane that survives what is asked for, or the one
// that comes nearest, with findings that say why. The wants are those that it was chosen for.
func (w wants) chooseControls() (wants, controls, []cluster.Finding) {
	var fit []controls
	for _, n := range w.counts() {
		if c, fits := w.control(n); fits {
			fit = append(fit, c)
		}
	}
	if i := slices.IndexFunc(fit, w.met); i >= 0 {
		return w, fit[i], nil
	}
	var near controls
	if len(fit) > 0 {
		near = w.nearest(fit)
	}
	for _, less := range w.without(fit) {
		other, c, more := less.chooseControls()
		if len(fit) == 0 || slices.Compare(w.reached(c), w.reached(near)) > 0 {
			return other, c, append([]cluster.Finding{less.gaveUp}, more...)
		}
	}
	return w, near, w.unmet(near)
}

// reached is how much of what is to survive does, zones first.
func (w wants) reached(c controls) []int {
	return []int{min(c.mayLoseZones, w.SurviveZones), min(c.mayLose, w.Survive)}
}

// lessWants are wants without one of the wishes, which has no room.
type lessWants struct {
	wants
	gaveUp cluster.Finding
}

// without gives up one wish each time, the first that it would be given up for what must survive:
// the machines may be worth more as servers. Where nothing fits something must be; one
// server fits anywhere.
func (w wants) without(fit []controls) []lessWants {
	if w.Voters == 1 && w.asks(etcdApart) {
		return []lessWants{{w.stacked(), wanted("external-etcd", "a single member of etcd stays on its server",
			"on another machine it would be one more that stops the API alone", "have 3 voters")}}
	}
	var all []lessWants
	if w.endpoint() == cluster.EndpointHAProxy {
		less := w
		less.Endpoint = "auto"
		all = append(all, lessWants{less, w.noRoom("balancers", "balancers on machines of their own")})
	}
	if w.Voters > 1 && (len(fit) == 0 || w.Voters > 2*w.Survive+1) {
		less := w
		less.Voters = 0
		all = append(all, lessWants{less, w.noRoom("voters", cluster.Count(w.counts()[0], "voter"))})
	}
	if w.asks(etcdApart) {
		all = append(all, lessWants{w.stacked(), w.noRoom("external-etcd", "etcd on machines of its own")})
	}
	return all
}

// stacked are the same wants for somebody whose rules do not ask for etcd apart.
func (w wants) stacked() wants {
	w.Compliance = slices.DeleteFunc(slices.Clone(w.Compliance), func(rule string) bool { return rule == etcdApart })
	return w
}

// nearest is the smallest that survives as much of what is asked for as any does; zones count
// before machines, of which several seldom fail at a time. Where not even the machines may be
// lost, it is the one that works longest.
func (w wants) nearest(fit []controls) controls {
	reached := func(c controls) int {
		return (review.MostVoters+1)*c.mayLoseZones + min(c.mayLose, w.Survive)
	}
	most := reached(slices.MaxFunc(fit, func(a, b controls) int { return cmp.Compare(reached(a), reached(b)) }))
	near := slices.DeleteFunc(fit, func(c controls) bool { return reached(c) < most })
	if near[0].mayLose >= w.Survive {
		return near[0]
	}
	return slices.MaxFunc(near, func(a, b controls) int { return cmp.Compare(a.up, b.up) })
}

// met tells whether a control plane survives what it is to survive.
func (w wants) met(c controls) bool {
	return c.mayLose >= w.Survive && c.mayLoseZones >= w.SurviveZones
}

// counts are the numbers of voters to try, the smallest first. One alone is never apart from its
// server: a second machine would stop the API as well, and buy nothing.
func (w wants) counts() []int {
	usual := []int{1, 3, 5, review.MostVoters}
	if w.etcdAway() {
		usual = usual[1:]
	}
	switch n := w.Voters; {
	case n == 1 && w.asks(etcdApart):
		return nil
	case n == 2: // whoever asks for two wants to lose one
		return usual[:slices.Index(usual, 3)+1]
	case n != 0:
		return []int{min(n-1+n%2, review.MostVoters)}
	}
	return usual
}

// noRoom is a wish for which there are too few machines, beside as many voters as there are to
// be at least, or as it takes to survive what is asked for.
func (w wants) noRoom(code, what string) cluster.Finding {
	voters := max(w.counts()[0], min(2*w.Survive+1, review.MostVoters))
	why, do := w.lacking(voters)
	return wanted(code, "there is no room for "+what, why, do)
}

// lacking says why so many voters, and what comes with them, have no room.
func (w wants) lacking(voters int) (why, do string) {
	need, has, all := w.least(voters), w.room().machines, cluster.Count(voters, "voter")
	if need > voters {
		all += " and all beside"
	}
	if need > has {
		do := fmt.Sprintf("have %d machines or more", need)
		if w.Survive > 0 {
			do += ", or ask for less to survive: --survive 0"
		}
		return fmt.Sprintf("%s take %d machines, and there is room for %d", all, need, has), do
	}
	return fmt.Sprintf("of %s too many would be in one %s", all, w.zone()),
		fmt.Sprintf("have room for more machines in the smaller %s", w.ZonesAre)
}

// unmet says which losses cannot be survived, and what it would take.
func (w wants) unmet(c controls) []cluster.Finding {
	var all []cluster.Finding
	if c.mayLose < w.Survive {
		voters := 2*w.Survive + 1
		why, do := w.tooFew(voters, c)
		if voters > review.MostVoters {
			why = fmt.Sprintf("more than half of the voters must be left: that takes %d, and each write waits for them. %d are the most that make sense", voters, review.MostVoters)
			do = "run several clusters, and keep copies of the data in each"
		}
		all = append(all, wanted("survive", fmt.Sprintf("the loss of %s at a time cannot be survived", cluster.Count(w.Survive, "machine")), why, do))
	}
	if c.mayLoseZones < w.SurviveZones {
		all = append(all, w.unmetZones(c))
	}
	return all
}

// tooFew says why there are no more voters.
func (w wants) tooFew(voters int, c controls) (why, do string) {
	const half = "more than half of the voters must be left: that takes "
	if w.Voters != 0 && w.least(voters) <= w.room().machines {
		return fmt.Sprintf("%s%d, and there are to be %d", half, voters, c.voters), "leave out --voters"
	}
	why, do = w.lacking(voters)
	return fmt.Sprintf("%s%d; %s", half, voters, why), do
}

func (w wants) unmetZones(c controls) cluster.Finding {
	need := 2*w.SurviveZones + 1
	what := fmt.Sprintf("the loss of %s at a time cannot be survived", cluster.Count(w.SurviveZones, w.zone()))
	switch {
	case len(w.Zones) < 2:
		return wanted("zones", "nobody can tell whether the loss of a zone is survived", "it is not said which machines are in which", "name them: --zones a,b,c")
	case len(w.Zones) < need:
		return wanted("zones", what,
			fmt.Sprintf("more than half of the voters must be left, whichever are lost: that takes %d %s. With fewer one of them has half of the voters or more", need, w.ZonesAre),
			fmt.Sprintf("have one machine in %d more: a small one is enough, as a witness (kuorum explain witness)", need-len(w.Zones)))
	case c.voters < need:
		why, do := w.tooFew(need, c)
		return wanted("zones", what, why, do)
	}
	return wanted("zones", what, fmt.Sprintf("some %s have no room for what the API needs in each", w.ZonesAre), "have room for more machines in the smaller ones")
}
