package podnet

import (
	"errors"
	"slices"

	"kuorum/internal/netpolicy"
)

// families are the tables of all that a machine's pods have.
type families []kernel

func (f families) put(w netpolicy.World) (err error) {
	if err := w.Excess(); err != nil {
		return err
	}
	for _, one := range f {
		err = errors.Join(err, one.put(w))
	}
	return err
}

func (f families) try(w netpolicy.World) (err error) {
	if err := w.Excess(); err != nil {
		return err
	}
	for _, one := range f {
		err = errors.Join(err, one.try(w))
	}
	return err
}

func (f families) lost() (any bool) {
	for _, one := range f {
		any = one.lost() || any // each must notice
	}
	return any
}

func (f families) empty() bool { return slices.ContainsFunc(f, kernel.empty) }

func rulesOf(f netpolicy.Family) kernel { return &table[netpolicy.Rules]{loader: netlink{f}} }

// loader makes rules, and brings them to the kernel. They are netpolicy.Rules but for tests.
type loader[R any] interface {
	compile(w netpolicy.World, before R) R
	replace(rules R) error // whatever is there
	change(before, next R) error
	try(rules R) error
	// lacks tells whether some of the rules have surely gone.
	lacks(rules R) bool
	empty() bool
}

// netlink is the loader of a family's table in this machine's kernel.
type netlink struct{ family netpolicy.Family }

func (n netlink) compile(w netpolicy.World, before netpolicy.Rules) netpolicy.Rules {
	return netpolicy.Compile(w, n.family, before)
}

func (netlink) replace(r netpolicy.Rules) error           { return r.Whole().Commit(0) }
func (netlink) change(before, next netpolicy.Rules) error { return next.Change(before).Commit(0) }
func (netlink) try(r netpolicy.Rules) error               { return r.Whole().Try(0) }

// lacks lets be what somebody has added, as to trace packets.
func (n netlink) lacks(r netpolicy.Rules) bool {
	uses, err := n.family.Table().Uses(0)
	return err == nil && uses < r.Uses()
}

func (n netlink) empty() bool {
	uses, err := n.family.Table().Uses(0)
	return err == nil && uses == 0
}

// table is one of ours in the kernel.
type table[R any] struct {
	loader loader[R]
	has    R    // what was loaded last
	sure   bool // that the kernel has it
	any    bool // policies in has
}

// put loads what differs, or all of it if that fails or if it is not known what is there.
func (t *table[R]) put(w netpolicy.World) error {
	next := t.loader.compile(w, t.has)
	t.any = len(w.Policies) > 0
	if t.sure && t.loader.change(t.has, next) == nil {
		t.has = next
		return nil
	}
	t.sure = false
	if err := t.loader.replace(next); err != nil {
		return err
	}
	t.has, t.sure = next, true
	return nil
}

func (t *table[R]) try(w netpolicy.World) error { return t.loader.try(t.loader.compile(w, t.has)) }

func (t *table[R]) empty() bool { return t.loader.empty() }

func (t *table[R]) lost() bool {
	if !t.sure || !t.any || !t.loader.lacks(t.has) {
		return false
	}
	t.sure = false
	return true
}
