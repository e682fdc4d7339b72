package mount

import (
	"bytes"
	"context"
	"time"

	"rfs/internal/base/pause"
)

// lapseCheck is how often the mount checks a lease that has lapsed, or whose changes are not announced.
const lapseCheck = time.Second

// dropAtLapse drops the cached pages of open files whenever the session's lease has expired, because other clients may
// then write without a recall. The next READ waits for the metadata service. Executables and libraries keep their
// pages, so that a job can go on computing during an outage. It runs until the mount ends.
func (fs *fileSystem) dropAtLapse(leaseUntil func() time.Time) {
	changed := func() <-chan struct{} { return nil }
	if m, ok := fs.limited.meta.(interface{ LeaseChanged() <-chan struct{} }); ok {
		changed = m.LeaseChanged
	}
	for awaitLapse(fs.base, leaseUntil, changed) {
		fs.kept.endLeases()
		for _, ino := range fs.kept.openData() {
			if !fs.pages.isDropping(ino) {
				fs.pages.startDrop(ino)
			}
		}
		pause.For(fs.base, lapseCheck)
	}
}

// awaitLapse reports false if ctx ends first. Each renewal puts its timer off, so that never wakes a healthy mount.
func awaitLapse(ctx context.Context, until func() time.Time, changed func() <-chan struct{}) bool {
	for ctx.Err() == nil {
		news := changed()
		wait := time.Until(until())
		if wait <= 0 {
			return true
		}
		if news == nil { // a session can end before its lease expires
			wait = min(wait, lapseCheck)
		}
		pause.Until(ctx, wait, news)
	}
	return false
}

// isCode reports whether a file that begins with these bytes is a program or a library.
func isCode(head []byte) bool { return bytes.HasPrefix(head, []byte("\x7fELF")) }
