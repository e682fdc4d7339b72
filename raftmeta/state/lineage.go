package state

import (
	"cmp"
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// lineage finds the path from an inode up to the root. Since version 4, each inode records the directory entry that
// names it. Older inodes get that record after the upgrade, in steps that the leader proposes:
//
//	RaiseVersion -> NoteNames, NoteNames, ... over all entries -> done
type lineage struct {
	*store
	naming *naming // nil: all inodes know their names
	// paths caches the directories that commands have looked up, with their ancestors. It is derived from the keys,
	// and only the goroutine that calls Update uses it.
	paths map[rfs.InodeID]*pathNode
	ages  map[int64]int // how many rules that tops inherit have each AgeRule.older (heritage.go)
	// via counts the tops that lie below directories of each further group.
	via map[uint32]int
}

// naming is the entry with which the next NoteNames begins.
type naming struct {
	dir    rfs.InodeID
	cookie uint64
}

// A pathNode is a directory with a link to its parent, and so a path from the root.
type pathNode struct {
	up   *pathNode // nil: it is the root
	dir  rfs.InodeID
	name []byte             // nil: not known yet
	from *grouppb.Inherited // of a top
}

const (
	// maxPathNodes bounds lineage.paths.
	maxPathNodes = 1 << 16
	// namingStep is how many entries one NoteNames processes, which takes a few milliseconds.
	namingStep = 512
)

func (l *lineage) load(r reader) error {
	l.naming, l.paths, l.ages, l.via = nil, map[rfs.InodeID]*pathNode{}, map[int64]int{}, map[uint32]int{}
	return r.loadAll(loader{kTop, l.loadTop}, loader{kNaming, func(_, v []byte) error {
		d := codec.NewDecoder(v)
		l.naming = &naming{rfs.InodeID(d.U64()), d.U64()}
		return d.End("naming of inodes")
	}})
}

// named records in n which entry names it from now on. dir is 0 if none does. A nil lineage does nothing.
func (l *lineage) named(n *Inode, dir rfs.InodeID, cookie uint64) {
	if l == nil {
		return
	}
	n.ext.dir, n.ext.cookie = dir, cookie
	if l.paths[n.Inode] != nil {
		clear(l.paths)
	}
}

// nameOf returns the directory and the name of the entry that an inode has recorded. The name is nil if that entry no
// longer names the inode.
func (r reader) nameOf(n *Inode) (dir rfs.InodeID, name []byte, err error) {
	dir = cmp.Or(n.ext.dir, n.Parent)
	v, err := r.get(r.entryKey(dir, n.ext.cookie))
	if v == nil || err != nil {
		return dir, nil, err
	}
	x, err := decodeDirent(v)
	if x.inode != n.Inode {
		return dir, nil, err
	}
	return dir, x.name, err
}

// pathNode returns the path of a directory, or nil if it was removed. It uses known as a cache.
func (r reader) pathNode(dir rfs.InodeID, known map[rfs.InodeID]*pathNode) (*pathNode, error) {
	if s := known[dir]; s != nil {
		return s, nil
	}
	s := &pathNode{dir: dir}
	if dir != rfs.RootInode {
		d, err := r.node(dir)
		if d == nil || d.Nlink == 0 || err != nil {
			return nil, err
		}
		if s.up, err = r.pathNode(d.Parent, known); s.up == nil || err != nil {
			return nil, err
		}
		if _, s.name, err = r.nameOf(d); err != nil {
			return nil, err
		}
		if s.from, err = r.inheritedBy(d); err != nil {
			return nil, err
		}
	}
	known[dir] = s
	return s, nil
}

// pathOf returns the path of a directory while a command is applied.
func (l *lineage) pathOf(t *Tx, dir rfs.InodeID) *pathNode {
	if len(l.paths) > maxPathNodes {
		clear(l.paths)
	}
	s, err := t.pathNode(dir, l.paths)
	t.fail(err)
	return s
}

// fromRoot returns s and its ancestors, the root first.
func (s *pathNode) fromRoot() (all []*pathNode) {
	for ; s != nil; s = s.up {
		all = append(all, s)
	}
	slices.Reverse(all)
	return all
}

// isWithin reports whether s is the directory dir, or lies below it.
func (s *pathNode) isWithin(dir rfs.InodeID) bool {
	for s != nil && s.dir != dir {
		s = s.up
	}
	return s != nil
}

// stillNaming refuses a request that needs paths while some inodes have not recorded their names yet.
func stillNaming() *metapb.Response {
	return metapb.Refuse(wire.StatusWouldBlock, "the metadata service still notes the names of the files that are older than the upgrade: try again later")
}

func (l *lineage) putNaming(t *Tx, at *naming) {
	if l.naming = at; at == nil {
		t.del(keyOf(t.half, kNaming))
		return
	}
	t.set(keyOf(t.half, kNaming), encodeNumbers(uint64(at.dir), at.cookie))
	t.effects.Queued = true
}

// noteNames processes the next namingStep directory entries, and records each entry in the inode that it names.
func (l *lineage) noteNames(t *Tx) *metapb.Response {
	if l.naming == nil {
		return &metapb.Response{}
	}
	var next *naming
	budget := namingStep
	t.fail(t.scan(keyOf(t.half, kEntry), t.entryKey(l.naming.dir, l.naming.cookie), func(k, v []byte) (bool, error) {
		at := naming{inoAt(k), binary.BigEndian.Uint64(k[8:])}
		if budget--; budget < 0 {
			next = &at
			return false, nil
		}
		x, err := decodeDirent(v)
		if n := t.readNode(x.inode); n != nil && n.ext.cookie == 0 {
			l.named(n, at.dir, at.cookie)
			t.putQuietly(n)
		}
		return true, err
	}))
	l.putNaming(t, next)
	return &metapb.Response{}
}

// IsNaming reports whether a NoteNames has work to do.
func (l *lineage) IsNaming() bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.naming != nil
}
