package state

import (
	"cmp"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
)

// An extension has the fields that inodes have gained since cluster version 4. Of these, clients see only content.
type extension struct {
	// cookie and dir identify the directory entry that most recently gave the inode a name. For a file with several
	// names, that entry may have been removed since.
	cookie uint64
	dir    rfs.InodeID // 0: Attr.Parent
	// used is when a client last read or changed a file, in seconds since 1970. It comes from the leader's clock,
	// because the client's clock may be wrong.
	used uint32

	ghosts  uint32 // how many names the inode has in the trash, and how many fallbacks keep it
	trashed bool   // the inode has no other names, and is not open
	// origin is the original inode number of a directory that was restored from the trash. Each restore assigns a new
	// number, because kernels treat a removed directory as dead for as long as a process is in it.
	origin rfs.InodeID
	// content is the version of a file's bytes: the Raft index at which the service last heard that they changed; 0:
	// not since the file was made.
	content uint64
	writes  writes
	harm    *harm
}

// These flags say which fields a stored extension has.
const (
	hasCookie = 1 << iota
	hasDir
	hasUsed
	hasGhosts
	hasOrigin
	isTrashed
	hasContent
	hasShared
)

// extensionVersion is the first byte of a stored inode that has an extension.
const extensionVersion = 2

// begin starts the encoding of an inode with its extension, if it has one. About size more bytes will follow.
func (n *Inode) begin(size int) codec.Encoder {
	p := &n.ext
	var flags uint8
	for i, has := range [...]bool{p.cookie != 0, p.dir != 0 && p.dir != n.Parent, p.used != 0, p.ghosts != 0, p.origin != 0, p.trashed, p.content != 0, n.Shared.Version != 0} {
		flags |= codec.Bit(has) << i
	}
	if p.writes != (writes{}) {
		size += 48
	}
	e := make(codec.Encoder, 0, size+16)
	p.harm.encode(&e)
	if p.writes.encode(&e); flags == 0 {
		return append(e, 1)
	}
	e = append(e, extensionVersion, flags)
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
	if flags&hasContent != 0 {
		e.U64(p.content)
	}
	if flags&hasShared != 0 {
		e.U64(uint64(n.Shared.Object))
		e.I64(n.Shared.Bytes)
		e.U64(n.Shared.Version)
	}
	return e
}

// decodeExtension reads what begin wrote.
func (n *Inode) decodeExtension(d *codec.Decoder) {
	p := &n.ext
	version := d.U8()
	if version == harmVersion {
		p.harm = decodeHarm(d)
		version = d.U8()
	}
	if version == writesVersion {
		p.writes.decode(d)
		version = d.U8()
	}
	if version != extensionVersion {
		d.Check(version == 1)
		return
	}
	flags := d.U8()
	d.Check(flags != 0)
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
	if flags&hasContent != 0 {
		p.content = d.U64()
	}
	if flags&hasShared != 0 {
		n.Shared = attr.Shared{Object: rfs.InodeID(d.U64()), Bytes: d.I64(), Version: d.U64()}
		d.Check(n.Shared.Version != 0)
	}
	p.trashed = flags&isTrashed != 0
}

// origin returns the number under which the trash stores the removed names of a directory.
func (n *Inode) origin() rfs.InodeID { return cmp.Or(n.ext.origin, n.Inode) }

// lastUse returns the time from which the age of an inode counts. It ignores mtime, which programs can set to
// anything.
func (n *Inode) lastUse() int64 {
	return max(n.Atime, n.Ctime, int64(n.ext.used)*int64(time.Second))
}

// noteUse records that the command uses a file, and reports whether that has changed n. The caller stores n.
func (t *Tx) noteUse(n *Inode) bool {
	now := uint32(t.served / int64(time.Second))
	if n.IsDir() || now <= n.ext.used {
		return false
	}
	n.ext.used = now
	return true
}

// noteContent notes that the command changes the bytes of a file. The caller stores n.
func (t *Tx) noteContent(n *Inode) {
	if t.lineage != nil { // since version 4
		n.ext.content = t.index
		t.voidHash(n.Inode)
	}
}
