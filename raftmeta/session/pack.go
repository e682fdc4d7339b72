package session

import (
	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Small files in packs (attr.Place). The service hears of such a file once, when its bytes are on the targets: its Create then has the size
// and the place, and no Open or Close follows.
//
//	HoldName       a program closes a new file: its name stays in the backlog
//	packHeld       before the next report, the client writes the bytes of all such files as packs
//	PackFiles      puts the places into the Creates
//	ReleaseName    the file has shards of its own, or will have
//
// Of an empty file, too, the service hears once, if it is closed before the next report.

// packDelay is how much longer a report waits if names are held, so that packs get full.
const packDelay = 4 * backlogDelay

// isHolding reports whether names are held, and another report would have room for more.
func (q *backlog) isHolding() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.ops) < maxBatch {
		for _, m := range q.made {
			if m.held {
				return true
			}
		}
	}
	return false
}

// A madeFile is a file that this session made, and of which the service has not heard.
type madeFile struct {
	create *metapb.Create
	number uint64            // of the change that makes it
	sealed bool              // no more changes join that one
	open   bool              // for writing since it was made, and the size was not set
	held   bool              // its name is
	later  []*metapb.Setattr // changes of its attributes that follow
}

// A PackedFile is one file in a pack, for PackFiles.
type PackedFile struct {
	Inode rfs.InodeID
	Spec  attr.CommitSpec // has the Place
	// Settled says that the file was not written since its attributes were last changed.
	Settled bool
}

// noteMade notes a new file, and what happens to it. mu is held.
func (q *backlog) noteMade(d *deferred) {
	op, set := d.cmd.GetCreate(), d.cmd.GetSetattr()
	switch m := q.made[d.on[2]]; {
	case op.GetMade() != nil:
		q.made[d.on[2]] = &madeFile{create: op, number: q.added, open: attr.OpenMode(op.GetOpen())&attr.OpenWrite != 0}
	case m != nil && (d.cmd.GetUnlink() != nil && !attr.IsGroup(d.on[1]) || set != nil && set.Size != nil): // a linked file may have another name
		m.open, m.held = false, false
	case m != nil && set != nil:
		m.later = append(m.later, set)
	}
}

// closeMade takes the open off the change that makes a file, if the service has not heard of it, and f ends this open without having written.
func (q *backlog) closeMade(f *metapb.CloseOne) bool {
	ino := rfs.InodeID(f.GetInode())
	q.mu.Lock()
	defer q.mu.Unlock()
	m := q.made[ino]
	if m == nil || !m.open || m.held || f.GetCommit() != nil || f.GetMode() != m.create.GetOpen()|uint32(attr.Unwritten) {
		return false
	}
	m.create.Open, m.open = 0, false
	return true
}

// untilHeld returns how many of the next n changes come before the first held name, and forgets the files that they make. mu is held.
func (q *backlog) untilHeld(n int) int {
	for i := range n {
		ino := rfs.InodeID(q.ops[i].cmd.GetCreate().GetMade().GetInode())
		if m := q.made[ino]; m != nil && m.held {
			return i
		}
		delete(q.made, ino)
	}
	return n
}

// HoldName keeps the name of a file from the service that this session made and has open for writing once, until PackFiles or ReleaseName. It
// returns false if the service may have heard of the name.
func (c *Client) HoldName(ino rfs.InodeID) bool {
	q := &c.backlog
	q.mu.Lock()
	defer q.mu.Unlock()
	m := q.made[ino]
	if m == nil || !m.open || !q.open {
		return false
	}
	m.held = true
	return true
}

// ReleaseName undoes HoldName.
func (c *Client) ReleaseName(ino rfs.InodeID) {
	c.backlog.mu.Lock()
	defer c.backlog.mu.Unlock()
	if m := c.backlog.made[ino]; m != nil {
		m.held = false
	}
}

// BeginPack notes that the client is about to write the pack that ends with a file whose name is held. The service deletes a pack without files.
func (c *Client) BeginPack(last rfs.InodeID) bool {
	c.backlog.mu.Lock()
	defer c.backlog.mu.Unlock()
	m := c.backlog.made[last]
	if m != nil && m.held {
		m.create.Pack = true
		return true
	}
	return false
}

// PackFiles closes files whose names are held, and whose bytes are in packs. It returns which ones: the others have changed.
func (c *Client) PackFiles(files []PackedFile) map[rfs.InodeID]bool {
	n, q := &c.names, &c.backlog
	n.mu.Lock()
	defer n.mu.Unlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	done := map[rfs.InodeID]bool{}
	for i := range files {
		x := &files[i]
		f, m := n.files[x.Inode], q.made[x.Inode]
		if m == nil || !m.held || !q.open || len(m.later) > 0 && !x.Settled {
			continue
		}
		m.create.Open, m.create.Commit = 0, c.commitOf(x.Inode, &x.Spec)
		for _, op := range m.later { // they set other times than the last write did
			op.Commit = nil
		}
		q.packed = max(q.packed, m.number)
		m.open, m.held = false, false
		packedFiles.Inc()
		n.opens.end(x.Inode)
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

// packHeld has the client pack the files whose names are held.
func (c *Client) packHeld() {
	if s := c.session(); s != nil && s.events.Reporting != nil {
		s.events.Reporting()
	}
}
