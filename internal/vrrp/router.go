package vrrp

import (
	"cmp"
	"fmt"
	"net/netip"
	"time"
)

// State is one of the three of RFC 9568 section 6.4.
type State string

// The states.
const (
	Initialize State = "initialize" // takes no part
	Backup     State = "backup"     // watches the active one
	Active     State = "active"     // holds the addresses
)

const (
	// band is what an impaired router's priority is lower by. Healthy ones have
	// MinPriority..MaxPriority, so that each of them is above each impaired one.
	band = 100
	// MinPriority is the least of a healthy router.
	MinPriority = 101
	// MaxPriority is the greatest: 255 would mean that the addresses are the
	// machine's own (RFC 9568 section 5.2.4).
	MaxPriority = 200

	// reannounce is how often the neighbours are told anew, at most, because
	// another router has advertised the addresses that are held here.
	reannounce = time.Second
	// holdOff is what a router that could not take the addresses waits in addition
	// before it tries again.
	holdOff = time.Second
)

// Change is a step from one state to another, or a hand-over or take-over that failed.
type Change struct {
	At       time.Time
	From, To State
	Reason   string
	Peer     netip.Addr // the router that it is about, if there is one
	Resigned bool       // Peer has given the addresses up, and this one takes them
	Silent   bool       // Peer had the addresses, and says nothing any more
}

// act is the kind of an action.
type act int

const (
	actSend     act = iota // an advertisement of priority, to one peer or all
	actTake                // put the addresses on the interface
	actGiveUp              // and remove them
	actAnnounce            // tell the neighbours where the addresses are
	actRecord              // a change
	actTell                // who has asked for a move, how it has ended
)

// action is what the router wants done, in this order with the others.
type action struct {
	do       act
	priority uint8
	to       netip.Addr // the zero address: all peers, as always with Anybody
	change   Change
	tell     func()
}

// router is the state machine of RFC 9568 section 6.4. It has neither a clock
// nor sockets: each method is an event at a moment and returns what is to be
// done. Whoever runs it calls timer when due has come, and never two methods
// at once.
type router struct {
	source   netip.Addr    // this router
	interval time.Duration // Advertisement_Interval
	preempt  bool
	anybody  bool  // see Config
	base     uint8 // priority while healthy
	impaired bool
	side     Side
	peers    int // as far as is known

	state State
	due   time.Time // of timer; zero in initialize

	// As the active one.
	sent      time.Time // the last advertisement
	announced time.Time
	move      *move // a hand-over under way
	overrules int   // for so many advertisements more

	// As a backup.
	heard    time.Time     // the last advertisement that held this router back, or since when it waits
	theirs   time.Duration // Active_Adver_Interval
	hurry    time.Time     // since when only Skew_Time is waited; zero: not
	leader   netip.Addr    // who advertised last; unknown after it has resigned
	priority uint8         // of leader
	resigned netip.Addr    // who did last, since this router became a backup

	rivalry rivalry

	// listening is set after a timer fired so late that this process must have
	// been stopped: what others have sent meanwhile is heard first.
	listening bool
}

type move struct {
	to   netip.Addr
	done func(by netip.Addr, err error)
}

// own is the priority that is advertised.
func (r *router) own() uint8 {
	if r.impaired {
		return r.base - band
	}
	if r.overrules > 0 {
		return overruling
	}
	return r.base
}

// skew is Skew_Time for an active router that advertises every interval.
func (r *router) skew(interval time.Duration) time.Duration {
	return time.Duration(256-int(r.own())) * interval / 256
}

// down is Active_Down_Interval.
func (r *router) down(interval time.Duration) time.Duration { return 3*interval + r.skew(interval) }

// start begins as a backup: an owner of the addresses (priority 255), who would
// begin as the active one, there is none.
func (r *router) start(at time.Time) []action {
	return r.wait(at, Change{Reason: "started"})
}

// wait makes this router a backup that gives the others a whole
// Active_Down_Interval.
func (r *router) wait(at time.Time, why Change) []action {
	why.At, why.From, why.To = at, cmp.Or(why.From, r.state), Backup
	var actions []action
	if r.state == Active {
		actions = append(actions, action{do: actGiveUp})
	}
	if asked := r.move; asked != nil {
		var wrong error
		if !why.Peer.IsValid() {
			wrong = errNotTaken
		}
		actions = append(actions, action{do: actTell, tell: func() { asked.done(why.Peer, wrong) }})
	}
	r.state, r.move, r.listening, r.overrules = Backup, nil, false, 0
	r.heard, r.theirs, r.hurry = at, r.interval, time.Time{}
	r.leader, r.priority, r.resigned = netip.Addr{}, 0, netip.Addr{}
	r.watch()
	return append(actions, action{do: actRecord, change: why})
}

// lonely is how long an impaired router that knows of no other leaves the addresses alone. Before others joined a
// cluster that was so: a machine whose disk is as it was then would take the addresses from the others, and be of no use with them.
const lonely = 30 * time.Second

// alone tells whether this router knows of no other. With Anybody there may be any.
func (r *router) alone() bool { return !r.anybody && r.peers == 0 }

// watch sets the timer of a backup.
func (r *router) watch() {
	r.due = r.heard.Add(r.down(r.theirs))
	if r.alone() && r.impaired {
		r.due = r.heard.Add(lonely)
	}
	if r.hurry.IsZero() {
		return
	}
	if soon := r.hurry.Add(r.skew(r.theirs)); soon.Before(r.due) {
		r.due = soon
	}
}

// wake gives the addresses up if this process slept so long as the active one
// that another has taken them: before anything else is done or sent. One of a minority
// keeps them until it hears that: it would take them anew, and tell the neighbours so. So does one that is alone.
func (r *router) wake(at time.Time) []action { return r.wakeAs(r.state, at) }

// wakeAs is wake for a router that was not active until a moment ago.
func (r *router) wakeAs(was State, at time.Time) []action {
	late := at.Sub(r.sent) - r.interval
	if r.state != Active || late <= r.down(r.interval) || r.alone() || was == Active && r.side == Minority {
		return nil
	}
	return r.wait(at, Change{From: was, Reason: fmt.Sprintf("was stopped for %v: another may have taken over", late.Round(time.Millisecond))})
}

// silent tells whether an active router should have said something, and has not.
func (r *router) silent(at time.Time) bool {
	return r.state == Active && r.move == nil && !r.listening && at.Sub(r.sent) > r.interval*5/4
}

// spoken is that somebody else has sent for this router. Now that it has a turn it sends itself, or it would be
// taken for one that hangs.
func (r *router) spoken(said, now time.Time) {
	if said.After(r.sent) {
		r.sent, r.due = said, now
	}
}

// unread is that something has come in for a backup that is about to take over, and not been read: threads of a
// busy machine run in any order. It waits a little, but not for ever.
func (r *router) unread(at time.Time) bool {
	if r.state != Backup || at.Before(r.due) || at.Sub(r.heard) > patience {
		return false
	}
	r.due = at.Add(r.interval / 10)
	return true
}

// timer is the event that due has come. A call before that does nothing.
func (r *router) timer(at time.Time) []action {
	actions := r.wake(at)
	if r.state == Initialize || at.Before(r.due) {
		return actions
	}
	if at.Sub(r.due) > r.interval {
		r.listening, r.due = true, at.Add(r.interval/4)
		return actions
	}
	r.listening = false
	if r.state == Active {
		return append(actions, r.advertise(at)...)
	}
	return append(actions, r.takeOver(at)...)
}

// takeOver is what a backup does whose time has come.
func (r *router) takeOver(at time.Time) []action {
	change := Change{At: at, From: r.state, To: Active, Peer: r.leader}
	switch {
	case !r.leader.IsValid() && !r.hurry.IsZero():
		change.Reason, change.Peer, change.Resigned = "the active router resigned", r.resigned, true
	case !r.leader.IsValid():
		change.Reason = "there is no active router"
	case !r.hurry.IsZero():
		change.Reason = fmt.Sprintf("the active router is impaired: it has priority %d", r.priority)
	case r.preempt && r.priority < r.own():
		change.Reason = "the active router has a lower priority"
	default:
		change.Silent = true
		change.Reason = fmt.Sprintf("heard nothing from the active router for %v", at.Sub(r.heard).Round(time.Millisecond))
	}
	return r.activate(change)
}

// activate sends first, so that another active one lets go before two have the
// addresses.
func (r *router) activate(change Change) []action {
	r.state, r.announced, r.hurry = Active, change.At, time.Time{}
	actions := r.send(change.At, r.own())
	return append(actions, action{do: actTake}, action{do: actAnnounce}, action{do: actRecord, change: change})
}

// send tells all peers, and sets the timer for the next time.
func (r *router) send(at time.Time, priority uint8) []action {
	r.sent, r.due = at, at.Add(r.interval)
	return []action{{do: actSend, priority: priority}}
}

// advertise is what an active router does each interval. A hand-over that is
// still under way then has failed.
func (r *router) advertise(at time.Time) []action {
	r.overrules = max(r.overrules-1, 0)
	actions := r.send(at, r.own())
	if r.move == nil {
		return actions
	}
	change := Change{At: at, From: Active, To: Active, Peer: r.move.to, Reason: "nobody took the addresses over"}
	r.move.done(netip.Addr{}, errNotTaken)
	r.move = nil
	return append(actions, action{do: actRecord, change: change})
}

// hear is an advertisement of this virtual router's from another one.
func (r *router) hear(at time.Time, from netip.Addr, ad Advertisement) []action {
	actions := r.wake(at)
	r.witness(at, from, ad)
	switch r.state {
	case Backup:
		before := r.leader
		r.follow(at, from, ad)
		actions = append(actions, r.overrule(at, before, from)...)
	case Active:
		actions = append(actions, r.contend(at, from, ad)...)
	case Initialize:
	}
	return actions
}

// follow is hear for a backup.
func (r *router) follow(at time.Time, from netip.Addr, ad Advertisement) {
	if ad.Priority == 0 {
		r.leader, r.priority, r.resigned, r.hurry = netip.Addr{}, 0, from, at
		r.watch()
		return
	}
	if r.outclasses(ad.Priority) && from != r.leader && r.priority > band && at.Sub(r.heard) < r.down(r.theirs) {
		return // an impaired rival is no reason to take the addresses from a healthy router
	}
	r.leader, r.priority = from, ad.Priority
	switch {
	case r.outclasses(ad.Priority):
		if r.hurry.IsZero() {
			r.hurry = at
		}
		r.heard, r.theirs = at, ad.Interval
	case r.preempt && ad.Priority < r.own():
		return // it does not hold this router back
	default:
		r.heard, r.theirs, r.hurry, r.listening = at, ad.Interval, time.Time{}, false
	}
	r.watch()
}

// outclasses tells whether this router is healthy and one of that priority
// impaired.
func (r *router) outclasses(priority uint8) bool { return !r.impaired && priority <= band }

// contend is hear for an active router: one of the two must yield.
func (r *router) contend(at time.Time, from netip.Addr, ad Advertisement) []action {
	higher := ad.Priority > r.own() || ad.Priority == r.own() && from.Compare(r.source) > 0
	yield := Change{Peer: from}
	switch {
	case r.listening && (ad.Priority == 0 || r.outclasses(ad.Priority)):
		return nil // what is sent now could make the one yield to whom this router then yields itself
	case ad.Priority == 0:
		return r.send(at, r.own())
	case r.move != nil && (r.anybody || from == r.move.to):
		yield.Reason, higher = "handed over", false
	case r.listening:
		yield.Reason = "was stopped for a while, another took over"
	case higher:
		yield.Reason = fmt.Sprintf("another router is active with priority %d, here it is %d", ad.Priority, r.own())
	default:
		// The other one has told the neighbours that the addresses are there.
		actions := r.send(at, r.own())
		if at.Sub(r.announced) >= reannounce {
			r.announced = at
			actions = append(actions, action{do: actAnnounce})
		}
		return actions
	}
	actions := r.wait(at, yield)
	r.follow(at, from, ad)
	if higher {
		actions = append(actions, r.lastWord(from, ad.Priority)...)
	}
	return actions
}

// lastWord is for the router of that priority to which this one yields. It may not know of this one yet, and has to:
// neighbours that were told here must be told again where the addresses are. Healthy backups, who hear
// it too with Anybody, must not take it for an impaired router that is active.
func (r *router) lastWord(to netip.Addr, priority uint8) []action {
	switch {
	case !r.anybody || !r.impaired || priority <= band:
		return []action{{do: actSend, priority: r.own(), to: to}}
	case priority > MinPriority:
		return []action{{do: actSend, priority: MinPriority, to: to}}
	}
	return nil // no healthy priority is below the other's: its reminder has to do
}

// failed is the event that the addresses could not be taken, by a router that was a backup
// until now, or not be kept, by an active one: another one shall.
func (r *router) failed(at time.Time, was State, err error) []action {
	if r.state != Active {
		return nil
	}
	actions := r.wait(at, Change{From: was, Reason: err.Error()})
	r.heard = at.Add(holdOff)
	r.watch()
	return append(actions, action{do: actSend})
}

// shutdown lets go and says so, in this order.
func (r *router) shutdown(at time.Time) []action {
	var actions []action
	if r.state == Active {
		actions = append(actions, action{do: actGiveUp}, action{do: actSend})
	}
	if r.move != nil {
		r.move.done(netip.Addr{}, errNotActive)
	}
	change := Change{At: at, From: r.state, To: Initialize, Reason: "shut down"}
	r.state, r.move, r.due = Initialize, nil, time.Time{}
	return append(actions, action{do: actRecord, change: change})
}
