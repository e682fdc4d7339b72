// Package journal owns the memory that outlives a mount's process. It is a memfd, which the mount's holder keeps open. A
// successor finds in it what the kernel expects the mount to remember, and what may have been lost.
//
//	Head | Requests | Changes | Handles | Lockers | Locks | Dirs | Spaces | Jobs | Sessions | Losses
//
// Each is a Table of records, in a sparse part of the file. The process may die between any two stores, so a record
// counts only once it is complete. Its fields then change one by one, and any mix of them must make sense.
//
// The successor always runs the same program as the dead process, so the bytes need no version.
package journal

import (
	"errors"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/handover"
)

// A Journal is safe for concurrent use.
type Journal struct {
	FD       int
	Head     *Head
	Requests *Requests
	Changes  *Changes
	Losses   *Losses
	Handles  *Table[Handle]
	Lockers  *Table[Locker]
	Locks    *Table[handover.Lock]
	Dirs     *Table[handover.Node]
	Spaces   *Table[InSpace]
	Jobs     *Table[Job]
	Sessions *Table[Session]
}

// A Head describes the mount.
type Head struct {
	Voids  atomic.Int32 // the reasons for which no successor may go on
	PID    int32        // the process that serves
	Starts int32        // the successors in a row that have not come to serve
	Mount  [2048]byte   // JSON, and then zeros
}

// A Handle is an open file. The type file of package mount explains most fields.
type Handle struct {
	Number, Request        uint64 // the kernel's numbers of the handle, and of the request that has opened it
	Inode                  rfs.InodeID
	End                    int64  // the file reaches this far, though the metadata service may not know it
	Flags                  uint32 // client.OpenFlags
	Access, Opener, Job    uint32
	Direct, Syncs, NoFlush bool
	Failed                 bool
}

// A Locker has taken locks of fcntl(2) through a handle.
type Locker struct{ Handle, Owner uint64 }

// InSpace is a directory in the space of a job, or with Job 0 the directory of all spaces.
type InSpace struct {
	Inode rfs.InodeID
	Job   uint32 // as in fair.Key
}

// A Job is a name, and then zeros.
type Job [rfs.MaxName]byte

// A Session may still be open.
type Session struct {
	ID    rfs.SessionID
	Nonce uint64
}

// Each table has partSize bytes, which is enough for a million open files or directories.
const partSize, parts = 64 << 20, 11

// Create returns a new journal.
func Create() (*Journal, error) {
	fd, err := unix.MemfdCreate("rfs-journal", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	var j *Journal
	if err = unix.Ftruncate(fd, parts*partSize); err == nil {
		j, err = Open(fd)
	}
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return j, nil
}

// Open maps the journal of a dead process, until this one exits.
func Open(fd int) (*Journal, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Size != parts*partSize {
		return nil, errors.Join(errors.New("it is no journal of a mount"), err)
	}
	memory, err := unix.Mmap(fd, 0, parts*partSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	j := &Journal{FD: fd, Head: (*Head)(unsafe.Pointer(&memory[0]))}
	next := func() []byte {
		memory = memory[partSize:]
		return memory[:partSize]
	}
	j.Requests, j.Changes = &Requests{table: newTable[Request](j, next())}, newChanges(newTable[Change](j, next()))
	j.Handles, j.Lockers, j.Locks = newTable[Handle](j, next()), newTable[Locker](j, next()), newTable[handover.Lock](j, next())
	j.Dirs, j.Spaces, j.Jobs = newTable[handover.Node](j, next()), newTable[InSpace](j, next()), newTable[Job](j, next())
	j.Sessions, j.Losses = newTable[Session](j, next()), newLosses(newTable[handover.Loss](j, next()))
	return j, nil
}

// Void makes the mount end with this process, unless undo is called first.
func (j *Journal) Void() (undo func()) {
	j.Head.Voids.Add(1)
	return func() { j.Head.Voids.Add(-1) }
}
