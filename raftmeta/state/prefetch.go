package state

import (
	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Prefetch reads into the cache the inodes, entries and packs that commands name, so that Apply need not wait for the
// disk while it locks the queries out. It takes no lock but the cache's, and may run beside any other method but
// OpenHalf. It ignores errors: Apply meets them again.
func (s *Machine) Prefetch(cmds ...*metapb.Command) {
	p := prefetch{r: reader{r: newest{staged: &s.staged}, half: s.half, cache: s.cache}}
	for _, cmd := range cmds {
		p.command(cmd)
		for _, c := range cmd.GetBatch().GetCommands() {
			p.command(c)
		}
	}
}

// A prefetch remembers the last directory and pack, since most changes of a report share them.
type prefetch struct {
	r         reader
	dir, pack rfs.InodeID
	hasNames  bool // dir exists and is not empty
}

func (p *prefetch) command(cmd *metapb.Command) {
	for _, at := range attr.Subjects(cmd) {
		if len(at.Name) > 0 {
			p.name(rfs.InodeID(at.Inode), at.Name)
		} else {
			p.inode(rfs.InodeID(at.Inode))
		}
	}
	for _, f := range cmd.GetClose().GetFiles() {
		p.inode(rfs.InodeID(f.GetInode()))
	}
	p.inode(rfs.InodeID(cmd.GetCreate().GetOver()))
	p.readPack(rfs.InodeID(cmd.GetCreate().GetCommit().GetPlace().GetPack()))
}

func (p *prefetch) name(dir rfs.InodeID, name []byte) {
	if dir != p.dir {
		d, _ := p.r.node(dir)
		p.dir, p.hasNames = dir, d != nil && d.Size > 0
	}
	if p.hasNames {
		at, _ := p.r.find(dir, name)
		p.inode(at.ent.inode)
	}
}

func (p *prefetch) inode(ino rfs.InodeID) {
	if ino == 0 {
		return
	}
	var n Inode
	if v, _ := p.r.get(keyOf(p.r.half, kInode).ino(ino)); v != nil && n.decode(ino, v) == nil {
		p.readPack(n.Place.Pack)
	}
}

func (p *prefetch) readPack(id rfs.InodeID) {
	if id != 0 && id != p.pack {
		p.pack = id
		_, _ = p.r.get(keyOf(p.r.half, kPack).ino(id))
	}
}
