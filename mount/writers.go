package mount

import (
	"cmp"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/host"
	"rfs/internal/tree/subtree"
)

// writers remembers which processes have made an inode or opened it for writing. A process that removes such an inode
// cleans up after itself: it ends a transaction, gives a lock up, or drops an old checkpoint. The trash notes that,
// and the restore of a directory leaves these files out.
//
// The tables have a fixed size and no lock, and a collision replaces the older entry. If a file's writer has been
// forgotten, its removal counts as another program's, so a restore brings it back.
type writers struct {
	pairs [1 << writerBits]atomic.Uint64 // hashes of an inode and a process
	// Writes and removals have separate caches, because a shell can write a file and then exec rm(1) under the same
	// thread id.
	writing, removing threadProcesses
}

const writerBits = 17

func (w *writers) entry(ino rfs.InodeID, process uint32) (_ *atomic.Uint64, hash uint64) {
	hash = (uint64(ino) ^ uint64(process)<<42) * 0x9e3779b97f4a7c15 // Fibonacci hashing; a process id has 22 bits
	return &w.pairs[hash>>(64-writerBits)], hash
}

// note records that the calling process has created an inode, or opened it for writing.
func (w *writers) note(c *call, ino rfs.InodeID) {
	at, hash := w.entry(ino, w.writing.of(c.pid, c.began).countsAs)
	at.Store(hash)
}

// remover returns the process that removes an inode, or 0, and whether it is one of the inode's writers.
func (w *writers) remover(c *call, ino rfs.InodeID) (process uint32, own bool) {
	wrote := func(process uint32) bool {
		at, hash := w.entry(ino, process)
		return at.Load() == hash
	}
	p := w.removing.of(c.pid, c.began)
	// Check the real process id, too. The writes of `git pull > log` are recorded under it, because the process was
	// still the shell at its first write.
	return p.countsAs, p.id != 0 && p.countsAs != subtree.AnyRm && (wrote(p.countsAs) || wrote(p.id))
}

// threadProcesses caches which process each thread belongs to. It works like threadUsers.
type threadProcesses [1024]atomic.Pointer[threadProcess]

type threadProcess struct {
	tid, id  uint32
	countsAs uint32 // id, or the shared id from oneProcess
	until    time.Time
}

// oneProcess maps program names to a shared process id: all processes of such a program count as one.
var oneProcess = map[string]uint32{
	"rm": subtree.AnyRm, "rmdir": subtree.AnyRm, "unlink": subtree.AnyRm, "find": subtree.AnyRm, "git": subtree.AnyGit,
}

// of returns the process of a thread. A thread that /proc does not show counts as a process of its own.
func (ps *threadProcesses) of(tid uint32, now time.Time) *threadProcess {
	slot := &ps[tid%uint32(len(ps))]
	if p := slot.Load(); p != nil && p.tid == tid && now.Before(p.until) {
		return p
	}
	p := &threadProcess{tid: tid, id: tid, countsAs: tid, until: now.Add(userTime)}
	if tid != 0 && host.OwnProc() {
		if ids := threadIDs(tid, "Tgid"); len(ids) == 1 {
			p.id = ids[0]
		}
		name, _ := os.ReadFile("/proc/" + strconv.Itoa(int(tid)) + "/comm")
		p.countsAs = cmp.Or(oneProcess[strings.TrimSpace(string(name))], p.id)
	}
	slot.Store(p)
	return p
}
