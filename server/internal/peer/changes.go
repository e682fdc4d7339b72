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
	StepFloors          // return the floors of TRIMs after a stripe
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
	slot     Slot
	view     stripe.View
	targets  []rfs.TargetID
	sets     []changeSet
	incoming []stripe.Stripe // see AddIncoming
}

// A changeSet is a member's chunkstore.Changes.
type changeSet struct {
	runs, agreed []chunkstore.Position
	stripes      []stripe.Stripe
	later        chunkstore.Position // the mark of a second answer, if fetch has asked for one
}

// AskChanges fetches the change sets with StepList or StepTrack. When it succeeds, all live members know the slot's
// epoch.
func AskChanges(ctx context.Context, h *chore.Host, sl Slot, step uint8) (*Changes, error) {
	v, ids := sl.View()
	c := &Changes{slot: sl, view: v, targets: ids, sets: make([]changeSet, len(ids))}
	ask := func(i int, into *changeSet) error {
		return h.CallForList(ctx, sl.Map, ids[i], wire.OpChanges, sl.Step(ids[i], step), changesBytes, into.decode)
	}
	return c, c.fetch(ask)
}

// fetch asks all members. A member may seem to be behind the position that another has stored for it, because a round
// has ended between their answers. So it is asked again. If it is still behind, it was put back to a snapshot.
func (c *Changes) fetch(ask func(member int, into *changeSet) error) error {
	n := len(c.sets)
	if err := parallel.For(n, n, func(i int) error { return ask(i, &c.sets[i]) }); err != nil {
		return err
	}
	for i := range c.sets {
		if len(c.sets[i].agreed) == 0 || c.Valid(i) {
			continue
		}
		var again changeSet
		if err := ask(i, &again); err != nil {
			return err
		}
		c.sets[i].later = again.mark()
	}
	return nil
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
func (c *Changes) Mark(member int) chunkstore.Position { return c.sets[member].mark() }

func (s *changeSet) mark() (p chunkstore.Position) {
	if len(s.runs) > 0 {
		p = s.runs[len(s.runs)-1]
	}
	return p
}

// AllValid reports whether the change sets of all live members are valid, and at least k. Incoming targets do not count.
func (c *Changes) AllValid() bool {
	valid := c.count(c.Valid)
	return valid == c.count(c.isMember) && valid >= c.view.K
}

// Suffice reports whether a syncing member with a valid set needs to compare only the changed stripes.
func (c *Changes) Suffice() bool { return c.enoughReadable() || c.AllValid() }

// enoughReadable reports whether k readable members have valid sets. Each write set includes one of them.
func (c *Changes) enoughReadable() bool {
	return c.count(func(i int) bool { return c.view.Members[i].Readable && c.Valid(i) }) >= c.view.K
}

func (c *Changes) count(pick func(member int) bool) (n int) {
	for i := range c.sets {
		if pick(i) {
			n++
		}
	}
	return n
}

// isMember is false for an incoming target.
func (c *Changes) isMember(i int) bool { return c.slot.Index(c.targets[i]) >= 0 }

// Valid reports whether a member has tracked its changes since a round, and still has all that it had in the last round
// that any other member remembers.
func (c *Changes) Valid(member int) bool {
	pos, width := c.view.Members[member].Pos, len(c.slot.Members)
	if !c.isMember(member) || len(c.sets[member].agreed) != width {
		return false
	}
	return !slices.ContainsFunc(c.sets, func(other changeSet) bool {
		return len(other.agreed) == width && !c.sets[member].reached(other.agreed[pos])
	})
}

// reached reports whether the member's store has passed through a position, and has lost nothing before it.
func (s *changeSet) reached(p chunkstore.Position) bool {
	i := slices.IndexFunc(s.runs, func(end chunkstore.Position) bool { return end.Run == p.Run })
	return i >= 0 && (s.runs[i].Seq >= p.Seq || s.later.Run == p.Run && s.later.Seq >= p.Seq)
}

// Inventory returns an Inventory of only the stripes in the valid change sets, and those of AddIncoming.
func (c *Changes) Inventory(ctx context.Context, ask Ask) (*Inventory, error) {
	all := slices.Clone(c.incoming)
	for i := range c.sets {
		if c.Valid(i) {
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
