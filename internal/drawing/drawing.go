// Package drawing makes pictures of a cluster.yaml: its machines, where each is, and how
// clients reach them. A picture of thousands of machines is no larger than one of ten.
package drawing

import (
	"fmt"
	"slices"
	"strings"

	"kuorum/internal/cluster"
)

// room is one failure domain with what stands in it.
type room struct {
	name string // empty: nobody has said where these machines are
	rows []row
}

// row is a machine, or several that are alike.
type row struct {
	label string // its name, or that of the first and how many more there are
	what  string // its role
	role  cluster.Role
	votes bool // in etcd
}

// mostAlike machines of a role and place have a row each.
const mostAlike = 3

// rooms sorts the machines by place and role, in the spec's order.
func rooms(spec *cluster.Spec) []room {
	var names []string
	nodes := map[string]map[cluster.Role][]cluster.Node{}
	for _, n := range spec.Spec.Nodes {
		if nodes[n.Domain()] == nil {
			names = append(names, n.Domain())
			nodes[n.Domain()] = map[cluster.Role][]cluster.Node{}
		}
		nodes[n.Domain()][n.Role] = append(nodes[n.Domain()][n.Role], n)
	}
	slices.Sort(names)
	var all []room
	for _, name := range names {
		r := room{name: name}
		for _, role := range []cluster.Role{cluster.RoleBalancer, cluster.RoleServer, cluster.RoleEtcd, cluster.RoleWorker} {
			r.rows = append(r.rows, rowsOf(spec, nodes[name][role])...)
		}
		all = append(all, r)
	}
	return all
}

// rowsOf are the rows of the machines of one role in one place.
func rowsOf(spec *cluster.Spec, nodes []cluster.Node) []row {
	if len(nodes) == 0 {
		return nil
	}
	votes := spec.HasMember(nodes[0])
	if len(nodes) > mostAlike && !votes {
		return []row{{
			label: fmt.Sprintf("%s and %d more", nodes[0].Name, len(nodes)-1), what: string(nodes[0].Role) + "s", role: nodes[0].Role,
		}}
	}
	var rows []row
	for _, n := range nodes {
		rows = append(rows, row{label: n.Name, what: string(n.Role), role: n.Role, votes: votes})
	}
	return rows
}

// entrance is how clients reach the API, in a few words.
func entrance(spec *cluster.Spec) string {
	e := spec.Spec.Endpoint
	if e.VIP.IPv6 != "" {
		e.Address += " and " + e.VIP.IPv6
	}
	switch e.Type {
	case cluster.EndpointVIP:
		return e.Address + ", a virtual IP of the servers"
	case cluster.EndpointHAProxy:
		return e.Address + ", a virtual IP of the balancers"
	case cluster.EndpointAddress:
		return e.Address + ", a load balancer"
	case cluster.EndpointLocal:
	}
	return "each server's own address"
}

// title is what a room is called.
func (r room) title() string {
	if r.name == "" {
		return "machines"
	}
	return "zone " + r.name
}

// Text draws with lines and letters, at most width characters wide unless one place
// alone needs more.
func Text(spec *cluster.Spec, width int) string {
	var b strings.Builder
	fmt.Fprintf(&b, "API: %s\n\n", entrance(spec))
	all := rooms(spec)
	label, what, title := 0, 0, 0
	for _, r := range all {
		title = max(title, len(r.title()))
		for _, row := range r.rows {
			label, what = max(label, len(row.label)), max(what, len(row.what))
		}
	}
	text := func(r row) string {
		return fmt.Sprintf("%-*s  %-*s  %s", label, r.label, what, r.what, map[bool]string{true: "votes"}[r.votes])
	}
	inside := max(title, len(text(row{votes: true})))
	const frame, gap = 4, 2
	abreast := max((width+gap)/(inside+frame+gap), 1)
	for band := range slices.Chunk(all, abreast) {
		writeBand(&b, band, inside, text)
	}
	return b.String()
}

// writeBand draws rooms side by side.
func writeBand(b *strings.Builder, band []room, inside int, show func(row) string) {
	lines := 0
	for _, r := range band {
		lines = max(lines, len(r.rows))
	}
	line := func(draw func(r room) string) {
		parts := make([]string, len(band))
		for i, r := range band {
			parts[i] = draw(r)
		}
		b.WriteString(strings.TrimRight(strings.Join(parts, "  "), " ") + "\n")
	}
	line(func(r room) string {
		return "┌ " + r.title() + " " + strings.Repeat("─", inside-len(r.title())) + "┐"
	})
	for i := range lines {
		line(func(r room) string {
			text := ""
			if i < len(r.rows) {
				text = show(r.rows[i])
			}
			return fmt.Sprintf("│ %-*s │", inside, text)
		})
	}
	line(func(room) string { return "└" + strings.Repeat("─", inside+2) + "┘" })
}
