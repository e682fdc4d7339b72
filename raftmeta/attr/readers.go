package attr

import (
	"math"

	"rfs/raftmeta/metapb"
)

// The hash of a tree reveals something about all its bytes. So it is recorded together with a user and a group who may
// read all of them (metapb.Readers). Other users get only the hashes of the parts that they may read.

// NoReader stands for no user or group in a metapb.Readers.
const NoReader = math.MaxUint32

// MaxHashed bounds the inodes of a metapb.StampHashes or RecordHashes.
const MaxHashed = 128

// ReadersOf returns a user and a group who are sure to be allowed to read a file or list a directory. It returns nil
// if everybody is.
func ReadersOf(a *Attr) *metapb.Readers {
	want := map[uint32]uint32{TypeFile: 4, TypeDir: 5}[a.Type()]
	owner := a.Mode>>6&want == want
	group := owner && a.Mode>>3&want == want && !a.ACL
	if want == 0 || group && a.Mode&want == want {
		return nil
	}
	return &metapb.Readers{Uid: readerIf(owner, a.UID), Gid: readerIf(group, a.GID)}
}

// CommonReaders returns the readers that a and b have in common.
func CommonReaders(a, b *metapb.Readers) *metapb.Readers {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	return &metapb.Readers{Uid: readerIf(a.GetUid() == b.GetUid(), a.GetUid()), Gid: readerIf(a.GetGid() == b.GetGid(), a.GetGid())}
}

func readerIf(may bool, id uint32) uint32 {
	if may {
		return id
	}
	return NoReader
}
