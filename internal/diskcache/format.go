package diskcache

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
)

const (
	format     = 1
	blockSize  = 4096
	sumSize    = 4
	recordSize = 32
	// Pieces of at least alignedFrom bytes are page-aligned, so that the kernel copies whole pages.
	alignedFrom = 64 << 10
	// LeastCost is the minimum that a piece counts against the store's size. It bounds the memory used by the index.
	LeastCost = 32 << 10

	dataSuffix, indexSuffix = ".data", ".index"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Cost returns how many bytes of the store's size a piece takes.
func Cost(size int) int64 { return int64(max(LeastCost, (blocks(size)+1)*blockSize+recordSize)) }

// blocks returns how many blocks n bytes touch.
func blocks(n int) int { return (n + blockSize - 1) / blockSize }

// offsetAfter returns where the bytes of a piece begin in a data file that ends at end.
func offsetAfter(end, size int) int {
	off := end + blocks(size)*sumSize
	if size >= alignedFrom {
		return blocks(off) * blockSize
	}
	return off
}

// A summer computes the checksums of one piece's blocks.
type summer [len(Key{}) + 4]byte

func newSummer(key Key) *summer {
	s := new(summer)
	copy(s[:], key[:])
	return s
}

func (s *summer) sum(block int, b []byte) uint32 {
	binary.LittleEndian.PutUint32(s[len(Key{}):], uint32(block))
	return crc32.Update(crc32.Checksum(s[:], castagnoli), castagnoli, b[:min(len(b), blockSize)])
}

// putSums fills sums with the checksums of a piece.
func putSums(sums []byte, key Key, b []byte) {
	s := newSummer(key)
	for i := range blocks(len(b)) {
		binary.LittleEndian.PutUint32(sums[i*sumSize:], s.sum(i, b[i*blockSize:]))
	}
}

// matches verifies b against its checksums. first is the number of b's first block within the piece.
func matches(sums []byte, key Key, first int, b []byte) bool {
	s := newSummer(key)
	for i := range blocks(len(b)) {
		if binary.LittleEndian.Uint32(sums[i*sumSize:]) != s.sum(first+i, b[i*blockSize:]) {
			return false
		}
	}
	return true
}

// A record says where a piece lies in its segment.
type record struct {
	Piece
	off uint32
}

func (r record) encode() []byte {
	b := append(make([]byte, 0, recordSize), r.Key[:]...)
	b = binary.LittleEndian.AppendUint32(b, r.off)
	b = binary.LittleEndian.AppendUint32(b, uint32(r.Size))
	b = append(b, format, 0, 0, 0)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// decodeRecord decodes the record at the start of b.
func decodeRecord(b []byte) (r record, ok bool) {
	if len(b) < recordSize || b[24] != format || binary.LittleEndian.Uint32(b[28:]) != crc32.Checksum(b[:28], castagnoli) {
		return r, false
	}
	r = record{Piece{Key(b), int(binary.LittleEndian.Uint32(b[20:]))}, binary.LittleEndian.Uint32(b[16:])}
	return r, r.Size > 0 && r.Size <= MaxPiece && int(r.off) >= blocks(r.Size)*sumSize
}

func fileName(number uint32, suffix string) string { return fmt.Sprintf("%08x%s", number, suffix) }

// numberOf parses the segment number from a file name. It returns false for any name that the store would not create.
func numberOf(name string) (uint32, bool) {
	digits, _, _ := strings.Cut(name, ".")
	n, err := strconv.ParseUint(digits, 16, 32)
	return uint32(n), err == nil && (name == fileName(uint32(n), dataSuffix) || name == fileName(uint32(n), indexSuffix))
}
