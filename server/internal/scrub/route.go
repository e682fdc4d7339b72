package scrub

import (
	"slices"
	"time"

	"rfs/chunkstore"
	"rfs/internal/parity"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A pass ends when the target has read all of its index, in whatever order and at whoever's request:
//
//	in the first 80% of the time   the slots that it leads, together with their other members (parity.go)
//	meanwhile                      the other slots, whenever their leaders come to them
//	after 90% of the time          what is left, alone: its leader was down, is late, or has changed
//
// Each slot has a fixed time in its leader's pass. So it comes once in each pass of a member, too, although their
// passes begin at different times. A pass that an admin has asked for takes the same route without pauses. It waits
// only for leaders that were also asked. Before cluster version 8 a target reads everything alone, in order.

// lastTurn is the fraction of the time for a pass after which the last slot of the map has its turn.
const lastTurn = 0.7

// A step is the next piece of a pass.
type step struct {
	chunkstore.ScrubSpan           // the step reads stepBytes from the start of this span
	pass                 time.Time // when its pass began

	slot    peer.Slot     // the slot of the span; set only with one of the next two
	leads   bool          // the other members read the span, too
	mayWait bool          // the slot's leader may be about to ask for the span
	pause   time.Duration // the time between the last step and this one
	urgent  time.Duration // see urgentPeriod
	hold    time.Duration // the time from now until the span has its turn
}

// A station is a slot of which the target is a member.
type station struct {
	peer.Slot
	leads bool
	turn  float64 // its place among all slots of the map, from 0 to 1
}

// stations returns the target's slots in m, in the order of the index.
func (s *Scrubber) stations(m *placement.Map) []station {
	if s.routeOf == m {
		return s.route
	}
	all := slices.SortedFunc(peer.All(m), func(a, b peer.Slot) int { return a.Ref().Compare(b.Ref()) })
	s.routeOf, s.route = m, nil
	for i, sl := range all {
		if sl.Index(s.t.ID) >= 0 {
			s.route = append(s.route, station{sl, s.leads(sl), float64(i) / float64(len(all))})
		}
	}
	return s.route
}

// nextStep returns the step that follows one which ended at the time last.
func (s *Scrubber) nextStep(last time.Time) step {
	u, err := s.t.Store.Stat()
	m, every := s.host.Map(), s.opts.Every
	route := s.stations(m)
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &s.plan
	st := step{pass: p.Pass.Begun, urgent: urgentPeriod(every, u.Used)}
	st.ScrubSpan, _ = p.unread(everything)
	switch {
	case err != nil:
		st.pause = retryEvery
	case every == 0 && !p.Asked:
		st.hold = retryEvery // until an admin asks
	case !m.Has(withRoutes):
		st.pause = p.pause(last, every, u.Used)
	case p.Asked:
		if st.lead(p, route) == nil {
			st.stopAtSlot(route)
		}
		st.hold = p.until(time.Now(), s.host.Tick/2) // the admin may still be asking the other members
	default:
		switch x := st.lead(p, route); {
		case x == nil:
			st.hold = p.until(time.Now(), every/10*9)
		case st.From == spanOf(x.Ref()).From:
			st.hold = p.until(time.Now(), time.Duration(lastTurn*x.turn*float64(every)))
		default:
			st.pause = p.pause(last, every/9*8, u.Used)
		}
	}
	return st
}

// lead moves the step to the first slot that the target leads and has not finished. It returns that slot, or nil.
func (st *step) lead(p *plan, route []station) *station {
	for i, x := range route {
		if !x.leads {
			continue
		}
		if span, ok := p.unread(spanOf(x.Ref())); ok {
			st.ScrubSpan, st.slot, st.leads = span, x.Slot, true
			return &route[i]
		}
	}
	return nil
}

// stopAtSlot shortens the step so that it lies within one slot of the route, or between two.
func (st *step) stopAtSlot(route []station) {
	for _, x := range route {
		switch span := spanOf(x.Ref()); {
		case before(st.From, span.From):
			st.To = earlier(st.To, span.From)
			return
		case before(st.From, span.To):
			st.To, st.slot, st.mayWait = earlier(st.To, span.To), x.Slot, true
			return
		}
	}
}

// leaderComes reports whether a slot's leader is about to scrub the slot (Ahead).
func (s *Scrubber) leaderComes(sl peer.Slot) bool {
	c := sl.Common(sl.LeaderID(), stripe.Stripe{}, 0)
	c.Flags = parity.FlagAhead
	rep, err := s.host.Call(s.host.Ctx, sl.Map, c.Target, wire.OpScrub, wire.AppendCommon(nil, &c), nil, nil)
	return err == nil && len(rep.Header) > 0
}

// Ahead reports whether the target is about to scrub a slot as its leader, in a pass that an admin has asked for.
func (s *Scrubber) Ahead(sl peer.Slot) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, unread := s.plan.unread(spanOf(sl.Ref()))
	return unread && s.plan.Asked && s.leads(sl)
}
