package erasure

import (
	"crypto/subtle"
	"fmt"

	"rfs"
	"rfs/internal/base/crc"
)

// This file has exported functions that rfs itself no longer uses.

// Sums asks EncodeStripe for the checksums of a stripe's blocks.
//
// Deprecated: rfs encodes with Code.Encode, and takes checksums with internal/base/crc.
type Sums struct {
	Inode  rfs.InodeID
	Stripe uint32
	// CRCs[i][b] receives the checksum of block b of shard i (see internal/base/crc). CRCs[i] needs an element for
	// each block of the shard, whose length is Layout.ShardLen. A shard whose slice is nil is skipped.
	CRCs [][]uint32
}

// Blocks returns the number of blocks in the first n bytes of a shard. The last one may be short.
//
// Deprecated: use rfs.Blocks.
func Blocks(n uint32) int { return rfs.Blocks(0, n) }

// EncodeStripe computes the parity of the first len(stripe) bytes of a stripe, given in file order as rows of k cells.
// It writes l.ShardLen(l.K, len(stripe)) bytes to each parity shard, which must be at least that long. If sums is not
// nil, EncodeStripe computes the block checksums of all shards in the same pass.
//
// Deprecated: use Encode, which takes each shard as one contiguous slice.
func (c *Code) EncodeStripe(l rfs.Layout, stripe []byte, parity [][]byte, sums *Sums) error {
	if err := c.checkStripe(l, stripe, parity, sums); err != nil {
		return err
	}
	s := scratch.Get().(*buffers)
	defer s.put(c.k + c.m)
	cell, row := int(l.Cell), int(l.Cell)*c.k
	shards := s.ins[:c.k+c.m] // each shard's part of the current column
	for r := 0; r*row < len(stripe); r++ {
		in := stripe[r*row : min(len(stripe), (r+1)*row)]
		n := min(len(in), cell) // length of the row's longest cell
		for at := 0; at < n; at += Piece {
			end := min(n, at+Piece)
			for i := range c.k {
				shards[i] = in[min(len(in), i*cell+at):min(len(in), i*cell+end)]
			}
			for j, p := range parity {
				shards[c.k+j] = p[r*cell+at : r*cell+end]
			}
			if err := multiply(c.enc, c.k, shards[:c.k], shards[c.k:], end-at); err != nil {
				return err
			}
			first := uint32(r*cell+at) / rfs.BlockSize
			for i, b := range shards {
				if sums != nil && sums.CRCs[i] != nil && len(b) > 0 {
					crc.Of(sums.Inode, sums.Stripe, uint8(i)).Blocks(sums.CRCs[i][first:], first, b)
				}
			}
		}
	}
	return nil
}

func (c *Code) checkStripe(l rfs.Layout, stripe []byte, parity [][]byte, sums *Sums) error {
	if err := l.Validate(); err != nil {
		return err
	}
	if int(l.K) != c.k || int(l.M) != c.m || len(parity) != c.m {
		return fmt.Errorf("erasure code %d+%d: got a layout of %d+%d and %d parity shards", c.k, c.m, l.K, l.M, len(parity))
	}
	if int64(len(stripe)) > l.StripeSize() {
		return fmt.Errorf("erasure code %d+%d: %d bytes of a stripe of %d", c.k, c.m, len(stripe), l.StripeSize())
	}
	n := int64(len(stripe))
	for j, p := range parity {
		if want := l.ShardLen(l.K, n); len(p) < int(want) {
			return fmt.Errorf("erasure code %d+%d: parity shard %d is %d bytes, %d are to be written", c.k, c.m, j, len(p), want)
		}
	}
	if sums == nil {
		return nil
	}
	if len(sums.CRCs) != c.k+c.m {
		return fmt.Errorf("erasure code %d+%d: got checksums of %d shards", c.k, c.m, len(sums.CRCs))
	}
	for i, crcs := range sums.CRCs {
		if want := Blocks(l.ShardLen(uint8(i), n)); crcs != nil && len(crcs) < want {
			return fmt.Errorf("erasure code %d+%d: room for %d checksums of shard %d, it has %d blocks", c.k, c.m, len(crcs), i, want)
		}
	}
	return nil
}

// Update adjusts the parity after a change to one data shard: parity[j] += A[j][i] * (new - old). All slices start at
// the same offset of their shards. oldData and newData may be shorter than the parity, and count as padded with zeros.
//
// Deprecated: rfs never changes parity in place, because a crash would leave it half changed.
func (c *Code) Update(parity [][]byte, shard int, oldData, newData []byte) error {
	if len(parity) != c.m || shard < 0 || shard >= c.k {
		return fmt.Errorf("erasure code %d+%d: got %d parity shards and data shard %d", c.k, c.m, len(parity), shard)
	}
	n := max(len(oldData), len(newData))
	for j, p := range parity {
		if len(p) < n {
			return fmt.Errorf("erasure code %d+%d: parity shard %d is %d bytes, the data %d", c.k, c.m, j, len(p), n)
		}
	}
	s := scratch.Get().(*buffers)
	defer s.put(c.k + c.m)
	pieces := s.pieces[:c.m]
	for at := 0; at < n; {
		end := cut(at, n, len(oldData), len(newData))
		delta := s.delta[:end-at]
		subtle.XORBytes(delta, span(oldData, at, end), span(newData, at, end))
		for j, p := range parity {
			pieces[j] = p[at:end]
		}
		if err := c.enc.EncodeIdx(delta, shard, pieces); err != nil {
			return fmt.Errorf("erasure code %d+%d: %w", c.k, c.m, err)
		}
		at = end
	}
	return nil
}
