package erasure

import (
	"fmt"
	"slices"
	"sync"

	"github.com/klauspost/reedsolomon"

	"rfs"
)

// Piece is the maximum number of bytes of a shard that are encoded at a time.
const Piece = 64 << 10

// zeros replaces the missing bytes of short shards. It is never written to.
var zeros [Piece]byte

// A Code is a Reed-Solomon code of k data and m parity shards. Its methods may
// be called from any goroutine.
type Code struct {
	k, m int
	enc  reedsolomon.Encoder

	mu       sync.Mutex
	decoders map[pattern]reedsolomon.Encoder // at most maxDecoders
}

var (
	codesMu sync.Mutex
	codes   = map[[2]int]*Code{}
)

// New returns the code with k data and m parity shards. Calls with equal arguments share one Code.
func New(k, m int) (*Code, error) {
	switch {
	case k < 1:
		return nil, fmt.Errorf("erasure code %d+%d: want at least 1 data shard", k, m)
	case m < 1:
		return nil, fmt.Errorf("erasure code %d+%d: want at least 1 parity shard", k, m)
	case k+m > rfs.MaxShards:
		return nil, fmt.Errorf("erasure code %d+%d: at most %d shards", k, m, rfs.MaxShards)
	}
	codesMu.Lock()
	defer codesMu.Unlock()
	if c := codes[[2]int{k, m}]; c != nil {
		return c, nil
	}
	// The library uses one goroutine: callers encode different stripes in parallel.
	enc, err := reedsolomon.New(k, m, reedsolomon.WithMaxGoroutines(1))
	if err != nil {
		return nil, fmt.Errorf("erasure code %d+%d: %w", k, m, err)
	}
	c := &Code{k: k, m: m, enc: enc, decoders: map[pattern]reedsolomon.Encoder{}}
	codes[[2]int{k, m}] = c
	return c, nil
}

// K returns the number of data shards.
func (c *Code) K() int { return c.k }

// M returns the number of parity shards.
func (c *Code) M() int { return c.m }

// Encode computes the m parity shards of k data shards. Data shards may be
// shorter than the parity, even nil: missing bytes count as zeros. All parity
// shards have one length, at least that of the longest data shard.
func (c *Code) Encode(data, parity [][]byte) error {
	if len(data) != c.k || len(parity) != c.m {
		return fmt.Errorf("erasure code %d+%d: got %d data and %d parity shards", c.k, c.m, len(data), len(parity))
	}
	n := len(parity[0])
	for i, p := range parity {
		if len(p) != n {
			return fmt.Errorf("erasure code %d+%d: parity shard %d is %d bytes, not %d as the first", c.k, c.m, i, len(p), n)
		}
	}
	for i, d := range data {
		if len(d) > n {
			return fmt.Errorf("erasure code %d+%d: data shard %d is %d bytes, the parity only %d", c.k, c.m, i, len(d), n)
		}
	}
	return multiply(c.enc, c.k, data, parity, n)
}

// Reconstruct rebuilds the shards in want from any k of the shards in have. For a known shard, shards[i] holds its
// bytes; a short or nil slice counts as padded with zeros. For a wanted shard, shards[i] is the buffer to fill, and
// may be shorter than the shard. Shards in neither set are ignored.
func (c *Code) Reconstruct(shards [][]byte, have, want rfs.ShardSet) error {
	if len(shards) != c.k+c.m {
		return fmt.Errorf("erasure code %d+%d: got %d shards", c.k, c.m, len(shards))
	}
	p, err := c.pattern(have, want)
	if err != nil {
		return err
	}
	if p.want.IsEmpty() {
		return nil
	}
	dec, err := c.decoder(p)
	if err != nil {
		return err
	}
	s := scratch.Get().(*buffers)
	defer s.put(c.k + c.m)
	ins, outs, n := s.ins[:0], s.outs[:0], 0
	for i, b := range shards {
		switch {
		case p.have.Has(uint8(i)):
			ins = append(ins, b)
		case p.want.Has(uint8(i)):
			outs = append(outs, b)
			n = max(n, len(b))
		}
	}
	return multiply(dec, c.k, ins, outs, n)
}

// multiply multiplies enc's matrix by the first n bytes of ins, one piece at a time, and stores the product in outs.
// An output may be shorter than n, and an input may have any length.
func multiply(enc reedsolomon.Encoder, k int, ins, outs [][]byte, n int) error {
	s := scratch.Get().(*buffers)
	defer s.put(k + len(outs))
	for at := 0; at < n; {
		end := min(at+Piece, n)
		for _, b := range ins {
			end = cut(at, end, len(b), end)
		}
		for _, b := range outs {
			end = cut(at, end, len(b), end)
		}
		for i, b := range ins {
			s.pieces[i] = span(b, at, end)
		}
		for j, b := range outs {
			if at < len(b) {
				s.pieces[k+j] = b[at:end]
			} else {
				s.pieces[k+j] = s.delta[:end-at] // this output has ended: the bytes are thrown away
			}
		}
		pieces := s.pieces[:k+len(outs)]
		if !slices.ContainsFunc(pieces[:k], func(in []byte) bool { return &in[0] != &zeros[0] }) {
			for _, out := range pieces[k:] {
				clear(out)
			}
		} else if err := enc.Encode(pieces); err != nil {
			return fmt.Errorf("erasure: encode %d pieces: %w", len(pieces), err)
		}
		at = end
	}
	return nil
}

// cut returns the end offset of the next piece: min(end, at+Piece, a, b). It ignores a if a <= at, and b likewise.
func cut(at, end, a, b int) int {
	end = min(end, at+Piece)
	if a > at {
		end = min(end, a)
	}
	if b > at {
		end = min(end, b)
	}
	return end
}

// span returns b[at:end], or as many zeros if len(b) <= at.
func span(b []byte, at, end int) []byte {
	if at >= len(b) {
		return zeros[:end-at]
	}
	return b[at:end]
}

// buffers is the pooled scratch memory of one call. The slices that are passed to the library's interface live here,
// because they would otherwise be allocated on the heap for each call.
type buffers struct {
	pieces [rfs.MaxShards][]byte
	ins    [rfs.MaxShards][]byte
	outs   [rfs.MaxShards][]byte
	delta  [Piece]byte
}

var scratch = sync.Pool{New: func() any { return new(buffers) }}

// put returns s to the pool after a call on n shards. It first clears the pointers to the caller's memory.
func (s *buffers) put(n int) {
	clear(s.pieces[:n])
	clear(s.ins[:n])
	clear(s.outs[:n])
	scratch.Put(s)
}

// A pattern names k known shards, and the lost shards to rebuild from them.
type pattern struct{ have, want rfs.ShardSet }

// maxDecoders is the maximum number of decoders that a Code caches.
const maxDecoders = 256

// pattern selects the first k known shards. This prefers data shards, with which most of the matrix is zeros and ones.
func (c *Code) pattern(have, want rfs.ShardSet) (p pattern, err error) {
	n := 0
	for i := range c.k + c.m {
		switch i := uint8(i); {
		case have.Has(i) && want.Has(i):
			return p, fmt.Errorf("erasure code %d+%d: shard %d is known and wanted", c.k, c.m, i)
		case have.Has(i) && n < c.k:
			p.have.Add(i)
			n++
		case want.Has(i):
			p.want.Add(i)
		}
	}
	if n < c.k {
		return p, fmt.Errorf("erasure code %d+%d: %d shards are known, it takes %d: %w", c.k, c.m, n, c.k, rfs.ErrUnavailable)
	}
	return p, nil
}

// decoder returns the encoder whose matrix computes the wanted shards from the k known ones.
func (c *Code) decoder(p pattern) (reedsolomon.Encoder, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.decoders[p]; d != nil {
		return d, nil
	}
	rows, err := c.rows(p)
	if err != nil {
		return nil, err
	}
	d, err := reedsolomon.New(c.k, len(rows), reedsolomon.WithMaxGoroutines(1), reedsolomon.WithCustomMatrix(rows))
	if err != nil {
		return nil, fmt.Errorf("erasure code %d+%d: %w", c.k, c.m, err)
	}
	if len(c.decoders) >= maxDecoders {
		for old := range c.decoders { // evict an arbitrary entry
			delete(c.decoders, old)
			break
		}
	}
	c.decoders[p] = d
	return d, nil
}

// rows returns the decoding matrix: for each wanted shard, the coefficients of the known shards. The code is linear,
// so reconstructing from unit vectors yields exactly these coefficients.
func (c *Code) rows(p pattern) ([][]byte, error) {
	shards, want, unit := make([][]byte, c.k+c.m), make([]bool, c.k+c.m), 0
	for i := range shards {
		if p.have.Has(uint8(i)) {
			shards[i] = make([]byte, c.k)
			shards[i][unit] = 1
			unit++
		}
		want[i] = p.want.Has(uint8(i))
	}
	if err := c.enc.ReconstructSome(shards, want); err != nil {
		return nil, fmt.Errorf("erasure code %d+%d: %w", c.k, c.m, err)
	}
	var rows [][]byte
	for i, s := range shards {
		if want[i] {
			rows = append(rows, s)
		}
	}
	return rows, nil
}
