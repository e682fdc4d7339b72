package client

import (
	"context"
	"errors"
	"fmt"

	"rfs/client/internal/stripeio"
	"rfs/raftmeta/attr"
)

// A writer that dies leaves its file torn: stripes go to the targets side by side, and a stat may have published the size of bytes that it had not
// sent. The file's attributes say which bytes are unsure (attr.Filled). The file ends before the first of them that the targets lack:
//
//	unreported   a writer says from where on it reports bytes that are still on their way
//	untorn       a reader finds that end, and changes nothing: the writer may only have been cut off, and fill the gaps when it is back
//	shownSize    a kernel that reads pages gets that end as the size, since it would show zeros up to any larger one
//	beginChange  the next change truncates the file there (cutTorn)

// torn is where a torn file ends.
type torn struct {
	of  attr.Filled // when it was found
	end int64
}

// Torn reports whether the file's writer has died, so that reads may end before its size.
func (f *File) Torn() bool {
	_, _, is := f.ino.tornNow()
	return is
}

// shownSize returns the size that a kernel may get instead of size. mu is held.
func (ino *inode) shownSize(size int64) int64 {
	f := &ino.filled
	if !f.paged || !ino.isTorn() || f.torn.of != f.Filled || f.torn.end == f.End {
		return size
	}
	return min(size, f.torn.end)
}

// notePaged precedes a read for a kernel's page cache.
func (ino *inode) notePaged() {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.filled.paged = true
}

// isTorn reports whether the file may have gaps. A client that has written since the death has cut it, or filled its gaps. mu is held.
func (ino *inode) isTorn() bool { return ino.filled.Doubt && !ino.size.edited() }

// tornNow returns the attributes of a torn file.
func (ino *inode) tornNow() (f attr.Filled, known torn, is bool) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.filled.Filled, ino.filled.torn, ino.isTorn()
}

// untorn returns how far a file of that size can be read.
func (ino *inode) untorn(ctx context.Context, size int64) (int64, error) {
	f, known, is := ino.tornNow()
	if !is {
		return size, nil
	}
	if known.of != f {
		end, err := ino.search(ctx, f.Sure(), f.End, false, func(o *stripeio.Object, off, end int64) (int64, error) { return o.FirstGap(ctx, off, end) })
		if err != nil {
			return 0, fmt.Errorf("the end of %v, whose writer has died: %w", ino.id, err)
		}
		known = torn{f, end}
		ino.mu.Lock()
		ino.filled.torn = known
		ino.mu.Unlock()
	}
	if known.end == f.End {
		return size, nil
	}
	return min(size, known.end), nil
}

// A change tells beginChange what an operation does to a file. The zero value suits all that need a torn file cut.
type change struct {
	off       int64 // n bytes at off must fit the largest file
	n         int
	truncates bool // to the size off
	mapped    bool // it is a store through a mapping
	refills   bool // it writes the bytes that a torn file lacks
}

// beginChange is the entry of all operations that change a file's bytes or size; endUse ends them. It cuts a torn file first, because the
// change would else turn the gaps into holes.
func (ino *inode) beginChange(ctx context.Context, c change) error {
	if err := ino.beginUse(ctx); err != nil {
		return err
	}
	ino.mu.Lock()
	shared, torn, end := !ino.cached(), ino.isTorn(), ino.filled.End
	ino.mu.Unlock()
	err := ino.fits(c.off, c.n)
	switch {
	case err != nil || !torn || c.refills:
	case c.truncates && c.off <= end: // the gaps below the new size stay unsure
	case c.mapped && shared: // ReadPages has cut the file: a store must not wait for a client that waits for its page
	default:
		err = ino.cutTorn(ctx)
	}
	if err != nil {
		ino.endUse()
	}
	return err
}

// cutTorn truncates a torn file at its first gap.
func (ino *inode) cutTorn(ctx context.Context) error {
	f, _, is := ino.tornNow()
	if !is {
		return nil
	}
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	end, err := ino.untorn(ctx, f.End)
	if err != nil {
		return err
	}
	if end == f.End {
		ino.vouch()
		return nil
	}
	if err := ino.cutBack(ctx, end, func() bool { now, _, is := ino.tornNow(); return is && now == f }); err != nil {
		return err
	}
	return ino.cutTorn(ctx) // another client may have cut the file first
}

// vouch has the next report say that the unsure bytes have no gaps.
func (ino *inode) vouch() {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if f := &ino.filled; f.Doubt && f.run == (attr.Run{}) {
		f.run = attr.Run{From: f.Sure(), To: f.End}
	}
}

// errTorn says that the file's writer has died since beginChange.
var errTorn = errors.New("the file may have gaps")

// mayBeTorn returns errTorn unless cutTorn would do nothing.
func (ino *inode) mayBeTorn() error {
	if f, known, is := ino.tornNow(); is && known != (torn{f, f.End}) {
		return errTorn
	}
	return nil
}
