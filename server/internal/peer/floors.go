package peer

import (
	"context"
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/chunkstore"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A truncation leaves no version, only a floor on the targets that got its TRIM. A target that was away still has the
// old versions. If it returns when the others have crashed, only a floor tells these versions from writes that the
// others have lost. So each holder must have the floors that any target of its slot may lack.
//
// A floor belongs to no slot, so a new holder can only take all floors of a peer. Doing that in each resync would
// spread every floor to every target. It is needless if the slot has nothing but holders afterwards.

// FloorSources returns the targets whose floors t must take before it reports the slot as in sync.
func (sl Slot) FloorSources(t rfs.TargetID) []rfs.TargetID {
	isHolder := func(id rfs.TargetID) bool {
		i := sl.Index(id)
		return i >= 0 && !sl.Stale.Has(uint8(i))
	}
	isOther := func(id rfs.TargetID) bool { return id != t && !id.IsZero() }
	stale := sl.Stale
	stale.Remove(uint8(sl.Position(t))) // that is t, or the member that it replaces
	if !sl.Map.Has(withPassedFloors) || isHolder(t) || stale.IsEmpty() && !slices.ContainsFunc(sl.Incoming, isOther) {
		return nil
	}
	_, live := sl.View()
	if i := slices.IndexFunc(live, isHolder); i >= 0 {
		return live[i : i+1]
	}
	return slices.DeleteFunc(live, func(id rfs.TargetID) bool { return id == t })
}

// TakeFloors calls take with each floor of the FloorSources of t.
func (sl Slot) TakeFloors(ctx context.Context, ask Ask, t rfs.TargetID, take func(chunkstore.Floor) error) error {
	for _, from := range sl.FloorSources(t) {
		if err := eachFloor(ctx, ask, sl.Common(from, stripe.Stripe{}, uint8(sl.Position(from))), take); err != nil {
			return err
		}
	}
	return nil
}

func eachFloor(ctx context.Context, ask Ask, to wire.Common, do func(chunkstore.Floor) error) error {
	for to.Flags = StepFloors; ; {
		_, page, err := ask(ctx, to.Target, wire.OpChanges, wire.AppendCommon(nil, &to), nil)
		floors := make([]chunkstore.Floor, len(page)/FloorSize)
		if err != nil || len(floors) == 0 {
			return err
		}
		_, _ = binary.Decode(page, le, floors) // page is long enough
		for _, f := range floors {
			to.Key.Inode, to.Key.Stripe = f.Inode, f.Stripe
			if err := do(f); err != nil {
				return err
			}
		}
	}
}

// FloorSize is the length of an encoded floor.
const FloorSize = stripeSize + rfs.TagSize

// AppendFloor encodes a floor.
func AppendFloor(b []byte, f chunkstore.Floor) []byte {
	b, _ = binary.Append(b, le, f) // numbers cannot fail
	return b
}
