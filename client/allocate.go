package client

import "context"

// allocate makes the file reach to off+n, and counts the n bytes as written. No space is set aside for them, but programs check the
// blocks of a file to see whether fallocate(2) has worked.
func (ino *inode) allocate(ctx context.Context, off, n int64) error {
	if err := ino.fits(off+n, 0); err != nil {
		return err
	}
	if err := ino.cutTorn(ctx); err != nil {
		return err
	}
	ino.mu.Lock()
	ino.writtenBytes += n // first, so that they are reported with the size
	ino.mu.Unlock()
	return ino.extend(ctx, off+n)
}
