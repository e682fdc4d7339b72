package mount

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/base/fair"
	"rfs/internal/handover"
	"rfs/mount/internal/hub"
	"rfs/mount/internal/journal"
	"rfs/mount/internal/pinned"
)

// This file turns the mount's tables into a handover.State, and back. A new table belongs here, unless it only saves
// time. The successor imports before it serves, and so needs no locks.

// export syncs the client, and describes the mount. dropped are the files without pages, in ascending order.
func (st *standstill) export(ctx context.Context, dropped []rfs.InodeID) (err error) {
	fs, x := st.fs, &handover.State{Device: st.dev.agreed}
	st.state, st.fds = x, nil
	x.Device.FD, x.Device.Number, x.Device.OwnDir = st.fds.Add(st.dev.fd), st.number, fs.pins.own.dir
	fs.exportRetries(x)
	opens, numbers := fs.exportFiles(x, dropped)
	fs.exportDirs(x)
	fs.sizes.export(x)
	fs.spaces.export(x)
	for i := range fs.writers.pairs {
		if hash := fs.writers.pairs[i].Load(); hash != 0 {
			x.Writers = append(x.Writers, hash)
		}
	}
	x.Moves, x.Wishes, x.Rings = fs.moves.Export(), fs.control.Export(), fs.rings.hub.Export(&st.fds, numbers)
	x.Client, err = fs.c.Export(ctx, opens)
	fs.records.exportLosses(x)
	return err
}

// importTables is the inverse of export.
func (fs *fileSystem) importTables(ctx context.Context, x *handover.State, fds handover.Descriptors) error {
	fs.importDirs(x)
	fs.sizes.restore(x)
	fs.spaces.restore(x, fs.nodes.of)
	if err := cmp.Or(fs.importFiles(ctx, x), fs.records.importLosses(x)); err != nil {
		return err
	}
	for _, hash := range x.Writers {
		fs.writers.pairs[hash>>(64-writerBits)].Store(hash)
	}
	fs.moves.Import(x.Moves)
	fs.control.Import(x.Wishes)
	bound, mappable := map[uint64]hub.File{}, map[rfs.InodeID]pinned.Handle{}
	for id, f := range fs.files.list() {
		if bound[id] = f; f.access == unix.O_RDWR {
			mappable[f.Inode()] = f
		}
	}
	for _, f := range x.Found {
		if f.Attr == nil {
			_ = fs.keepOpen(ctx, f.Inode) // if it is gone, its thread gets ESTALE
		}
	}
	if err := fs.pins.Import(x.Shelves, fds, mappable); err != nil {
		return err
	}
	return fs.rings.inherit(fs, x.Rings, fds, bound)
}

func (fs *fileSystem) exportFiles(x *handover.State, dropped []rfs.InodeID) (opens []*resume.File, numbers map[hub.File]uint64) {
	numbers = map[hub.File]uint64{}
	kept := map[rfs.InodeID]*keptFile{}
	for id, f := range fs.files.list() {
		if f.kept == nil { // from keepOpen
			x.Found = append(x.Found, handover.Found{Inode: f.Inode()})
			continue
		}
		opens, numbers[f], kept[f.Inode()] = append(opens, f.File), id, f.kept
		x.Files = append(x.Files, handover.File{
			Handle: id, Access: f.access, Opener: f.opener, Since: f.since, Direct: f.direct, Syncs: f.syncs, NoFlush: f.noFlush,
			Flocked: f.flocked.Load(), Closing: fs.closing.has(f), Lockers: fs.locks.through(f),
			MayRollBack: f.mayRollBack.Load(), OldAtime: f.oldAtime.Load(),
			DoubtsSize: f.doubtsSize.Load(), ToldShrink: f.toldShrink.Load(), ToldSize: f.toldSize.Load(),
		})
	}
	for ino, k := range kept {
		p := handover.Pages{Inode: ino, Filled: k.filled.Load(), Stored: k.stored.Load(), Code: k.code.Load(), Paged: k.paged.Load(), Share: k.share.Load()}
		_, p.Dropped = slices.BinarySearch(dropped, ino)
		k.last.mu.Lock()
		p.LastOff, p.LastLen = k.last.top.off, k.last.top.n
		k.last.mu.Unlock()
		x.Pages = append(x.Pages, p)
	}
	return opens, numbers
}

func (fs *fileSystem) importFiles(ctx context.Context, x *handover.State) error {
	opens, err := fs.c.Import(ctx, &x.Client)
	for i, open := range opens {
		was := &x.Files[i]
		f := fs.importFile(open, was)
		fs.files.put(was.Handle, f)
		fs.records.opened(f, was.Handle, 0)
		for _, owner := range was.Lockers {
			fs.records.addLocker(lockOwner{f.Inode(), owner}, was.Handle)
		}
	}
	if err != nil {
		return err
	}
	for _, p := range x.Pages {
		k := fs.kept.find(p.Inode)
		k.filled.Store(p.Filled)
		k.stored.Store(p.Stored)
		k.code.Store(p.Code)
		k.paged.Store(p.Paged)
		k.read.Store(true)
		if k.share.Store(p.Share); p.LastLen > 0 {
			k.last.top = pageSpan{p.Inode, p.LastOff, p.LastLen}
		}
	}
	return nil
}

func (fs *fileSystem) importFile(open *resume.File, x *handover.File) *file {
	f := &file{File: open, access: x.Access, opener: x.Opener, since: x.Since, direct: x.Direct, syncs: x.Syncs, noFlush: x.NoFlush, session: fs.c.Session()}
	f.noteTold(x.ToldShrink, x.ToldSize)
	f.doubtsSize.Store(x.DoubtsSize)
	f.mayRollBack.Store(x.MayRollBack)
	f.oldAtime.Store(x.OldAtime)
	if f.flocked.Store(x.Flocked); x.Closing {
		fs.closing.add(f)
	}
	for _, owner := range x.Lockers {
		_ = fs.locks.add(fs.base, lockOwner{f.Inode(), owner}, f) // it has nothing to wait for
	}
	version, _ := f.Versions()
	fs.kept.open(f.Inode(), f, version, f.Content())
	f.countCached()
	return f
}

func (fs *fileSystem) exportDirs(x *handover.State) {
	x.Removed = map[uint64]handover.Attr{}
	for id, a := range fs.removed.Range {
		x.Removed[id.(uint64)] = bytesOf(a.(*fuse.Attr))
	}
	fs.nodes.mu.Lock()
	defer fs.nodes.mu.Unlock()
	x.RootListed = fs.nodes.rootListed
	for d := range maps.Values(fs.nodes.of) {
		known := handover.KnownDir{Listed: d.listed, Last: bytes.Clone(bytesOf(&d.last))}
		for _, n := range d.nodes {
			known.Nodes = append(known.Nodes, n.describe())
		}
		x.KnownDirs = append(x.KnownDirs, known)
	}
}

func (fs *fileSystem) importDirs(x *handover.State) {
	fs.nodes.rootListed = x.RootListed
	for id, a := range x.Removed {
		fs.removed.Store(id, new(attrOf(a)))
	}
	for _, known := range x.KnownDirs {
		for i := range known.Nodes {
			d := fs.nodes.put(&known.Nodes[i])
			d.listed, d.last = known.Listed, attrOf(known.Last)
			fs.nodes.save(d)
		}
	}
}

func (n *dirNode) describe() handover.Node {
	return handover.Node{ID: n.id, Lookups: n.lookups, Parent: n.parent, Sure: n.sure, Dead: n.dead}
}

// put adds a node of a predecessor, as the last one of the directory that it returns.
func (ds *dirNodes) put(x *handover.Node) *knownDir {
	d, now := cmp.Or(ds.of[node(x.ID)], new(knownDir)), time.Now()
	d.nodes = append(d.nodes, dirNode{id: x.ID, lookups: x.Lookups, parent: x.Parent, sure: x.Sure, dead: x.Dead, told: now, left: now})
	if ds.of[node(x.ID)] = d; len(d.nodes) == 2 {
		ds.doubled.Add(1)
	}
	return d
}

func bytesOf(a *fuse.Attr) handover.Attr {
	return unsafe.Slice((*byte)(unsafe.Pointer(a)), unsafe.Sizeof(*a))
}

func attrOf(b handover.Attr) (a fuse.Attr) {
	copy(bytesOf(&a), b)
	return a
}

func (fs *fileSystem) exportRetries(x *handover.State) {
	x.Retries = map[uint32]uint64{}
	for tid, try := range fs.retries.threads.Range {
		x.Retries[tid.(uint32)] = try.(*retry).moving.Load()
	}
	for ino, found := range fs.retries.found.Range {
		f := found.(*foundInode)
		x.Found = append(x.Found, handover.Found{Inode: ino.(rfs.InodeID), Attr: bytesOf(f.attr), Target: f.target})
	}
}

// importRetries is called when the threads go on, since their time begins anew.
func (fs *fileSystem) importRetries(x *handover.State) {
	for tid, moving := range x.Retries {
		fs.retries.add(tid, moving)
	}
	for _, f := range x.Found {
		if f.Attr != nil {
			fs.retries.keep(f.Inode, &foundInode{new(attrOf(f.Attr)), f.Target})
		}
	}
}

func (s *sizes) export(x *handover.State) {
	for i := range s.files {
		e := &s.files[i]
		e.mu.Lock()
		for _, t := range []*toldFile{&e.other, &e.toldFile} {
			if t.ino != 0 {
				x.Sizes = append(x.Sizes, handover.Size{
					Inode: t.ino, Size: t.size, Least: t.least, Access: t.access, LastShrink: t.lastShrink,
					Unsure: t.unsure, Behind: !t.behind.IsZero(), Shrunk: time.Since(t.shrunk) < crowdTime,
				})
			}
		}
		e.mu.Unlock()
	}
}

func (s *sizes) restore(x *handover.State) {
	now := time.Now()
	nowIf := map[bool]time.Time{true: now}
	for _, t := range x.Sizes {
		e := s.of(t.Inode)
		e.toldFile = toldFile{
			ino: t.Inode, size: t.Size, least: t.Least, access: t.Access, lastShrink: t.LastShrink, unsure: t.Unsure,
			told: now, crowded: now, behind: nowIf[t.Behind], shrunk: nowIf[t.Shrunk],
		}
		e.mu.Unlock()
	}
}

func (ss *spaces) export(x *handover.State) {
	x.JobsDir, x.Spaces = rfs.InodeID(ss.dir.Load()), map[string][]handover.Looked{}
	for i := range ss.shards {
		s := &ss.shards[i]
		s.RLock()
		for ino, in := range s.of {
			var name string
			if in.job != nil {
				name = in.job.name
			}
			x.Spaces[name] = append(x.Spaces[name], handover.Looked{Inode: ino, Lookups: in.lookups})
		}
		s.RUnlock()
	}
}

func (ss *spaces) restore(x *handover.State, dirs map[rfs.InodeID]*knownDir) {
	ss.setDir(x.JobsDir)
	for name, inodes := range x.Spaces {
		var j *job
		if name != "" {
			j = newJob(name)
		}
		for _, in := range inodes {
			if ss.add(in.Inode, j, in.Lookups); dirs[in.Inode] != nil {
				ss.journal.note(in.Inode, j)
			}
		}
	}
}

func (r *records) exportLosses(x *handover.State) {
	if r == nil {
		return
	}
	x.Losses = r.Losses.All()
	for _, c := range r.Changes.Unstored() {
		if slices.Contains(x.Client.Unreported, c.Inode) {
			x.Unstored = append(x.Unstored, handover.Loss{Inode: c.Inode, User: c.By.User, Job: c.By.Job, PID: c.Thread})
		}
	}
}

// importLosses follows importFiles, from which the client knows that these changes are not stored.
func (r *records) importLosses(x *handover.State) error {
	if r == nil && len(x.Losses) > 0 {
		return errors.New("a job has yet to hear of lost changes, and the new process has no journal: see its log")
	} else if r == nil {
		return nil
	}
	r.Losses.Add(x.Losses...)
	for _, c := range x.Unstored {
		r.Changes.Begin(journal.Change{Inode: c.Inode, By: fair.Key{User: c.User, Job: c.Job}, Thread: c.PID}).End()
	}
	return nil
}
