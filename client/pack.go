package client

import (
	"cmp"
	"context"
	"errors"
	"time"

	"rfs"
	"rfs/client/internal/pack"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// nameTime is how long the client keeps a name back while the targets refuse the file's bytes. Where there is no space, another client may have to see
// names to remove files.
const nameTime = 30 * time.Second

// A smallFile is a handle that waits for a pack (package pack).
type smallFile File

// waitForPack leaves the bytes of a new small file where they are until the next report of names. It returns false if the file is to be written like
// others. If closed is set, the client closes the handle by then.
func (f *File) waitForPack(closed bool) bool {
	ino := f.ino
	if f.flags&(OpenWrite|OpenSync) != OpenWrite {
		return false
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if f.closed || ino.packContent().Buffer == nil || !ino.fs.packs.Add((*smallFile)(f), ino.size.now, closed) {
		return false
	}
	if !ino.stripes().Owed.Swap(true) {
		ino.packSince = time.Now()
	}
	if closed {
		f.closed = true
		f.ahead.Drop()
	}
	return true
}

// packContent returns the content of a file that could go into a pack: a new or overwritten one, open once, of which the targets and other clients know nothing. mu is held.
func (ino *inode) packContent() pack.Content {
	b := ino.buffers.Dirty(0)
	dirty, inFlight := ino.buffers.Count()
	tight, refused := ino.stripes().Refusal()
	switch {
	case b == nil || dirty > 1 || inFlight > 0 || ino.stripes().Sent():
	case ino.opens != 1 || ino.writers != 1 || ino.buffers.Err() != nil || !ino.Alone() || ino.blank.emptyFrom > 0 || ino.cuts.unfinished():
	case ino.size.now > int64(ino.layout.Cell) || !b.Shards[0].Dirty.Covers(0, uint32(ino.size.now)) || refused != nil || tight || !ino.fs.Map().Has(placement.Version2):
	default:
		return pack.Content{Buffer: b, Size: ino.size.now, Edits: ino.size.edits}
	}
	return pack.Content{}
}

func (f *smallFile) Stripes() *stripeio.Object { return f.ino.stripes() }

func (f *smallFile) Content(do func(pack.Content)) {
	f.ino.mu.Lock()
	defer f.ino.mu.Unlock()
	do(f.ino.packContent())
}

func (f *smallFile) Number() rfs.InodeID { return cmp.Or(f.ino.origin.number, f.ino.id) }

func (f *smallFile) WriteAlone(ctx context.Context, closed bool) error {
	if fs := f.ino.fs; f.ino.origin.number != 0 && fs.ctx.Err() == nil {
		fs.work.Go(func() { f.writeAfterReport(closed) })
		return nil
	}
	return f.writeAlone(ctx, closed)
}

// writeAlone fails while the targets do not take the bytes, but no longer than nameTime.
func (f *smallFile) writeAlone(ctx context.Context, closed bool) error {
	ino, fs := f.ino, f.ino.fs
	err := ino.flushAll(ctx)
	ino.mu.Lock()
	late := ino.buffers.Err() != nil || time.Since(ino.packSince) > nameTime
	ino.mu.Unlock()
	if err != nil && !late && fs.ctx.Err() == nil {
		return err
	}
	fs.meta.ReleaseName(ino.id)
	if closed {
		fs.finish((*File)(f))
	} else if err == nil {
		ino.stripes().Owed.Store(false)
	}
	return nil
}

// finish closes, in the background, a handle whose program does not wait for that any more. It first tries to write the bytes until the targets
// have taken them.
func (fs *FS) finish(f *File) {
	if fs.ctx.Err() != nil {
		return
	}
	ino := f.ino
	fs.work.Go(func() {
		err := ino.flushAll(fs.ctx)
		for err != nil && !errors.Is(err, rfs.ErrSessionLost) && work.Pause(fs.ctx, time.Second, nil) == nil {
			err = ino.flushAll(fs.ctx)
		}
		if err == nil {
			ino.stripes().Owed.Store(false)
		}
		if err = errors.Join(err, fs.release(fs.ctx, f)); err != nil && !errors.Is(err, ErrClosed) { // FS.Close tells of that
			fs.log.Error("could not write a file that was closed", "inode", ino.id, "err", err)
		}
	})
}

// endPacked is pack.Writer.End.
//
// It holds the locks of all files at once, which only one goroutine at a time does: their names get places together, before any of them can leave the pack.
func (fs *FS) endPacked(p *pack.Pack) {
	fs.mu.Lock() // no open begins
	defer fs.mu.Unlock()
	var list []session.PackedFile
	for _, m := range p.Members {
		ino := m.File.(*smallFile).ino
		ino.mu.Lock()
		if fs.opening[ino.id] == 0 && ino.packContent() == m.Content {
			spec := attr.CommitSpec{Size: ino.size.now, Mtime: ino.size.mtime, Written: new(ino.size.written), Place: new(m.Place)}
			list = append(list, session.PackedFile{Inode: ino.id, Settled: !ino.size.edited(), Spec: spec})
		}
	}
	done := fs.meta.PackFiles(list)
	for i := range p.Members {
		m := &p.Members[i]
		f := m.File.(*smallFile)
		if m.Ended = done[f.ino.id]; m.Ended {
			f.closeAt(p.Stripes, m.Place)
		}
		f.ino.mu.Unlock()
		if m.Ended {
			fs.forgetLater(f.ino.id)
		}
	}
}

// closeAt closes the handle of a file whose name has a place in a pack. mu is held.
func (f *smallFile) closeAt(in *stripeio.Object, at attr.Place) {
	ino := f.ino
	ino.buffers.Discard()
	ino.stripes().MovedTo(in)
	ino.stripes().Owed.Store(false)
	ino.size.packed(at)
	ino.opens, ino.writers, ino.filled.run, f.left = 0, 0, attr.Run{}, ino.size.change
}
