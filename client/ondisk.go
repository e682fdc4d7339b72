package client

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	"rfs/client/internal/ondisk"
	"rfs/client/internal/repair"
	"rfs/client/internal/work"
	"rfs/internal/base/zerocopy"
	"rfs/internal/diskcache"
	"rfs/internal/handover"
)

// This file has the reads through the cache on the node's disk. Package ondisk makes the keys.

// UseDiskCache enables the disk cache for files that are opened from now on, also after the session is renewed. It is
// meant for rfs's own mount, which closes the store.
func (fs *FS) UseDiskCache(s *diskcache.Store) {
	fs.disk.SetStore(s)
	for _, p := range fs.Map().Pools { // start the wait after a loss now, not at the first read
		fs.disk.LossesOf(&fs.env, p.ID)
	}
}

// SeenLosses returns the state of the cache's wait after a loss. It is meant for rfs's own mount.
func (fs *FS) SeenLosses() []handover.PoolLosses { return fs.disk.Seen() }

// InheritLosses continues the wait that SeenLosses of another client describes. It is meant for rfs's own mount.
func (fs *FS) InheritLosses(seen []handover.PoolLosses) { fs.disk.Inherit(&fs.env, seen) }

// noteLosses records the pool's count of losses in a new handle. After another loss the handle bypasses the cache,
// because its read-ahead may be from before that loss.
func (f *File) noteLosses() {
	if fs := f.ino.fs; fs.disk.Store() != nil {
		f.losses = fs.disk.LossesOf(&fs.env, f.ino.layout.Pool).Count()
	}
}

// pieces returns the file's pieces, and whether the handle may use them now. The inode's mu is not held.
func (f *File) pieces() (ps ondisk.Pieces, ok bool) {
	ino := f.ino
	if ps.Store = ino.fs.disk.Store(); ps.Store == nil {
		return ps, false
	}
	ino.mu.Lock()
	if ino.repair.ShortEnd() >= ino.size.Now() { // otherwise the last piece would end in zeros
		ps.Content = ino.disk.Current()
	}
	ino.mu.Unlock()
	ps.Losses = ino.fs.disk.LossesOf(&ino.fs.env, ino.layout.Pool)
	return ps, ps.Content != nil && ps.Losses.Count() == f.losses && ino.fs.env.LeaseHolds()
}

// renewalCheck is the interval at which leasedPieces looks for the renewal of the session's lease.
const renewalCheck = 100 * time.Millisecond

// leasedPieces is like pieces, but waits while only a late renewal of the session's lease stands in the way.
func (f *File) leasedPieces(ctx context.Context) (ondisk.Pieces, bool, error) {
	for {
		if ps, ok := f.pieces(); ok || ps.Content == nil || ps.Losses.Count() != f.losses {
			return ps, ok, nil
		}
		if err := cmp.Or(f.Confirm(ctx), work.Pause(ctx, renewalCheck, nil)); err != nil {
			return ondisk.Pieces{}, false, err
		}
	}
}

// usesDisk reports whether the handle's reads go through the cache.
func (f *File) usesDisk() bool {
	ps, ok := f.pieces()
	return ok && ps.Store.Problem() == nil
}

// checkEnd runs before a read. If the targets have lost writes, it checks that they still have the file's end. It
// skips the check if the file's last piece is cached, because the read that cached it made the check after the last
// loss.
func (f *File) checkEnd(ctx context.Context) error {
	if ps, ok := f.pieces(); ok && ps.Losses.Count() > 0 && ps.Size() > 0 {
		if last, _ := ps.At(ps.Size() - 1); ps.Store.Has(last.Key) {
			return nil
		}
	}
	return f.ino.repair.Check(ctx, repair.ToRead)
}

// readPieces is like fetch, but uses the cache. It fetches adjacent parts that the cache cannot serve in one call.
func (f *File) readPieces(ctx context.Context, ps *ondisk.Pieces, p []byte, off int64, to zerocopy.Dest) error {
	rest := 0 // p[rest:] is not filled yet
	for at := 0; at < len(p); {
		part := p[at:][:ondisk.InPiece(off+int64(at), off+int64(len(p)))]
		got, buf := f.readPiece(ctx, ps, off+int64(at), len(part), false)
		if buf == nil {
			at += len(part)
			continue
		}
		if to.Loan != nil && len(part) == len(p) {
			to.Loan.Add(got, buf)
		} else {
			copy(part, got)
		}
		buf.Release()
		if rest < at {
			if err := f.fetch(ctx, p[rest:at], off+int64(rest), ps.Size(), zerocopy.Dest{Region: to.Region}); err != nil {
				return err
			}
		}
		at += len(part)
		rest = at
	}
	if rest == len(p) {
		return nil
	} else if rest > 0 { // the start was copied to p, and the caller cannot take only the rest by reference
		to.Loan = nil
	}
	return f.fetch(ctx, p[rest:], off+int64(rest), ps.Size(), to)
}

// errChanged says that fetched bytes may not belong to the expected version of the file.
var errChanged = errors.New("the file may have changed")

// readPiece is diskcache.Store.Read for n bytes at off, which lie in one piece.
func (f *File) readPiece(ctx context.Context, ps *ondisk.Pieces, off int64, n int, insist bool) ([]byte, *diskcache.Buffer) {
	piece, start := ps.At(off)
	r := diskcache.Request{Piece: piece, Off: int(off - start), Len: n, Insist: insist}
	if ps.Losses.Unsettled() > 0 {
		return ps.Store.Read(ctx, r, nil)
	}
	return ps.Store.Read(ctx, r, func(p []byte) error {
		// Doubtful bytes stay out, because a repair may yet bring the right ones back.
		fetch := func() error { return f.fetch(ctx, p, start, ps.Size(), zerocopy.Dest{}) }
		if err := f.ino.damage.Guarded(ctx, start, len(p), fetch); err != nil {
			return err
		}
		now, ok := f.pieces()
		if !ok && insist {
			now, ok, _ = f.leasedPieces(ctx) // warmPiece finds the error again
		}
		if !ok || *now.Content != *ps.Content {
			return errChanged
		}
		return nil
	})
}

// flushTime bounds how long Warm waits for the disk.
const flushTime = 30 * time.Second

// Warm reads the pieces that contain the n bytes at off into the cache, which evicts others if it must. It returns how
// many of these bytes the cache has afterwards. It is for rfs's own mount.
func (f *File) Warm(ctx context.Context, off, n int64) (kept int64, err error) {
	ps, ok, err := f.settledPieces(ctx)
	if !ok {
		return 0, err
	}
	end := min(off+n, ps.Size())
	for at := off; at < end && ok && err == nil; at += ondisk.InPiece(at, end) {
		ok, err = f.warmPiece(ctx, &ps, at, func([]byte) {})
	}
	flush, cancel := context.WithTimeout(ctx, flushTime)
	defer cancel()
	_ = ps.Store.Flush(flush) // a failure shows as a lower count below
	for at := off; at < end; at += ondisk.InPiece(at, end) {
		if piece, _ := ps.At(at); ps.Store.Has(piece.Key) {
			kept += ondisk.InPiece(at, end)
		}
	}
	return kept, err
}

// WarmPiece is Warm for the piece at an offset, but does not wait for the disk. If the cache accepts the piece or has
// it already, WarmPiece calls use. The bytes are valid until use returns, and had says that they were cached before.
// From now on the handle does not read ahead, because other nodes read the following pieces and the neighbours in a
// pack. It is for rfs's own mount.
func (f *File) WarmPiece(ctx context.Context, off int64, use func(p diskcache.Piece, b []byte, had bool)) error {
	f.exact.Store(true)
	ps, ok, err := f.settledPieces(ctx)
	if !ok || off < 0 || off >= ps.Size() {
		return err
	}
	piece, _ := ps.At(off)
	had := ps.Store.Has(piece.Key)
	_, err = f.warmPiece(ctx, &ps, off, func(b []byte) { use(piece, b, had) })
	return err
}

// settledPieces is like leasedPieces, but after a loss it first waits until the cache accepts new pieces again.
func (f *File) settledPieces(ctx context.Context) (ondisk.Pieces, bool, error) {
	ps, ok, err := f.leasedPieces(ctx)
	if err != nil {
		return ps, false, err
	}
	if ok && ps.Losses.Unsettled() > 0 {
		if err := work.Pause(ctx, ps.Losses.Unsettled(), nil); err != nil {
			return ps, false, err
		}
	}
	if err := cmp.Or(f.usable(OpenRead), f.checkEnd(ctx), f.Confirm(ctx)); err != nil {
		return ps, false, err
	}
	return f.leasedPieces(ctx)
}

// warmPiece reads the piece at an offset into the cache. If the cache accepts it or has it already, warmPiece calls
// use and returns true.
func (f *File) warmPiece(ctx context.Context, ps *ondisk.Pieces, off int64, use func([]byte)) (bool, error) {
	ctx, done := f.ino.fs.work.Call(ctx)
	defer done()
	piece, start := ps.At(off)
	if b, buf := f.readPiece(ctx, ps, start, piece.Size, true); buf != nil {
		defer buf.Release()
		use(b)
		return true, nil
	}
	// Read the bytes normally, to find out whether the file or the cache caused the failure.
	if _, err := f.ReadAt(ctx, make([]byte, piece.Size), start); !errors.Is(err, io.EOF) {
		return false, err
	}
	return false, nil
}
