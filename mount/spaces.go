package mount

import (
	"strings"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/mount/internal/journal"
	"rfs/raftmeta/attr"
)

// spaces knows in which job's space the kernel's inodes lie, on a mount that serves all jobs of a node. A call counts
// for that job in limits, fair shares and statistics.
//
// The kernel reaches every inode through its parent. So a directory in /jobs that has a quota is taken for the space of
// the job with its name, and each entry inherits the job of its directory. That costs no request, and also covers inner
// quotas and other metadata groups. The zero value is ready.
type spaces struct {
	dir     atomic.Uint64 // the inode of /jobs; 0 until a program has looked it up
	journal *spaceRecords // may be nil
	shards  [64]struct {
		sync.RWMutex
		of map[rfs.InodeID]inSpace
	}
}

// A job never changes.
type job struct {
	name string
	key  uint32 // as in fair.Key
}

func newJob(name string) *job { return &job{strings.Clone(name), fair.Job(name)} }

// keyOr returns the job's key, or other if j is nil.
func (j *job) keyOr(other uint32) uint32 {
	if j == nil {
		return other
	}
	return j.key
}

type inSpace struct {
	job     *job   // nil if the inode has been moved out
	lookups uint64 // the kernel's lookup count, which FORGET lowers
}

// jobsDir is the name of the directory of all spaces, in the root directory.
const jobsDir = "jobs"

// jobOf returns the job in whose space an inode lies, or nil.
func (ss *spaces) jobOf(ino rfs.InodeID) *job {
	if ss.dir.Load() == 0 {
		return nil
	}
	s := &ss.shards[uint64(ino)%uint64(len(ss.shards))]
	s.RLock()
	defer s.RUnlock()
	return s.of[ino].job
}

// enter notes an entry of dir that the kernel is about to get.
func (ss *spaces) enter(dir rfs.InodeID, name string, a *attr.Attr) {
	if dir == rfs.RootInode && name == jobsDir {
		ss.setDir(a.Inode)
	}
	j := ss.jobOf(dir)
	if uint64(dir) == ss.dir.Load() && a.Account == a.Inode && attr.CheckJobName(name) == nil {
		j = newJob(name)
	}
	was := ss.jobOf(a.Inode)
	if j == nil && was == nil {
		return
	}
	if ss.add(a.Inode, j, 1); a.IsDir() && j.keyOr(0) != was.keyOr(0) {
		ss.journal.note(a.Inode, j)
	}
}

func (ss *spaces) setDir(ino rfs.InodeID) {
	if old := rfs.InodeID(ss.dir.Swap(uint64(ino))); old != ino {
		ss.journal.note(old, nil)
		ss.journal.note(ino, new(job))
	}
}

func (ss *spaces) add(ino rfs.InodeID, j *job, lookups uint64) {
	s := &ss.shards[uint64(ino)%uint64(len(ss.shards))]
	s.Lock()
	defer s.Unlock()
	if s.of == nil {
		s.of = map[rfs.InodeID]inSpace{}
	}
	s.of[ino] = inSpace{j, s.of[ino].lookups + lookups}
}

func (ss *spaces) forget(ino rfs.InodeID, lookups uint64) {
	s := &ss.shards[uint64(ino)%uint64(len(ss.shards))]
	s.Lock()
	defer s.Unlock()
	if x := s.of[ino]; x.lookups > lookups {
		s.of[ino] = inSpace{x.job, x.lookups - lookups}
	} else if delete(s.of, ino); x.job != nil {
		ss.journal.note(ino, nil)
	}
}

// spaceRecords keeps the jobs of directories in the journal. A file gets its job again with its next LOOKUP.
type spaceRecords struct {
	*journal.Journal
	mu   sync.Mutex
	dirs map[rfs.InodeID]*journal.InSpace
	jobs map[uint32]*job
}

// note records the job of a directory, or none. r may be nil.
func (r *spaceRecords) note(ino rfs.InodeID, j *job) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if j == nil {
		r.Spaces.Remove(r.dirs[ino])
		delete(r.dirs, ino)
		return
	}
	const maxJobs = 1 << 16 // after a death, the directories of later ones count for no job until they are looked up
	if j.key != 0 && r.jobs[j.key] == nil && len(r.jobs) < maxJobs {
		var name journal.Job
		copy(name[:], j.name)
		r.Jobs.Add(name)
		r.jobs[j.key] = j
	}
	r.dirs[ino] = r.Spaces.Put(r.dirs[ino], journal.InSpace{Inode: ino, Job: j.key})
}
