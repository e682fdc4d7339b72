package state

import (
	"encoding/binary"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// delegatedLinks returns a link group (attr.GroupSize) that must be given back before cmd, because cmd changes or opens one of its files through a name. 0: there is none.
//
// The session that asks may keep the group if its command says which inode has the name. Else it cannot know which attributes to forget.
func (s *Machine) delegatedLinks(t *Tx, cmd *metapb.Command) rfs.InodeID {
	if op := cmd.GetCreate(); cmd.GetUnlink() == nil && cmd.GetRename() == nil && (op == nil || op.GetExcl()) {
		return 0
	}
	for i, at := range attr.Subjects(cmd) {
		if at.Inode == 0 {
			continue
		}
		ino, spared := t.findEntry(rfs.InodeID(at.Inode), at.Name).ent.inode, rfs.SessionID(0)
		if ino == attr.Expected(cmd)[i] {
			spared = rfs.SessionID(cmd.GetSession())
		}
		if group := s.heldGroup(t, spared, ino); group != 0 {
			return group
		}
	}
	return 0
}

// heldGroup returns the link group of an inode if a session other than id has it, or 0.
func (s *Machine) heldGroup(t *Tx, id rfs.SessionID, ino rfs.InodeID) rfs.InodeID {
	group := attr.GroupOf(ino)
	if _, o := s.holder(id, group); o != nil {
		if n := t.readNode(ino); n != nil && n.IsLinked() {
			return group
		}
	}
	return 0
}

// groupNode returns a link group as the directory that sessions take it for.
func groupNode(group rfs.InodeID) *Inode {
	return &Inode{Attr: attr.Attr{Inode: group, Mode: attr.TypeDir, Size: attr.GroupSize}}
}

// listGroup lists the files of a link group. Their cookies are their inode numbers.
func listGroup(r reader, op *metapb.Readdir) (*metapb.Response, error) {
	x, l := attr.GroupRange(rfs.InodeID(op.GetInode())), newListing(r, op)
	err := r.scan(keyOf(r.half, kInode), keyOf(r.half, kInode).u64(max(x.Next, op.GetCookie()+1)), func(k, v []byte) (bool, error) {
		ino := binary.BigEndian.Uint64(k)
		if ino >= x.End {
			return false, nil
		}
		n, err := decodeNode(rfs.InodeID(ino), v)
		if err != nil || !n.IsLinked() {
			return true, err
		}
		return l.add(&metapb.DirEntry{Name: []byte(attr.NameInGroup(n.Inode)), Inode: ino, Type: n.Type(), Cookie: ino}, n)
	})
	return l.rep, err
}
