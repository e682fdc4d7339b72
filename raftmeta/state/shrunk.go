package state

import (
	"rfs"
	"rfs/raftmeta/metapb"
)

// shrunk knows when files last lost bytes by a truncation, so that a reader can tell whether one has overtaken its read (attr.Attr.Shrunk). It is in
// memory only. Files share its places, so that an index may be that of another file, and too high.
type shrunk struct {
	*store
	at [1 << shrunkBits]uint64
}

const shrunkBits = 12

func (s *shrunk) load(reader) error {
	for i := range s.at {
		s.at[i] = s.index
	}
	return nil
}

// place returns where the index of a file is. Clients take their inode numbers in blocks, so these are spread.
func (s *shrunk) place(ino rfs.InodeID) *uint64 {
	return &s.at[uint64(ino)*0x9e3779b97f4a7c15>>(64-shrunkBits)]
}

// tell puts the index into an answer. mu is held.
func (s *shrunk) tell(a *metapb.Attr) {
	a.Shrunk = min(*s.place(rfs.InodeID(a.GetInode())), a.GetChange())
}
