package dircache

import (
	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The service hears of a new file once, when its bytes are on the targets: its Create then has the size, for a small file
// the place in a pack (attr.Place), and no Open or Close follows.
//
//	HoldName       a program closes a new file: its name stays in the backlog
//	Report         before the next batch, the client writes the bytes of all such files
//	PackFiles      puts the sizes and places into the Creates
//	ReleaseName    the file is still in use, and a Close will follow
//
// Of an empty file, too, the service hears once, if it is closed before the next report.

// packDelay is how much longer a report waits if names are withheld, so that packs get full.
const packDelay = 4 * backlogDelay

// isWithholding reports whether names are withheld, and another report would have room for more.
func (q *Backlog) isWithholding() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ops) < maxBatch {
		for _, m := range q.made {
			if m.withheld {
				return true
			}
		}
	}
	return false
}

// A madeFile is a file that this session made or overwrote, of which the service has not heard.
type madeFile struct {
	create   *metapb.Create
	number   uint64            // of the change that makes it
	sealed   bool              // no more changes merge into that one
	open     bool              // for writing since it was made, and the size was not set
	withheld bool              // its name stays in the backlog
	reopened bool              // its next bytes must not outlive the changes that follow the Create
	later    []*metapb.Setattr // changes of its attributes that follow
}

// A PackedFile is one written file, for PackFiles.
type PackedFile struct {
	Inode rfs.InodeID
	Spec  attr.CommitSpec // has all writes, and the Place of a file in a pack
	// Settled says that the file was not written since its attributes were last changed.
	Settled bool
}

// noteMade notes a new file, and what happens to it. mu is held.
func (q *Backlog) noteMade(d *deferred) {
	op, set := d.cmd.GetCreate(), d.cmd.GetSetattr()
	switch m := q.made[d.on[2]]; {
	case op.GetMade() != nil:
		q.made[d.on[2]] = &madeFile{create: op, number: q.added, open: attr.OpenMode(op.GetOpen())&attr.OpenWrite != 0}
		if q.newest = d.on[2]; op.GetOver() != 0 {
			q.overwrites[d.on[2]], q.made[d.on[2]].reopened = q.added, op.GetOpen() == 0
		}
	case m != nil && (d.cmd.GetUnlink() != nil && !attr.IsGroup(d.on[1]) || set != nil && set.Size != nil): // a linked file may have another name
		m.open, m.withheld = false, false
	case m != nil && set != nil:
		m.later = append(m.later, set)
	}
}

// closeMade takes the open off the change that makes a file, if the service has not heard of it, and f ends this open without having written.
func (q *Backlog) closeMade(f *metapb.CloseOne) bool {
	ino := rfs.InodeID(f.GetInode())
	q.mu.Lock()
	defer q.mu.Unlock()
	m := q.made[ino]
	if m == nil || !m.open || m.withheld || f.GetCommit() != nil || f.GetMode() != m.create.GetOpen()|uint32(attr.Unwritten) {
		return false
	}
	m.create.Open, m.open = 0, false
	return true
}

// untilWithheld returns how many of the next n changes come before the first withheld name, and forgets the files that they make.
// mu is held.
func (q *Backlog) untilWithheld(n int) int {
	for i := range n {
		ino := q.ops[i].on[2]
		m := q.made[ino]
		if m == nil || m.create != q.ops[i].cmd.GetCreate() {
			continue
		}
		if m.withheld {
			return i
		}
		delete(q.made, ino)
	}
	return n
}

// HoldName keeps the name of a file from the service that this session made and has open for writing once, until PackFiles or ReleaseName. It
// returns false if the service may have heard of the name.
func (q *Backlog) HoldName(ino rfs.InodeID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	m := q.made[ino]
	if m == nil || !m.open || !q.open {
		return false
	}
	m.withheld = true
	return true
}

// ReleaseName undoes HoldName.
func (q *Backlog) ReleaseName(ino rfs.InodeID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if m := q.made[ino]; m != nil {
		m.withheld = false
	}
}

// Reopened notes that a program has opened a file for writing once more, after ReleaseName.
func (q *Backlog) Reopened(ino rfs.InodeID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if m := q.made[ino]; m != nil {
		m.open, m.reopened = false, true
	}
}

// BeginPack notes that the client is about to write the pack that ends with a file whose name is withheld. The service deletes a pack without files.
func (q *Backlog) BeginPack(last rfs.InodeID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	m := q.made[last]
	if m != nil && m.withheld {
		m.create.Pack = true
		return true
	}
	return false
}

// PackFiles closes files whose names are withheld, and whose bytes are on the targets. It returns which ones: the others have changed.
func (c *Cache) PackFiles(files []PackedFile, commitOf func(rfs.InodeID, *attr.CommitSpec) *metapb.Commit) map[rfs.InodeID]bool {
	q := c.backlog
	c.mu.Lock()
	defer c.mu.Unlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	done, last := map[rfs.InodeID]bool{}, uint64(0)
	for i := range files {
		if m := q.made[files[i].Inode]; m != nil {
			last = max(last, m.number)
		}
	}
	for i := range files {
		x := &files[i]
		f, m := c.files[x.Inode], q.made[x.Inode]
		if m == nil || !m.withheld || !q.open || len(m.later) > 0 && !x.Settled {
			continue
		}
		if f == nil && q.last[rfs.InodeID(m.create.GetParent())] < last { // another session could empty the pack before its last name is reported
			continue
		}
		m.create.Open, m.create.Commit = 0, commitOf(x.Inode, &x.Spec)
		for _, op := range m.later { // they set other times than the last write did
			op.Commit = nil
		}
		if m.open, m.withheld = false, false; x.Spec.Place != nil {
			q.packed = max(q.packed, m.number)
			packedFiles.Inc()
		}
		c.opens.end(x.Inode, attr.OpenWrite)
		if done[x.Inode] = true; f == nil { // the directory is being given back
			continue
		}
		f.writers--
		a := f.attr
		f.attr.Commit(m.create.Commit)
		if len(m.later) > 0 {
			f.attr.Atime, f.attr.Mtime, f.attr.Ctime = a.Atime, a.Mtime, a.Ctime
		}
		f.attr.Change++ // answers from before are older
	}
	return done
}
