package wire

import "rfs"

// Repack is the header of a REPACK: the slot's leader copies parts of the pack Key.Inode, one after the other, into
// the new pack Next, and makes that durable.
type Repack struct {
	Common
	Next  rfs.InodeID
	Parts []PackPart
}

// A PackPart is a range of a pack's bytes.
type PackPart struct{ Off, Len uint32 }

const (
	repackSize   = CommonSize + 16
	packPartSize = 8
)

// AppendRepack encodes r.
func AppendRepack(b []byte, r *Repack) []byte {
	b = le.AppendUint64(r.append(b), uint64(r.Next))
	b = append(le.AppendUint32(b, uint32(len(r.Parts))), 0, 0, 0, 0)
	for _, p := range r.Parts {
		b = le.AppendUint32(le.AppendUint32(b, p.Off), p.Len)
	}
	return b
}

// DecodeRepack decodes a REPACK.
func DecodeRepack(b []byte) (r Repack, err error) {
	if r.Common, err = commonOf("REPACK", b, repackSize); err != nil {
		return r, err
	}
	r.Next = rfs.InodeID(le.Uint64(b[80:]))
	r.Parts, err = decodeList("REPACK's parts", b[repackSize:], int(le.Uint32(b[88:])), packPartSize, func(b []byte) PackPart {
		return PackPart{Off: le.Uint32(b), Len: le.Uint32(b[4:])}
	})
	return r, err
}
