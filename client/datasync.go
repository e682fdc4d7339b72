package client

import (
	"context"

	"rfs/placement"
)

// A database overwrites pages and calls fdatasync(2), which need not store the file's mtime. Such a sync needs no
// command. The writes stay unreported until the next Sync, close or recall. If the client dies before, the metadata
// service gives the file a new mtime, and takes the clock of the writes from the targets.

// SyncData is Sync, except that the file's mtime may not be durable afterwards.
func (f *File) SyncData(ctx context.Context) error { return f.sync(ctx, (*inode).tellUnlessInPlace) }

func (ino *inode) tellUnlessInPlace(ctx context.Context) error {
	if ino.wroteInPlace() && ino.fs.leaseHolds() && ino.fs.Map().Has(placement.Version3) {
		return ino.fs.meta.Settle(ctx, ino.id)
	}
	return ino.tellAttr(ctx)
}

// wroteInPlace reports whether readers find the unreported writes by the attributes that are reported already.
func (ino *inode) wroteInPlace() bool {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	s, f := &ino.size, &ino.filled
	if !ino.Alone() || s.reportingEnd > 0 || s.place.Pack != 0 || ino.shares.Bytes > 0 {
		return false
	}
	// After a power failure, checkEnd would take a zero in the place of Filled.Last for a lost append.
	return s.now == s.reported && s.unreportedEnd <= f.End && f.Unsure == 0 && (f.Last == 0 || f.run.Last == f.Last)
}
