package client

import (
	"context"
	"errors"

	"rfs"
	"rfs/client/internal/stripeio"
)

// A read first gets the file's size, and then asks the targets. If a truncation comes in between, the read finds zeros
// or absent bytes instead of the file's content, and must start over. To keep reads cheap, the client asks the
// metadata service about truncations only after such a result.

// A readStart is what the client knew of a file when a read began.
type readStart struct {
	change, cuts, grant uint64
	size                int64
	version             uint64 // the version of the file's extents
	own                 *stripeio.Object
}

func (st *fileState) beginRead() readStart {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.readStart()
}

// readStart is beginRead for a caller that holds mu.
func (st *fileState) readStart() readStart {
	return readStart{st.size.Change(), st.size.Cuts(), st.grants.Number, st.size.Now(), st.extents.Version, st.stripes()}
}

// overtaken reports whether the file was truncated since a read began.
func (ino *inode) overtaken(ctx context.Context, since readStart) (bool, error) {
	ino.mu.Lock()
	known := ino.cachedSince(since) && !ino.cloner.busy()
	ino.mu.Unlock()
	if !known {
		if _, err := ino.attrs.refresh(ctx); err != nil {
			return false, err
		}
	}
	return ino.shrankSince(since), nil
}

// cachedSince reports whether no other client could change the file since a read began. mu is held.
func (st *fileState) cachedSince(since readStart) bool {
	return st.grants.Cached() && st.grants.Number == since.grant
}

// shrankSince is like overtaken, but does not ask the service.
func (st *fileState) shrankSince(since readStart) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.hasShrunk(since)
}

// hasShrunk is shrankSince for a caller that holds mu.
func (st *fileState) hasShrunk(since readStart) bool {
	return st.size.Shrunk() > since.change || st.size.Cuts() != since.cuts ||
		st.stripes() != since.own // the old object may be gone
}

// LastShrink returns a number that changes whenever this client learns that the open file has become shorter.
func (f *File) LastShrink() uint64 {
	f.ino.mu.Lock()
	defer f.ino.mu.Unlock()
	return f.ino.size.Shrunk()
}

// looksCut reports whether a truncation could explain the result of a read of p at off. That is so if bytes were
// absent, or if p or one of its cells ends in a zero. Each cell comes from one target at one instant, and a truncation
// zeroes it up to its end.
func looksCut(l rfs.Layout, p []byte, off int64, failed error) bool {
	cell := int64(l.Cell)
	for end := cell - off%cell; end < int64(len(p)); end += cell {
		if p[end-1] == 0 {
			return true
		}
	}
	return len(p) > 0 && p[len(p)-1] == 0 || errors.Is(failed, stripeio.ErrAbsent)
}
