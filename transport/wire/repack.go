package wire

import "rfs"

// Repack is the header of a REPACK: the slot's leader copies parts of the pack Key.Inode, one after the other, into
// the new pack Next, and makes that durable.
type Repack struct {
	Common
	Next  rfs.InodeID
	Parts []PackPart
	// From is empty, or has the pack of each part. All must lie in one slot. It needs cluster version 9.
	// Key.Inode is then Next, so that a target which ignores From finds no pack, and fails.
	From []rfs.InodeID
}

// A PackPart is a range of a pack's bytes.
type PackPart struct{ Off, Len uint32 }

const (
	repackSize   = CommonSize + 16
	packPartSize = 8
	repackFrom   = 1 // flag: Repack.From follows the parts
)

// AppendRepack encodes r.
func AppendRepack(b []byte, r *Repack) []byte {
	b = le.AppendUint64(r.append(b), uint64(r.Next))
	b = le.AppendUint32(le.AppendUint32(b, uint32(len(r.Parts))), uint32(min(len(r.From), 1))*repackFrom)
	for _, p := range r.Parts {
		b = le.AppendUint32(le.AppendUint32(b, p.Off), p.Len)
	}
	for _, pack := range r.From {
		b = le.AppendUint64(b, uint64(pack))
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
	if err == nil && le.Uint32(b[92:])&repackFrom != 0 {
		rest := b[repackSize+len(r.Parts)*packPartSize:]
		r.From, err = decodeList("REPACK's packs", rest, len(r.Parts), 8, func(b []byte) rfs.InodeID { return rfs.InodeID(le.Uint64(b)) })
	}
	return r, err
}
