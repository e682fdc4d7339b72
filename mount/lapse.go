package mount

import (
	"bytes"
	"time"

	"rfs/internal/base/pause"
)

// lapseCheck is how often the mount looks at its lease: a session can end before its time.
const lapseCheck = time.Second

// dropAtLapse has the kernel drop the pages of open files whenever the session's lease has run out, until the mount ends.
// Other clients may then write without a recall, and a read of the page cache would not notice. The next READ waits for the service.
// Programs and libraries keep their pages, so that a job computes on during an outage.
func (fs *fileSystem) dropAtLapse(leaseUntil func() time.Time) {
	for wait := time.Duration(0); pause.For(fs.base, min(wait, lapseCheck)); {
		if wait = time.Until(leaseUntil()); wait > 0 {
			continue
		}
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
