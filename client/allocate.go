package client

import (
	"context"
	"fmt"
)

// allocate makes the file reach to off+n, and counts the n bytes as written. No space is set aside for them, but programs check the
// blocks of a file to see whether fallocate(2) has worked.
func (f *File) allocate(ctx context.Context, off, n int64) error {
	ino, size := f.ino, off+n
	if err := f.beginChange(ctx, change{off: size}); err != nil {
		return err
	}
	defer ino.endUse()
	ino.mu.Lock()
	ino.size.written += n // first, so that they are reported with the size
	within := size <= ino.size.now && ino.Alone()
	ino.mu.Unlock()
	if within {
		return nil
	}
	_, err := ino.betweenTruncations(ctx, func(int64) (int, int64, error) {
		done, err := ino.mayGrow(ctx, size)
		if err != nil {
			return 0, size, err
		}
		defer done()
		ino.mu.Lock()
		ino.grow(size)
		ino.mu.Unlock()
		return 0, size, ino.commitAttr(ctx)
	})
	return err
}

// punch makes n bytes from off read as zeros.
func (f *File) punch(ctx context.Context, off, n int64) error {
	ino := f.ino
	if err := f.beginChange(ctx, change{}); err != nil {
		return err
	}
	defer ino.endUse()
	defer ino.awaitCut(ctx)
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := ino.acquire(ctx, alone); err != nil {
		return err
	}
	defer ino.io.Release(alone)
	if err := ino.unpack(ctx); err != nil {
		return err
	}
	defer ino.buffers.Resume()
	if err := ino.buffers.Suspend(ctx); err != nil {
		return err
	}
	ino.mu.Lock()
	size, shared := ino.size.now, !ino.Alone()
	ino.mu.Unlock()
	if shared {
		if err := ino.writeThrough(ctx); err != nil {
			return err
		}
		a, err := ino.fs.Getattr(ctx, ino.id)
		if err != nil {
			return err
		}
		size = a.Size
	}
	for end := min(off+n, size); off < end; {
		stripe, in := ino.layout.Stripe(off)
		m := min(end-off, ino.layout.StripeSize()-in)
		if err := ino.zero(ctx, stripe, in, m); err != nil {
			return fmt.Errorf("punch %v: %w", ino.id, err)
		}
		ino.cut(off, off+m)
		off += m
	}
	ino.mu.Lock()
	ino.size.edit()
	ino.buffers.Invalidate()
	ino.mu.Unlock()
	return ino.commitAttr(ctx)
}
