package wire

import (
	"fmt"

	"rfs"
)

// Flags of PREPARE. Without FlagPartial the version is Full.
const (
	FlagPartial  = 1 << iota // the version is an overlay: segments list its bytes
	FlagRepair               // a target or an old client repairs the stripe: floors and held tags do not apply
	FlagComplete             // the version is known to be complete, and is stored as such
	FlagFold                 // the payload merges the base and its overlays up to the tag
	FlagLocal                // with FlagFold: there is no payload, the target merges its own versions
	FlagOrdered              // the sender has the turn that ORDER gave it
	// FlagReplace, with FlagRepair and FlagComplete, replaces stored bytes that have valid checksums but disagree with
	// the other shards (since version 2).
	FlagReplace
)

// FlagOwed in a client's PREPARE lets the target use its reserved space, because the program has already closed the
// file (since version 2). It shares its bit with FlagBackground, which only servers send.
const FlagOwed = FlagBackground

// FlagFlush in a client's PREPARE asks the target to make the version durable before it answers (since version 9). It
// shares its bit with FlagReplace, which needs FlagRepair.
const FlagFlush = FlagReplace

// AsksFlush reports whether the flags of a PREPARE have FlagFlush.
func AsksFlush(flags uint8) bool { return flags&(FlagFlush|FlagRepair) == FlagFlush }

// AppendFlushed encodes the reply of a PREPARE whose version is durable. page is as in AppendPageNumber.
func AppendFlushed(b []byte, page uint64, s *TargetStat) []byte {
	return AppendTargetStat(AppendPageNumber(b, page), s)
}

// DecodeFlushed decodes the reply of a PREPARE, and reports whether its version is durable.
func DecodeFlushed(b []byte) (s TargetStat, flushed bool) {
	if len(b) <= pageNumberSize {
		return s, false
	}
	s, err := DecodeTargetStat(b[pageNumberSize:])
	return s, err == nil
}

// Prepare is the header of a PREPARE, which stores a version of a shard.
type Prepare struct {
	Common
	Tag    rfs.Tag
	W      rfs.ShardSet // write set: all positions with a part of the version, also those of members that are down
	Length uint32       // Full: bytes of the shard; Partial: of the payload
}

func (p *Prepare) Kind() Kind { return Kind(p.Flags & FlagPartial) }

// AppendPrepare encodes p with its segments (Partial) and checksums.
func AppendPrepare(b []byte, p *Prepare, segs []Segment, crcs []uint32) []byte {
	b = appendTag(p.append(b), p.Tag)
	b = appendSet(b, &p.W)
	b = le.AppendUint32(b, p.Length)
	return appendLists(b, segs, crcs)
}

// DecodePrepare checks that segments, checksums and length agree.
func DecodePrepare(b []byte) (p Prepare, s Segments, c CRCs, err error) {
	if p.Common, err = commonOf("PREPARE", b, prepareSize); err != nil {
		return p, nil, nil, err
	}
	p.Tag, p.W, p.Length = rfs.GetTag(b[80:]), getSet(b[96:]), le.Uint32(b[128:])
	s, c, err = lists("PREPARE", b[prepareSize:], int(le.Uint16(b[132:])), int(le.Uint16(b[134:])))
	if err != nil {
		return p, nil, nil, err
	}
	payload, ncrc := s.Totals()
	switch {
	case p.Tag.IsZero():
		err = fmt.Errorf("%w: PREPARE with the zero tag", ErrHeader)
	case p.Length > MaxShardSize:
		err = fmt.Errorf("%w: PREPARE of %d bytes: at most %d", ErrHeader, p.Length, MaxShardSize)
	case p.Flags&FlagLocal != 0 && (p.Flags&FlagFold == 0 || p.Kind() != Full || s.Len()+c.Len() > 0):
		err = fmt.Errorf("%w: local PREPARE that is no fold or has lists", ErrHeader)
	case p.Flags&FlagLocal != 0:
	case p.Kind() == Full && (s.Len() != 0 || c.Len() != Blocks(0, p.Length)):
		err = fmt.Errorf("%w: full PREPARE of %d bytes with %d segments and %d checksums", ErrHeader, p.Length, s.Len(), c.Len())
	case p.Kind() == Partial && (s.Len() == 0 || payload != int(p.Length) || ncrc != c.Len()):
		err = fmt.Errorf("%w: partial PREPARE of %d bytes and %d checksums, its %d segments of %d and %d", ErrHeader, p.Length, c.Len(), s.Len(), payload, ncrc)
	}
	return p, s, c, err
}

// CommitEntry names a version in a COMMIT or an ABORT.
type CommitEntry struct {
	Key  rfs.ShardKey
	Kind Kind
	Tag  rfs.Tag
}

// Entries is an encoded list of CommitEntries.
type Entries []byte

func (e Entries) Len() int { return len(e) / EntrySize }

// At returns entry i.
func (e Entries) At(i int) CommitEntry {
	b := e[i*EntrySize:][:EntrySize]
	return CommitEntry{Key: keyAt(b), Kind: Kind(b[13] & 1), Tag: rfs.GetTag(b[16:])}
}

// AppendCommit encodes a COMMIT or an ABORT of versions on one target. The target ignores the key,
// the slot and the epoch of the common part.
func AppendCommit(b []byte, c *Common, entries []CommitEntry) []byte {
	b = le.AppendUint16(c.append(b), uint16(len(entries)))
	b = append(b, 0, 0, 0, 0, 0, 0)
	for i := range entries {
		e := &entries[i]
		b = append(appendKey(b, e.Key), uint8(e.Kind), 0, 0)
		b = appendTag(b, e.Tag)
	}
	return b
}

// DecodeCommit decodes a COMMIT or an ABORT.
func DecodeCommit(b []byte) (c Common, e Entries, err error) {
	if c, err = commonOf("COMMIT", b, commitSize); err != nil {
		return c, nil, err
	}
	n := int(le.Uint16(b[80:]))
	if n > MaxEntries || len(b) < commitSize+n*EntrySize {
		return c, nil, short("COMMIT's entries", len(b)-commitSize, n*EntrySize)
	}
	return c, Entries(b[commitSize : commitSize+n*EntrySize]), nil
}

// AppendCommitReply encodes the indexes of the entries whose version is not stored.
func AppendCommitReply(b []byte, missing []uint16) []byte {
	b = append(le.AppendUint16(b, uint16(len(missing))), 0, 0)
	for _, i := range missing {
		b = le.AppendUint16(b, i)
	}
	return b
}

// DecodeCommitReply appends the indexes to dst.
func DecodeCommitReply(b []byte, dst []uint16) ([]uint16, error) {
	if len(b) < 4 || len(b) < 4+2*int(le.Uint16(b)) {
		return dst, short("COMMIT's reply", len(b), 4)
	}
	for i := range int(le.Uint16(b)) {
		dst = append(dst, le.Uint16(b[4+2*i:]))
	}
	return dst, nil
}

// FlagRetagPartial of RETAG selects the Partial version with the old tag.
const FlagRetagPartial = FlagPartial

// Retag is the header of a RETAG, which gives a prepared version a higher tag.
type Retag struct {
	Common
	Old, New rfs.Tag
}

func (r *Retag) Kind() Kind { return Kind(r.Flags & FlagRetagPartial) }

// AppendRetag encodes r.
func AppendRetag(b []byte, r *Retag) []byte {
	return appendTag(appendTag(r.append(b), r.Old), r.New)
}

// DecodeRetag decodes a RETAG.
func DecodeRetag(b []byte) (r Retag, err error) {
	if r.Common, err = commonOf("RETAG", b, retagSize); err != nil {
		return r, err
	}
	r.Old, r.New = rfs.GetTag(b[80:]), rfs.GetTag(b[96:])
	if !r.Old.Less(r.New) {
		return r, fmt.Errorf("%w: RETAG from %v down to %v", ErrHeader, r.Old, r.New)
	}
	return r, nil
}

// FlagLater makes a SYNC wait for the target's next flush instead of starting one.
const FlagLater = 1

// FlagCommits says that a SYNC is encoded like a COMMIT, and that the target commits the entries before it syncs. It
// needs cluster version 7.
const FlagCommits = 2
