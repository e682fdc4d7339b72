// Package peer describes the members of a slot as a server or fsck sees them: which of them take
// part in writes, which one leads, and which versions each one stores. It keeps no state between calls.
//
//	Slot.View      position  0    1    2    3    1 (incoming)
//	Inventory      stripe 7  v5   v5   v5   v5   -       one LIST for each member, merged by stripe
//	               stripe 9  v2   -    v2   v2   v2
package peer

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A SlotRef names a slot.
type SlotRef struct {
	Pool rfs.PoolID
	Slot rfs.SlotID
}

// Compare orders slots as a store does: by pool, then by number.
func (a SlotRef) Compare(b SlotRef) int {
	return cmp.Or(cmp.Compare(a.Pool, b.Pool), cmp.Compare(a.Slot, b.Slot))
}

// A Slot is a slot together with the pool and the cluster map that it was taken from.
type Slot struct {
	Map  *placement.Map
	Pool *placement.Pool
	*placement.Slot
}

// Find returns a slot of m. If the pool is newer than the map or has been removed, it returns false and a Slot that
// has only the map.
func Find(m *placement.Map, pool rfs.PoolID, id rfs.SlotID) (Slot, bool) {
	p := m.Pool(pool)
	if p == nil || int(id) >= len(p.Slots) {
		return Slot{Map: m}, false
	}
	return Slot{m, p, &p.Slots[id]}, true
}

// In returns the slot as another map has it, and whether it has the same epoch there.
func (sl Slot) In(m *placement.Map) (there Slot, same bool) {
	there, ok := Find(m, sl.Pool.ID, sl.ID)
	return there, ok && there.Epoch == sl.Epoch
}

// All returns the slots of all pools of m, in their order.
func All(m *placement.Map) iter.Seq[Slot] {
	return func(yield func(Slot) bool) {
		for p := range m.Pools {
			for i := range m.Pools[p].Slots {
				if !yield(Slot{m, &m.Pools[p], &m.Pools[p].Slots[i]}) {
					return
				}
			}
		}
	}
}

// Ref returns the name of the slot.
func (sl Slot) Ref() SlotRef { return SlotRef{sl.Pool.ID, sl.ID} }

// CanWrite reports whether enough members are up for a write.
func (sl Slot) CanWrite() bool { return sl.Map.CanWrite(sl.Pool, sl.Slot) }

// OrdersWrites reports whether the live targets can make a new write win over all synced ones. A target does that by
// refusing a tag below those that it stores. A Whole parity member has them all. Without one, a target that the slot
// awaits may be the only one that has them.
func (sl Slot) OrdersWrites() bool {
	return sl.hasWholeParity() || sl.Map.CanSync(sl.Pool, sl.Slot) || len(sl.Map.Awaited(sl.Pool, sl.Slot)) == 0
}

// MayMissBase reports whether an overlay for a position may reach no target that has the stripe's Full version. A short
// Full version leaves out the data positions without bytes, and a spare in a parity position may not have it yet.
func (sl Slot) MayMissBase(pos int) bool {
	k := int(sl.Pool.Scheme.K)
	return k > 1 && pos < k && !sl.hasWholeParity()
}

func (sl Slot) hasWholeParity() bool {
	if sl.Past == nil {
		return true
	}
	for i := int(sl.Pool.Scheme.K); i < len(sl.Members); i++ {
		if sl.Map.Whole(sl.Slot, i) {
			return true
		}
	}
	return false
}

// CanFold reports whether the slot's live members are all readable, and enough for a write. The overlays are on m+1
// members, and a fold must not be on too few.
func (sl Slot) CanFold() bool {
	v, _ := sl.View()
	return sl.CanWrite() && !slices.ContainsFunc(v.Members, func(m stripe.Member) bool { return !m.Readable })
}

// Common returns the common part of a request about a stripe, for the target at a position.
func (sl Slot) Common(t rfs.TargetID, x stripe.Stripe, pos uint8) wire.Common {
	return wire.Common{Target: t, Pool: sl.Pool.ID, Slot: sl.ID, Epoch: sl.Epoch, Key: rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: pos}}
}

// View returns the members that take part in the writes of a slot.
func (sl Slot) View() (v stripe.View, ids []rfs.TargetID) {
	m := sl.Map
	v.K, v.M = int(sl.Pool.Scheme.K), int(sl.Pool.Scheme.M)
	v.Informed = len(m.Awaited(sl.Pool, sl.Slot)) == 0
	behind := sl.behindInKeptEpochs()
	for i, id := range sl.Members {
		whole, in := m.Whole(sl.Slot, i), sl.IncomingAt(i)
		if m.IsUp(id) {
			x := stripe.Member{Pos: uint8(i), Readable: m.Readable(sl.Slot, i), Whole: whole, Holder: !sl.Stale.Has(uint8(i))}
			x.Current = x.Holder && m.Has(withHolders) && !sl.Recovered && !behind.Has(x.Pos)
			v.Members = append(v.Members, x)
			ids = append(ids, id)
		}
		if m.IsUp(in) {
			v.Members = append(v.Members, stripe.Member{Pos: uint8(i)})
			ids = append(ids, in)
		}
		v.HolderAway = v.HolderAway || m.Has(withHolders) && m.IsSilent(id) && !sl.Stale.Has(uint8(i))
		if m.IsAbsent(sl.Pool, sl.Slot, i) {
			v.Absent.Add(uint8(i))
		}
	}
	return v, ids
}

// behindInKeptEpochs returns the members that may lack a write which k other positions have.
func (sl Slot) behindInKeptEpochs() (behind rfs.ShardSet) {
	for _, span := range sl.Past {
		keepers := 0
		for i := range sl.Members {
			if !span.Behind.Has(uint8(i)) || span.Incoming.Has(uint8(i)) {
				keepers++
			}
		}
		for i := range sl.Members {
			if keepers >= int(sl.Pool.Scheme.K) && span.Behind.Has(uint8(i)) {
				behind.Add(uint8(i))
			}
		}
	}
	return behind
}

// AwaitsReportOf reports whether the target has to tell the metadata service that the slot's members are alive.
func (sl Slot) AwaitsReportOf(t rfs.TargetID) bool {
	return sl.Past != nil && sl.Index(t) >= 0 && sl.Index(t) == sl.Map.Leader(sl.Pool, sl.Slot) &&
		sl.Map.AwaitsReport(sl.Pool, sl.Slot)
}

// Leader returns the position that resolves the slot's stripes, or -1. Normally this is the slot's leader. If no
// member is readable, it is the first live member, with parity positions tried first. If all members are lost,
// it is the first live incoming target.
func (sl Slot) Leader() int {
	if i := sl.Map.Leader(sl.Pool, sl.Slot); i >= 0 {
		return i
	}
	for j := range sl.Members {
		i := (int(sl.Pool.Scheme.K) + j) % len(sl.Members)
		if sl.Map.IsUp(sl.Members[i]) {
			return i
		}
	}
	if slices.ContainsFunc(sl.Members, sl.Map.IsSilent) {
		return -1
	}
	return slices.IndexFunc(sl.Incoming, sl.Map.IsUp)
}

// LeaderID returns the target at the position of Leader, or zero.
func (sl Slot) LeaderID() (id rfs.TargetID) {
	if i := sl.Leader(); i >= 0 {
		if id = sl.Members[i]; !sl.Map.IsUp(id) {
			id = sl.Incoming[i]
		}
	}
	return id
}

// AskLeader sends RESOLVE to the leader of a stripe.
func (sl Slot) AskLeader(ctx context.Context, h *chore.Host, x stripe.Stripe, tag rfs.Tag, flags uint8) error {
	leader := sl.Leader()
	if leader < 0 {
		return fmt.Errorf("no member of slot %d of pool %d is up: %w", sl.ID, sl.Pool.ID, rfs.ErrUnavailable)
	}
	r := wire.TagRequest{Tag: tag, Common: sl.Common(sl.LeaderID(), x, uint8(leader))}
	r.Flags = flags
	d := 4 * chore.CallTimeout
	if flags&wire.FlagSync != 0 {
		d = chore.StripeTimeout
	}
	_, err := h.CallFor(ctx, d, sl.Map, r.Target, wire.OpResolve, wire.AppendTagRequest(nil, &r), nil, nil)
	h.RefreshIfStale(err, sl.Map)
	return err
}
