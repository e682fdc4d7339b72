package mount

import (
	"slices"
	"sync"
	"sync/atomic"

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
// The first way is better where it works: the paths of working directories and the mounts in the directory follow the move.

// inodeBits is how many bits of a node id are the inode's number. The others tell the node ids of one directory apart.
const inodeBits = 48

// dirNodes has the directories that the kernel knows, but for the root.
type dirNodes struct {
	doubled atomic.Int64 // how many have several node ids

	mu sync.Mutex
	of map[rfs.InodeID]*knownDir // guarded by mu
}

type knownDir struct {
	nodes []dirNode
	last  fuse.Attr // as the kernel got them with the last LOOKUP or GETATTR
}

type dirNode struct {
	id      uint64
	lookups uint64 // that the kernel has not forgotten
	parent  uint64 // node id; 0: not known
	// The thread mover was told that the directory is in movedTo.
	mover   uint32
	movedTo uint64
}

func (d *knownDir) under(parent uint64) int {
	return slices.IndexFunc(d.nodes, func(n dirNode) bool { return n.parent == parent })
}

func (d *knownDir) index(id uint64) int {
	return slices.IndexFunc(d.nodes, func(n dirNode) bool { return n.id == id })
}

// enter chooses the node id for an entry of parent, which goes to the kernel next. It reports whether the kernel has to move a dentry for
// that. If the thread cannot try its call again, the kernel never has to.
func (ds *dirNodes) enter(out *fuse.EntryOut, parent uint64, tid uint32, lastTry bool) (moves bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	ino := node(out.NodeId)
	d := ds.of[ino]
	if d == nil {
		if ds.of == nil {
			ds.of = map[rfs.InodeID]*knownDir{}
		}
		d = new(knownDir)
		ds.of[ino] = d
	}
	i := d.under(parent)
	if moves = i < 0 && len(d.nodes) > 0 && !lastTry; moves {
		i = len(d.nodes) - 1
		d.nodes[i].parent, d.nodes[i].mover, d.nodes[i].movedTo = 0, tid, parent
		out.SetAttrTimeout(0)
	} else if i < 0 {
		id := uint64(ino)
		for d.index(id) >= 0 {
			id += 1 << inodeBits
		}
		i, d.nodes = len(d.nodes), append(d.nodes, dirNode{id: id, parent: parent})
		if i == 1 {
			ds.doubled.Add(1)
		}
	}
	d.nodes[i].lookups++
	d.last, out.NodeId = out.Attr, d.nodes[i].id
	return moves
}

// isElsewhere reports whether the kernel may have a directory under other parents only.
func (ds *dirNodes) isElsewhere(ino rfs.InodeID, parent uint64) bool {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[ino]
	return d != nil && d.under(parent) < 0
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

// noteAttr is called with the answer to a GETATTR. It reports whether that shows the end of a move.
func (ds *dirNodes) noteAttr(id uint64, tid uint32, a *fuse.Attr) (moved bool) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[node(id)]
	if d == nil {
		return false
	}
	d.last = *a
	if i := d.index(id); i >= 0 && d.nodes[i].movedTo != 0 && d.nodes[i].mover == tid && d.under(d.nodes[i].movedTo) < 0 {
		d.place(i, d.nodes[i].movedTo)
		return true
	}
	return false
}

// place notes the parent of a node. What the kernel had there before is out of date.
func (d *knownDir) place(i int, parent uint64) {
	if old := d.under(parent); old >= 0 {
		d.nodes[old].parent = 0
	}
	d.nodes[i].parent, d.nodes[i].movedTo = parent, 0
}

// renamed notes that the kernel moves an inode, if it is a directory, for a rename of this mount.
func (ds *dirNodes) renamed(ino rfs.InodeID, from, to uint64) {
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if d := ds.of[ino]; d != nil {
		i := d.under(from)
		if i < 0 {
			i = slices.IndexFunc(d.nodes, func(n dirNode) bool { return n.movedTo == from })
		}
		if i >= 0 {
			d.place(i, to)
		}
	}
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
	if a.IsDir() && fs.nodes.enter(out, h.NodeId, h.Pid, fs.retries.has(h.Pid)) {
		fs.retries.add(h.Pid) // the kernel itself may come upon ESTALE
	}
}
