package mount

import (
	"bytes"
	"time"

	"rfs/internal/base/pause"
)

// lapseCheck is how often the mount checks its lease, because a session can end before the lease expires.
const lapseCheck = time.Second

// dropAtLapse drops the cached pages of open files whenever the session's lease has expired, because other clients may
// then write without a recall. The next READ waits for the metadata service. Executables and libraries keep their
// pages, so that a job can go on computing during an outage. It runs until the mount ends.
func (fs *fileSystem) dropAtLapse(leaseUntil func() time.Time) {
	for wait := time.Duration(0); pause.For(fs.base, min(wait, lapseCheck)); {
		if wait = time.Until(leaseUntil()); wait > 0 {
			continue
		}
		fs.kept.endLeases()
		for _, ino := range fs.kept.openData() {
			if !fs.pages.isDropping(ino) {
				fs.pages.startDrop(ino)
			}
		}
		wait = lapseCheck
	}
}

// isCode reports whether a file that begins with these bytes is a program or a library.
func isCode(head []byte) bool { return bytes.HasPrefix(head, []byte("\x7fELF")) }
