package dircache

import (
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// localOpens has the files that the session has open. Cache.mu guards it.
//
// An open for reading in a delegated directory is known here only, in unknown. No other session can write to the file or remove it
// before the directory is recalled, and the service hears of the open together with the answer to the recall. A file
// with opens of which the service knows gets no others, so that what the service says about its cache is true of all of them.
type localOpens struct {
	unknown map[rfs.InodeID]localOpen
	told    map[rfs.InodeID]int // opens that the service knows, or hears of next
	writing map[rfs.InodeID]int // of these, those for writing
	newest  uint64              // grant that the session got
}

type localOpen struct {
	dir   rfs.InodeID
	count int
}

// add notes an open for reading of a file in d, and returns its grant: newer than all that the client knows of the file.
func (o *localOpens) add(ino rfs.InodeID, d *localDir) uint64 {
	o.unknown[ino] = localOpen{d.attr.Inode, o.unknown[ino].count + 1}
	return o.newest
}

// begin counts an open that the service knows, or hears of next.
func (o *localOpens) begin(ino rfs.InodeID, mode attr.OpenMode) {
	if o.told[ino]++; mode&attr.OpenWrite != 0 {
		o.writing[ino]++
	}
}

// end undoes begin.
func (o *localOpens) end(ino rfs.InodeID, mode attr.OpenMode) {
	if uncount(o.told, ino); mode&attr.OpenWrite != 0 {
		uncount(o.writing, ino)
	}
}

// has reports whether the session has a file open.
func (o *localOpens) has(ino rfs.InodeID) bool { return o.told[ino] > 0 || o.unknown[ino].count > 0 }

// close takes off the open that f ends. It reports whether the service need not hear of f.
func (o *localOpens) close(ino rfs.InodeID, f *metapb.CloseOne) bool {
	mode := attr.OpenMode(f.GetMode())
	switch x := o.unknown[ino]; {
	case mode&(attr.OpenRead|attr.OpenWrite) == 0:
		return false
	case x.count == 0 || mode&attr.OpenWrite != 0:
		o.end(ino, mode)
		return false
	case x.count == 1:
		delete(o.unknown, ino)
	default:
		x.count--
		o.unknown[ino] = x
	}
	f.Mode &^= uint32(attr.OpenRead)
	return f.GetCommit() == nil && mode&attr.Accessed == 0
}

// tellOpens tells the service of the opens in a directory that only this session knows, where also returns true. mu is held.
func (c *Cache) tellOpens(also func(ino, dir rfs.InodeID) bool) {
	o := &c.opens
	for ino, x := range o.unknown {
		if !also(ino, x.dir) {
			continue
		}
		for range x.count {
			c.tellOpen(ino, x.dir)
		}
		delete(o.unknown, ino)
	}
}

// tellOpen puts an open for reading into the backlog. mu is held.
func (c *Cache) tellOpen(ino, dir rfs.InodeID) {
	cmd := &metapb.Command{Time: time.Now().UnixNano(), Op: &metapb.Command_Open{Open: &metapb.Open{Inode: uint64(ino), Mode: uint32(attr.OpenRead)}}}
	c.backlog.add(deferred{cmd: cmd, on: concerns{dir, 0, ino}})
	c.opens.begin(ino, attr.OpenRead)
}

// beginOpen notes that the service is about to hear of an open. The caller calls endOpen with the answer.
func (c *Cache) beginOpen(ino rfs.InodeID, mode attr.OpenMode) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.opens.begin(ino, mode)
}

func (c *Cache) endOpen(ino rfs.InodeID, mode attr.OpenMode, rep *metapb.Response, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.opens.newest = max(c.opens.newest, rep.GetOpen().GetGrant())
	if err != nil {
		c.opens.end(ino, mode)
	}
	if a := rep.GetAttr(); a.GetShared() != nil { // the open may have given the file a new object
		p := spot{inode: rfs.InodeID(a.GetInode())}
		if f := c.files[p.inode]; f != nil && f.attr.Shared != attr.SharedFromPB(a.GetShared()) {
			c.forget(p)
		}
		if c.asking > 0 {
			c.changed[p] = struct{}{}
		}
	}
}
