package wire

import (
	"fmt"

	"rfs"
)

// Flags of READ. Without a flag, READ returns the newest complete content.
const (
	FlagExact    = 1 << iota // the Full version with this tag, in any state, without overlays
	FlagOverlays             // the merged complete overlays above the base, within the range of shard Want
	FlagVersion              // the Partial version with this tag, in any state: its segments of shard Want
	FlagPages                // for the client's page cache; Tag identifies the READ in the later DROPPED
)

// AllShards as Want of a READ selects all shards that have segments.
const AllShards = 0xff

// Read is the header of a READ of N bytes from Off of a shard. With FlagOverlays and FlagVersion
// the target is a parity target, and Want is the data shard whose bytes it is to return.
type Read struct {
	Common
	Tag    rfs.Tag
	Off, N uint32
	Want   uint8
}

// AppendRead encodes r.
func AppendRead(b []byte, r *Read) []byte {
	b = appendTag(r.append(b), r.Tag)
	b = le.AppendUint32(b, r.Off)
	b = le.AppendUint32(b, r.N)
	return append(b, r.Want, 0, 0, 0, 0, 0, 0, 0)
}

// DecodeRead decodes a READ.
func DecodeRead(b []byte) (r Read, err error) {
	if r.Common, err = commonOf("READ", b, readSize); err != nil {
		return r, err
	}
	r.Tag, r.Off, r.N, r.Want = rfs.GetTag(b[80:]), le.Uint32(b[96:]), le.Uint32(b[100:]), b[104]
	if r.N > MaxShardSize || r.Off > MaxShardSize-r.N {
		return r, fmt.Errorf("%w: READ of %d bytes from %d", ErrHeader, r.N, r.Off)
	}
	return r, nil
}

// ReadReply is the header of a READ's reply. The meaning of its fields depends on the flags.
//
// Without flags, the pushed bytes begin at Off and do not extend past the shard's Length; the bytes beyond it are
// zeros. Tag identifies the newest version that contributed to them, and Base the Full version below the overlays.
// There is one CRC per block, and it covers the bytes that were read from that block.
//
// With FlagExact, the same is true of the Full version alone.
//
// With FlagOverlays, the reply has segments, disjoint and clipped to the range, and their
// payload. Base, BaseW and Length describe the version below them: its tag, the positions
// that have a part of it (the others are zeros), and the length of the parity.
//
// With FlagVersion, the reply has the overlay's segments of shard Want and their payload,
// as they were written. BaseW is the overlay's own write set.
//
// With StatusUnresolved, Unresolved is the highest tag of the versions that prevent the read,
// because they are not known to be complete.
type ReadReply struct {
	Tag, Base, Unresolved rfs.Tag
	BaseW                 rfs.ShardSet
	Length                uint32
}

// AppendReadReply encodes r.
func AppendReadReply(b []byte, r *ReadReply, segs []Segment, crcs []uint32) []byte {
	b = appendTag(appendTag(appendTag(b, r.Tag), r.Base), r.Unresolved)
	b = appendSet(b, &r.BaseW)
	b = le.AppendUint32(b, r.Length)
	return appendLists(b, segs, crcs)
}

// DecodeReadReply decodes the reply of a READ.
func DecodeReadReply(b []byte) (r ReadReply, s Segments, c CRCs, err error) {
	if len(b) < readReplySize {
		return r, nil, nil, short("READ's reply", len(b), readReplySize)
	}
	r.Tag, r.Base, r.Unresolved = rfs.GetTag(b), rfs.GetTag(b[16:]), rfs.GetTag(b[32:])
	r.BaseW, r.Length = getSet(b[48:]), le.Uint32(b[80:])
	s, c, err = lists("READ's reply", b[readReplySize:], int(le.Uint16(b[84:])), int(le.Uint16(b[86:])))
	if err == nil && r.Length > MaxShardSize {
		err = fmt.Errorf("%w: READ's reply of a shard of %d bytes", ErrHeader, r.Length)
	}
	return r, s, c, err
}

// AppendAwait encodes an AWAIT, which waits until the inode's stale pages up to the given page number have been
// dropped.
func AppendAwait(b []byte, c *Common, page uint64) []byte { return AppendPageNumber(c.append(b), page) }

// DecodeAwait decodes an AWAIT.
func DecodeAwait(b []byte) (c Common, page uint64, err error) {
	if c, err = commonOf("AWAIT", b, CommonSize+pageNumberSize); err != nil {
		return c, 0, err
	}
	return c, le.Uint64(b[CommonSize:]), nil
}

// AppendPageNumber encodes the reply of a PREPARE, a RETAG or a TRIM that made other clients' cached pages stale.
func AppendPageNumber(b []byte, page uint64) []byte { return le.AppendUint64(b, page) }

// PageNumber decodes the reply of a PREPARE, a RETAG or a TRIM. It returns 0 if no cached page became stale.
func PageNumber(b []byte) uint64 {
	if len(b) < pageNumberSize {
		return 0
	}
	return le.Uint64(b)
}

// MaxFolds is how many stripes the reply of a TRIM names at most. If there may be more, the client sends another TRIM
// from the next stripe on.
const MaxFolds = 1024

// AppendTrimReply encodes the reply of a TRIM. folds lists the stripes that may still hold bytes that the TRIM should
// have dropped, because the slot's leader has folded them together with a newer write.
func AppendTrimReply(b []byte, page uint64, folds []uint32) []byte {
	if page == 0 && len(folds) == 0 {
		return b
	}
	if b = AppendPageNumber(b, page); len(folds) == 0 {
		return b
	}
	return appendUint32s(le.AppendUint64(b, uint64(len(folds))), folds)
}

// TrimFolds decodes the list of stripes in the reply of a TRIM. PageNumber decodes the reply's page number.
func TrimFolds(b []byte) (folds []uint32, err error) {
	if len(b) <= pageNumberSize {
		return nil, nil
	}
	b = b[pageNumberSize:]
	if len(b) < 8 {
		return nil, short("TRIM's reply", len(b), 8)
	}
	return decodeList("TRIM's stripes", b[8:], int(le.Uint32(b)), 4, le.Uint32)
}
