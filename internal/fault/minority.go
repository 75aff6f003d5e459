package fault

import (
	"slices"

	"kuorum/internal/cluster"
)

// Minority is those of members that the cuts among faults leave without a quorum of them, where they speak
// with each other by TCP at port. Members that are off or stand still count as reached.
func Minority(faults []Fault, members []string, port int) []string {
	return slices.DeleteFunc(slices.Clone(members), func(one string) bool {
		reached := 0
		for _, other := range members {
			if one == other || !slices.ContainsFunc(faults, func(f Fault) bool { return f.parts(one, other, port) }) {
				reached++
			}
		}
		return reached >= cluster.Quorum(len(members))
	})
}

// parts tells that two machines cannot speak at a port. TCP needs both ways, so a cut of one is enough.
func (f Fault) parts(a, b string, port int) bool {
	if f.Kind != Cut || len(f.Ports) > 0 && !slices.Contains(f.Ports, port) {
		return false
	}
	across := func(from, to string) bool {
		return slices.Contains(f.Resolved.Left, from) && (len(f.Resolved.Right) == 0 || slices.Contains(f.Resolved.Right, to))
	}
	return across(a, b) || across(b, a)
}
