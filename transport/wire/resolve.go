package wire

import (
	"rfs"
)

// FlagSync makes a RESOLVE also update the members that are being synced.
const FlagSync = 1

// TagRequest is the header of a RESOLVE, an ORDER, a QUERY and a TRIM.
type TagRequest struct {
	Common
	Tag rfs.Tag
}

// AppendTagRequest encodes r.
func AppendTagRequest(b []byte, r *TagRequest) []byte { return appendTag(r.append(b), r.Tag) }

// DecodeTagRequest decodes a RESOLVE, an ORDER, a QUERY or a TRIM.
func DecodeTagRequest(b []byte) (r TagRequest, err error) {
	if r.Common, err = commonOf("request", b, tagReqSize); err != nil {
		return r, err
	}
	r.Tag = rfs.GetTag(b[80:])
	return r, nil
}

// ResolveReply has the tag of a stripe's newest complete version, and how many versions the leader
// rolled forward and back.
type ResolveReply struct {
	Newest        rfs.Tag
	Forward, Back uint16
}

// AppendResolveReply encodes r.
func AppendResolveReply(b []byte, r *ResolveReply) []byte {
	b = le.AppendUint16(appendTag(b, r.Newest), r.Forward)
	return append(le.AppendUint16(b, r.Back), 0, 0, 0, 0)
}

// DecodeResolveReply decodes the reply of a RESOLVE.
func DecodeResolveReply(b []byte) (r ResolveReply, err error) {
	if len(b) < resolveRepSize {
		return r, short("RESOLVE's reply", len(b), resolveRepSize)
	}
	return ResolveReply{Newest: rfs.GetTag(b), Forward: le.Uint16(b[16:]), Back: le.Uint16(b[18:])}, nil
}

// OrderReply gives the session a turn of Millis milliseconds, in which it writes with a tag above
// Highest.
type OrderReply struct {
	Highest rfs.Tag
	Millis  uint32
}

// AppendOrderReply encodes r.
func AppendOrderReply(b []byte, r *OrderReply) []byte {
	return append(le.AppendUint32(appendTag(b, r.Highest), r.Millis), 0, 0, 0, 0)
}

// DecodeOrderReply decodes the reply of an ORDER.
func DecodeOrderReply(b []byte) (r OrderReply, err error) {
	if len(b) < resolveRepSize {
		return r, short("ORDER's reply", len(b), resolveRepSize)
	}
	return OrderReply{Highest: rfs.GetTag(b), Millis: le.Uint32(b[16:])}, nil
}

// Version describes a version that a member has.
type Version struct {
	Tag      rfs.Tag
	W        rfs.ShardSet
	Length   uint32
	Kind     Kind
	State    State
	Fold     bool
	Segments Segments // points into the decoded buffer
}

// AppendVersion encodes v with segs. It ignores v.Segments.
func AppendVersion(b []byte, v *Version, segs []Segment) []byte {
	b = appendSet(appendTag(b, v.Tag), &v.W)
	b = le.AppendUint32(b, v.Length)
	b = append(b, uint8(v.Kind), uint8(v.State), flagIf(v.Fold), 0)
	b = append(le.AppendUint16(b, uint16(len(segs))), 0, 0, 0, 0, 0, 0)
	return appendSegments(b, segs)
}

// DecodeVersion decodes the version at the start of b, and returns the rest of b.
func DecodeVersion(b []byte) (v Version, rest []byte, err error) {
	if len(b) < versionSize {
		return v, nil, short("version", len(b), versionSize)
	}
	v.Tag, v.W, v.Length = rfs.GetTag(b), getSet(b[16:]), le.Uint32(b[48:])
	v.Kind, v.State, v.Fold = Kind(b[52]&1), State(b[53]&1), b[54]&1 != 0
	n := int(le.Uint16(b[56:])) * SegmentSize
	if len(b) < versionSize+n {
		return v, nil, short("version's segments", len(b)-versionSize, n)
	}
	v.Segments = Segments(b[versionSize : versionSize+n])
	return v, b[versionSize+n:], v.Segments.validate()
}

// QueryReply describes a member's part of a stripe. The payload of Bytes bytes has Count versions,
// in the order of their tags. Floor is the tag below which the member accepts nothing new,
// Highest the highest tag that it has, and Trimmed the tag below which a TRIM removed all
// versions.
type QueryReply struct {
	Floor, Highest rfs.Tag
	Trimmed        rfs.Tag
	Epoch          rfs.Epoch // of the slot
	Count, Bytes   uint32
	Copied         rfs.Tag // the tag of a TRIM that the member knows only from another target
}

// AppendQueryReply encodes r.
func AppendQueryReply(b []byte, r *QueryReply) []byte {
	b = le.AppendUint32(appendTag(appendTag(b, r.Floor), r.Highest), uint32(r.Epoch))
	b = append(le.AppendUint32(le.AppendUint32(b, r.Count), r.Bytes), 0, 0, 0, 0)
	if b = appendTag(b, r.Trimmed); !r.Copied.IsZero() {
		b = appendTag(b, r.Copied)
	}
	return b
}

// DecodeQueryReply decodes the reply of a QUERY.
func DecodeQueryReply(b []byte) (r QueryReply, err error) {
	if len(b) < queryReplySize {
		return r, short("QUERY's reply", len(b), queryReplySize)
	}
	r.Floor, r.Highest = rfs.GetTag(b), rfs.GetTag(b[16:])
	r.Epoch, r.Count, r.Bytes = rfs.Epoch(le.Uint32(b[32:])), le.Uint32(b[36:]), le.Uint32(b[40:])
	r.Trimmed = rfs.GetTag(b[48:])
	if len(b) >= queryReplySize+rfs.TagSize {
		r.Copied = rfs.GetTag(b[queryReplySize:])
	}
	return r, nil
}

// AppendTagReply encodes the header of StatusStaleTag.
func AppendTagReply(b []byte, t rfs.Tag) []byte { return appendTag(b, t) }

// DecodeTagReply decodes the header of StatusStaleTag.
func DecodeTagReply(b []byte) (rfs.Tag, error) {
	if len(b) < rfs.TagSize {
		return rfs.Tag{}, short("STALE-TAG", len(b), rfs.TagSize)
	}
	return rfs.GetTag(b), nil
}

// AppendNotLeader encodes the header of StatusNotLeader.
func AppendNotLeader(b []byte, t rfs.TargetID) []byte { return append(b, t[:]...) }

// DecodeNotLeader decodes the header of StatusNotLeader.
func DecodeNotLeader(b []byte) (t rfs.TargetID, err error) {
	if len(b) < len(t) {
		return t, short("NOT-LEADER", len(b), len(t))
	}
	return rfs.TargetID(b[:16]), nil
}

// AppendStaleEpoch encodes the header of StatusStaleEpoch.
func AppendStaleEpoch(b []byte, slot, clusterMap rfs.Epoch) []byte {
	return le.AppendUint32(le.AppendUint32(b, uint32(slot)), uint32(clusterMap))
}

// DecodeStaleEpoch decodes the header of StatusStaleEpoch.
func DecodeStaleEpoch(b []byte) (slot, clusterMap rfs.Epoch, err error) {
	if len(b) < 8 {
		return 0, 0, short("STALE-EPOCH", len(b), 8)
	}
	return rfs.Epoch(le.Uint32(b)), rfs.Epoch(le.Uint32(b[4:])), nil
}
