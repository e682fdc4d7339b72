package mount

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"rfs/client/resume"
	"rfs/internal/handover"
	"rfs/mount/internal/journal"
)

// restore rebuilds the mount's tables from the journal of a dead process, and goes on in that journal. It returns the
// files and locks that the new session has to take.
func (r *records) restore(pending []journal.Pending) *handover.Client {
	fs := r.fs
	fs.nodes.restore()
	fs.spaces.restoreDirs()
	r.restoreHandles(pending)
	r.Changes.Lose(func(c journal.Change) {
		fs.log.Error("the last changes may be lost, so the user's next one fails", "inode", c.Inode.String())
		if c.Bytes {
			r.Failed(c.Inode)
		}
		r.Losses.Owe(c.Inode, c.By, cmp.Or(threadIDs(c.Thread, "Tgid")...))
	})
	x := &handover.Client{Locks: r.restoreLocks()}
	all := slices.Concat(slices.Collect(maps.Values(r.handles))...)
	for _, h := range all {
		x.Opens = append(x.Opens, h.open())
	}
	for i, open := range fs.c.Restore(x) {
		h := all[i]
		f := fs.importFile(open, h.file(r.locks[h.Inode]))
		fs.files.put(h.Number, f)
		if j := fs.spaces.journal.jobs[h.Job]; j != nil {
			fs.spaces.add(h.Inode, j, 0)
		}
		if f.kept.read.Store(true); h.Access == unix.O_RDWR {
			f.kept.notePages()
			r.oldPages.Store(h.Inode, true)
		}
	}
	return x
}

// restoreHandles leaves out those of which the kernel has not heard.
func (r *records) restoreHandles(pending []journal.Pending) {
	unanswered, lockers := map[uint64]bool{}, map[uint64][]*journal.Locker{}
	for _, p := range pending {
		unanswered[journal.Unique(p.Bytes)] = true
	}
	for _, l := range r.Lockers.All() {
		lockers[l.Handle] = append(lockers[l.Handle], l)
	}
	for _, h := range r.Handles.All() {
		if unanswered[h.Request] {
			r.Handles.Remove(h)
		} else {
			r.handles[h.Inode] = append(r.handles[h.Inode], handleRecord{h, lockers[h.Number]})
		}
	}
}

// restoreLocks leaves out those whose owners were closing their files.
func (r *records) restoreLocks() (locks []handover.Lock) {
	for _, l := range r.Locks.All() {
		if slices.ContainsFunc(r.handles[l.Inode], func(h handleRecord) bool { return h.holds(l) }) {
			locks, r.locks[l.Inode] = append(locks, *l), append(r.locks[l.Inode], l)
		} else {
			r.Locks.Remove(l)
		}
	}
	return locks
}

func (h *handleRecord) holds(l *handover.Lock) bool {
	if l.Owner.Flock {
		return l.Owner.Number == h.Number
	}
	return h.locker(l.Owner.Number) >= 0
}

func (h *handleRecord) open() handover.Open {
	o := handover.Open{Inode: h.Inode, Flags: h.Flags, End: h.End, Owners: []handover.Owner{{Number: h.Number, Flock: true}}}
	for _, l := range h.lockers {
		o.Owners = append(o.Owners, handover.Owner{Number: l.Owner})
	}
	if h.Failed {
		o.Failed = resume.ErrDied.Error()
	}
	return o
}

// file assumes the worst of what the journal does not have.
func (h *handleRecord) file(locks []*handover.Lock) *handover.File {
	locked := slices.ContainsFunc(locks, h.holds)
	f := &handover.File{
		Access: h.Access, Opener: h.Opener, Since: time.Now(), Direct: h.Direct, Syncs: h.Syncs, NoFlush: h.NoFlush,
		Flocked: locked, Closing: locked, MayRollBack: h.Failed, DoubtsSize: true,
	}
	for _, l := range h.lockers {
		f.Lockers = append(f.Lockers, l.Owner)
	}
	return f
}

func (ds *dirNodes) restore() {
	ds.rootListed = true
	for _, x := range ds.journal.All() {
		d := ds.put(x)
		d.listed, d.nodes[len(d.nodes)-1].record = true, x
	}
}

func (ss *spaces) restoreDirs() {
	for _, name := range ss.journal.Jobs.All() {
		j := newJob(unix.ByteSliceToString(name[:]))
		ss.journal.jobs[j.key] = j
	}
	for _, x := range ss.journal.Spaces.All() {
		if ss.journal.dirs[x.Inode] = x; x.Job == 0 {
			ss.dir.Store(uint64(x.Inode))
		} else {
			ss.add(x.Inode, ss.journal.jobs[x.Job], 0)
		}
	}
}
