package wire

import (
	"encoding/binary"
	"errors"
	"fmt"

	"rfs"
)

// The headers of the data operations are structs with fixed offsets, little-endian, which
// are read in place. Fields are appended, never reordered: a decoder accepts a longer
// header than it knows, unless a list follows. Reserved bytes are zero when sent and
// ignored when received.
//
// Every request begins with the common part:
//
//	 0  nonce 8             with which the client opened its session;
//	                       zero from servers, and from clients before version 3
//	 8  reserved 24
//	32  target 16           that serves the request: a node has several
//	48  inode 8
//	56  stripe 4
//	60  shard 1             position in the slot: 0..k-1 data, k..k+m-1 parity
//	61  flags 1             of the operation
//	62  pool 2
//	64  slot 4
//	68  slot epoch 4
//	72  session 4           of the client; zero: a server sent the request
//	76  reserved 4
//	80
//
// Then follow, by operation,
//
//	PREPARE   80 tag 16 | W 32 | length 4 | nseg 2 | ncrc 2 | 136 segment 12 x nseg | CRC 4 x ncrc | session 4 x others
//	          flag 64 without flag 2, since version 9: answer when it is durable
//	PREPARES  80 (length 2 | PREPARE) x 1 to 32, since version 9; the payload has theirs, in order
//	COMMIT    80 n 2 | reserved 6 | 88 entry 32 x n             (ABORT: the same; a server sets the slot's epoch)
//	RETAG     80 old tag 16 | new tag 16 | 112
//	READ      80 tag 16 | off 4 | n 4 | want 1 | ranges 1 | reserved 6 | 112 range 32 x ranges
//	          1 to 64 ranges come with flag 16, since version 3;
//	          of the other fields only nonce, target and session count then
//	RESOLVE   80 tag 16 | 96                                    (ORDER: the same)
//	QUERY     80 floor 16 | 96
//	TRIM      80 tag 16 | 96                                    stripe: the first one to drop
//	LIST      80 max 4 | reserved 4 | 88                        inode, stripe: the first ones to list
//	EXTENT    80 k 1 | m 1 | reserved 2 | unit 4 | cell 4 | reserved 4 | 96
//	          flag 1: the shards of the stripe that no member has
//	PURGE     80 k 1 | m 1 | reserved 2 | unit 4 | cell 4 | bytes of the list 4 | 96 list of inodes (Inodes)
//	          (EXTENTS: the same)
//	          flag 1 of a PURGE: answer when it is durable;
//	          of an EXTENTS: no ends, but settle the versions in doubt, since version 4
//	RELAY     80 targets 4 | bytes of the list 4 | 88 target 16 x targets | list of inodes
//	REPACK    80 inode of the new pack 8 | parts 4 | flags 4 | 96 (off 4 | len 4) x parts      inode: the pack
//	          with flag 1, since cluster version 9: pack 8 x parts follow      inode: the new pack
//	FREE      80 from 8 | to 8
//	          offsets in the object
//	GATHER    80 tag 16 | nseg 4 | reserved 4 | 104 segment 12 x nseg
//	SYNC, DELETE, TARGET-STAT, SCRUB   the common part alone (SYNC with flag 2: as COMMIT; flag 128: no writer waits)
//	SCRUB     with these flags, since version 8:
//	          2: 80 last inode 8 (0: all) | last stripe 4 | wait ms 4 | 96      scrub the slot after inode, stripe
//	          4: the common part alone                  is the slot still ahead in a pass that was asked for?
//	          8: as RESOLVE                             check the version's parity; with 16, replace odd shards
//	PROBE     the common part alone
//	          flag 1: of the disk; else the payload is dropped, and zeros are pushed
//	DROPPED   as COMMIT: an entry's inode, and its tag, are those of a READ with FlagPages
//	AWAIT     80 page number 8 | 88
//	QUARANTINE  80 JSON; the flags are the number of a step, and the reply's payload is JSON (internal/quarantine)
//	CHANGES   since version 8; the flags are the number of a step (server/internal/peer)
//	          0 list, 1 list and track, 3 await a flush, 4 flush, 6 remind, 7 floors after a stripe: the common part alone
//	          2 versions: 80 stripes
//	          5 clear: 80 positions: the mark, then one for each member      payload: stripes
//
//	segment   shard 1 | flags 1 (1: zeros, without payload; 2: the mask of the segment before, since version 3) |
//	          reserved 2 | off 4 | len 4
//	entry     inode 8 | stripe 4 | shard 1 | kind 1 | reserved 2 | tag 16
//	range     inode 8 | stripe 4 | shard 1 | reserved 1 | pool 2 | slot 4 | slot epoch 4 | off 4 | n 4
//	          whole blocks, 1 MiB in all
//	stripes   (inode 8 | stripe 4) x any number, ascending
//	positions n 2 | (run 8 | seq 8) x n
//
// Replies with StatusOK carry
//
//	READ        tag 16 | base tag 16 | unresolved tag 16 | base W 32 | length 4 | nseg 2 | ncrc 2 | 88 segments | CRCs
//	            with flag 16: (status 2 | length 2 | bytes read 4 | the reply to a READ of that range) x ranges
//	            payload: n bytes for each
//	COMMIT      n 2 | reserved 2 | 4 index 2 x n
//	            the entries whose version is not stored (ABORT: the same)
//	RESOLVE     newest complete tag 16 | forward 2 | back 2 | reserved 4 | 24
//	ORDER       highest tag 16 | turn ms 4 | reserved 4 | 24
//	QUERY       floor 16 | highest tag 16 | slot epoch 4 | count 4 | bytes 4 | reserved 4 | trimmed tag 16 | 64
//	            copied floor 16, unless it is zero                                                payload: versions
//	LIST        next inode 8 | next stripe 4 | more 1 | reserved 3 | count 4 | bytes 4 | 24       payload: entries
//	CHANGES     steps 0, 1: positions (the ends of the runs) | positions (of the members)         payload: stripes
//	            step 2: as LIST; steps 3, 4: positions (one); step 7, payload: (inode 8 | stripe 4 | tag 16) x n
//	EXTENT      extent 8
//	PURGE       next inode 8 (0: all is done) | inodes found 4 | count 4 | 16 (inode 8 | extent 8) x count
//	            (EXTENTS: the same)
//	RELAY       inodes found 4 x targets                       (2^32-1: the target has not finished)
//	TARGET-STAT capacity 8 | used 8 | shards 8 | state 1 | read method 1 | discards 1 | reserved 1 | map epoch 4 | 32   (SYNC: the same)
//	SCRUB       pass 48 (under way) | pass 48 (the last one) | every ns 8 | stored 8 |
//	            flags 1 (1: asked for, 2: late) | reserved 3 | count 4 | 120 finding x count
//	            with flag 2: (inode 8 | stripe 4 | tag 16 | signature 32) x Full versions; with 4: one byte for yes
//	            with flag 8: nothing, or cannot be repaired 1 | position 1 x odd shards
//	PROBE       bytes 8 | ns to write and flush them 8 | ns to read them 8 | 24      of the disk; else nothing
//	PREPARE     page number 8, or nothing: the newest page, of another client's kernel, that it made stale
//	            (RETAG: the same); if it is durable: page number 8 | 8 as TARGET-STAT
//	PREPARES    (status 2 | length 2 | reserved 4 | the reply of a PREPARE) for each
//	GATHER      tag 16 | flags 1 (1: it made pages stale) | reserved 7 | 24
//	            the last one of a part; the others: nothing
//	TRIM        as PREPARE, or page number 8 | count 4 | reserved 4 | 16 stripe 4 x count
//	            stripes with a fold above the tag
//	DROPPED     as COMMIT's: the entries of files whose writers wait for pages
//
//	version   tag 16 | W 32 | length 4 | kind 1 | state 1 | flags 1 (1: fold) | reserved 1 | nseg 2 | reserved 6 |
//	          64 segments
//	pass      begun 8 | ended 8 | blocks 8 | space 8 | bad 8 | repaired 8      times in ns since 1970; 0: none
//	finding   inode 8 | stripe 4 | shard 1 | flags 1 (1: repaired) | reserved 2 | found at 8
//	listed    inode 8 | stripe 4 | shard 1 | reserved 1 | count 2 | 16 versions
//
// Replies with these statuses carry
//
//	STALE-EPOCH slot epoch 4 | map epoch 4
//	STALE-TAG   highest tag held or promised 16
//	NOT-LEADER  target 16 (zero: not known)
//	UNRESOLVED  as READ's, nothing pushed
const (
	CommonSize     = 80
	prepareSize    = 136
	commitSize     = 88
	retagSize      = 112
	readSize       = 112
	tagReqSize     = 96
	listSize       = 88
	extentSize     = 96
	readReplySize  = 88
	resolveRepSize = 24
	queryReplySize = 64
	listReplySize  = 24
	statReplySize  = 32
	pageNumberSize = 8

	// SegmentSize and EntrySize are the encoded lengths of a Segment and a CommitEntry in bytes.
	SegmentSize = 12
	EntrySize   = 32
	versionSize = 64
	listedSize  = 16

	// MaxShardSize bounds every offset in a shard, in bytes.
	MaxShardSize = 64 << 20
	// MaxEntries is how many CommitEntries one COMMIT or ABORT may carry.
	MaxEntries = 128
)

// Kind and State of a version, as on the wire. Their numbers differ from those
// that chunkstore.Kind and chunkstore.State have on disk, and neither can change:
// package server converts between them.
type (
	Kind  uint8
	State uint8
)

const (
	Full     Kind  = 0
	Partial  Kind  = 1
	Prepared State = 0
	Complete State = 1
)

func (k Kind) String() string { return [...]string{"full", "partial"}[k&1] }

func (s State) String() string { return [...]string{"prepared", "complete"}[s&1] }

// ErrHeader is wrapped by every error of a decoder: the peer sent a malformed header.
var ErrHeader = errors.New("malformed data header")

func short(what string, n, want int) error {
	return fmt.Errorf("%w: %s of %d bytes: want %d", ErrHeader, what, n, want)
}

var le = binary.LittleEndian

// Common is the first part of every request.
type Common struct {
	Target  rfs.TargetID
	Key     rfs.ShardKey
	Flags   uint8
	Pool    rfs.PoolID
	Slot    rfs.SlotID
	Epoch   rfs.Epoch // of the slot
	Session rfs.SessionID
}

func (c *Common) append(b []byte) []byte {
	var h [CommonSize]byte
	copy(h[32:], c.Target[:])
	le.PutUint64(h[48:], uint64(c.Key.Inode))
	le.PutUint32(h[56:], c.Key.Stripe)
	h[60], h[61] = c.Key.Shard, c.Flags
	le.PutUint16(h[62:], uint16(c.Pool))
	le.PutUint32(h[64:], uint32(c.Slot))
	le.PutUint32(h[68:], uint32(c.Epoch))
	le.PutUint32(h[72:], uint32(c.Session))
	return append(b, h[:]...)
}

// AppendCommon encodes a request that has only the common part: SYNC, DELETE, TARGET-STAT, SCRUB.
func AppendCommon(b []byte, c *Common) []byte { return c.append(b) }

// SetNonce puts the nonce of a client into an encoded data request.
func SetNonce(request []byte, nonce uint64) { le.PutUint64(request, nonce) }

// Nonce returns the nonce in a data request. DecodeCommon must have accepted the request.
func Nonce(request []byte) uint64 { return le.Uint64(request) }

// DecodeCommon decodes the common part of any data request.
func DecodeCommon(b []byte) (c Common, err error) {
	if len(b) < CommonSize {
		return c, short("request", len(b), CommonSize)
	}
	c.Target = rfs.TargetID(b[32:48])
	c.Key = keyAt(b[48:])
	c.Flags = b[61]
	c.Pool = rfs.PoolID(le.Uint16(b[62:]))
	c.Slot = rfs.SlotID(le.Uint32(b[64:]))
	c.Epoch = rfs.Epoch(le.Uint32(b[68:]))
	c.Session = rfs.SessionID(le.Uint32(b[72:]))
	return c, nil
}

// commonOf decodes the common part of a request that must have size bytes.
func commonOf(what string, b []byte, size int) (Common, error) {
	if len(b) < size {
		return Common{}, short(what, len(b), size)
	}
	return DecodeCommon(b)
}

// A Segment is a range of a data shard that a Partial version overwrites.
type Segment = rfs.Segment

// Blocks returns how many blocks of a shard the n bytes from off touch: each has a CRC.
func Blocks(off, n uint32) int { return rfs.Blocks(off, n) }

// Segments and CRCs are encoded lists of segments and of checksums. They are views of a header.
type (
	Segments []byte
	CRCs     []byte
)

func (s Segments) Len() int { return len(s) / SegmentSize }

// At returns segment i.
func (s Segments) At(i int) Segment {
	b := s[i*SegmentSize:][:SegmentSize]
	return Segment{Shard: b[0], Zero: b[1]&1 != 0, Mask: b[1]&2 != 0, Off: le.Uint32(b[4:]), Len: le.Uint32(b[8:])}
}

// Totals returns the total payload length of the segments, and the number of CRCs that cover it.
func (s Segments) Totals() (payload, crcs int) {
	for i := range s.Len() {
		if g := s.At(i); !g.Zero {
			payload += int(g.Len)
			crcs += g.CRCs()
		}
	}
	return payload, crcs
}

func (s Segments) validate() error {
	var prev Segment
	for i := range s.Len() {
		g := s.At(i)
		if g.Len == 0 || g.Len > MaxShardSize || g.Off > MaxShardSize-g.Len {
			return fmt.Errorf("%w: segment %d: %d bytes from %d", ErrHeader, i, g.Len, g.Off)
		}
		if !g.Follows(prev) {
			return fmt.Errorf("%w: segment %d is a mask, but not that of the segment before", ErrHeader, i)
		}
		prev = g
	}
	return nil
}

func (c CRCs) Len() int { return len(c) / 4 }

func (c CRCs) At(i int) uint32 { return le.Uint32(c[4*i:]) }

// Append appends the checksums to dst.
func (c CRCs) Append(dst []uint32) []uint32 {
	for i := range c.Len() {
		dst = append(dst, c.At(i))
	}
	return dst
}

func appendSegments(b []byte, segs []Segment) []byte {
	for _, g := range segs {
		b = append(b, g.Shard, flagIf(g.Zero)|flagIf(g.Mask)<<1, 0, 0)
		b = le.AppendUint32(b, g.Off)
		b = le.AppendUint32(b, g.Len)
	}
	return b
}

func appendUint32s(b []byte, list []uint32) []byte {
	for _, n := range list {
		b = le.AppendUint32(b, n)
	}
	return b
}

// decodeList decodes n elements of size bytes each from the start of b.
func decodeList[T any](what string, b []byte, n, size int, at func([]byte) T) (list []T, err error) {
	if len(b)/size < n {
		return nil, short(what, len(b), n*size)
	}
	for i := range n {
		list = append(list, at(b[i*size:]))
	}
	return list, nil
}

// appendLists appends the numbers of segments and of checksums, and then both lists.
func appendLists(b []byte, segs []Segment, crcs []uint32) []byte {
	b = le.AppendUint16(b, uint16(len(segs)))
	b = le.AppendUint16(b, uint16(len(crcs)))
	return appendUint32s(appendSegments(b, segs), crcs)
}

// lists returns the nseg segments and ncrc checksums at the start of b.
func lists(what string, b []byte, nseg, ncrc int) (Segments, CRCs, error) {
	n := nseg*SegmentSize + 4*ncrc
	if len(b) < n {
		return nil, nil, short(what+"'s lists", len(b), n)
	}
	s := Segments(b[:nseg*SegmentSize])
	return s, CRCs(b[nseg*SegmentSize : n]), s.validate()
}

func appendTag(b []byte, t rfs.Tag) []byte {
	b = le.AppendUint64(b, t.HLC)
	b = le.AppendUint32(b, uint32(t.Session))
	return le.AppendUint32(b, t.Seq)
}

func appendKey(b []byte, k rfs.ShardKey) []byte {
	return append(le.AppendUint32(le.AppendUint64(b, uint64(k.Inode)), k.Stripe), k.Shard)
}

func keyAt(b []byte) rfs.ShardKey {
	return rfs.ShardKey{Inode: rfs.InodeID(le.Uint64(b)), Stripe: le.Uint32(b[8:]), Shard: b[12]}
}

func appendSet(b []byte, s *rfs.ShardSet) []byte {
	for _, w := range s {
		b = le.AppendUint64(b, w)
	}
	return b
}

func getSet(b []byte) (s rfs.ShardSet) {
	for i := range s {
		s[i] = le.Uint64(b[8*i:])
	}
	return s
}
