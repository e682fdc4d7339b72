package wire

// If the result of a QUERY, a LIST or a READ of overlays does not fit the caller's buffer or a header, the target
// answers StatusUnavailable. From version 3 on, the header of that reply gives the size that is needed.

// AppendTooLong encodes the header of the reply for a list of n bytes that does not fit.
func AppendTooLong(b []byte, n int) []byte { return le.AppendUint32(b, uint32(n)) }

// TooLong returns the length of the list that did not fit a reply, or 0 if the reply says something else.
func TooLong(st Status, hdr []byte) int {
	if st != StatusUnavailable || len(hdr) < 4 {
		return 0
	}
	return int(le.Uint32(hdr))
}
