// Package fault is what goes wrong in a lab on purpose: processes and machines
// that end or stand still, and packets that do not arrive. It reads what
// people ask for, keeps account of what is broken, and mends it in time; how a
// machine is broken is told to it by the lab.
package fault

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"kuorum/internal/cluster"
)

// Kind is what a fault does.
type Kind string

// The kinds. Kill and stop are over as soon as they are done, unless a machine is to be off for a time; the others last.
const (
	Kill  Kind = "kill"  // SIGKILL of a component, or a machine without power
	Stop  Kind = "stop"  // SIGTERM of a component, or a machine that shuts down
	Pause Kind = "pause" // a component, or a whole machine, stands still
	Cut   Kind = "cut"   // packets between machines are lost
)

// Ends tells whether its victim ends by it.
func (k Kind) Ends() bool { return k == Kill || k == Stop }

// Why a fault is over.
const (
	EndOnce    = "once"            // it was done, and lasts no longer
	EndTimer   = "timer"           // its time was over
	EndHeal    = "heal"            // somebody healed it
	EndMachine = "machine off"     // the machine lost its power, was shut down or restarted
	EndOn      = "machine on"      // somebody has started the machine that was to be off
	EndKill    = "killed"          // the component that stood still was killed, or told to end
	EndGone    = "machine removed" // it is not in the lab any more
	EndLab     = "lab stopped"
)

// Order is what somebody asks for.
type Order struct {
	Kind   Kind   `json:"kind"`
	Target string `json:"target"` // as it was typed, see Parse
	// OneWay limits a cut to what goes from the left to the right; ARP passes.
	OneWay bool `json:"oneWay,omitempty"`
	// Ports limits a cut to TCP connections to these; none: all packets, ARP too.
	Ports []int `json:"ports,omitempty"`
	// For is how long it lasts; 0: until somebody heals it, or for a kill or stop not at all.
	For cluster.Duration `json:"for,omitempty"`
}

// Check says what is wrong with an order, before anything is done.
func (o Order) Check() error {
	target, err := Parse(o.Kind, o.Target)
	if err != nil {
		return err
	}
	switch {
	case o.Kind != Cut && (o.OneWay || len(o.Ports) > 0):
		return misuse("only a cut has a direction and ports")
	case o.Kind.Ends() && target.Component != "" && o.For != 0:
		return misuse("a %s of a component has no duration, since it is started again at once: pause it, or name its machine", o.Kind)
	case o.For < 0:
		return misuse("a fault cannot last for %v", o.For)
	}
	for _, port := range o.Ports {
		if port < 1 || port > 65535 {
			return misuse("%d is no TCP port: 1 to 65535", port)
		}
	}
	return nil
}

// Fault is an order that was carried out.
type Fault struct {
	ID string `json:"id"` // f1, f2, ...
	Order
	// Resolved is the target with the machines that were meant at the start.
	Resolved Target    `json:"resolved"`
	Start    time.Time `json:"start"`
	// Until is when it heals by itself; zero: never.
	Until time.Time `json:"until,omitzero"`
	End   time.Time `json:"end,omitzero"` // zero: it is active
	Why   string    `json:"why,omitempty"`
}

// Active tells whether it lasts.
func (f Fault) Active() bool { return f.End.IsZero() }

// Text is what it does, in words for people.
func (f Fault) Text() string {
	text := f.Resolved.String()
	if f.OneWay {
		text += ", one way"
	}
	if len(f.Ports) > 0 {
		text += ", port " + strings.Trim(fmt.Sprint(f.Ports), "[]")
	}
	return text
}

// Select returns those of faults that any of names means, in their order; without names all. A name is an ID, or NODE[/COMPONENT]: all
// that is about that machine, as a side of a cut too, or about that component. One of Words means the faults that were ordered
// with it, whoever leads by now. A name that is none of these, of machines, is an error of usage.
func Select(faults []Fault, machines, names []string) ([]Fault, error) {
	known := append(Words(), machines...)
	for _, name := range names {
		node, _, _ := strings.Cut(name, "/")
		if !slices.Contains(known, node) && !slices.ContainsFunc(faults, func(f Fault) bool { return f.isCalled(name) }) {
			problem := cluster.NoSuch("fault or machine", node, known)
			problem.Do = "kuorum fault list --all"
			return nil, problem
		}
	}
	return slices.DeleteFunc(slices.Clone(faults), func(f Fault) bool { return len(names) > 0 && !slices.ContainsFunc(names, f.isCalled) }), nil
}

// On returns those of faults that are active and about that machine, as a side of a cut too.
func On(faults []Fault, machine string) []cluster.LabFault {
	var on []cluster.LabFault
	for _, f := range faults {
		if f.Active() && slices.Contains(slices.Concat(f.Resolved.Left, f.Resolved.Right), machine) {
			on = append(on, cluster.LabFault{ID: f.ID, What: fmt.Sprintf("%s of %s", f.Kind, f.Text())})
		}
	}
	return on
}

func (f Fault) isCalled(name string) bool {
	node, component, named := strings.Cut(name, "/")
	typed, _ := Parse(f.Kind, f.Target) // it was carried out
	about := slices.Concat(typed.Left, typed.Right, f.Resolved.Left, f.Resolved.Right)
	return name == f.ID || slices.Contains(about, node) && (!named || component != "" && component == f.Resolved.Component)
}

// sameVictim tells that two pauses hold the same: it goes on only when both
// are over.
func (f Fault) sameVictim(other Fault) bool {
	return f.Kind == Pause && other.Kind == Pause && f.Resolved.Component == other.Resolved.Component && slices.Equal(f.Resolved.Left, other.Resolved.Left)
}

// holds tells that the fault is a pause of that machine, or of anything on it.
func (f Fault) holds(machine string) bool {
	return f.Kind == Pause && slices.Contains(f.Resolved.Left, machine)
}

func misuse(format string, args ...any) error {
	return &cluster.Problem{What: fmt.Sprintf(format, args...), Do: "kuorum fault --help", Exit: cluster.ExitUsage}
}
