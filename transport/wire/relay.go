package wire

import "rfs"

// A Relay is the header of a RELAY. It asks a target to send a PURGE of Inodes to each of Targets, which may include
// itself, so that the metadata leader need not call them all.
type Relay struct {
	Common  // Flags is passed on in the PURGEs
	Targets []rfs.TargetID
	Inodes  Inodes
}

// MaxRelay is the maximum number of targets in a RELAY. MaxRelaySize is the maximum length of a RELAY in bytes,
// excluding its list of inodes.
const (
	MaxRelay     = 128
	MaxRelaySize = relaySize + 16*MaxRelay
	relaySize    = CommonSize + 8
)

// AppendRelay encodes r.
func AppendRelay(b []byte, r *Relay) []byte {
	b = le.AppendUint32(r.append(b), uint32(len(r.Targets)))
	b = le.AppendUint32(b, uint32(len(r.Inodes)))
	for _, t := range r.Targets {
		b = append(b, t[:]...)
	}
	return append(b, r.Inodes...)
}

// DecodeRelay decodes a RELAY. The list is a part of b.
func DecodeRelay(b []byte) (r Relay, err error) {
	if r.Common, err = commonOf("RELAY", b, relaySize); err != nil {
		return r, err
	}
	targets, list := uint64(le.Uint32(b[80:])), uint64(le.Uint32(b[84:]))
	if b = b[relaySize:]; uint64(len(b)) < 16*targets+list {
		return r, short("RELAY's lists", len(b), int(16*targets+list))
	}
	for ; targets > 0; targets-- {
		r.Targets = append(r.Targets, rfs.TargetID(b[:16]))
		b = b[16:]
	}
	r.Inodes = b[:list]
	return r, r.Inodes.validate()
}

// NotRelayed is the count that the reply of a RELAY reports for a target that has not finished.
const NotRelayed = ^uint32(0)

// AppendRelayReply encodes how many inodes each target had shards of.
func AppendRelayReply(b []byte, found []uint32) []byte { return appendUint32s(b, found) }

// DecodeRelayReply decodes the reply of a RELAY to n targets.
func DecodeRelayReply(b []byte, n int) (found []uint32, err error) {
	return decodeList("RELAY's reply", b, n, 4, le.Uint32)
}
