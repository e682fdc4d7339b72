package merkle

import (
	"context"
	"errors"
	"io"
	"sync"

	"golang.org/x/sync/errgroup"
)

// ErrChanged is the error of a file whose size changed while it was read.
var ErrChanged = errors.New("it changed while it was read: try again when nothing writes to it")

// A Reader reads and hashes leaves. It works on a limited number at once, for all its callers together.
type Reader struct {
	// Pace is called before each read with its size, and may wait. It may be nil.
	Pace func(ctx context.Context, bytes int64)

	turns   chan struct{}
	buffers sync.Pool
}

// NewReader returns a Reader that works on up to jobs leaves at once.
func NewReader(jobs int) *Reader {
	return &Reader{turns: make(chan struct{}, jobs), buffers: sync.Pool{New: func() any { return new([LeafSize]byte) }}}
}

// Fill computes the missing hashes in leaves, which cover the bytes from off to end. It returns the number of bytes
// that it has read.
func (r *Reader) Fill(ctx context.Context, leaves []Sum, off, end int64, readAt func(context.Context, []byte, int64) (int, error)) (read int64, _ error) {
	g, ctx := errgroup.WithContext(ctx)
	for i := range leaves {
		if leaves[i].Known() {
			continue
		}
		select {
		case r.turns <- struct{}{}:
		case <-ctx.Done():
			g.Go(ctx.Err) // report a cancellation, unless another error came first
			return read, g.Wait()
		}
		at := off + int64(i)*LeafSize
		size := min(end-at, LeafSize)
		if read += size; r.Pace != nil {
			r.Pace(ctx, size)
		}
		g.Go(func() error {
			buffer := r.buffers.Get().(*[LeafSize]byte)
			defer func() { r.buffers.Put(buffer); <-r.turns }()
			switch n, err := readAt(ctx, buffer[:size], at); {
			case int64(n) == size:
				leaves[i] = Leaf(buffer[:size])
				return nil
			case err == nil || errors.Is(err, io.EOF):
				return ErrChanged
			default:
				return err
			}
		})
	}
	return read, g.Wait()
}
