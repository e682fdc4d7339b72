package chunkstore

import (
	"encoding/binary"
	"errors"
	"fmt"

	"rfs"
	"rfs/chunkstore/internal/space"
)

var le = binary.LittleEndian

const (
	blockSize = rfs.BlockSize
	maxOrder  = 10 // extents of up to 4 MiB
	maxBlocks = 1 << maxOrder
	// MaxPayload is the maximum payload of one version, in bytes.
	MaxPayload = blockSize << maxOrder
	// maxShard bounds offsets in a shard, so that the sum of two cannot overflow.
	maxShard    = 1 << 30
	maxSegments = 4096
)

// A record is an encoded version. Its methods read it in place. Format 1 stores it as it is, and the package doc draws
// that layout. A record of format 2 is stored packed (packed.go). In memory it has the same layout, but for its extent:
// bytes 70 and 71 have the length of the first run, bytes 86 and 87 the number of other runs, which follow the CRCs.
type record []byte

const (
	recFormat  = 1
	recMasked  = 2 // format of a record with masks; older programs would mistake them for data
	recPacked  = 3
	recFixed   = 88
	segmentLen = 12

	flagFold       = 1
	flagSumsApart  = 2 // the CRCs are stored in the file of checksums
	flagSumsUnread = 4 // and the record has only the room for them so far
)

// appendRecord appends a record of format 1.
func appendRecord(b []byte, v *Version, crcs []uint32) []byte {
	i := len(b)
	b = appendZeros(b, recFixed)
	r := b[i:]
	r[0], r[1], r[2] = recFormat, byte(v.Kind), byte(v.State)
	if v.Fold {
		r[3] = flagFold
	}
	le.PutUint32(r[4:], v.Length)
	rfs.PutTag(r[8:], v.Tag)
	le.PutUint64(r[24:], v.seq)
	for i, w := range v.W {
		le.PutUint64(r[32+8*i:], w)
	}
	le.PutUint32(r[64:], uint32(v.Slot))
	le.PutUint16(r[68:], uint16(v.Pool))
	r[70] = orderOf(int(v.ext.First.Len) * blockSize)
	le.PutUint32(r[72:], v.ext.Segment)
	le.PutUint32(r[76:], v.ext.First.Start)
	le.PutUint32(r[80:], v.payload)
	le.PutUint16(r[84:], uint16(len(v.Segments)))
	for _, g := range v.Segments {
		b = le.AppendUint32(b, g.Off)
		b = le.AppendUint32(b, g.Len)
		b = append(b, g.Shard, 0, 0, 0)
		if g.Zero {
			b[len(b)-3] = 1
		}
		if g.Mask {
			b[i], b[len(b)-2] = recMasked, 1
		}
	}
	for _, c := range crcs {
		b = le.AppendUint32(b, c)
	}
	return b
}

func recordLen(segments, crcs int) int { return recFixed + segmentLen*segments + 4*crcs }

func (r record) kind() Kind       { return Kind(r[1]) }
func (r record) state() State     { return State(r[2]) }
func (r record) fold() bool       { return r[3]&flagFold != 0 }
func (r record) length() uint32   { return le.Uint32(r[4:]) }
func (r record) tag() rfs.Tag     { return rfs.GetTag(r[8:]) }
func (r record) seq() uint64      { return le.Uint64(r[24:]) }
func (r record) slot() rfs.SlotID { return rfs.SlotID(le.Uint32(r[64:])) }
func (r record) pool() rfs.PoolID { return rfs.PoolID(le.Uint16(r[68:])) }
func (r record) payload() uint32  { return le.Uint32(r[80:]) }
func (r record) segments() int    { return int(le.Uint16(r[84:])) }
func (r record) sumsApart() bool  { return r[3]&flagSumsApart != 0 }
func (r record) sumsUnread() bool { return r[3]&flagSumsUnread != 0 }

// extent returns the blocks of the payload. The result may share memory with r.
func (r record) extent() space.Extent {
	e := space.Extent{Segment: le.Uint32(r[72:]), First: space.Run{Start: le.Uint32(r[76:]), Len: 1 << r[70]}}
	if r[0] == recPacked {
		e.First.Len, e.More = uint32(le.Uint16(r[70:])), r[len(r)-r.moreRunsLen():]
	}
	return e
}

// moreRunsLen returns the number of bytes after the CRCs.
func (r record) moreRunsLen() int { return int(le.Uint16(r[86:])) * space.RunSize }

func (r record) w() (w rfs.ShardSet) {
	for i := range w {
		w[i] = le.Uint64(r[32+8*i:])
	}
	return w
}

func (r record) segment(i int) Segment {
	b := r[recFixed+segmentLen*i:]
	return Segment{Off: le.Uint32(b), Len: le.Uint32(b[4:]), Shard: b[8], Zero: b[9] != 0, Mask: b[10] != 0}
}

// masked reports whether a mask follows segment i.
func (r record) masked(i int) bool {
	return i+1 < r.segments() && r.segment(i+1).Mask
}

func (r record) crc(i int) uint32 { return le.Uint32(r[recFixed+segmentLen*r.segments()+4*i:]) }
func (r record) crcs() int        { return len(r.sums()) / sumSize }

// sums returns the bytes of the CRCs.
func (r record) sums() []byte { return r[recordLen(r.segments(), 0) : len(r)-r.moreRunsLen()] }

func (r record) setState(s State)  { r[2] = byte(s) }
func (r record) setTag(t rfs.Tag)  { rfs.PutTag(r[8:], t) }
func (r record) setSeq(seq uint64) { le.PutUint64(r[24:], seq) }
func (r record) complete() bool    { return r.state() == Complete }

// version returns r as a Version that shares nothing with r.
func (r record) version() Version {
	v := Version{
		Tag: r.tag(), Kind: r.kind(), State: r.state(), W: r.w(), Length: r.length(),
		Slot: r.slot(), Pool: r.pool(), Fold: r.fold(),
		ext: r.extent().Clone(), payload: r.payload(), seq: r.seq(),
	}
	for i := range r.segments() {
		v.Segments = append(v.Segments, r.segment(i))
	}
	if r.sumsUnread() {
		return v
	}
	v.crcs = make([]uint32, r.crcs())
	for i := range v.crcs {
		v.crcs[i] = r.crc(i)
	}
	return v
}

// parseRecord checks that b is a well-formed record with consistent fields, so that the methods of record need no
// checks.
func parseRecord(b []byte) (record, error) {
	r := record(b)
	if len(b) < recFixed {
		return nil, fmt.Errorf("record of %d bytes: want %d or more", len(b), recFixed)
	}
	if r[0] != recFormat && r[0] != recPacked && (r[0] != recMasked || r.kind() != Partial) {
		return nil, fmt.Errorf("record format %d: this rfs knows %d to %d: upgrade it", r[0], recFormat, recPacked)
	}
	if r[3]&^flagFold != 0 && (r[0] != recPacked || r.kind() != Full) || r[0] != recPacked && r.moreRunsLen() > 0 {
		return nil, fmt.Errorf("record of format %d with the flags %#x and %d bytes of runs", r[0], r[3], r.moreRunsLen())
	}
	n := r.segments()
	if n > maxSegments || len(b) < recordLen(n, 0) {
		return nil, fmt.Errorf("record of %d bytes has %d segments", len(b), n)
	}
	if s := r.state(); s != Prepared && s != Complete {
		return nil, fmt.Errorf("record with state %d", s)
	}
	payload, crcs := uint64(0), 0
	switch r.kind() {
	case Full:
		if n != 0 || r.length() > MaxPayload {
			return nil, fmt.Errorf("full record of %d bytes with %d segments", r.length(), n)
		}
		payload, crcs = uint64(r.length()), rfs.Blocks(0, r.length())
	case Partial:
		if n == 0 {
			return nil, errors.New("partial record without segments")
		}
		for i := range n {
			g := r.segment(i)
			if g.Len == 0 || g.Len > maxShard || g.Off > maxShard-g.Len {
				return nil, fmt.Errorf("segment of %d bytes at %d", g.Len, g.Off)
			}
			if g.Mask && (r[0] == recFormat || i == 0 || !g.Follows(r.segment(i-1))) {
				return nil, fmt.Errorf("mask of %d bytes at %d without its segment", g.Len, g.Off)
			}
			if !g.Zero {
				payload += uint64(g.Len)
				crcs += g.CRCs()
			}
		}
	default:
		return nil, fmt.Errorf("record of kind %d", r.kind())
	}
	switch want := recordLen(n, crcs) + r.moreRunsLen(); {
	case payload != uint64(r.payload()) || payload > MaxPayload:
		return nil, fmt.Errorf("record with %d bytes of payload for %d", r.payload(), payload)
	case len(b) != want:
		return nil, fmt.Errorf("record of %d bytes: want %d", len(b), want)
	case !r.fitsExtent():
		return nil, fmt.Errorf("record with %d bytes of payload in %d blocks from block %d", payload, r.extent().Blocks(), r.extent().First.Start)
	}
	return r, nil
}

func (r record) fitsExtent() bool {
	e := r.extent()
	if r[0] == recPacked {
		return int64(r.payload()) <= e.Size() && (e.First.Len > 0 || len(e.More) == 0)
	}
	return r[70] <= maxOrder && r[70] >= extentOrder(int(r.payload()), len(r)) && e.First.Start%e.First.Len == 0
}
