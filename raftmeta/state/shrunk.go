package state

import (
	"rfs"
	"rfs/raftmeta/metapb"
)

// shrunk records the Raft index of each file's last truncation, so that a reader can tell whether one has overtaken
// its read (attr.Attr.Shrunk). It is a hash table in memory only. Files share buckets, so an index may belong to
// another file and be too high.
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

// bucket returns the bucket of a file. It hashes the inode number, because clients reserve numbers in blocks.
func (s *shrunk) bucket(ino rfs.InodeID) *uint64 {
	return &s.at[uint64(ino)*0x9e3779b97f4a7c15>>(64-shrunkBits)]
}

// tell sets Shrunk in the attributes of an answer. mu is held.
func (s *shrunk) tell(a *metapb.Attr) {
	a.Shrunk = min(*s.bucket(rfs.InodeID(a.GetInode())), a.GetChange())
}
