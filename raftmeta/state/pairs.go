package state

import (
	"encoding/binary"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
)

// Pairs decodes the pairs of a backup for a check of the whole state. A function that is nil gets nothing. The pairs
// come in the order of their keys: first the counters, then the entries, the inodes, the open files, and the rest.
type Pairs struct {
	// Counters gets the number that the next inode has, and how many inodes there are.
	Counters func(next rfs.InodeID, inodes uint64) error
	Entry    func(e Entry) error
	Inode    func(n *Inode) error
	// Open gets an inode that a session has open, or had when it ended, and directories that are being removed.
	Open func(ino rfs.InodeID) error
	// Unnamed gets inode numbers that may have shards on the targets, although there are no such inodes: sessions have
	// them reserved, or they were removed lately.
	Unnamed func(r attr.InodeRange) error
}

// An Entry is a name in a directory.
type Entry struct {
	Dir, Inode rfs.InodeID
	Cookie     uint64
	Type       uint32 // as in st_mode
}

// Written reports whether a client may have sent bytes of the file to targets.
func (n *Inode) Written() bool { return n.written }

// Trashed reports whether only the trash has names of the inode.
func (n *Inode) Trashed() bool { return n.past.trashed }

// Decode decodes a pair.
func (p *Pairs) Decode(k, v []byte) error {
	if len(k) == 0 {
		return codec.ErrValue
	}
	kind, k := k[0], k[1:]
	if need := map[byte]int{kInode: 8, kPack: 8, kEntry: 16, kOpen: 12, kNumbers: 12, kRemoved: 16}[kind]; len(k) < need {
		return codec.ErrValue
	}
	switch {
	case kind == kCounter && p.Counters != nil:
		c, err := decodeCounters(v)
		if err != nil {
			return err
		}
		return p.Counters(rfs.InodeID(c.NextInode), c.Inodes)
	case kind == kEntry && p.Entry != nil:
		x, err := decodeDirent(v)
		if err != nil || x.typ == 0 {
			return err
		}
		return p.Entry(Entry{Dir: inoAt(k), Inode: x.inode, Cookie: binary.BigEndian.Uint64(k[8:]), Type: uint32(x.typ) << 12})
	case kind == kInode && p.Inode != nil:
		n, err := decodeNode(inoAt(k), v)
		if err != nil {
			return err
		}
		return p.Inode(n)
	case kind == kOpen && p.Open != nil && !attr.IsGroup(inoAt(k)) && attr.TopOf(inoAt(k)) == 0:
		return p.Open(inoAt(k))
	case kind == kRemoved && p.Open != nil:
		return p.Open(inoAt(k[8:]))
	case kind == kNumbers && p.Unnamed != nil:
		if len(v) != 8 {
			return codec.ErrValue
		}
		return p.Unnamed(attr.InodeRange{Next: binary.BigEndian.Uint64(v), End: binary.BigEndian.Uint64(k[4:])})
	case kind == kPack && p.Unnamed != nil:
		id := binary.BigEndian.Uint64(k)
		x, err := decodePack(v)
		if err == nil {
			err = p.Unnamed(attr.InodeRange{Next: id, End: id + 1})
		}
		if err != nil || x.next == 0 {
			return err
		}
		return p.Unnamed(attr.InodeRange{Next: uint64(x.next), End: uint64(x.next) + 1})
	case kind == kPurge && p.Unnamed != nil:
		q, err := decodePurge(v)
		if err != nil {
			return err
		}
		n := uint64(1)
		if q.Layout.K == 0 {
			n = uint64(q.Layout.Unit)
		}
		return p.Unnamed(attr.InodeRange{Next: uint64(q.Inode), End: uint64(q.Inode) + n})
	}
	return nil
}
