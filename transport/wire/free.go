package wire

// Free is the header of a FREE, which says that the byte range [From, To) of the sealed object Key.Inode is no longer
// needed. The slot's leader empties or shortens its stripes that end in this range. It needs cluster version 7.
type Free struct {
	Common
	From, To uint64
}

const freeSize = CommonSize + 16

// AppendFree encodes r.
func AppendFree(b []byte, r *Free) []byte {
	return le.AppendUint64(le.AppendUint64(r.append(b), r.From), r.To)
}

// DecodeFree decodes a FREE.
func DecodeFree(b []byte) (r Free, err error) {
	if r.Common, err = commonOf("FREE", b, freeSize); err == nil {
		r.From, r.To = le.Uint64(b[80:]), le.Uint64(b[88:])
	}
	return r, err
}
