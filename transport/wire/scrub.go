package wire

import (
	"time"

	"rfs"
)

// FlagScrub in a SCRUB tells the target to start reading and checking all its data now.
const FlagScrub = 1

// ScrubReply reports the progress of a target's scrub.
type ScrubReply struct {
	Pass   ScrubPass     // the current pass
	Last   ScrubPass     // the last completed pass; valid if Ended is not zero
	Every  time.Duration // the time that a pass should take; 0: the target scrubs only when asked
	Stored int64         // bytes of extents that the target holds
	Asked  bool          // an admin asked for the pass under way
	Late   bool          // the current pass is overdue
	Found  []ScrubFinding
}

// ScrubPass describes one pass over all of a target's data.
type ScrubPass struct {
	Begun, Ended  time.Time
	Blocks        int64 // checked
	Space         int64 // bytes of extents that were checked
	Bad, Repaired int64 // shards
}

// ScrubFinding is a shard that was bad.
type ScrubFinding struct {
	Key      rfs.ShardKey
	At       time.Time
	Repaired bool
}

const (
	scrubPassSize    = 48
	scrubReplySize   = 2*scrubPassSize + 24
	scrubFindingSize = 24
)

// AppendScrubReply encodes r.
func AppendScrubReply(b []byte, r *ScrubReply) []byte {
	b = appendScrubPass(appendScrubPass(b, &r.Pass), &r.Last)
	b = le.AppendUint64(le.AppendUint64(b, uint64(r.Every)), uint64(r.Stored))
	b = le.AppendUint32(append(b, flagIf(r.Asked)|flagIf(r.Late)<<1, 0, 0, 0), uint32(len(r.Found)))
	for _, f := range r.Found {
		b = appendTime(append(appendKey(b, f.Key), flagIf(f.Repaired), 0, 0), f.At)
	}
	return b
}

// DecodeScrubReply decodes the reply of a SCRUB.
func DecodeScrubReply(b []byte) (r ScrubReply, err error) {
	if len(b) < scrubReplySize {
		return r, short("SCRUB's reply", len(b), scrubReplySize)
	}
	r = ScrubReply{Pass: scrubPassAt(b), Last: scrubPassAt(b[scrubPassSize:])}
	b = b[2*scrubPassSize:]
	r.Every, r.Stored = time.Duration(le.Uint64(b)), int64(le.Uint64(b[8:]))
	r.Asked, r.Late = b[16]&1 != 0, b[16]&2 != 0
	r.Found, err = decodeList("SCRUB's list", b[24:], int(le.Uint32(b[20:])), scrubFindingSize, func(b []byte) ScrubFinding {
		return ScrubFinding{Key: keyAt(b), Repaired: b[13]&1 != 0, At: timeAt(b[16:])}
	})
	return r, err
}

func appendScrubPass(b []byte, p *ScrubPass) []byte {
	b = appendTime(appendTime(b, p.Begun), p.Ended)
	for _, n := range [...]int64{p.Blocks, p.Space, p.Bad, p.Repaired} {
		b = le.AppendUint64(b, uint64(n))
	}
	return b
}

func scrubPassAt(b []byte) ScrubPass {
	n := func(i int) int64 { return int64(le.Uint64(b[i:])) }
	return ScrubPass{Begun: timeAt(b), Ended: timeAt(b[8:]), Blocks: n(16), Space: n(24), Bad: n(32), Repaired: n(40)}
}

// appendTime appends t in nanoseconds since 1970; 0 is the zero time.
func appendTime(b []byte, t time.Time) []byte {
	if t.IsZero() {
		return le.AppendUint64(b, 0)
	}
	return le.AppendUint64(b, uint64(t.UnixNano()))
}

func timeAt(b []byte) time.Time {
	if ns := le.Uint64(b); ns != 0 {
		return time.Unix(0, int64(ns))
	}
	return time.Time{}
}

func flagIf(b bool) byte {
	if b {
		return 1
	}
	return 0
}
