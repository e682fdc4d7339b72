package state

import (
	"crypto/sha256"
	"encoding/binary"

	"rfs"
)

// Kinds of keys of the state machine, drawn in the package doc.
const (
	kInode       = 'i'
	kEntry       = 'd'
	kXattr       = 'x'
	kSession     = 's'
	kNumbers     = 'n'
	kOpen        = 'o'
	kLocks       = 'l'
	kAsker       = 'a'
	kResult      = 'r'
	kPurge       = 'q'
	kPack        = 'p'
	kSparse      = 'b'
	kCursor      = 'c'
	kTenure      = '^'
	kTrim        = 't'
	kRecover     = 'v'
	kUnsynced    = '{'
	kFallback    = '}'
	kDamage      = '#'
	kEnded       = 'e'
	kLeft        = 'f'
	kJob         = 'j'
	kMount       = 'k'
	kRemoved     = 'z'
	kLimit       = '8'
	kAccount     = 'u'
	kUncounted   = 'w'
	kReserved    = 'g'
	kCut         = 'h'
	kOwners      = 'U'
	kNaming      = 'N'
	kBin         = 'B'
	kGhost       = 'T'
	kGhostAge    = 'E'
	kNextGhost   = 'D'
	kAgeRule     = 'A'
	kAgeScan     = '9'
	kClock       = 'K'
	kStream      = 'S'
	kChange      = 'y'
	kExtent      = 'X'
	kObject      = 'O'
	kSealed      = 'Q'
	kSnapshots   = 'H'
	kVersion     = 'V'
	kVersionList = 'W'
	kPause       = 'P'
	kPromised    = 'L'
	kRecord      = 'R'
	kHash        = 'm'
	kLeaves      = 'J'
	kStock       = 'I'
	kPublic      = 'Y'
	kPolicy      = 'Z'
	kPiece       = '0'
	kListed      = '1'
	kLoose       = '2'
	kSelf        = '!'
	kGroups      = '3'
	kIntent      = '4'
	kStub        = '5'
	kTop         = '6'
	kLoan        = '7'
	kSender      = '+'
	kMade        = '*'
	kDivided     = '/'
	kMap         = 'M'
	kCounter     = 'C'
	kApplied     = 'F'
	kMembers     = 'G'
)

// The key space has two halves. One holds the state, and the other receives a Raft snapshot.
const (
	HalfA = 'A'
	halfB = 'B'
)

// OtherHalf returns the half that is not h.
func OtherHalf(h byte) byte { return HalfA + halfB - h }

// A key is built by keyOf and the methods below, each of which appends a field.
type key []byte

func keyOf(half, kind byte) key { return append(make(key, 0, 32), half, kind) }

func (k key) u32(v uint32) key      { return binary.BigEndian.AppendUint32(k, v) }
func (k key) u64(v uint64) key      { return binary.BigEndian.AppendUint64(k, v) }
func (k key) bytes(b []byte) key    { return append(k, b...) }
func (k key) ino(i rfs.InodeID) key { return k.u64(uint64(i)) }
func (k key) tag(t rfs.Tag) key {
	return k.u64(t.HLC).u32(uint32(t.Session)).u32(t.Seq)
}

// clone returns a copy for a callee that makes its argument escape to the heap. The original can then stay on the stack.
func (k key) clone() key { return append(make(key, 0, len(k)), k...) }

// inoAt and sessionAt decode the first field of a key whose half and kind have been stripped.
func inoAt(k []byte) rfs.InodeID       { return rfs.InodeID(binary.BigEndian.Uint64(k)) }
func sessionAt(k []byte) rfs.SessionID { return rfs.SessionID(binary.BigEndian.Uint32(k)) }

// after returns the first key that does not have the prefix k.
func (k key) after() key {
	end := append(key(nil), k...)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}

// The cookie of an entry has 64 bits: a zero bit, 55 bits of the name's hash, and an 8-bit number. Names with the same
// hash are numbered from 0. While a higher number is in use, a removed entry leaves a placeholder, so that a lookup
// can stop at the first unused number.
//
// The hash is a truncated SHA-256, so that nobody can craft 256 names with the same hash.
const (
	cookieNumbers = 256
	firstCookie   = 16
)

func cookieOf(name []byte) uint64 {
	h := sha256.Sum256(name)
	return max(binary.LittleEndian.Uint64(h[:])>>9, 1) << 8
}
