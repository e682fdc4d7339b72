package chunkstore

import (
	"fmt"

	"rfs"
	"rfs/chunkstore/internal/space"
)

// Kind is Full or Partial. Its values are stored on disk, and differ from those of wire.Kind. Neither set of values
// may change.
type Kind uint8

const (
	// Full is a version of the whole shard. It stores the first Length bytes, and the rest reads as zeros.
	Full Kind = 1
	// Partial is an overlay: its Segments lie over the versions below.
	Partial Kind = 2
)

func (k Kind) String() string {
	switch k {
	case Full:
		return "full"
	case Partial:
		return "partial"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// State tells whether all targets of the write set are known to have the version. Its values are stored on disk, and
// differ from those of wire.State. Neither set of values may change.
type State uint8

const (
	// A Prepared version may yet be rolled forward or back.
	Prepared State = 1
	// A Complete version stays until a complete Full version above supersedes it.
	Complete State = 2
)

func (s State) String() string {
	switch s {
	case Prepared:
		return "prepared"
	case Complete:
		return "complete"
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// A Segment is a range of a data shard that a Partial version overwrites.
type Segment = rfs.Segment

// A Version is one version of a shard, named by (Tag, Kind).
type Version struct {
	Tag   rfs.Tag
	Kind  Kind
	State State
	// W is the write set: the shards of the stripe that have a part of this version.
	W rfs.ShardSet
	// Length is the length of a Full version in bytes; 0 means a shard of zeros. It is unused in a Partial version.
	Length uint32
	// Segments are the ranges that a Partial version writes. Where they overlap, the later one wins.
	Segments []Segment
	Slot     rfs.SlotID
	Pool     rfs.PoolID
	// Fold is set on a Full version that a leader made out of the versions below
	// it, so that it has no new content. A Fold may use the reserve.
	Fold bool
	// Repair lets a Put use the reserve, and replace a corrupt copy of the same version. The flag is not stored.
	Repair bool
	// Owed lets a Put use the reserve, because the program has already closed the file. The flag is not stored.
	Owed bool

	ext     space.Extent
	payload uint32
	seq     uint64
	crcs    []uint32
	// If the index does not have the CRCs, CRCs reads them from this shard of this store.
	store *Store
	key   rfs.ShardKey
}

// CRCs returns the stored checksums: those of the blocks of a Full version in order, or
// those of the blocks of a Partial's segments, one segment after the other. Zero
// segments have none.
//
// After Upgrade, listing a long Full version does not read its checksums. CRCs then reads them, and returns nil if the
// store is closed or no longer has the version.
func (v *Version) CRCs() []uint32 {
	if v.crcs == nil && v.store != nil {
		return v.store.sumsOf(v.key, v.seq)
	}
	return v.crcs
}

// PayloadLen returns the length of v's payload in bytes: the Length of a Full version,
// or the sum of a Partial's segments that are not Zero.
func (v *Version) PayloadLen() int {
	if v.Kind == Full {
		return int(v.Length)
	}
	n := 0
	for _, g := range v.Segments {
		if !g.Zero {
			n += int(g.Len)
		}
	}
	return n
}

// CRCLen returns the number of CRCs of v.
func (v *Version) CRCLen() int {
	if v.Kind == Full {
		return rfs.Blocks(0, v.Length)
	}
	n := 0
	for _, g := range v.Segments {
		n += g.CRCs()
	}
	return n
}

// check returns an error if v is not a valid argument for Put.
func (v *Version) check(key rfs.ShardKey, payload, crcs int) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("chunkstore: put %v %v: %s: %w", key, v.Tag, fmt.Sprintf(format, args...), rfs.ErrInvalid)
	}
	switch {
	case v.Kind != Full && v.Kind != Partial:
		return bad("%v", v.Kind)
	case v.State != Prepared && v.State != Complete && v.State != 0:
		return bad("%v", v.State)
	case v.Tag.IsZero():
		return bad("the zero tag is the version of what was never written")
	case v.Kind == Full && len(v.Segments) != 0:
		return bad("a full version has no segments")
	case v.Kind == Partial && len(v.Segments) == 0:
		return bad("a partial version has segments")
	case len(v.Segments) > maxSegments:
		return bad("%d segments: at most %d", len(v.Segments), maxSegments)
	case v.Length > MaxPayload:
		return bad("%d bytes: at most %d", v.Length, MaxPayload)
	}
	var prev Segment
	for _, g := range v.Segments {
		if g.Len == 0 || g.Len > maxShard || g.Off > maxShard-g.Len {
			return bad("segment of %d bytes at %d", g.Len, g.Off)
		}
		if !g.Follows(prev) {
			return bad("mask of %d bytes at %d without its segment", g.Len, g.Off)
		}
		prev = g
	}
	if n := v.PayloadLen(); n != payload || n > MaxPayload {
		return bad("payload of %d bytes: want %d, at most %d", payload, n, MaxPayload)
	}
	if n := v.CRCLen(); n != crcs {
		return bad("%d CRCs: want %d", crcs, n)
	}
	return nil
}
