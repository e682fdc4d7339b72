package invariants

import "bytes"

// spoiled is the byte that fills a buffer whose call has ended.
const spoiled = 0xdb

// Spoil overwrites a buffer whose call has ended, if the checks run. Code that kept the buffer then shows wrong bytes
// at once, and not only when the buffer happens to be used again.
func Spoil(b []byte) {
	if !Enabled || len(b) == 0 {
		return
	}
	b[0] = spoiled
	for n := 1; n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
}

// Borrow returns a caller's buffer in a form that Spoil may overwrite when the call ends: a copy if the checks run,
// else b itself.
func Borrow(b []byte) []byte {
	if !Enabled {
		return b
	}
	return bytes.Clone(b)
}
