package mount

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/raftmeta/attr"
)

// The kernel has one dentry for a directory. When a LOOKUP finds the directory under another parent, because another client has moved it, the
// kernel moves that dentry (d_splice_alias). It needs the mount's rename lock for that, and fails with ESTALE if the lock is taken, as it
// always is inside a rename between two directories. So the mount knows under which parent the kernel has each directory:
//
//	LOOKUP under another parent   gives the same node id, and no time for the attributes
//	GETATTR of it by the thread   shows that the kernel has moved the dentry
//	LOOKUP by the thread again    shows that it has not: the directory gets a further node id, and so a new dentry
//
// The first way is better where it works: the paths of working directories and the mounts in the directory follow the move. It is only for
// system calls that try again after ESTALE: mkdir(2) and link(2), for example, return that of their last name at once.
//
// The kernel acts on answers in any order: an earlier one may still take the dentry back to its old parent. So for retryTime after the
// last answer with another parent the mount is not sure where a node is, and treats each LOOKUP of it as a move.
//
// After rmdir(2), or a rename over a directory, the kernel fails all calls in the node that it had found there with ENOENT, for as long as
// anybody holds it. The directory may live on: another client has moved it away just in time, or it comes back from the trash. It then gets
// a further node id, too.

// inodeBits is how many bits of a node id are the inode's number. The others tell the node ids of one directory apart.
// A directory in a snapshot has its tag there, and so only one node id.
const inodeBits = 48

// dirNodes has the directories that the kernel knows, but for the root.
type dirNodes struct {
	doubled atomic.Int64 // how many have several node ids

	mu         sync.Mutex
	of         map[rfs.InodeID]*knownDir // guarded by mu
	rootListed bool                      // guarded by mu
}

type knownDir struct {
	nodes  []dirNode
	listed bool      // a program has opened it
	last   fuse.Attr // as the kernel got them with the last LOOKUP or GETATTR
}

type dirNode struct {
	id      uint64
	lookups uint64 // that the kernel has not forgotten
	parent  uint64 // node id, as the kernel was told last; 0: not known
	sure    bool   // the dentry is there and stays there, if the kernel has one
	dead    bool   // the kernel may take it for removed
	// The times of the last answer with this node, and of the last one with another parent.
	told, left time.Time
}

func (d *knownDir) under(parent uint64) int {
	return slices.IndexFunc(d.nodes, func(n dirNode) bool { return n.parent == parent })
}

func (d *knownDir) index(id uint64) int {
	return slices.IndexFunc(d.nodes, func(n dirNode) bool { return n.id == id })
}

// enter chooses the node id for an entry of parent, which goes to the kernel next. It reports whether the kernel may have to move a dentry for
// that, which it never has without mayMove.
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
		d.place(i, parent)
	}
	n.lookups, n.told = n.lookups+1, time.Now()
	d.last, out.NodeId = out.Attr, n.id
	return moves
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

// mayBeInside reports whether the kernel may have a node at or below another one. It cannot move that one into it (ELOOP). mu is held.
func (ds *dirNodes) mayBeInside(id, outer uint64) bool {
	for range len(ds.of) + int(ds.doubled.Load()) { // a longer way up is a circle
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

// isElsewhere reports whether the kernel may have a directory under other parents only.
func (ds *dirNodes) isElsewhere(ino rfs.InodeID, parent uint64) bool {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[ino]
	return d != nil && (d.under(parent) < 0 || !d.nodes[d.under(parent)].sure)
}

// isDoubled reports whether the kernel has several inodes of a directory. It must not keep names in them: a change in one does not reach the others.
func (ds *dirNodes) isDoubled(id uint64) bool {
	if ds.doubled.Load() == 0 {
		return false
	}
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[node(id)]
	return d != nil && len(d.nodes) > 1
}

// arrived notes that the kernel has moved a node as a LOOKUP told it.
func (ds *dirNodes) arrived(id uint64) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if n := ds.find(id); n != nil && n.parent != 0 && time.Since(n.left) > retryTime {
		n.sure = true
	}
}

// noteAttr is called with the answer to a GETATTR. It reports whether the mount is sure where the node is, or has given it up.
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

// place notes the parent of a node. What the kernel had there before is out of date.
func (d *knownDir) place(i int, parent uint64) {
	if old := d.under(parent); old >= 0 && old != i {
		d.nodes[old].parent, d.nodes[old].sure = 0, false
	}
	d.nodes[i].parent = parent
}

// renamed notes that the kernel moves an inode, if it is a directory, for a rename of this mount.
func (ds *dirNodes) renamed(ino rfs.InodeID, from, to uint64) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[ino]; d != nil && d.under(from) >= 0 {
		d.place(d.under(from), to)
	}
}

// removed notes that the kernel takes an inode for removed, if it is a directory. No LOOKUP gives its present nodes again.
func (ds *dirNodes) removed(ino rfs.InodeID) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[ino]; d != nil {
		for i := range d.nodes {
			n := &d.nodes[i]
			n.dead, n.parent, n.sure = true, 0, false
		}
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

// isListed reports whether a program may remember the names in a directory, and whether that is the mount's root.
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
		a, ok = d.last, true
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
		return
	}
	switch d.nodes = slices.Delete(d.nodes, i, i+1); len(d.nodes) {
	case 0:
		delete(ds.of, node(id))
	case 1:
		ds.doubled.Add(-1)
	}
}

// enterDir follows fillEntry for a name that may be a directory's.
func (fs *fileSystem) enterDir(h *fuse.InHeader, out *fuse.EntryOut, a *attr.Attr) {
	if !a.IsDir() {
		return
	}
	mayMove := fs.nodes.isElsewhere(a.Inode, h.NodeId) && !fs.retries.has(h.Pid) && onlyLooks(h.Pid)
	if fs.nodes.enter(out, h.NodeId, mayMove) {
		fs.retries.add(h.Pid, out.NodeId)
	}
	if out.EntryTimeout() > fs.opts.EntryTimeout {
		if old, _ := fs.mtimeMayAge(a); old { // with a LOOKUP each stat(2) of the path brings new attributes
			out.SetEntryTimeout(fs.opts.EntryTimeout)
		}
	}
}

// mtimeMayAge reports whether a directory that a program has listed may change while the kernel keeps its attributes. Such a program may
// list it again only if stat(2) shows a new mtime, as Python's import does. Changes of a delegated directory wait for the kernel from now on.
func (fs *fileSystem) mtimeMayAge(a *attr.Attr) (old, root bool) {
	listed, root := fs.nodes.isListed(a.Inode)
	return listed && fs.times.KeepAttr(a) == 0, root
}
