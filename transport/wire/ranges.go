package wire

import (
	"fmt"

	"rfs"
)

// FlagRanges says that a READ is followed by a list of ranges, in any shards of the target (since version 3). The
// target treats each like a READ without flags. The reply's payload has the full requested length for each range, in
// order; short results are padded with zeros.
const FlagRanges = 1 << 4

// Limits of a READ with FlagRanges. They ensure that all answers fit in one reply.
const (
	MaxRanges     = 64
	MaxRangeBytes = 1 << 20 // of all ranges together

	rangeCountAt    = 105
	readRangeSize   = 32
	rangeAnswerSize = 8
)

// AppendReadRange adds the shard, the slot and the range of r to b, which is a READ with FlagRanges. The range must be
// whole blocks.
func AppendReadRange(b []byte, r *Read) []byte {
	b[rangeCountAt]++
	b = le.AppendUint16(append(appendKey(b, r.Key), 0), uint16(r.Pool))
	b = le.AppendUint32(le.AppendUint32(b, uint32(r.Slot)), uint32(r.Epoch))
	return le.AppendUint32(le.AppendUint32(b, r.Off), r.N)
}

// DecodeReadRanges decodes a READ with FlagRanges. It appends to reads the READ that each range stands for, and
// returns the sum of their lengths.
func DecodeReadRanges(b []byte, reads []Read) (_ []Read, bytes int, err error) {
	c, err := commonOf("READ of ranges", b, readSize+readRangeSize)
	if err != nil {
		return reads, 0, err
	}
	count, b := int(b[rangeCountAt]), b[readSize:]
	if c.Flags != FlagRanges || len(b) != count*readRangeSize || count > MaxRanges {
		return reads, 0, fmt.Errorf("%w: READ with the flags %#x and %d ranges in %d bytes", ErrHeader, c.Flags, count, len(b))
	}
	for c.Flags = 0; len(b) > 0; b = b[readRangeSize:] {
		c.Key, c.Pool, c.Slot, c.Epoch = keyAt(b), rfs.PoolID(le.Uint16(b[14:])), rfs.SlotID(le.Uint32(b[16:])), rfs.Epoch(le.Uint32(b[20:]))
		r := Read{Common: c, Off: le.Uint32(b[24:]), N: le.Uint32(b[28:])}
		if r.N == 0 || (r.Off|r.N)%rfs.BlockSize != 0 || r.N > uint32(MaxRangeBytes-bytes) || r.Off > MaxShardSize-r.N {
			return reads, 0, fmt.Errorf("%w: range of %d bytes from %d, after %d bytes of others", ErrHeader, r.N, r.Off, bytes)
		}
		reads, bytes = append(reads, r), bytes+int(r.N)
	}
	return reads, bytes, nil
}

// A RangeAnswer is what the target would have answered to a READ of one range. The reply to a READ with FlagRanges has
// one for each, in order.
type RangeAnswer struct {
	Status Status
	Header []byte
	Pushed int // bytes read; the rest of the range is padding
}

// AppendRangeAnswer encodes a.
func AppendRangeAnswer(b []byte, a RangeAnswer) []byte {
	b = le.AppendUint16(le.AppendUint16(b, uint16(a.Status)), uint16(len(a.Header)))
	return append(le.AppendUint32(b, uint32(a.Pushed)), a.Header...)
}

// DecodeRangeAnswer decodes the first answer in b, and returns the rest of b. n is the length of the range that was
// requested. The answer's Header points into b.
func DecodeRangeAnswer(b []byte, n uint32) (a RangeAnswer, rest []byte, err error) {
	if len(b) < rangeAnswerSize {
		return a, nil, short("answer to a range", len(b), rangeAnswerSize)
	}
	end, pushed := rangeAnswerSize+int(le.Uint16(b[2:])), le.Uint32(b[4:])
	if len(b) < end || pushed > n {
		return a, nil, fmt.Errorf("%w: answer of %d bytes in %d, with %d bytes for a range of %d", ErrHeader, end, len(b), pushed, n)
	}
	return RangeAnswer{Status(le.Uint16(b)), b[rangeAnswerSize:end], int(pushed)}, b[end:], nil
}
