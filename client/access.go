package client

import (
	"sync/atomic"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
)

// Access times follow Linux's relatime: the client reports a read to the metadata service if the file was changed since the last
// reported read, or if that was a day ago. The report goes with the flush of a handle that only reads, else with the close, or after a minute.

// OpenNoAtime leaves the access time as it is (O_NOATIME).
const OpenNoAtime OpenFlags = 1 << 16

// OpenStrictAtime has each read count for the access time, as on a mount with strictatime.
const OpenStrictAtime OpenFlags = 1 << 17

const (
	accessEvery = 24 * time.Hour
	accessWait  = time.Minute
)

// accessTime says when a file was read, in ns since 1970.
type accessTime struct {
	due        atomic.Int64 // reads before this time need no report
	unreported atomic.Int64 // a read that needs one; 0: none
}

// learn takes over the times that the service has.
func (t *accessTime) learn(a *attr.Attr) {
	if a.Atime > max(a.Mtime, a.Ctime) {
		t.due.Store(a.Atime + int64(accessEvery))
	} else {
		t.changed()
	}
}

// changed notes that the file has changed: the next read needs a report.
func (t *accessTime) changed() { t.due.Store(0) }

// NoteRead notes that a program may have read the file without this client, from pages that the kernel kept.
func (f *File) NoteRead() {
	fs, t, now := f.ino.fs, &f.ino.access, time.Now().UnixNano()
	if now < t.due.Load() && f.flags&OpenStrictAtime == 0 || f.flags&OpenNoAtime != 0 || fs.keepAtimes.Load() {
		return
	}
	if !t.unreported.CompareAndSwap(0, now) && now-t.unreported.Load() > int64(accessWait) {
		f.reportAccess()
	}
}

// reportAccess reports a read, if there is one to report. It does not wait for the service.
func (f *File) reportAccess() {
	if mode := f.ino.access.take(f.ino.fs.Map()); mode != 0 {
		f.ino.fs.meta.Release(f.ino.id, mode)
	}
}

// ReadUnreported reports whether a read is still to change the file's access time.
func (f *File) ReadUnreported() bool { return f.ino.access.unreported.Load() != 0 }

// take returns the mode that makes a release of the file report a read, or 0 if there is none to report.
func (t *accessTime) take(m *placement.Map) attr.OpenMode {
	if t.unreported.Load() == 0 || t.unreported.Swap(0) == 0 || !m.Has(placement.Version2) {
		return 0
	}
	t.due.Store(time.Now().UnixNano() + int64(accessEvery))
	return attr.Accessed
}

// KeepAtimes stops reads from changing access times, as on a mount with noatime.
func (fs *FS) KeepAtimes() { fs.keepAtimes.Store(true) }
