package podnet

import (
	"context"
	"errors"
	"strings"
	"time"

	"kuorum/internal/host"
	"kuorum/internal/netpolicy"
	"kuorum/internal/nftset"
)

// nftPatience is for the largest clusters on the slowest machines: most loads take milliseconds.
const nftPatience = time.Minute

// rules are what netpolicy.Rules are: a test has others.
type rules[R any] interface {
	Script() string
	Change(before R) string
	Elements(before R) (changes []nftset.Change, only bool)
}

// families are the tables of all that a machine's pods have.
type families []kernel

func (f families) put(ctx context.Context, w netpolicy.World) (err error) {
	if err := w.Excess(); err != nil {
		return err
	}
	for _, one := range f {
		err = errors.Join(err, one.put(ctx, w))
	}
	return err
}

func (f families) try(ctx context.Context, w netpolicy.World) (err error) {
	if err := w.Excess(); err != nil {
		return err
	}
	for _, one := range f {
		err = errors.Join(err, one.try(ctx, w))
	}
	return err
}

func (f families) lost(ctx context.Context) (any bool) {
	for _, one := range f {
		any = one.lost(ctx) || any // each must notice
	}
	return any
}

func rulesOf(f netpolicy.Family) kernel {
	compile := func(w netpolicy.World, before netpolicy.Rules) netpolicy.Rules {
		return netpolicy.Compile(w, f, before)
	}
	return &table[netpolicy.Rules]{name: f.Table(), always: netpolicy.Always, compile: compile, nft: nft, netlink: nftset.Apply}
}

// table is one of ours in the kernel.
type table[R rules[R]] struct {
	name    string // family and name, as nft has them
	always  string // a rule that is in it, likewise
	compile func(w netpolicy.World, before R) R
	nft     func(ctx context.Context, script string, args ...string) (out string, err error)
	netlink func(network int, table string, changes []nftset.Change) error
	has     R    // what was loaded last
	sure    bool // that the kernel has it
	any     bool // policies in has
}

// put loads what differs, or all of it if that fails or if it is not known what is there.
func (t *table[R]) put(ctx context.Context, w netpolicy.World) error {
	next := t.compile(w, t.has)
	t.any = len(w.Policies) > 0
	if t.sure && t.change(ctx, next) == nil {
		t.has = next
		return nil
	}
	t.sure = false
	if err := t.load(ctx, next.Script()); err != nil {
		return err
	}
	t.has, t.sure = next, true
	return nil
}

// change spares a pod that waits at the gate the start of nft, where it can.
func (t *table[R]) change(ctx context.Context, next R) error {
	if changes, only := next.Elements(t.has); only {
		return t.netlink(0, t.name, changes)
	}
	return t.load(ctx, next.Change(t.has))
}

func (t *table[R]) try(ctx context.Context, w netpolicy.World) error {
	_, err := t.nft(ctx, t.compile(w, t.has).Script(), "-c", "-f", "-")
	return err
}

func (t *table[R]) load(ctx context.Context, script string) error {
	_, err := t.nft(ctx, script, "-f", "-")
	return err
}

// lost looks for the table, and whether it has been emptied. For any other list that shows rules nft reads all
// elements of all sets.
func (t *table[R]) lost(ctx context.Context) bool {
	if !t.sure || !t.any {
		return false
	}
	family, _, _ := strings.Cut(t.name, " ")
	rules, err := t.nft(ctx, "", "--terse", "list", "ruleset", family)
	_, own, _ := strings.Cut(rules, "table "+t.name+" {")
	own, _, _ = strings.Cut(own, "\n}")
	if err != nil || own != "" && strings.Contains(own, t.always) {
		return false
	}
	t.sure = false
	return true
}

func nft(ctx context.Context, script string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, nftPatience)
	defer cancel()
	return host.Nft(ctx, script, args...)
}
