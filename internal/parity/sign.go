package parity

import (
	"crypto/subtle"

	"rfs/erasure"
)

// A Signature stands for a shard when parity is checked, so that the shard need not leave its target.
//
// The shard's bytes are taken as the coefficients of a polynomial, the lowest first. The signature is its remainder by
// the primitive polynomial P = x^32 + x^22 + x^2 + x + 1. That is a CRC of 32 bits over each of the eight bits of a
// byte. Unlike a usual CRC it only adds whole bytes, so it is linear in the field of the erasure code: the parity of
// signatures is the signature of the parity. Trailing zeros do not change it.
type Signature [degree]byte

const degree, highestTap = 32, 22

// Sign returns the signature of a shard, and overwrites the shard.
//
// If w is a power of two, P(x^w) is a multiple of P. So Sign divides by P(x^w) for ever smaller w, and most of the work
// is the XOR of long runs.
func Sign(b []byte) (s Signature) {
	for w := 1024; w > 0; w /= 2 {
		for len(b) > degree*w {
			at := max(len(b)-(degree-highestTap)*w, degree*w)
			for _, tap := range [...]int{0, 1, 2, highestTap} {
				low := b[at-(degree-tap)*w:]
				subtle.XORBytes(low, low, b[at:])
			}
			b = b[:at]
		}
	}
	copy(s[:], b)
	return s
}

// Fit reports whether the signatures, which are in the order of their positions, are those of k data shards and their
// parity.
func Fit(k int, all []Signature) bool {
	code, err := erasure.New(k, len(all)-k)
	if err != nil {
		return false
	}
	var shards, spare [][]byte
	for i := range all {
		if shards = append(shards, all[i][:]); i >= k {
			spare = append(spare, make([]byte, degree))
		}
	}
	wrong, err := misfits(code, shards, spare, nil)
	return err == nil && len(wrong) == 0
}
