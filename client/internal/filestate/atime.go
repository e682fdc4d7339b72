package filestate

import (
	"sync/atomic"
	"time"

	"rfs/raftmeta/attr"
)

const (
	accessEvery = 24 * time.Hour // how often reads of an unchanged file are reported
	accessWait  = time.Minute    // how long a report may wait for the file's close
)

// AccessTime decides which reads change a file's atime. Like Linux's relatime, it picks the first read after a change,
// and one read a day. Its methods need no lock.
//
// Invariant: at most one read waits for its report, and only one caller of BeginReport gets it.
type AccessTime struct {
	due        atomic.Int64 // reads before this time, in ns since 1970, need no report
	unreported atomic.Int64 // the time of the unreported read, or 0
}

// Adopt accepts the times that the metadata service has.
func (t *AccessTime) Adopt(a *attr.Attr) {
	if a.Atime > max(a.Mtime, a.Ctime) {
		t.due.Store(a.Atime + int64(accessEvery))
	} else {
		t.Changed()
	}
}

// Changed records that the file has changed, so that the next read needs a report.
func (t *AccessTime) Changed() { t.due.Store(0) }

// Read records a read, and reports whether an earlier one has waited too long. With strict, every read needs a report.
func (t *AccessTime) Read(now time.Time, strict bool) (overdue bool) {
	ns := now.UnixNano()
	if ns < t.due.Load() && !strict {
		return false
	}
	return !t.unreported.CompareAndSwap(0, ns) && ns-t.unreported.Load() > int64(accessWait)
}

// Unreported reports whether a read waits for its report.
func (t *AccessTime) Unreported() bool { return t.unreported.Load() != 0 }

// BeginReport makes the caller responsible for reporting the unreported read. It returns false if there is none.
func (t *AccessTime) BeginReport() bool { return t.Unreported() && t.unreported.Swap(0) != 0 }

// Reported records that a read is reported now.
func (t *AccessTime) Reported(now time.Time) { t.due.Store(now.UnixNano() + int64(accessEvery)) }
