package member

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"slices"

	"rfs"
	"rfs/internal/diskcache"
	"rfs/internal/mountapi/swarm"
	"rfs/internal/tree/merkle"
	"rfs/transport"
	"rfs/transport/wire"
)

// The kinds of requests. The numbers are part of the protocol.
const (
	askPlan = 1 + iota
	askClaim
	askSeal
	askHave
	askTable
	askBytes
)

// Sizes in bytes.
const (
	planSize  = 12 + ed25519.PublicKeySize
	partSize  = 20
	entrySize = 52
)

var le = binary.LittleEndian

// errWrong says that a reply is malformed, or fails its check.
var errWrong = errors.New("the answer is wrong")

// about returns a request that begins with the number of a bundle, or with a cursor.
func about(kind byte, n uint32) []byte { return le.AppendUint32([]byte{kind}, n) }

func appendNumbers(b []byte, all []uint32) []byte {
	for _, n := range all {
		b = le.AppendUint32(b, n)
	}
	return b
}

func decodeNumbers(b []byte) (all []uint32) {
	for ; len(b) >= 4; b = b[4:] {
		all = append(all, le.Uint32(b))
	}
	return all
}

func appendParts(b []byte, parts []Part) []byte {
	for _, p := range parts {
		b = le.AppendUint32(le.AppendUint64(le.AppendUint64(b, uint64(p.Inode)), uint64(p.Off)), uint32(p.Size))
	}
	return b
}

func decodeParts(b []byte) (parts []Part) {
	for ; len(b) >= partSize; b = b[partSize:] {
		parts = append(parts, Part{rfs.InodeID(le.Uint64(b)), int64(le.Uint64(b[8:])), int(le.Uint32(b[16:]))})
	}
	return parts
}

// A Piece is an entry of a table.
type Piece struct {
	diskcache.Piece
	Leaf merkle.Sum
}

// A table is the tracker's signature and the entries of a bundle, in wire format.
type table []byte

// newTable returns a table that lacks its signature.
func newTable(pieces []Piece) table {
	t := make(table, ed25519.SignatureSize, ed25519.SignatureSize+len(pieces)*entrySize)
	for _, p := range pieces {
		t = append(le.AppendUint32(append(t, p.Key[:]...), uint32(p.Size)), p.Leaf[:]...)
	}
	return t
}

// sealRequest returns what the tracker signs.
func (t table) sealRequest(bundle uint32) []byte {
	digest := sha256.Sum256(t[ed25519.SignatureSize:])
	return append(about(askSeal, bundle), digest[:]...)
}

func (t table) signature() []byte { return t[:ed25519.SignatureSize] }

// isWellFormed reports whether t is long enough for a signature, and its sizes are within the limits of the cache and
// the transport.
func (t table) isWellFormed() bool {
	return len(t) >= ed25519.SignatureSize && t.size() <= transport.MaxPayload && !slices.ContainsFunc(t.pieces(), func(p Piece) bool { return p.Size < 1 || p.Size > diskcache.MaxPiece })
}

func (t table) pieces() (all []Piece) {
	for b := t[ed25519.SignatureSize:]; len(b) >= entrySize; b = b[entrySize:] {
		all = append(all, Piece{diskcache.Piece{Key: diskcache.Key(b), Size: int(le.Uint32(b[16:]))}, merkle.Sum(b[20:])})
	}
	return all
}

// size returns the total size of the pieces.
func (t table) size() (n int) {
	for _, p := range t.pieces() {
		n += p.Size
	}
	return n
}

// call sends a request without payload, and returns the reply's header.
func call(ctx context.Context, c transport.Conn, request []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, swarm.Silence)
	defer cancel()
	r, err := c.Call(ctx, wire.OpSwarm, request, nil, nil)
	return r.Header, failure(r, err)
}

func failure(r transport.Reply, err error) error {
	if err == nil && r.Status != wire.StatusOK {
		return &transport.StatusError{Op: wire.OpSwarm, Status: r.Status}
	}
	return err
}
