package scrub

import (
	"context"
	"slices"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/hlc"
	"rfs/internal/base/pause"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
)

// The scrub of a target reads the shards that the target has. It cannot see a shard that the index has lost. So the
// leader of a slot also compares the lists of all members, once in each pass:
//
//	list the stripes of all members     some differ, because writes and deletions are under way
//	go on with the scrub                these end meanwhile
//	ask the members about each stripe   that still differs: as its leader, settle it

const (
	// settledTicks is how many ticks the leader waits for running writes and deletions to finish.
	settledTicks = 30
	// youngTicks is an age in ticks. The scrub leaves stripes with a younger version to the janitor.
	youngTicks = 60
	// maxUnequal is how many stripes of a slot are settled in one pass.
	maxUnequal = 1 << 14
)

// An unequalStripe is a stripe whose members listed different versions. The scrub checks it again at the time due,
// when running writes should have finished.
type unequalStripe struct {
	peer.SlotRef
	stripe.Stripe
	due time.Time
}

// compareSlots compares the members of each slot that this target leads and whose end lies in a span that it has read.
func (s *Scrubber) compareSlots(read chunkstore.ScrubSpan) {
	for _, x := range s.stations(s.host.Map()) {
		ref := x.Ref()
		if end := spanOf(ref).To; !x.leads || !before(read.From, end) || before(read.To, end) {
			continue
		}
		if !slices.Contains(s.postponed, ref) {
			s.postponed = append(s.postponed, ref)
		}
	}
	s.comparePostponed()
}

// comparePostponed compares the waiting slots whose members are all in sync. A member's resync is no substitute,
// because it looks only at the stripes that have changed.
func (s *Scrubber) comparePostponed() { s.postponed = slices.DeleteFunc(s.postponed, s.compareSlot) }

// compareSlot queues the differing stripes of a slot for settleDue. It returns false if the slot must wait.
func (s *Scrubber) compareSlot(ref peer.SlotRef) (done bool) {
	sl, ok := peer.Find(s.host.Map(), ref.Pool, ref.Slot)
	if !ok {
		return true
	}
	if _, ok := s.lead(sl, stripe.Stripe{}); !ok {
		return !s.leads(sl)
	}
	unequal, err := s.compareMembers(s.host.Ctx, sl)
	if err != nil && s.host.Ctx.Err() == nil {
		s.host.Log.Warn("members of a slot not compared: the next scrub does it", "pool", ref.Pool, "slot", ref.Slot, "err", err)
	}
	due := time.Now().Add(settledTicks * s.host.Tick)
	for _, x := range unequal {
		s.unequal = append(s.unequal, unequalStripe{ref, x, due})
	}
	return true
}

// settleDue settles the differing stripes that are due, and records the shards that were missing. With all it waits
// until each of them is due.
func (s *Scrubber) settleDue(all bool) {
	for len(s.unequal) > 0 {
		u := s.unequal[0]
		if left := time.Until(u.due); left > 0 && (!all || !pause.Until(s.host.Ctx, left, nil)) {
			break
		}
		s.unequal = s.unequal[1:]
		lacked, err := s.settleUnequal(s.host.Ctx, &u)
		if err != nil && s.host.Ctx.Err() == nil {
			s.host.Log.Warn("members of a stripe disagree, and could not be settled: the next scrub does it", "inode", u.Inode, "stripe", u.Stripe.Stripe, "err", err)
		}
		s.record(true, lacked...)
	}
}

func (s *Scrubber) leads(sl peer.Slot) bool {
	i := sl.Map.Leader(sl.Pool, sl.Slot)
	return i >= 0 && sl.Members[i] == s.t.ID
}

// lead returns a Job for a stripe if the target leads its slot. It returns false if a member is down or being synced,
// because the members differ then.
func (s *Scrubber) lead(sl peer.Slot, x stripe.Stripe) (j heal.Job, ok bool) {
	if !s.leads(sl) {
		return j, false
	}
	j = s.opts.Healer.Job(sl, x)
	return j, j.AllReadable()
}

// compareMembers returns the stripes whose versions differ between members.
func (s *Scrubber) compareMembers(ctx context.Context, sl peer.Slot) (unequal []stripe.Stripe, err error) {
	lists, err := peer.OpenInventory(ctx, peer.AskBy(s.host, sl.Map), sl, rfs.ShardKey{})
	if err != nil {
		return nil, err
	}
	for len(unequal) < maxUnequal {
		x, stored, err := lists.Next(ctx)
		if err != nil || stored == nil {
			return unequal, err
		}
		if s.decide(&lists.View, x, stored) != nil {
			unequal = append(unequal, x)
		}
	}
	return unequal, nil
}

// decide returns the plan that would settle a stripe. It returns nil if there is nothing to do, or if a version is so
// young that its write may still be running.
func (s *Scrubber) decide(v *stripe.View, x stripe.Stripe, stored [][]stripe.Version) *stripe.Plan {
	floor := peer.HighestTag(stored, true)
	if time.Since(hlc.Time(floor.HLC)) < youngTicks*s.host.Tick {
		return nil
	}
	if p := stripe.Decide(v, floor, s.t.Store.Floor(x.Inode, x.Stripe), stored); !p.Empty() {
		return &p
	}
	return nil
}

// settleUnequal asks the members for their versions once more, and settles the stripe if these still differ. It
// returns the shards that members lacked.
func (s *Scrubber) settleUnequal(ctx context.Context, x *unequalStripe) (lacked []chunkstore.BadVersion, err error) {
	ctx, cancel := context.WithTimeout(ctx, 4*chore.CallTimeout)
	defer cancel()
	sl, ok := peer.Find(s.host.Map(), x.Pool, x.Slot)
	if !ok {
		return nil, nil
	}
	j, ok := s.lead(sl, x.Stripe)
	if !ok {
		return nil, nil
	}
	stored := make([][]stripe.Version, len(j.Targets))
	for i := range j.Targets {
		if _, stored[i], err = j.Query(ctx, i, rfs.Tag{}); err != nil {
			return nil, err
		}
	}
	p := s.decide(&j.View, x.Stripe, stored)
	if p == nil {
		return nil, nil
	}
	j.View.Sync = true
	if _, err = s.opts.Resolve(ctx, j, rfs.Tag{}); err != nil {
		return nil, err
	}
	s.settled.Add(1)
	s.host.Log.Warn("members of a stripe disagreed: settled", "inode", x.Inode, "stripe", x.Stripe.Stripe)
	for i := range j.Targets {
		lacked = append(lacked, heal.Lacked(p, x.SlotRef, x.Stripe, &j.View, i)...)
	}
	return lacked, nil
}
