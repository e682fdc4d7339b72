package wire

// A target answers a QUERY, a LIST or a READ of overlays with StatusUnavailable if its list does not fit the caller's buffer, or a
// header. That reply then has a header, with the bytes that the list needs. Targets before version 3 send none.

// AppendTooLong encodes the header of the reply for a list of n bytes that does not fit.
func AppendTooLong(b []byte, n int) []byte { return le.AppendUint32(b, uint32(n)) }

// TooLong returns the length of the list that did not fit a reply, or 0 if the reply says something else.
func TooLong(st Status, hdr []byte) int {
	if st != StatusUnavailable || len(hdr) < 4 {
		return 0
	}
	return int(le.Uint32(hdr))
}
