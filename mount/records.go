package mount

import (
	"slices"
	"sync"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/handover"
	"rfs/internal/observe/metrics"
	"rfs/mount/internal/journal"
)

// records keeps the journal up to date, from which a successor goes on if this process dies (revive.go). Each record is
// written before the kernel gets the answer that depends on it. The methods that requests call accept a nil receiver,
// for a mount without a holder.
type records struct {
	*journal.Journal
	fs    *fileSystem
	nonce uint64

	// oldPages has the files whose dirty pages are from before a death. Nobody knows which of their bytes have changed.
	oldPages sync.Map

	mu      sync.Mutex // is locked after that of resume.FS
	session *journal.Session
	handles map[rfs.InodeID][]handleRecord
	locks   map[rfs.InodeID][]*handover.Lock
}

type handleRecord struct {
	*journal.Handle
	lockers []*journal.Locker
}

// startRecords makes the mount write into a journal.
func (s *Server) startRecords(j *journal.Journal) {
	fs := s.fs
	r := &records{Journal: j, fs: fs, handles: map[rfs.InodeID][]handleRecord{}, locks: map[rfs.InodeID][]*handover.Lock{}}
	if meta, ok := s.cfg.FS.Meta().(interface{ Nonce() uint64 }); ok {
		r.nonce = meta.Nonce()
	}
	fs.records, s.dev.records, s.dev.requests = r, r, j.Requests
	fs.nodes.journal, fs.spaces.journal = j.Dirs, &spaceRecords{Journal: j, dirs: map[rfs.InodeID]*journal.InSpace{}, jobs: map[uint32]*job{}}
	fs.c.Observe(r)
	j.Changes.IsStored = r.isStored
	go j.Changes.Run(fs.base)
}

// void makes the mount end with this process, unless undo is called first.
func (r *records) void() (undo func()) {
	if r == nil {
		return func() {}
	}
	return r.Void()
}

// shareWith notes the other session of an upgrade, which has the same locks. If this process dies, its successor takes
// them from both.
func (r *records) shareWith(id rfs.SessionID, nonce uint64) (end func()) {
	if r == nil {
		return func() {}
	}
	other := r.Sessions.Add(journal.Session{ID: id, Nonce: nonce})
	return func() { r.Sessions.Remove(other) }
}

// changing has a bit for each opcode that changes the inode of its header, or names in it: SETATTR, SYMLINK, MKNOD to
// LINK, WRITE, SETXATTR, REMOVEXATTR, CREATE, FALLOCATE, RENAME2 and TMPFILE.
const changing uint64 = 1<<4 | 1<<6 | 63<<8 | 1<<16 | 1<<21 | 1<<24 | 1<<35 | 1<<43 | 1<<45 | 1<<51

// changedBy returns the inode that a request changes, or 0.
func changedBy(request []byte) rfs.InodeID {
	switch h := header(request); {
	case changing>>h.Opcode&1 != 0 || truncates(request):
		return node(h.NodeId)
	case h.Opcode == opCopyFileRange:
		return node((*fuse.CopyFileRangeIn)(unsafe.Pointer(h)).NodeIdOut)
	}
	return 0
}

// changesBytes reports whether a request that changes an inode may change its contents.
func changesBytes(request []byte) bool {
	op := header(request).Opcode
	return op == opWrite || op == opFallocate || op == opCopyFileRange || truncates(request)
}

// begin is called before a request is carried out, and end afterwards. It returns false if the request has to fail, so
// that a program hears of what a dead process has lost.
func (r *records) begin(request []byte) (_ *journal.Mark, ok bool) {
	if r == nil {
		return nil, true
	}
	h, ino, owes := header(request), changedBy(request), r.Losses.Any()
	switch {
	case ino == 0 && (!owes || !isSync(h) && !isLook(h)), r.fs.hold.exempt(h):
		return nil, true
	case isWriteBack(request):
		return r.beginWriteBack(ino, asIO(request).Fh)
	}
	by := r.keyOf(r.fs.users.of(h.Uid, h.Pid, time.Now()), node(h.NodeId))
	if owes && r.tell(request, by) {
		return nil, false
	} else if ino == 0 {
		return nil, true
	}
	return r.Changes.Begin(journal.Change{Inode: ino, By: by, Thread: h.Pid, Bytes: changesBytes(request)}), true
}

// tell reports whether a look, a sync or a change has to fail for a loss.
func (r *records) tell(request []byte, by fair.Key) bool {
	h := header(request)
	switch ino := node(h.NodeId); {
	case h.Opcode == opWrite: // most programs ignore the errors of their printed output
		return false
	case isSync(h):
		told := r.Losses.TellChange(by, h.Pid)
		return r.Losses.TellSync(ino) || told
	case isLook(h) && !truncates(request):
		return r.Losses.TellLook(ino, by)
	case r.Losses.TellChange(by, h.Pid):
		return true
	case h.Opcode == opOpen:
		r.Losses.TellSync(ino) // an emptied file lacks nothing
	}
	return false
}

func isLook(h *fuse.InHeader) bool {
	return h.Opcode == opLookup || h.Opcode == opOpen || h.Opcode == opOpendir
}

func isSync(h *fuse.InHeader) bool { return h.Opcode == opFsync || h.Opcode == opFsyncdir }

func isSyncWrite(request []byte) bool {
	return header(request).Opcode == opWrite && asIO(request).Flags&unix.O_DSYNC != 0
}

func (r *records) beginWriteBack(ino rfs.InodeID, handle uint64) (_ *journal.Mark, ok bool) {
	f, ok := r.fs.files.get(handle)
	if _, old := r.oldPages.Load(ino); old || !ok {
		return nil, false
	}
	return r.Changes.Begin(journal.Change{Inode: ino, By: r.keyOf(f.opener, ino), Bytes: true}), true
}

// beginRingWrite is begin for a write through a ring.
func (r *records) beginRingWrite(c *call) *journal.Mark {
	if r == nil {
		return nil
	}
	return r.Changes.Begin(journal.Change{Inode: node(c.node), By: c.FairKey(), Thread: c.pid, Bytes: true})
}

func (r *records) keyOf(uid uint32, ino rfs.InodeID) fair.Key {
	return fair.Key{User: fair.User(uid), Job: r.fs.spaces.jobOf(ino).keyOr(r.fs.job)}
}

func (r *records) end(request []byte, m *journal.Mark) {
	if m.End(); r != nil && (isSync(header(request)) || isSyncWrite(request)) {
		ino := node(header(request).NodeId)
		r.Changes.Synced(ino)
		r.isStored(ino) // its end is reported now
	}
}

// refuse writes EIO as the answer to a request, and returns its length.
func (r *records) refuse(request, out []byte) int {
	in := asIO(request)
	if f, ok := r.fs.files.get(in.Fh); ok && in.Opcode == opWrite {
		if f.mayRollBack.Store(true); isMappedWrite(&in) {
			r.fs.pages.failed.Add(1)
			r.fs.c.Fail(f.Inode())
			r.Losses.Owe(f.Inode(), r.keyOf(f.opener, f.Inode()), 0)
		}
	}
	*(*fuse.OutHeader)(unsafe.Pointer(&out[0])) = fuse.OutHeader{Length: uint32(outHeader), Status: -int32(fuse.EIO), Unique: in.Unique}
	return outHeader
}

// isStored implements journal.Changes.IsStored. A successor checks that the targets know the file's end.
func (r *records) isStored(ino rfs.InodeID) bool {
	end, stored := r.fs.c.Stored(ino)
	if stored {
		r.update(ino, func(h *handleRecord) { h.End = end })
	}
	return stored
}

// recalled notes that another client may make the file shorter.
func (r *records) recalled(ino rfs.InodeID) { r.update(ino, func(h *handleRecord) { h.End = 0 }) }

func (r *records) update(ino rfs.InodeID, change func(*handleRecord)) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.handles[ino] {
		change(&r.handles[ino][i])
	}
}

// opened records a handle. It costs one allocation for each file.
func (r *records) opened(f *file, number, request uint64) {
	if r == nil {
		return
	}
	flags, failed := f.Describe()
	h := r.Handles.Add(journal.Handle{
		Number: number, Request: request, Inode: f.Inode(), Flags: uint32(flags), Access: f.access, Opener: f.opener,
		Job: r.fs.spaces.jobOf(f.Inode()).keyOr(0), Direct: f.direct, Syncs: f.syncs, NoFlush: f.noFlush, Failed: failed,
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.handles[h.Inode] = append(r.handles[h.Inode], handleRecord{Handle: h})
}

func (r *records) released(ino rfs.InodeID, number uint64) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.handles[ino]
	if i := slices.IndexFunc(all, func(h handleRecord) bool { return h.Number == number }); i >= 0 {
		r.Handles.Remove(all[i].Handle)
		for _, l := range all[i].lockers {
			r.Lockers.Remove(l)
		}
		all = slices.Delete(all, i, i+1)
	}
	if r.handles[ino] = all; len(all) == 0 {
		delete(r.handles, ino)
	}
}

func (h *handleRecord) locker(owner uint64) int {
	return slices.IndexFunc(h.lockers, func(l *journal.Locker) bool { return l.Owner == owner })
}

// addLocker follows lockOwners.add.
func (r *records) addLocker(o lockOwner, handle uint64) {
	r.update(o.ino, func(h *handleRecord) {
		if h.Number == handle && h.locker(o.owner) < 0 {
			h.lockers = append(h.lockers, r.Lockers.Add(journal.Locker{Handle: handle, Owner: o.owner}))
		}
	})
}

// endLocker follows lockOwners.end.
func (r *records) endLocker(o lockOwner) {
	r.update(o.ino, func(h *handleRecord) {
		if i := h.locker(o.owner); i >= 0 {
			r.Lockers.Remove(h.lockers[i])
			h.lockers = slices.Delete(h.lockers, i, i+1)
		}
	})
}

// Locked implements resume.Observer. A death in between leaves old and new locks, and the request is repeated.
func (r *records) Locked(ino rfs.InodeID, locks []handover.Lock) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old, now := r.locks[ino], make([]*handover.Lock, len(locks))
	for i, l := range locks {
		now[i] = r.Locks.Add(l)
	}
	for _, l := range old {
		r.Locks.Remove(l)
	}
	if r.locks[ino] = now; len(now) == 0 {
		delete(r.locks, ino)
	}
}

// Failed implements resume.Observer.
func (r *records) Failed(ino rfs.InodeID) { r.update(ino, func(h *handleRecord) { h.Failed = true }) }

// Began implements resume.Observer.
func (r *records) Began(id rfs.SessionID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.session = r.Sessions.Put(r.session, journal.Session{ID: id, Nonce: r.nonce})
}

// Ended implements resume.Observer.
func (r *records) Ended() { r.Void() }

func (r *records) measure(emit metrics.Emit) {
	if r != nil {
		emit("rfs_mount_unstored", float64(r.Changes.Count()))
	}
}
