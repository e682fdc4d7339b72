package wire

import "time"

// FlagDisk of PROBE measures the target's disk. Without it the target pulls the request's payload and drops it, and
// pushes zeros.
const FlagDisk = 1

// ProbeReply is the answer to a PROBE of the disk: how long it took to write and flush some bytes, and to read them.
type ProbeReply struct {
	Bytes       int64
	Write, Read time.Duration
}

const probeReplySize = 24

// AppendProbeReply encodes r.
func AppendProbeReply(b []byte, r ProbeReply) []byte {
	return le.AppendUint64(le.AppendUint64(le.AppendUint64(b, uint64(r.Bytes)), uint64(r.Write)), uint64(r.Read))
}

// DecodeProbeReply decodes the reply of a PROBE of the disk.
func DecodeProbeReply(b []byte) (ProbeReply, error) {
	if len(b) < probeReplySize {
		return ProbeReply{}, short("PROBE's reply", len(b), probeReplySize)
	}
	return ProbeReply{int64(le.Uint64(b)), time.Duration(le.Uint64(b[8:])), time.Duration(le.Uint64(b[16:]))}, nil
}
