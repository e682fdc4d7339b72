package wire

import (
	"fmt"

	"rfs"
)

// Gather is the header of a GATHER. When several clients have each written a part of a stripe, and the parts cover all
// of it, the slot's leader collects them into one Full version. Each client sends these requests:
//
//	without payload                      the client says which part it has; the answer comes when others have the rest
//	with payload, once or more           the next bytes of the part, in the order of its segments;
//	                                     the answer comes when the leader has them
//	once more, without payload           the answer comes when all members have the stripe
//
// Any status other than OK means that the client must write its bytes itself, with a tag higher than Tag.
type Gather struct {
	Common
	Tag rfs.Tag
}

const (
	gatherSize      = CommonSize + 24
	gatherReplySize = 24
)

// AppendGather encodes g with its segments.
func AppendGather(b []byte, g *Gather, segs []Segment) []byte {
	b = appendTag(g.append(b), g.Tag)
	b = append(le.AppendUint32(b, uint32(len(segs))), 0, 0, 0, 0)
	return appendSegments(b, segs)
}

// DecodeGather decodes a GATHER.
func DecodeGather(b []byte) (g Gather, s Segments, err error) {
	if g.Common, err = commonOf("GATHER", b, gatherSize); err != nil {
		return g, nil, err
	}
	g.Tag = rfs.GetTag(b[80:])
	n := int(le.Uint32(b[96:]))
	if b = b[gatherSize:]; len(b)/SegmentSize < n {
		return g, nil, short("GATHER's segments", len(b), n*SegmentSize)
	}
	s = Segments(b[:n*SegmentSize])
	if g.Tag.IsZero() || n == 0 {
		return g, nil, fmt.Errorf("%w: GATHER of %d segments with the tag %v", ErrHeader, n, g.Tag)
	}
	return g, s, s.validate()
}

// GatherReply is the answer to the last GATHER of a part.
type GatherReply struct {
	Tag   rfs.Tag // the version's tag, which one of the clients supplied
	Pages bool    // the write made cached pages of other clients stale
}

// AppendGatherReply encodes r.
func AppendGatherReply(b []byte, r *GatherReply) []byte {
	return append(appendTag(b, r.Tag), flagIf(r.Pages), 0, 0, 0, 0, 0, 0, 0)
}

// DecodeGatherReply decodes the answer to the last GATHER of a part.
func DecodeGatherReply(b []byte) (r GatherReply, err error) {
	if len(b) < gatherReplySize {
		return r, short("GATHER's reply", len(b), gatherReplySize)
	}
	return GatherReply{Tag: rfs.GetTag(b), Pages: b[16]&1 != 0}, nil
}

// Sessions lists the other clients whose bytes a PREPARE contains. A target refuses the PREPARE if one of these
// sessions has ended.
type Sessions []byte

// AppendSession adds a session to the end of an encoded PREPARE.
func AppendSession(b []byte, s rfs.SessionID) []byte { return le.AppendUint32(b, uint32(s)) }

// SessionsOf returns the sessions at the end of an encoded PREPARE. DecodePrepare must have accepted b.
func SessionsOf(b []byte) Sessions {
	return Sessions(b[prepareSize+int(le.Uint16(b[132:]))*SegmentSize+4*int(le.Uint16(b[134:])):])
}

func (s Sessions) Len() int { return len(s) / 4 }

// At returns session i.
func (s Sessions) At(i int) rfs.SessionID { return rfs.SessionID(le.Uint32(s[4*i:])) }
