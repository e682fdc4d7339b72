package scrub

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/parity"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/transport"
	"rfs/transport/wire"
)

// The scrub of a slot's leader also checks that data and parity agree. After each step it has the other members scrub
// the same stripes, with their overlays. They count that for their own passes, and answer with a parity.Signature of
// each Full version. So each byte is read once, and none crosses the network. The leader fetches a stripe's shards only
// if the signatures do not fit or one is missing, as all are before cluster version 8.

// signatures are those of one member.
type signatures map[parity.Version]parity.Signature

func versionOf(f *chunkstore.FullVersion) parity.Version {
	return parity.Version{Inode: f.Key.Inode, Stripe: f.Key.Stripe, Tag: f.Tag}
}

// askMembers has the other readable members scrub a span of their slot. It returns all signatures by position.
func (s *Scrubber) askMembers(sl peer.Slot, span chunkstore.ScrubSpan, period time.Duration, own signatures) []signatures {
	r := parity.Range{Inode: span.To.Key.Inode, Stripe: span.To.Key.Stripe, Millis: uint32(min(period, chore.MaxWait).Milliseconds())}
	all := make([]signatures, len(sl.Members))
	all[sl.Index(s.t.ID)] = own
	_ = parallel.For(len(all), len(all), func(pos int) error {
		if all[pos] == nil && sl.Map.Readable(sl.Slot, pos) {
			all[pos] = s.askMember(sl, sl.Common(sl.Members[pos], peer.StripeOf(span.From.Key), uint8(pos)), r)
		}
		return nil
	})
	return all
}

func (s *Scrubber) askMember(sl peer.Slot, c wire.Common, r parity.Range) signatures {
	c.Flags = parity.FlagRange
	hdr := parity.Append(wire.AppendCommon(nil, &c), r)
	rep, err := s.host.CallFor(s.host.Ctx, chore.BackgroundTimeout, sl.Map, c.Target, wire.OpScrub, hdr, nil, nil)
	if err != nil {
		s.host.Log.Debug("member has not scrubbed with its leader: it does so later", "pool", c.Pool, "slot", c.Slot, "err", err)
		s.host.RefreshIfStale(err, sl.Map)
		return nil
	}
	signed := signatures{}
	for b := range slices.Chunk(rep.Header, parity.SignedSize) {
		if x, err := parity.Decode[parity.Signed](b); err == nil {
			signed[x.Version] = x.Signature
		}
	}
	return signed
}

// Follow scrubs a range of a slot at the request of its leader, and returns the reply. Run repairs what it finds.
func (s *Scrubber) Follow(c *wire.Common, r parity.Range) (reply []byte, err error) {
	slot := spanOf(peer.SlotRef{Pool: c.Pool, Slot: c.Slot})
	span := slot
	if c.Key.Inode != 0 {
		span.From = afterStripe(slot.From, c.Key.Inode, c.Key.Stripe)
	}
	if r.Inode != 0 {
		span.To = afterStripe(slot.From, r.Inode, r.Stripe)
	}
	s.mu.Lock()
	pass, waiting := s.plan.Pass.Begun, len(s.damaged)
	s.mu.Unlock()
	switch {
	case before(span.To, span.From):
		return nil, fmt.Errorf("the range of a scrub ends before it begins: %w", rfs.ErrInvalid)
	case waiting >= maxUnrepaired:
		return nil, fmt.Errorf("%d bad versions wait for their repair: %w", waiting, rfs.ErrUnavailable)
	}
	// A member has no more bytes in the range than its leader, unless the leader has lost shards or holds no parity.
	res, signed, err := s.read(span, 8*stepBytes, int(c.Key.Shard))
	if err != nil {
		return nil, err
	}
	if len(res.Bad) > 0 {
		pause.Signal(s.wake)
	}
	s.mu.Lock()
	if s.plan.Pass.Begun.Equal(pass) && len(s.plan.Done) < maxSpans {
		s.plan.add(span.From, &res)
		s.unsaved = true
	}
	s.mu.Unlock()
	for i := range res.Full { // a step has up to 128 versions, and these fit
		v := versionOf(&res.Full[i])
		if x, ok := signed[v]; ok && len(reply)+parity.SignedSize <= transport.MaxHeader {
			reply = parity.Append(reply, parity.Signed{Version: v, Signature: x})
		}
	}
	return reply, nil
}

// fit reports whether all members of f's write set have signed it, and their signatures fit.
func fit(f *chunkstore.FullVersion, k int, members []signatures) bool {
	all := make([]parity.Signature, len(members))
	for pos, signed := range members {
		x, ok := signed[versionOf(f)]
		if all[pos] = x; !ok && f.W.Has(uint8(pos)) {
			return false
		}
	}
	return parity.Fit(k, all)
}

// checkParity verifies the parity of the given Full versions, in the slots that the target leads, and records the
// shards that were wrong.
func (s *Scrubber) checkParity(full []chunkstore.FullVersion) {
	for _, f := range full {
		bad := chunkstore.BadVersion{Pool: f.Pool, Slot: f.Slot, Key: f.Key, Tag: f.Tag, Kind: chunkstore.Full}
		odd, err := s.replaceOdd(&bad)
		switch {
		case errors.Is(err, parity.ErrUndecided):
			s.host.Log.Error("stripe cannot be repaired: restore its file", "inode", f.Key.Inode, "stripe", f.Key.Stripe, "err", err)
			if bad.Key.Shard = odd[0]; odd[0] == f.Key.Shard {
				bad.Key.Shard = 0 // see isUndecided
			}
			s.record(false, bad)
		case errors.Is(err, errNotLed):
		case err != nil:
			s.host.Log.Debug("parity not checked", "inode", f.Key.Inode, "stripe", f.Key.Stripe, "err", err)
		default:
			for _, bad.Key.Shard = range odd {
				s.settled.Add(1)
				s.record(true, bad)
			}
		}
	}
}

// isUndecided reports whether checkParity has recorded a finding. Only a slot's first parity target checks parity, and
// it then names the shard of another member. The target's own disk cannot show that such a stripe is whole again.
func (s *Scrubber) isUndecided(bad *chunkstore.BadVersion) bool {
	sl, ok := peer.Find(s.host.Map(), bad.Pool, bad.Slot)
	return ok && bad.Kind == chunkstore.Full && sl.Index(s.t.ID) == int(sl.Pool.Scheme.K) && bad.Key.Shard != sl.Pool.Scheme.K
}

// replaceOdd calls heal.Job.CheckParity for a version's stripe.
func (s *Scrubber) replaceOdd(v *chunkstore.BadVersion) (odd []uint8, err error) {
	if sl, ok := peer.Find(s.host.Map(), v.Pool, v.Slot); ok && sl.Map.Has(withReplacedShards) {
		if j, ok := s.lead(sl, peer.StripeOf(v.Key)); ok {
			j.InBackground(s.t.ID)
			return j.CheckParity(s.host.Ctx, v.Tag, true)
		}
	}
	return nil, errNotLed
}

var errNotLed = errors.New("the target does not lead the slot, or a member is not in sync")
