package peer

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/parallel"
	"rfs/server/internal/chore"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// The flags of a CHANGES request hold one of these steps. docs/internals/resync.md explains the protocol, and package
// wire draws the bytes.
const (
	StepList     = iota // return the slot's change set
	StepTrack           // the same, but start a change set if there is none
	StepVersions        // return the versions of some stripes
	StepAwait           // answer when the slot's shards are durable
	StepFlush           // the same, but flush at once
	StepClear           // remove the stripes on which all members agree from the change set
	StepRemind          // ask the slot's leader for a round of agreement
)

const (
	stripeSize   = 12
	positionSize = 16
	// changesBytes is the initial buffer size for a change set.
	changesBytes = 32 << 10
)

var le = binary.LittleEndian

// Changes are the change sets of a slot's live members, in the order of Slot.View.
type Changes struct {
	slot    Slot
	view    stripe.View
	targets []rfs.TargetID
	sets    []changeSet
}

// A changeSet is a member's chunkstore.Changes.
type changeSet struct {
	runs, agreed []chunkstore.Position
	stripes      []stripe.Stripe
}

// AskChanges fetches the change sets with StepList or StepTrack. When it succeeds, all live members know the slot's
// epoch.
func AskChanges(ctx context.Context, h *chore.Host, sl Slot, step uint8) (*Changes, error) {
	v, ids := sl.View()
	c := &Changes{sl, v, ids, make([]changeSet, len(ids))}
	return c, parallel.For(len(ids), len(ids), func(i int) error {
		return h.CallForList(ctx, sl.Map, ids[i], wire.OpChanges, sl.Step(ids[i], step), changesBytes, c.sets[i].decode)
	})
}

// Step encodes the common part of a CHANGES request to one of the slot's targets.
func (sl Slot) Step(t rfs.TargetID, step uint8) []byte {
	c := sl.Common(t, stripe.Stripe{}, uint8(sl.Position(t)))
	c.Flags = step
	return wire.AppendCommon(nil, &c)
}

func (s *changeSet) decode(header, list []byte) (err error) {
	if s.runs, header, err = DecodePositions(header); err != nil {
		return err
	}
	if s.agreed, _, err = DecodePositions(header); err != nil {
		return err
	}
	s.stripes, err = DecodeStripes(list)
	return err
}

// Mark returns the position at which a member listed its change set. It is zero if its store still has format 1.
func (c *Changes) Mark(member int) (p chunkstore.Position) {
	if runs := c.sets[member].runs; len(runs) > 0 {
		p = runs[len(runs)-1]
	}
	return p
}

// Valid reports whether the change sets of all live members are valid.
func (c *Changes) Valid() bool {
	for i := range c.sets {
		if !c.valid(i) {
			return false
		}
	}
	return true
}

// Suffice reports whether a syncing member needs to compare only the stripes of the valid change sets. Its own must be
// valid, and so must those of k readable members, or of all live members if these are at least k.
func (c *Changes) Suffice(member int) bool {
	readable := 0
	for i, m := range c.view.Members {
		if m.Readable && c.valid(i) {
			readable++
		}
	}
	return c.valid(member) && readable >= c.view.K || c.Valid() && len(c.sets) >= c.view.K
}

// valid reports whether a member has tracked its changes since a round, and still has all that it had in the last round
// that any other member remembers.
func (c *Changes) valid(member int) bool {
	pos, width := c.view.Members[member].Pos, len(c.slot.Members)
	if c.slot.Members[pos] != c.targets[member] || len(c.sets[member].agreed) != width {
		return false
	}
	return !slices.ContainsFunc(c.sets, func(other changeSet) bool {
		return len(other.agreed) == width && !c.sets[member].reached(other.agreed[pos])
	})
}

// reached reports whether the member's store has passed through a position, and has lost nothing before it. Any position
// of the present run counts, because another round may have ended since the member has answered.
func (s *changeSet) reached(p chunkstore.Position) bool {
	i := slices.IndexFunc(s.runs, func(end chunkstore.Position) bool { return end.Run == p.Run })
	return i >= 0 && (i == len(s.runs)-1 || s.runs[i].Seq >= p.Seq)
}

// Inventory returns an Inventory of only the stripes in the valid change sets.
func (c *Changes) Inventory(ctx context.Context, ask Ask) (*Inventory, error) {
	var all []stripe.Stripe
	for i := range c.sets {
		if c.valid(i) {
			all = append(all, c.sets[i].stripes...)
		}
	}
	slices.SortFunc(all, compareStripes)
	return openInventory(ctx, c.slot, rfs.ShardKey{}, lister{ask: ask, more: len(all) > 0, only: slices.Compact(all)})
}

func compareStripes(a, b stripe.Stripe) int {
	return cmp.Or(cmp.Compare(a.Inode, b.Inode), cmp.Compare(a.Stripe, b.Stripe))
}

// AppendStripes encodes stripes.
func AppendStripes(b []byte, xs ...stripe.Stripe) []byte {
	for _, x := range xs {
		b = le.AppendUint32(le.AppendUint64(b, uint64(x.Inode)), x.Stripe)
	}
	return b
}

// DecodeStripes decodes all of b.
func DecodeStripes(b []byte) (xs []stripe.Stripe, err error) {
	if len(b)%stripeSize != 0 {
		return nil, fmt.Errorf("list of stripes has %d bytes: %w", len(b), rfs.ErrInvalid)
	}
	for x := range slices.Chunk(b, stripeSize) {
		xs = append(xs, stripe.Stripe{Inode: rfs.InodeID(le.Uint64(x)), Stripe: le.Uint32(x[8:])})
	}
	return xs, nil
}

// AppendPositions encodes a list of positions.
func AppendPositions(b []byte, ps ...chunkstore.Position) []byte {
	b = le.AppendUint16(b, uint16(len(ps)))
	for _, p := range ps {
		b = le.AppendUint64(le.AppendUint64(b, p.Run), p.Seq)
	}
	return b
}

// DecodePositions decodes a list of positions, and returns the rest of b.
func DecodePositions(b []byte) (ps []chunkstore.Position, rest []byte, err error) {
	if len(b) < 2 || len(b) < 2+positionSize*int(le.Uint16(b)) {
		return nil, nil, fmt.Errorf("list of positions ends after %d bytes: %w", len(b), rfs.ErrInvalid)
	}
	end := 2 + positionSize*int(le.Uint16(b))
	for p := range slices.Chunk(b[2:end], positionSize) {
		ps = append(ps, chunkstore.Position{Run: le.Uint64(p), Seq: le.Uint64(p[8:])})
	}
	return ps, b[end:], nil
}
