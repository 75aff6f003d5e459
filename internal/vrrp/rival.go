package vrrp

import (
	"fmt"
	"net/netip"
	"time"
)

// RFC 9568 takes a network to be whole or in two. Where two active routers do not hear each other while others
// hear both, neighbours follow whichever has told them last; what is done about that is here (ADR 0053).
const (
	// overruling is above the priority of any router of ours, and below that of an owner.
	overruling = 254
	// overrulings is how many advertisements have it: one may be lost.
	overrulings = 3
	// rivalTurns is how often the word passes between healthy routers before they count as rivals. Two take five intervals for it.
	rivalTurns = 10
	// peace is after how many intervals without a rival another rivalry is a new one.
	peace = 10

	// A rival tells the neighbours for a second after it has taken the addresses. They are told better for longer.
	insistEvery = 200 * time.Millisecond
	insistFor   = 2 * time.Second
)

// rivalry is what a router has heard of several that are active.
type rivalry struct {
	last  time.Time // when the word passed from one to another
	since time.Time // the first of turns
	turns int       // how often it has, without a pause
	// overruled tells that somebody has tried to end it. One that is deaf does not yield, and to try again
	// would move the addresses for ever.
	overruled bool
}

// witness notes an advertisement before anything else is done with it.
func (r *router) witness(at time.Time, from netip.Addr, ad Advertisement) {
	another := r.state == Active || r.leader != from && r.priority > band
	if ad.Priority <= band || !another && ad.Priority != overruling {
		return
	}
	switch quiet := at.Sub(r.rivalry.last); {
	case quiet > peace*ad.Interval:
		r.rivalry = rivalry{}
	case quiet > 2*ad.Interval || r.state == Active:
		r.rivalry.turns = 0
	}
	if r.rivalry.turns == 0 {
		r.rivalry.since = at
	}
	r.rivalry.last = at
	r.rivalry.turns++
	r.rivalry.overruled = r.rivalry.overruled || ad.Priority == overruling
}

// overrule has a backup that has just heard another turn of rivals take the addresses from both: they are likely to
// hear it as well. Routers that pre-empt would take them back.
func (r *router) overrule(at time.Time, one, other netip.Addr) []action {
	v := r.rivalry
	lasts := v.turns >= rivalTurns && v.last.Equal(at) && at.Sub(v.since) >= 3*r.interval // what has waited for a stopped process comes at once
	if !lasts || v.overruled || r.impaired || r.preempt {
		return nil
	}
	r.rivalry.overruled, r.overrules = true, overrulings
	return r.activate(Change{At: at, From: Backup, To: Active, Peer: other, Reason: fmt.Sprintf("%s and %s are both active: they do not hear each other", one, other)})
}

// Side is where a router is while others cannot be reached, who may be active too.
type Side int

// The sides, and when an active router tells the neighbours again where the addresses are.
const (
	Neither  Side = iota // all are reached, or it is not known: at each reminder
	Majority             // every second if it is healthy, and at first more often
	Minority             // never: it has lost most others, or some of them and the quorum
)

// SetSide says where this router is from now on.
func (r *Runner) SetSide(side Side) {
	r.command(func(now time.Time) []action {
		if side == r.router.side {
			return nil
		}
		r.router.side = side
		switch {
		case side == Minority:
			r.announce = nil
		case r.router.insists():
			r.told, r.announce = now, nil
			for after := time.Duration(0); after < insistFor; after += insistEvery {
				r.announce = append(r.announce, now.Add(after))
			}
		}
		return nil
	})
}

// Remind has an active router tell the neighbours now where the addresses are, whatever its side. It does not wait for that.
func (r *Runner) Remind() {
	r.command(func(now time.Time) []action {
		if r.router.state == Active {
			r.told, r.announce = now, []time.Time{now, now.Add(insistEvery)} // one may be lost
		}
		return nil
	})
}

func (r *router) insists() bool { return r.side == Majority && r.state == Active && !r.impaired }

// reminder is how often the neighbours are told where the addresses are while they stay. A machine whose processes
// stand still has them as well, and its kernel answers those who ask for the first time.
const reminder = 10 * time.Second

// remind is called each second by an active router.
func (r *Runner) remind(now time.Time) {
	if len(r.announce) == 0 && r.router.side != Minority && (r.router.insists() || now.Sub(r.told) >= reminder) {
		r.told, r.announce = now, []time.Time{now}
	}
}
