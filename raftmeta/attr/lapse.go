package attr

import "errors"

// Uses are the kinds of use of a file that matter to a client which takes the file back after its session has expired.
type Uses uint32

// Uses values.
const (
	UseWrite     Uses = 1 << iota // the file was open for writing
	UseReadLock                   // a part of it was locked for reading
	UseWriteLock                  // or for writing

	AllUses = UseWrite | UseReadLock | UseWriteLock
)

// ErrEvicted comes with rfs.ErrSessionLost if an administrator has ended the session.
var ErrEvicted = errors.New("unmount and mount again")
