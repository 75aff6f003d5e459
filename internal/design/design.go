package design

import (
	"fmt"
	"slices"

	"kuorum/internal/cluster"
	"kuorum/internal/doctor"
	"kuorum/internal/sizing"
	"kuorum/internal/survival"
)

// Design is a cluster that suits some answers, with the reasons.
type Design struct {
	Answers  Answers           `json:"answers"` // with the defaults that were chosen
	Spec     *cluster.Spec     `json:"cluster"` // valid, with its defaults
	Machines []Kind            `json:"machines"`
	Survives Survives          `json:"survives"`
	Load     Load              `json:"load"`
	Reasons  []Decision        `json:"decisions"`
	Beside   []Alternative     `json:"alternatives"` // the next cheaper, this one, the next stronger
	Instead  []Other           `json:"otherTools"`   // what else may suit better; often nothing
	Recovery []Recovery        `json:"recovery"`
	Limits   []Limit           `json:"limits"`
	Ports    []Port            `json:"ports"`
	Lab      Lab               `json:"lab"`
	Unmet    []cluster.Finding `json:"unmet"`    // what was asked for and cannot be had
	Findings []cluster.Finding `json:"findings"` // what a review says of the spec, and Unmet does not
}

// Lab is what the whole of it takes as a lab on one computer, without pods: MiB that must be
// free.
type Lab struct {
	Memory int64 `json:"memoryMiB"`
	Disk   int64 `json:"diskMiB"`
}

// OnOneComputer tells whether nothing but a lab is meant.
func (d *Design) OnOneComputer() bool { return d.Answers.Where == here }

// Kind is how many machines of a role there are, and how large each must be.
type Kind struct {
	Role cluster.Role `json:"role"`
	N    int          `json:"count"`
	sizing.Machine
}

// Load is what the cluster is sized for.
type Load struct {
	sizing.Load
	CPUs               float64     `json:"podCPUs"`
	Memory             float64     `json:"podMemoryGiB"`
	Etcd               sizing.Etcd `json:"etcd"`
	ControlPlaneMemory int         `json:"controlPlaneMemoryGiB"` // on each server
	ControlPlaneCPUs   float64     `json:"controlPlaneCPUs"`      // on all of them together
}

// Survives is what may be lost while the API works.
type Survives struct {
	Machines        int               `json:"machines"`
	Zones           int               `json:"zones"`
	WeakestMachines []string          `json:"weakestMachines"` // the fewest that stop the API
	WeakestZones    []string          `json:"weakestZones,omitempty"`
	Splits          []survival.Split  `json:"splits,omitempty"` // all ways to part the zones
	Sums            []survival.Row    `json:"sums"`
	Availability    survival.Estimate `json:"availability,omitzero"` // of a design; a file does not say how often machines fail
	Sources         []cluster.Source  `json:"sources,omitempty"`
}

// core is a design before anybody explains it.
type core struct {
	wants
	controls
	carriers
	spec  *cluster.Spec
	kinds []Kind
	unmet []cluster.Finding
}

// New designs a cluster. The error is a *cluster.Problem of usage: answers that no
// cluster.yaml can follow, such as a network without room. Answers that contradict each
// other are no error: the nearest that is possible comes with Unmet.
func New(a Answers) (*Design, error) {
	c, err := plan(wantsOf(a))
	if err != nil {
		return nil, err
	}
	d := &Design{
		Answers: a.Usual(), Spec: c.spec, Machines: c.kinds, Survives: c.survives(), Load: c.carried(),
		Reasons: c.decisions(), Instead: c.otherTools(), Recovery: c.recovery(), Limits: c.limits(), Ports: c.ports(),
		Beside: c.beside(), Unmet: c.unmet, Findings: c.review(),
	}
	need := doctor.LabNeed(c.spec).Free
	d.Lab = Lab{Memory: need.Memory >> 20, Disk: need.Disk >> 20}
	if d.Unmet == nil {
		d.Unmet = []cluster.Finding{} // in JSON an empty list, not null
	}
	return d, nil
}

// Sizes are how large a machine of each role must be.
func (d *Design) Sizes() map[cluster.Role]sizing.Machine {
	sizes := map[cluster.Role]sizing.Machine{}
	for _, k := range d.Machines {
		sizes[k.Role] = k.Machine
	}
	return sizes
}

// YAML is the cluster.yaml, with the reason above each choice.
func (d *Design) YAML() ([]byte, error) {
	comments := map[string]string{}
	if len(d.Spec.Spec.Accepts) > 0 {
		comments["spec.accepts"] = "A review warns of these: they follow from what was asked for, or no better can be had."
	}
	for _, r := range d.Reasons {
		if r.Field == "" {
			continue
		}
		text := cluster.Wrap(r.Topic+": "+r.Choice+"; "+r.Why, 96)
		if before := comments[r.Field]; before != "" {
			text = before + "\n" + text
		}
		comments[r.Field] = text
	}
	return d.Spec.Annotated(comments)
}

// largeCluster is the number of nodes from which on etcd has machines of its own, asked for or
// not: it needs a large one by then, and so does an API server.
const largeCluster = 1000

// plan chooses the machines and writes them down.
func plan(w wants) (core, error) {
	var c core
	c.wants, c.controls, c.unmet = w.chooseControls()
	var short []cluster.Finding
	c.carriers, short = c.carry(c.controls)
	c.unmet = slices.Concat(w.passed(), w.otherVoters(), c.unmet, w.enough(short))
	c.controls = c.add(cluster.RoleWorker, c.left.spread(c.workers)) // carry has counted the room
	c.load.Nodes = c.count(cluster.RoleServer) + c.workers
	if c.load.Nodes > largeCluster && !c.etcdAway() && !w.large && w.Voters != 1 {
		w.large = true
		return plan(w)
	}
	c.unmet = slices.Concat(c.unmet, c.slowDisks(), c.tooManyHere())
	if err := c.roomForAll(); err != nil {
		return core{}, err
	}
	c.spec = c.write()
	if wrong := c.address(); wrong != nil {
		c.unmet = append(c.unmet, *wrong)
	}
	if err := c.spec.Validate(); err != nil {
		return core{}, fmt.Errorf("cannot design this cluster: %w", err)
	}
	c.spec.Spec.Accepts = accepted(c.spec)
	c.kinds = c.sizes()
	return c, nil
}

// SizesOf are how large machines of a cluster.yaml should be, by their roles. What machines with
// pods need nobody can tell from it.
func SizesOf(s *cluster.Spec) map[cluster.Role]sizing.Machine {
	sizes := controlSizes(s, sizing.UsualLoad(len(s.KubernetesNodes())))
	if slices.ContainsFunc(s.Servers(), cluster.Node.TakesPods) {
		delete(sizes, cluster.RoleServer)
	}
	return sizes
}

func controlSizes(s *cluster.Spec, l sizing.Load) map[cluster.Role]sizing.Machine {
	etcd, server := sizing.EtcdOf(l).Machine, sizing.Server(l, len(s.Servers()))
	if s.HasMember(s.Servers()[0]) {
		server = server.AtLeast(etcd)
	}
	return map[cluster.Role]sizing.Machine{
		cluster.RoleServer: server, cluster.RoleEtcd: etcd,
		cluster.RoleBalancer: {CPUs: 2, Memory: 2, Disk: 20}, // it passes bytes on
	}
}

func (c core) sizes() []Kind {
	of := controlSizes(c.spec, c.load)
	of[cluster.RoleServer] = of[cluster.RoleServer].Plus(c.server).Rounded()
	of[cluster.RoleWorker] = c.worker
	var all []Kind
	for _, role := range cluster.Roles() {
		if n := c.count(role); n > 0 {
			all = append(all, Kind{Role: role, N: n, Machine: of[role]})
		}
	}
	return all
}

// sizeOf is how large a machine of a role is.
func (c core) sizeOf(role cluster.Role) sizing.Machine {
	for _, k := range c.kinds {
		if k.Role == role {
			return k.Machine
		}
	}
	return sizing.Machine{}
}

func (c core) carried() Load {
	return Load{
		Load: c.load, CPUs: c.need.cpus, Memory: c.need.memory, Etcd: sizing.EtcdOf(c.load), ControlPlaneMemory: sizing.ControlPlaneMemory(c.load),
		ControlPlaneCPUs: sizing.ControlPlaneCPUs(c.load),
	}
}

// mostListed voters are in the table of sums.
const mostListed = 9

// SurvivesOf is what a cluster.yaml survives.
func SurvivesOf(spec *cluster.Spec) Survives {
	l := survival.Of(spec)
	s := Survives{WeakestMachines: l.WeakestMachines(), Sums: survival.Table(mostListed)}
	s.Machines = len(s.WeakestMachines) - 1
	zones := map[string]bool{}
	for _, n := range spec.Spec.Nodes {
		zones[n.Domain()] = true
	}
	if len(zones) > 1 && l.Placed() {
		s.WeakestZones, s.Splits = l.WeakestPlaces(), l.Splits(mostListed)
		s.Zones = len(s.WeakestZones) - 1
	}
	return s
}

func (c core) survives() Survives {
	s := SurvivesOf(c.spec)
	s.Availability, s.Sources = c.layout().Availability(c.rates()), failureSources()
	return s
}

// Alternative is a whole design in one column.
type Alternative struct {
	Name     string  `json:"name"` // cheaper, this, stronger
	What     string  `json:"what"`
	Machines int     `json:"machines"`
	NoRoom   int     `json:"noRoomFor"` // of the machines: a stronger design may need more than there may be
	Places   int     `json:"places"`    // zones that they are in
	CPUs     int     `json:"cpus"`
	Memory   int     `json:"memoryGiB"`
	Survives int     `json:"survivesMachines"`
	Zones    int     `json:"survivesZones"`
	Up       float64 `json:"up"`
	// Waits is how many other machines have a write on their disks before it counts.
	Waits int `json:"writeWaitsFor"`
}

// price is what its machines cost, roughly, with the care for each.
func (a Alternative) price() int {
	return sizing.Machine{CPUs: a.CPUs, Memory: a.Memory}.Price() + a.Machines*care
}

func (c core) column(name string) Alternative {
	zones := map[string]bool{}
	for _, n := range c.nodes {
		zones[n.Zone] = true
	}
	a := Alternative{Name: name, What: c.words(), Places: len(zones), Survives: c.mayLose, Zones: c.mayLoseZones, Up: c.up, Waits: cluster.Quorum(c.voters) - 1}
	for _, k := range c.kinds {
		a.Machines += k.N
		a.CPUs += k.N * k.CPUs
		a.Memory += k.N * k.Memory
	}
	return a
}

// words name the machines: 3 servers and 5 workers.
func (c core) words() string {
	var parts []string
	for _, k := range c.kinds {
		parts = append(parts, cluster.Count(k.N, k.Role.Word()))
	}
	return cluster.List(parts)
}

// beside are the next cheaper and the next stronger design beside this one, where there
// are such.
func (c core) beside() []Alternative {
	columns := []Alternative{c.column("this")}
	if less, err := plan(wantsOf(c.less())); err == nil {
		if cheaper := less.column("cheaper"); cheaper.price() < columns[0].price() {
			columns = slices.Insert(columns, 0, cheaper)
		}
	}
	wishes := c.more()
	more, err := plan(wantsOf(wishes))
	if err == nil && !more.met(more.controls) && len(c.Zones) > 2 {
		wishes = c.inMoreZones()
		more, err = plan(wantsOf(wishes))
	}
	if err != nil || !more.met(more.controls) || more.short || more.up <= c.up {
		return columns
	}
	here := wishes
	here.Machines, here.Zones = c.Machines, c.Zones
	if fits, err := plan(wantsOf(here)); err == nil && len(fits.unmet) == 0 && fits.up > c.up {
		return append(columns, fits.column("stronger"))
	}
	stronger := more.column("stronger")
	stronger.NoRoom = c.room().lacks(more.nodes)
	return append(columns, stronger)
}

// lacks is for how many of these machines there is no room.
func (r room) lacks(nodes []cluster.Node) int {
	missing := 0
	if len(r.zones) > 1 {
		free := map[string]int{}
		for _, z := range r.zones {
			free[z.Name] = z.Machines
		}
		for _, n := range nodes {
			if free[n.Zone]--; free[n.Zone] < 0 {
				missing++
			}
		}
	}
	return max(missing, len(nodes)-r.machines)
}

// less are the wishes with one loss less to survive.
func (c core) less() Answers {
	a := c.Answers
	a.Survive, a.SurviveZones, a.Voters = max(c.mayLose-1, 0), 0, 0
	if c.mayLose == 0 {
		a.ServersTakePods = yes
	}
	return a
}

// more are the wishes with one more, whatever room there is.
func (c core) more() Answers {
	a := c.Answers
	a.Machines, a.Voters, a.Zones = 0, 0, slices.Clone(c.Zones)
	a.Survive, a.SurviveZones = c.mayLose+1, c.mayLoseZones
	if len(c.Zones) < 2 && c.Where != here && c.mayLose > 0 { // three places are worth more than any number of machines in one
		a.Survive, a.SurviveZones, a.Zones = c.mayLose, 1, Zones{{Name: "a"}, {Name: "b"}, {Name: "c"}}
	}
	for i := range a.Zones {
		a.Zones[i].Machines = 0
	}
	if len(c.Zones) == 2 { // one machine in a third place is worth more than any number in two
		a.Survive, a.SurviveZones = max(c.mayLose, 1), 1
		a.Zones = append(a.Zones, Zone{Name: "a-third-one", Machines: 1})
	}
	return a
}

// inMoreZones are the wishes with one zone more that may be lost, and as many as that takes.
func (c core) inMoreZones() Answers {
	a := c.more()
	a.Survive, a.SurviveZones = c.mayLose, c.mayLoseZones+1
	for len(a.Zones) < 2*a.SurviveZones+1 {
		a.Zones = append(a.Zones, Zone{Name: fmt.Sprint("another-", len(a.Zones)+1)})
	}
	return a
}
