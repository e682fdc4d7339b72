package wire

import (
	"fmt"

	"rfs"
)

// List is the header of a LIST, which asks for at most Max stripes of (Pool, Slot), starting at (Inode, Stripe).
type List struct {
	Common
	Max uint32
}

// AppendList encodes l.
func AppendList(b []byte, l *List) []byte {
	return append(le.AppendUint32(l.append(b), l.Max), 0, 0, 0, 0)
}

// DecodeList decodes a LIST.
func DecodeList(b []byte) (l List, err error) {
	if l.Common, err = commonOf("LIST", b, listSize); err != nil {
		return l, err
	}
	l.Max = le.Uint32(b[80:])
	return l, nil
}

// ListReply is the header of a LIST's reply. The payload is Bytes long and contains Count entries. If More is set, the
// next LIST continues at (NextInode, NextStripe).
type ListReply struct {
	NextInode    rfs.InodeID
	NextStripe   uint32
	More         bool
	Count, Bytes uint32
}

// AppendListReply encodes r.
func AppendListReply(b []byte, r *ListReply) []byte {
	b = le.AppendUint32(le.AppendUint64(b, uint64(r.NextInode)), r.NextStripe)
	b = append(b, flagIf(r.More), 0, 0, 0)
	return le.AppendUint32(le.AppendUint32(b, r.Count), r.Bytes)
}

// DecodeListReply decodes the reply of a LIST.
func DecodeListReply(b []byte) (r ListReply, err error) {
	if len(b) < listReplySize {
		return r, short("LIST's reply", len(b), listReplySize)
	}
	r.NextInode, r.NextStripe, r.More = rfs.InodeID(le.Uint64(b)), le.Uint32(b[8:]), b[12]&1 != 0
	r.Count, r.Bytes = le.Uint32(b[16:]), le.Uint32(b[20:])
	return r, nil
}

// AppendListed begins an entry of a LIST's payload. n versions follow.
func AppendListed(b []byte, key rfs.ShardKey, n int) []byte {
	return le.AppendUint16(append(appendKey(b, key), 0), uint16(n))
}

// DecodeListed decodes the beginning of an entry. rest begins with its n versions.
func DecodeListed(b []byte) (key rfs.ShardKey, n int, rest []byte, err error) {
	if len(b) < listedSize {
		return key, 0, nil, short("LIST's entry", len(b), listedSize)
	}
	return keyAt(b), int(le.Uint16(b[14:])), b[listedSize:], nil
}

// FlagMissing in an EXTENT asks the slot's leader where the data ends in those shards of a stripe that no live member
// has. The leader reconstructs them to find out (since version 2).
const FlagMissing = 1

// Extent is the header of an EXTENT, which asks where the inode's data on a target ends. The answer is a file offset,
// computed with the given layout.
type Extent struct {
	Common
	K, M       uint8
	Unit, Cell uint32
}

// AppendExtent encodes e.
func AppendExtent(b []byte, e *Extent) []byte {
	b = append(e.append(b), e.K, e.M, 0, 0)
	return append(le.AppendUint32(le.AppendUint32(b, e.Unit), e.Cell), 0, 0, 0, 0)
}

// DecodeExtent decodes an EXTENT.
func DecodeExtent(b []byte) (e Extent, err error) {
	if len(b) < extentSize {
		return e, short("EXTENT", len(b), extentSize)
	}
	e = extentAt(b)
	l := rfs.Layout{K: e.K, M: e.M, Unit: e.Unit, Cell: e.Cell}
	if err := l.Validate(); err != nil {
		return e, fmt.Errorf("%w: %w", ErrHeader, err)
	}
	return e, nil
}

func extentAt(b []byte) (e Extent) {
	e.Common, _ = DecodeCommon(b)
	e.K, e.M, e.Unit, e.Cell = b[80], b[81], le.Uint32(b[84:]), le.Uint32(b[88:])
	return e
}

// AppendExtentReply encodes the end of the inode's bytes on the target, 0 if it has none.
func AppendExtentReply(b []byte, end int64) []byte { return le.AppendUint64(b, uint64(end)) }

// DecodeExtentReply decodes the reply of an EXTENT.
func DecodeExtentReply(b []byte) (end int64, err error) {
	if len(b) < 8 {
		return 0, short("EXTENT's reply", len(b), 8)
	}
	if end = int64(le.Uint64(b)); end < 0 {
		return 0, fmt.Errorf("%w: EXTENT's reply is %d", ErrHeader, end)
	}
	return end, nil
}

// TargetStat has a target's space in bytes, its number of shards, its state
// (placement.TargetState), and the epoch of the map that it uses. If the request's Epoch is
// higher than that, the target first fetches the newer map.
type TargetStat struct {
	Capacity, Used, Shards uint64
	State                  uint8
	MapEpoch               rfs.Epoch
	// ReadMethod is 1 if the target reads through io_uring, and otherwise the number of the reason why not. It is 0
	// from a release before 0.4, and in the reply to a SYNC.
	ReadMethod uint8
	// Discards is the number of the way in which the device learns of freed space. It is 0 when ReadMethod is.
	Discards uint8
}

// AppendTargetStat encodes s.
func AppendTargetStat(b []byte, s *TargetStat) []byte {
	b = le.AppendUint64(le.AppendUint64(le.AppendUint64(b, s.Capacity), s.Used), s.Shards)
	return le.AppendUint32(append(b, s.State, s.ReadMethod, s.Discards, 0), uint32(s.MapEpoch))
}

// DecodeTargetStat decodes the reply of a TARGET-STAT.
func DecodeTargetStat(b []byte) (s TargetStat, err error) {
	if len(b) < statReplySize {
		return s, short("TARGET-STAT's reply", len(b), statReplySize)
	}
	return TargetStat{
		Capacity: le.Uint64(b), Used: le.Uint64(b[8:]), Shards: le.Uint64(b[16:]),
		State: b[24], ReadMethod: b[25], Discards: b[26], MapEpoch: rfs.Epoch(le.Uint32(b[28:])),
	}, nil
}
