package attr

import (
	"fmt"
	"time"

	"rfs"
	"rfs/placement"
)

// OpenMode is what a file is opened for. Some of its bits are used only in a close.
type OpenMode uint32

const (
	OpenRead  OpenMode = 1
	OpenWrite OpenMode = 2
	// Unwritten, with a close, says that the client has sent no bytes of the file to any target since
	// it opened it. If all closes of a file say so, the file has no shards to delete.
	Unwritten OpenMode = 4
	// Idle, with a close, says that the session has no unwritten or uncommitted changes to the file, and will open it
	// again before it reads or writes. Others may cache the file until then. The session's handles stay open.
	Idle OpenMode = 8
	// Accessed, with a close, says that the session has read the file: the access time becomes the command's time, or
	// stays if it is later. No other session loses its cache for that.
	Accessed OpenMode = 16
	// Kept says that a program has closed the file after writing, but the session keeps it open for reuse. It is sent
	// with a close that releases no open, and needs cluster version 7.
	Kept OpenMode = 32
	// Passed, with a close, says that the program goes on using the file through another session, so watches hear of no
	// close. It has an effect from cluster version 9 on.
	Passed OpenMode = 64
)

// CacheMode is what a session may do with a file that it has open.
type CacheMode uint32

const (
	// CacheNone: every read goes to the targets. Unless the session holds a range lease, a write returns only once the
	// targets have the bytes and the service has the size.
	CacheNone CacheMode = iota
	// CacheRead: the session may cache reads. No session has the file open for writing.
	CacheRead
	// CacheReadWrite: the session may also cache writes. No other session has the file open.
	CacheReadWrite
	// CacheNames, of a directory: the directory is delegated to the session. No other session knows or changes its
	// names.
	CacheNames
)

func (m CacheMode) String() string {
	switch m {
	case CacheNone:
		return "none"
	case CacheRead:
		return "read"
	case CacheReadWrite:
		return "read-write"
	case CacheNames:
		return "names"
	}
	return fmt.Sprintf("CacheMode(%d)", uint32(m))
}

// OpenResult is the answer to Open and Create.
type OpenResult struct {
	Attr Attr
	// Cache holds for all of the session's handles of the file.
	Cache CacheMode
	// Grant orders Cache against recalls: a Recall with a lower At is older, and the client ignores it.
	Grant uint64
	// Created says that Create made the file.
	Created bool
}

// Opener is a session that has a file open.
type Opener struct {
	Session          rfs.SessionID
	Readers, Writers uint32
	Cache            CacheMode
	Grant            uint64
}

// Recall asks a session to lower the cache mode of a file.
type Recall struct {
	Inode rfs.InodeID
	Mode  CacheMode
	// At orders the Recall against OpenResult.Grant: the client ignores one that is lower than the file's latest
	// Grant.
	At uint64
}

// Events are the callbacks of a client with a session. Each runs on its own goroutine. Any of them may be nil.
type Events struct {
	// Opening receives the nonce that proves ownership of the session in requests to targets. It is called before the
	// session is opened.
	Opening func(nonce uint64)
	// MapChanged: the cluster map has a higher epoch than at the last call.
	MapChanged func(*placement.Map)
	// Truncated receives a clock that the tags of all later writes must exceed. It is called for most answers of the
	// service, before their calls return, and must not wait.
	Truncated func(clock uint64)
	// Recall writes and commits what is dirty, uses r.Mode from then on, and returns.
	// The client then acknowledges the recall.
	Recall func(r Recall)
	// Yield is Recall for a snapshot or a clone. It also waits for in-flight changes to the file. It returns true if
	// the targets and the service have all changes, and the client will reopen the file before it makes another.
	Yield func(r Recall) bool
	// SizeWanted commits the size and mtime of the file, if they are not committed, and returns.
	SizeWanted func(rfs.InodeID)
	// RangesWanted writes and commits the file's dirty data, and returns all its range leases with numbers below
	// number. It reports whether the kernel caches pages of the file.
	RangesWanted func(ino rfs.InodeID, number uint64) (pages bool)
	// PagesWanted returns when the kernel has dropped its leased pages in a range. It reports whether others are left.
	PagesWanted func(ino rfs.InodeID, x Range) (others bool)
	// Reporting is called before the client reports names that Client.HoldName is holding back. It must call PackFiles
	// or ReleaseName for all of them, and return promptly.
	Reporting func()
	// Lost: the session has ended. Its caches, locks and unsynced writes are void. Client.OpenSession
	// may open the next one.
	Lost func(error)
}

// Range is the byte range [From, To) of a file.
type Range struct{ From, To int64 }

// RangeUse is what a session is about to do with a range of a file that other sessions use, too.
type RangeUse struct {
	Range    Range
	Write    bool    // the session would like a lease of the range
	More     []Range // further ranges to lease, where no other session holds them
	Returned uint64  // the session has given back the leases with numbers up to this one
	Through  bool    // grant no leases of the file for a while
	Pages    bool    // grant none while this session uses the file, because its kernel caches pages
	Keep     bool    // the session would like a page lease of the range
	Append   bool    // the session has the lock for appends; a lease begins at the end of the file
	// Change, if not 0, identifies a finished change of the range. The session only waits until others have dropped
	// their leased pages there.
	Change uint64
}

// A RangeLease gives a session the sole use of some ranges of a file, so that it may cache its writes there.
type RangeLease struct {
	Number  uint64
	Held    []Range
	Through time.Duration // for how long the service grants no leases of the file
	Keep    bool          // RangeUse.Keep is granted
}

// TrustTime is how long a client trusts its caches after it has polled for events. It is a fraction of the session's
// lease. The client polls again well before the time is up.
func TrustTime(lease time.Duration) time.Duration { return lease / 5 }

// LockType is what a lock excludes.
type LockType uint32

const (
	Unlock LockType = iota
	ReadLock
	WriteLock
)

// Appender is the owner of the lock that serializes appends between clients. It conflicts only with other Appenders.
const Appender = 1<<64 - 1

// LockSpec is a lock of the bytes Start to End (inclusive; ^0 is the end of any
// file). flock's locks cover the whole file. They and POSIX locks do not exclude each other, as on Linux.
type LockSpec struct {
	Owner      uint64 // the kernel's lock owner, unique in the session
	Flock      bool
	Type       LockType
	Start, End uint64
	PID        uint32        // informational only
	Session    rfs.SessionID // in answers
}
