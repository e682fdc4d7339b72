package client

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
)

// One open at the metadata service keeps a file alive, and has its lease recalled. So while the client has a lease,
// further handles for reading are guests of the opens that it has, in any directory. Readers are interchangeable, and
// the last one ends the open:
//
//	program   open A  open B  close A  open C  close B  close C
//	service   Open                                      Close
//
// A writer must not stay open for its guests, since other clients could not cache the file. They get an open of their
// own before the last writer ends.

// guests is guarded by the inode's mu.
type guests struct {
	count  int // handles for reading, less the opens for reading
	ending int // opens for reading that are being closed at the service

	// These are sizes.change and File.opened at the last open. After a change the next handle needs new attributes.
	change, opened uint64
}

// openAsGuest returns a handle for reading, or nil if the session has to open the file.
func (fs *FS) openAsGuest(id rfs.InodeID, flags OpenFlags) *File {
	ino := fs.lookupOpen(id)
	if ino == nil || openMode(flags) != attr.OpenRead || attr.IsSnapshot(id) || !fs.complete {
		return nil
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	g := &ino.guests
	if !ino.hasHost() || !ino.cached() || ino.buffers.Err() != nil || !fs.leaseHolds() || ino.writers == 0 && g.change != ino.size.change {
		return nil
	}
	ino.opens++
	g.count++
	f := ino.newHandle(flags)
	if ino.writers == 0 {
		f.opened = g.opened
	}
	return f
}

// hasHost reports whether the file has an open that is not being closed. mu is held.
func (ino *inode) hasHost() bool {
	return ino.opens > ino.guests.count+ino.guests.ending+ino.reopens.borrowers+ino.reopens.ending
}

// leave reports whether a handle for reading can end without an open, and counts that.
func (g *guests) leave() bool {
	if g.count == 0 {
		return false
	}
	g.count--
	return true
}

// endReader ends a handle for reading, and an open if no other handle needs that.
func (fs *FS) endReader(ctx context.Context, f *File) error {
	ino := f.ino
	ino.mu.Lock()
	if !ino.guests.leave() {
		ino.guests.ending++
		ino.mu.Unlock()
		return fs.endOpen(ctx, f)
	}
	ino.opens--
	ino.mu.Unlock()
	f.reportAccess()
	return nil
}

// endHost is endOpen for a writer, whose guests may need another open. If the caller gives up before they have it, the
// close goes on in the background.
func (fs *FS) endHost(ctx context.Context, f *File) error {
	ino := f.ino
	ino.mu.Lock()
	needed := ino.guests.count > 0 && !ino.hasHost() && ino.buffers.Err() == nil
	ino.mu.Unlock()
	if !needed {
		return fs.endOpen(ctx, f)
	}
	reader, err := fs.Open(ctx, ino.id, OpenRead)
	switch {
	case err == nil:
		err = fs.endReader(ctx, reader) // its open stays
	case fs.ctx.Err() == nil && (ctx.Err() != nil || errors.Is(err, rfs.ErrUnavailable)):
		fs.work.Go(func() { _ = fs.endHost(fs.ctx, f) }) // the caller has got an error
		return err
	}
	return errors.Join(err, fs.endOpen(ctx, f))
}
