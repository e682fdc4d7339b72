package mount

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/internal/handover"
	"rfs/mount/internal/journal"
	"rfs/raftmeta/attr"
)

// The kernel has one dentry for a directory. When a LOOKUP finds the directory under another parent, because another
// client has moved it, the kernel moves that dentry (d_splice_alias). It needs the mount's rename lock for that, and
// fails with ESTALE if the lock is taken, as it always is inside a rename between two directories. So the mount tracks
// the parent under which the kernel has cached each directory:
//
//	LOOKUP under another parent   gives the same node id, and no time for the attributes
//	GETATTR of it by the thread   shows that the kernel has moved the dentry
//	LOOKUP by the thread again    shows that it has not: the directory gets a further node id, and so a new dentry
//
// Moving the dentry is better where it works, because working directories and mounts inside the directory follow the
// move. The mount tries it only for system calls that retry after ESTALE. mkdir(2) and link(2), for example, do not
// retry for their last path component.
//
// The kernel may process replies out of order, so an earlier reply can still move the dentry back. For retryTime after
// the last reply that named another parent, the mount therefore treats the node's location as uncertain, and each
// LOOKUP of it as a move.
//
// After rmdir(2), or a rename over a directory, the kernel marks the node as dead and fails all calls in it with
// ENOENT. But the directory may still exist, because another client moved it away just in time, or it was restored
// from the trash. It then also gets a new node id.

// inodeBits is how many low bits of a node id hold the inode number. The high bits distinguish the node ids of one
// directory. Snapshots use these bits for their tag, so a directory in a snapshot has only one node id.
const inodeBits = 48

// dirNodes tracks the directories that the kernel knows, except the root.
type dirNodes struct {
	doubled atomic.Int64 // number of directories with several node ids
	journal *journal.Table[handover.Node]

	mu         sync.Mutex
	of         map[rfs.InodeID]*knownDir // guarded by mu
	rootListed bool                      // guarded by mu
}

type knownDir struct {
	nodes  []dirNode
	listed bool      // a program has opened it
	last   fuse.Attr // the attributes in the last reply to a LOOKUP or GETATTR
}

type dirNode struct {
	id      uint64
	lookups uint64 // the kernel's lookup count, which FORGET lowers
	parent  uint64 // the parent's node id, as last reported to the kernel; 0 if unknown
	sure    bool   // the kernel's dentry, if any, is certainly under parent
	dead    bool   // the kernel may consider it removed
	// told is the time of the last reply that returned this node. left is the time of the last reply that placed it
	// under a different parent.
	told, left time.Time
	record     *handover.Node // in the journal, if there is one
}

func (d *knownDir) under(parent uint64) int {
	return slices.IndexFunc(d.nodes, func(n dirNode) bool { return n.parent == parent })
}

func (d *knownDir) index(id uint64) int {
	return slices.IndexFunc(d.nodes, func(n dirNode) bool { return n.id == id })
}

// enter sets the node id in out, the reply for a subdirectory of parent. It reports whether the reply may make the
// kernel move a dentry. If mayMove is false, it assigns a new node id instead.
func (ds *dirNodes) enter(out *fuse.EntryOut, parent uint64, mayMove bool) (moves bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ino := node(out.NodeId)
	d := ds.of[ino]
	if d == nil {
		d = new(knownDir)
		ds.of[ino] = d
	}
	i := d.under(parent)
	if i < 0 || !d.nodes[i].sure {
		if i < 0 {
			i = len(d.nodes) - 1
		}
		if moves = i >= 0 && mayMove && !d.nodes[i].dead && !ds.mayBeInside(parent, d.nodes[i].id); moves {
			d.nodes[i].sure = false
			out.SetAttrTimeout(0)
		} else if i < 0 || !attr.IsSnapshot(ino) {
			i = ds.addNode(d, ino)
		}
	}
	n := &d.nodes[i]
	if n.parent != parent {
		n.left = n.told
		d.setParent(i, parent)
	}
	n.lookups, n.told = n.lookups+1, time.Now()
	d.last, out.NodeId = out.Attr, n.id
	ds.save(d)
	return moves
}

// save brings the journal up to date. mu is held.
func (ds *dirNodes) save(d *knownDir) {
	for i := range d.nodes {
		n := &d.nodes[i]
		n.record = ds.journal.Put(n.record, n.describe())
	}
}

// addNode gives a directory a node id that the kernel does not know, and returns its index. mu is held.
func (ds *dirNodes) addNode(d *knownDir, ino rfs.InodeID) int {
	id := uint64(ino)
	for d.index(id) >= 0 {
		id += 1 << inodeBits
	}
	if d.nodes = append(d.nodes, dirNode{id: id, sure: true}); len(d.nodes) == 2 {
		ds.doubled.Add(1)
	}
	return len(d.nodes) - 1
}

// mayBeInside reports whether the kernel may see node id as outer or a descendant of it. Moving outer into id would
// then fail with ELOOP. mu is held.
func (ds *dirNodes) mayBeInside(id, outer uint64) bool {
	for range len(ds.of) + int(ds.doubled.Load()) { // more steps would mean a cycle
		n := ds.find(id)
		if n == nil { // the root
			return false
		}
		if id == outer || !n.sure {
			break
		}
		id = n.parent
	}
	return ds.find(id) != nil
}

// find returns a node, or nil. mu is held.
func (ds *dirNodes) find(id uint64) *dirNode {
	if d := ds.of[node(id)]; d != nil && d.index(id) >= 0 {
		return &d.nodes[d.index(id)]
	}
	return nil
}

// isElsewhere reports whether the kernel knows the directory, but not certainly under this parent.
func (ds *dirNodes) isElsewhere(ino rfs.InodeID, parent uint64) bool {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[ino]
	return d != nil && (d.under(parent) < 0 || !d.nodes[d.under(parent)].sure)
}

// isDoubled reports whether a directory has several node ids. The kernel must not cache its entries then, because a
// change through one node would not show in the others.
func (ds *dirNodes) isDoubled(id uint64) bool {
	if ds.doubled.Load() == 0 {
		return false
	}
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[node(id)]
	return d != nil && len(d.nodes) > 1
}

// arrived records that the kernel has moved a node to the parent under which a LOOKUP found it.
func (ds *dirNodes) arrived(id uint64) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if n := ds.find(id); n != nil && n.parent != 0 && time.Since(n.left) > retryTime {
		n.sure = true
		ds.save(ds.of[node(id)])
	}
}

// noteAttr records the reply to a GETATTR. It returns false while a move of the node is still unconfirmed.
func (ds *dirNodes) noteAttr(id uint64, a *fuse.Attr) (settled bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	n := ds.find(id)
	if n == nil {
		return true
	}
	ds.of[node(id)].last = *a
	return n.sure || n.parent == 0
}

// setParent records the parent of node i. If another node of the directory was under that parent, its location becomes
// unknown.
func (d *knownDir) setParent(i int, parent uint64) {
	if old := d.under(parent); old >= 0 && old != i {
		d.nodes[old].parent, d.nodes[old].sure = 0, false
	}
	d.nodes[i].parent = parent
}

// renamed records that a rename through this mount has moved a directory. Other inodes are ignored.
func (ds *dirNodes) renamed(ino rfs.InodeID, from, to uint64) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[ino]; d != nil && d.under(from) >= 0 {
		d.setParent(d.under(from), to)
		ds.save(d)
	}
}

// removed records that the kernel considers a directory removed, so that no LOOKUP returns its current node ids again.
// Other inodes are ignored.
func (ds *dirNodes) removed(ino rfs.InodeID) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[ino]; d != nil {
		for i := range d.nodes {
			n := &d.nodes[i]
			n.dead, n.parent, n.sure = true, 0, false
		}
		ds.save(d)
	}
}

// noteListed notes that a program has opened a directory.
func (ds *dirNodes) noteListed(id uint64) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[node(id)]; d != nil {
		d.listed = true
	} else {
		ds.rootListed = true
	}
}

// isListed reports whether a program has opened the directory and may have cached its listing, and whether the
// directory is the mount's root.
func (ds *dirNodes) isListed(ino rfs.InodeID) (listed, root bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[ino]; d != nil {
		return d.listed, false
	}
	return ds.rootListed, true
}

// lastAttr returns the attributes of a directory that has been removed.
func (ds *dirNodes) lastAttr(id uint64) (a fuse.Attr, ok bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[node(id)]; d != nil {
		a, ok = d.last, d.last.Mode != 0 // the journal has no attributes
		a.Nlink, a.Size = 0, 0
	}
	return a, ok
}

func (ds *dirNodes) forget(id, lookups uint64) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[node(id)]
	if d == nil || d.index(id) < 0 {
		return
	}
	i := d.index(id)
	if n := &d.nodes[i]; n.lookups > lookups {
		n.lookups -= lookups
		ds.save(d)
		return
	}
	ds.journal.Remove(d.nodes[i].record)
	switch d.nodes = slices.Delete(d.nodes, i, i+1); len(d.nodes) {
	case 0:
		delete(ds.of, node(id))
	case 1:
		ds.doubled.Add(-1)
	}
}

// enterDir completes a reply that fillEntry has written: if the entry is a directory, it chooses the node id.
func (fs *fileSystem) enterDir(h *fuse.InHeader, out *fuse.EntryOut, a *attr.Attr) {
	if !a.IsDir() {
		return
	}
	mayMove := fs.nodes.isElsewhere(a.Inode, h.NodeId) && !fs.retries.has(h.Pid) && retriesOnESTALE(h.Pid)
	if fs.nodes.enter(out, h.NodeId, mayMove) {
		fs.retries.add(h.Pid, out.NodeId)
	}
	if out.EntryTimeout() > fs.opts.EntryTimeout {
		if old, _ := fs.mtimeMayAge(h.Pid, a); old { // force a LOOKUP, so that each stat(2) gets fresh attributes
			out.SetEntryTimeout(fs.opts.EntryTimeout)
		}
	}
}

// mtimeMayAge reports whether the kernel's cached mtime of a listed directory could go stale. That matters because
// some programs, such as Python's import, list a directory again only if its mtime has changed. A delegated directory
// is safe: after this call, its changes wait until the kernel's copy has expired.
func (fs *fileSystem) mtimeMayAge(tid uint32, a *attr.Attr) (old, root bool) {
	listed, root := fs.nodes.isListed(a.Inode)
	return listed && fs.keepAttr(tid, a) == 0, root
}
