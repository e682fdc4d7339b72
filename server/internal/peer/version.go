package peer

import (
	"fmt"
	"slices"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/crc"
	"rfs/internal/quarantine"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// StripeOf returns the stripe of a shard.
func StripeOf(k rfs.ShardKey) stripe.Stripe {
	return stripe.Stripe{Inode: k.Inode, Stripe: k.Stripe}
}

// Stored returns a shard's live versions in the store.
func Stored(store *chunkstore.Store, key rfs.ShardKey) ([]stripe.Version, error) {
	stored, err := store.Versions(key)
	if err != nil {
		return nil, err
	}
	return VersionsOf(stored), nil
}

// VersionsOf calls VersionOf for each version.
func VersionsOf(stored []chunkstore.Version) []stripe.Version {
	vs := make([]stripe.Version, len(stored))
	for i := range stored {
		vs[i] = VersionOf(&stored[i])
	}
	return vs
}

// VersionOf describes a stored version. The result shares no memory with v.
func VersionOf(v *chunkstore.Version) stripe.Version {
	x := stripe.Version{ID: stripe.ID{Tag: v.Tag, Kind: WireKind(v.Kind)}, W: v.W, Length: v.Length, Fold: v.Fold}
	if v.State == chunkstore.Complete {
		x.State = wire.Complete
	}
	if v.Kind == chunkstore.Partial {
		x.Length = uint32(v.PayloadLen())
		x.Segments = slices.Clone(v.Segments)
	}
	return x
}

// PartOf returns the name that a quarantine has for one shard of a version.
func PartOf(v stripe.Version, shard uint8) quarantine.Part {
	p := quarantine.Part{Tag: v.Tag, Shard: shard}
	if v.Kind == wire.Partial {
		p.Flags |= wire.FlagPartial
	}
	if v.State == wire.Complete {
		p.Flags |= wire.FlagComplete
	}
	if v.Fold {
		p.Flags |= wire.FlagFold
	}
	return p
}

// WireKind translates the kind of a stored version.
func WireKind(k chunkstore.Kind) wire.Kind {
	if k == chunkstore.Partial {
		return wire.Partial
	}
	return wire.Full
}

// StoreKind is the reverse of WireKind.
func StoreKind(k wire.Kind) chunkstore.Kind {
	if k == wire.Partial {
		return chunkstore.Partial
	}
	return chunkstore.Full
}

// DecodeQuery decodes the reply to a QUERY, and the versions in its payload.
func DecodeQuery(header, list []byte) (rep wire.QueryReply, vs []stripe.Version, err error) {
	if rep, err = wire.DecodeQueryReply(header); err == nil {
		vs, _, err = decodeVersions(list, int(rep.Count))
	}
	return rep, vs, err
}

// decodeVersions decodes n versions, which share no memory with b, and returns the rest of b.
func decodeVersions(b []byte, n int) (vs []stripe.Version, rest []byte, err error) {
	for range n {
		var v wire.Version
		if v, b, err = wire.DecodeVersion(b); err != nil {
			return nil, nil, err
		}
		x := stripe.Version{ID: stripe.ID{Tag: v.Tag, Kind: v.Kind}, State: v.State, W: v.W, Length: v.Length, Fold: v.Fold}
		x.Segments = AppendSegments(nil, v.Segments)
		vs = append(vs, x)
	}
	return vs, b, nil
}

// AppendSegments decodes segments, and appends them to a list.
func AppendSegments(to []wire.Segment, segs wire.Segments) []wire.Segment {
	for i := range segs.Len() {
		to = append(to, segs.At(i))
	}
	return to
}

// HighestOf returns the highest tag of the versions that pick chooses.
func HighestOf(vs []stripe.Version, pick func(*stripe.Version) bool) (t rfs.Tag) {
	for i := range vs {
		if pick(&vs[i]) {
			t = MaxTag(t, vs[i].Tag)
		}
	}
	return t
}

// HighestTag returns the highest tag in stored. Unless all is set, it considers only complete versions.
func HighestTag(stored [][]stripe.Version, all bool) (t rfs.Tag) {
	for _, vs := range stored {
		t = MaxTag(t, HighestOf(vs, func(v *stripe.Version) bool { return all || v.State == wire.Complete }))
	}
	return t
}

// MaxTag returns the higher of two tags.
func MaxTag(a, b rfs.Tag) rfs.Tag {
	if a.Less(b) {
		return b
	}
	return a
}

// CheckPayload compares each block of the payload with its checksum.
func CheckPayload(p *wire.Prepare, segs wire.Segments, crcs []uint32, payload []byte) error {
	if p.Kind() == wire.Full {
		return CheckBlocks(p.Key, p.Key.Shard, 0, payload, crcs)
	}
	for i := range segs.Len() {
		g := segs.At(i)
		if g.Zero {
			continue
		}
		if err := CheckBlocks(p.Key, g.Shard, g.Off, payload[:g.Len], crcs); err != nil {
			return err
		}
		payload, crcs = payload[g.Len:], crcs[g.CRCs():]
	}
	return nil
}

// CheckBlocks verifies b, the bytes at offset off of a shard, against the block checksums at the start of crcs.
func CheckBlocks(key rfs.ShardKey, shard uint8, off uint32, b []byte, crcs []uint32) error {
	sum := func(i int) uint32 { return crcs[i] }
	if block, bad := crc.Of(key.Inode, key.Stripe, shard).Mismatch(off, b, len(crcs), sum); bad {
		return fmt.Errorf("block %d of shard %d of %v: %w", block, shard, key, rfs.ErrCorrupt)
	}
	return nil
}

// BlockCRCs returns the block checksums of b, the contents of a shard.
func BlockCRCs(key rfs.ShardKey, b []byte) []uint32 {
	return crc.Of(key.Inode, key.Stripe, key.Shard).Append(nil, 0, b)
}

// Prefix returns the first n bytes of a buffer. Its Release releases the whole buffer.
func Prefix(b transport.Buf, n int) transport.Buf { return prefix{b, n} }

type prefix struct {
	transport.Buf
	n int
}

func (p prefix) Bytes() []byte { return p.Buf.Bytes()[:p.n] }
