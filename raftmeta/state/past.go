package state

import (
	"cmp"
	"time"

	"rfs"
	"rfs/raftmeta/codec"
)

// past is what an inode knows since version 4. Clients see none of it.
type past struct {
	// cookie and dir say which entry gave the inode its last name. A file with several names may have lost that one since.
	cookie uint64
	dir    rfs.InodeID // 0: Attr.Parent
	// used is when a client last read or changed a file, in seconds since 1970 by the leader's clock. The client's own may be wrong.
	used uint32

	ghosts  uint32 // its names in the trash
	trashed bool   // it has no others, and is not open
	// origin is the first number of a directory that came back from the trash. Each return gives it a new one, since kernels keep a
	// removed directory dead while a process is in it.
	origin rfs.InodeID
}

// Flags of a past.
const (
	hasCookie = 1 << iota
	hasDir
	hasUsed
	hasGhosts
	hasOrigin
	isTrashed
)

// pastVersion begins the value of an inode that has a past.
const pastVersion = 2

// begin begins the value of an inode, which has about size bytes more.
func (p *past) begin(parent rfs.InodeID, size int) codec.Encoder {
	var flags uint8
	for i, has := range [...]bool{p.cookie != 0, p.dir != 0 && p.dir != parent, p.used != 0, p.ghosts != 0, p.origin != 0, p.trashed} {
		flags |= codec.Bit(has) << i
	}
	if flags == 0 {
		return codec.NewEncoder(size)
	}
	e := append(make(codec.Encoder, 0, size+16), pastVersion, flags)
	if flags&hasCookie != 0 {
		e.U64(p.cookie)
	}
	if flags&hasDir != 0 {
		e.U64(uint64(p.dir))
	}
	if flags&hasUsed != 0 {
		e.U32(p.used)
	}
	if flags&hasGhosts != 0 {
		e.U32(p.ghosts)
	}
	if flags&hasOrigin != 0 {
		e.U64(uint64(p.origin))
	}
	return e
}

// decode reads what begin wrote.
func (p *past) decode(d *codec.Decoder) {
	if version := d.U8(); version != pastVersion {
		d.Check(version == 1)
		return
	}
	flags := d.U8()
	d.Check(flags != 0 && flags < isTrashed<<1)
	if flags&hasCookie != 0 {
		p.cookie = d.U64()
	}
	if flags&hasDir != 0 {
		p.dir = rfs.InodeID(d.U64())
	}
	if flags&hasUsed != 0 {
		p.used = d.U32()
	}
	if flags&hasGhosts != 0 {
		p.ghosts = d.U32()
	}
	if flags&hasOrigin != 0 {
		p.origin = rfs.InodeID(d.U64())
	}
	p.trashed = flags&isTrashed != 0
}

// origin returns the number under which the trash has the removed names of a directory.
func (n *Inode) origin() rfs.InodeID { return cmp.Or(n.past.origin, n.Inode) }

// lastUse returns the time from which the age of an inode counts. Programs can set mtime, so that it says nothing.
func (n *Inode) lastUse() int64 {
	return max(n.Atime, n.Ctime, int64(n.past.used)*int64(time.Second))
}

// noteUse notes that the command uses a file, and reports whether that is news. The caller stores n.
func (t *Tx) noteUse(n *Inode) bool {
	now := uint32(t.served / int64(time.Second))
	if n.IsDir() || now <= n.past.used {
		return false
	}
	n.past.used = now
	return true
}
