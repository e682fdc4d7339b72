package attr

import "errors"

// Uses is a set of ways in which a file was used. They matter to a client that reclaims the file after its session has
// expired.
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
