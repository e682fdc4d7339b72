package parity

import (
	"encoding/binary"
	"fmt"

	"rfs"
	"rfs/transport/wire"
)

// Each of these flags turns a SCRUB into another kind of request. They need cluster version 8, and a member's key.
const (
	// FlagRange has a member scrub a Range of its slot. The reply is a list of Signed.
	FlagRange = 2 << iota
	// FlagAhead asks a slot's leader whether it is running a scrub that an admin has started, and has yet to reach the
	// slot. The reply is one byte if so, and otherwise empty.
	FlagAhead
	// FlagStripe has a slot's leader check the parity of the version in a wire.TagRequest. The reply is empty if the
	// shards fit. Otherwise it has 1 for ErrUndecided or else 0, and then the result of Odd.
	FlagStripe
	// FlagReplace, with FlagStripe, also has the leader replace the odd shards.
	FlagReplace
)

// A Range follows the common part of a SCRUB with FlagRange. The range begins after the stripe that the common part
// names, and ends with the stripe that is named here.
type Range struct {
	Inode  rfs.InodeID // with Stripe: the last stripe; 0 for the rest of the slot
	Stripe uint32
	Millis uint32 // how long the member may wait for its clients
}

// A Version names a Full version of a stripe.
type Version struct {
	Inode  rfs.InodeID
	Stripe uint32
	Tag    rfs.Tag
}

// Signed is a member's signature of a version that has passed its scrub.
type Signed struct {
	Version
	Signature Signature
}

// SignedSize is the encoded length of a Signed.
const SignedSize = 28 + degree

// Append encodes the fields of v in their order.
func Append[T Range | Signed](b []byte, v T) []byte {
	b, _ = binary.Append(b, binary.LittleEndian, v) // it fails only for types without a fixed size
	return b
}

// Decode is the reverse of Append.
func Decode[T Range | Signed](b []byte) (v T, err error) {
	if _, err := binary.Decode(b, binary.LittleEndian, &v); err != nil {
		return v, fmt.Errorf("%w: SCRUB: %w", wire.ErrHeader, err)
	}
	return v, nil
}
