package mount

import (
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/internal/base/expiry"
	"rfs/raftmeta/attr"
)

// A recall waits until the kernel's names of a delegated directory have expired. The mount shortens that wait by
// tracking which threads have not taken up their replies yet (package expiry).

// threadTimes chooses the timeouts in the reply to one thread, and marks the thread if it gets any.
type threadTimes struct {
	times   client.KernelTimes
	threads *expiry.Threads
	tid     uint32
}

// timesFor returns the timeouts for a thread's reply about names in a directory.
func (fs *fileSystem) timesFor(tid uint32, dir uint64) threadTimes {
	return threadTimes{fs.timesIn(dir), fs.threads, tid}
}

// keepAttr returns the timeout of the attributes in a thread's reply.
func (fs *fileSystem) keepAttr(tid uint32, a *attr.Attr) time.Duration {
	t := threadTimes{fs.times(), fs.threads, tid}
	was := t.threads.Mark(tid)
	return t.chosen(t.times.KeepAttr(a), was)
}

func (t threadTimes) name(dir rfs.InodeID, name string, a *attr.Attr) time.Duration {
	was := t.threads.Mark(t.tid)
	return t.chosen(t.times.KeepName(dir, name, a), was)
}

func (t threadTimes) lookup(dir rfs.InodeID, name string) (attr.Attr, time.Duration) {
	was := t.threads.Mark(t.tid)
	a, kept := t.times.LookupKept(dir, name)
	return a, t.chosen(kept, was)
}

// chosen takes a new mark back if there is no timeout.
func (t threadTimes) chosen(kept time.Duration, wasMarked bool) time.Duration {
	if kept == 0 && !wasMarked {
		t.threads.Clear(t.tid)
	}
	return kept
}

// followsReply reports whether a thread sends this request only after the kernel has stored all of its last reply.
// Others can come in between: a security module reads the extended attributes of a new inode, a new size writes pages
// back, and a listing can fault on its buffer.
func followsReply(opcode uint32) bool {
	switch opcode {
	case opLookup, opGetattr, opOpen, opCreate, opFlush, opIoctl, opOpendir, opReaddir, opReaddirplus,
		opMknod, opMkdir, opSymlink, opLink, opUnlink, opRmdir, opRename, opRename2:
		return true
	}
	return false
}

// coarseClock returns the clock that advances with the kernel's jiffies.
func coarseClock() expiry.Clock {
	tick := unix.NsecToTimespec(int64(10 * time.Millisecond)) // the longest that Linux has
	_ = unix.ClockGetres(unix.CLOCK_MONOTONIC_COARSE, &tick)
	return expiry.Clock{Tick: time.Duration(tick.Nano()), Now: func() time.Duration {
		var now unix.Timespec
		_ = unix.ClockGettime(unix.CLOCK_MONOTONIC_COARSE, &now) // a clock that stands still only makes recalls slower
		return time.Duration(now.Nano())
	}}
}
