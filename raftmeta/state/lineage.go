package state

import (
	"cmp"
	"encoding/binary"
	"slices"

	"rfs"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// lineage finds the way from an inode up to the root. Since version 4 each inode knows the entry that names it. Older ones learn theirs
// after the upgrade, in steps that the leader asks for:
//
//	RaiseVersion -> NoteNames, NoteNames, ... over all entries -> done
type lineage struct {
	*store
	naming *naming // nil: all inodes know their names
	// spots has directories that commands have looked up, each with all above it. It follows from the keys, and belongs to the goroutine that calls Update.
	spots map[rfs.InodeID]*spot
}

// naming is the entry with which the next NoteNames begins.
type naming struct {
	dir    rfs.InodeID
	cookie uint64
}

// A spot is a directory that can be reached from the root.
type spot struct {
	up   *spot // nil: it is the root
	dir  rfs.InodeID
	name []byte // nil: not known yet
}

const (
	// maxSpots bounds lineage.spots.
	maxSpots = 1 << 16
	// namingStep is how many entries a NoteNames takes. They take some milliseconds.
	namingStep = 512
)

func (l *lineage) load(r reader) error {
	l.naming, l.spots = nil, map[rfs.InodeID]*spot{}
	return r.loadAll(loader{kNaming, func(_, v []byte) error {
		d := codec.NewDecoder(v)
		l.naming = &naming{rfs.InodeID(d.U64()), d.U64()}
		return d.End("naming of inodes")
	}})
}

// named tells n which entry names it from now on; dir 0: none. A nil lineage does nothing.
func (l *lineage) named(n *Inode, dir rfs.InodeID, cookie uint64) {
	if l == nil {
		return
	}
	n.past.dir, n.past.cookie = dir, cookie
	if l.spots[n.Inode] != nil {
		clear(l.spots)
	}
}

// nameOf returns the directory and the name that an inode knows, or no name if it has lost that one.
func (r reader) nameOf(n *Inode) (dir rfs.InodeID, name []byte, err error) {
	dir = cmp.Or(n.past.dir, n.Parent)
	v, err := r.get(r.entryKey(dir, n.past.cookie))
	if v == nil || err != nil {
		return dir, nil, err
	}
	x, err := decodeDirent(v)
	if x.inode != n.Inode {
		return dir, nil, err
	}
	return dir, x.name, err
}

// spot returns the spot of a directory, or nil if it was removed. It looks into known first, and adds to it.
func (r reader) spot(dir rfs.InodeID, known map[rfs.InodeID]*spot) (*spot, error) {
	if s := known[dir]; s != nil {
		return s, nil
	}
	s := &spot{dir: dir}
	if dir != rfs.RootInode {
		d, err := r.node(dir)
		if d == nil || d.Nlink == 0 || err != nil {
			return nil, err
		}
		if s.up, err = r.spot(d.Parent, known); s.up == nil || err != nil {
			return nil, err
		}
		if _, s.name, err = r.nameOf(d); err != nil {
			return nil, err
		}
	}
	known[dir] = s
	return s, nil
}

// spotOf is spot for a command.
func (l *lineage) spotOf(t *Tx, dir rfs.InodeID) *spot {
	if len(l.spots) > maxSpots {
		clear(l.spots)
	}
	s, err := t.spot(dir, l.spots)
	t.fail(err)
	return s
}

// fromRoot returns s and all above it, the root first.
func (s *spot) fromRoot() (all []*spot) {
	for ; s != nil; s = s.up {
		all = append(all, s)
	}
	slices.Reverse(all)
	return all
}

// isWithin reports whether s is a directory or below it.
func (s *spot) isWithin(dir rfs.InodeID) bool {
	for s != nil && s.dir != dir {
		s = s.up
	}
	return s != nil
}

// stillNaming refuses what needs the paths of inodes.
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

// noteNames tells the inodes of the next entries their names.
func (l *lineage) noteNames(t *Tx) *metapb.Response {
	if l.naming == nil {
		return &metapb.Response{}
	}
	var next *naming
	room := namingStep
	t.fail(t.scan(keyOf(t.half, kEntry), t.entryKey(l.naming.dir, l.naming.cookie), func(k, v []byte) (bool, error) {
		at := naming{inoAt(k), binary.BigEndian.Uint64(k[8:])}
		if room--; room < 0 {
			next = &at
			return false, nil
		}
		x, err := decodeDirent(v)
		if n := t.readNode(x.inode); n != nil && n.past.cookie == 0 {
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
