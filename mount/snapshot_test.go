package mount

import (
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/raftmeta/attr"
)

// Without its tag a node id would lead to the present directory, and with another tag to another snapshot.
func TestNodeIDsKeepTheTagOfASnapshot(t *testing.T) {
	for _, ino := range []rfs.InodeID{7, attr.InSnapshot(attr.SnapshotsTag, 7), attr.InSnapshot(attr.LastTag, 7)} {
		ds := dirNodes{of: map[rfs.InodeID]*knownDir{}}
		for _, parent := range []uint64{2, 3} {
			out := fuse.EntryOut{NodeId: uint64(ino)}
			if ds.enter(&out, parent, false); node(out.NodeId) != ino {
				t.Errorf("inode %#x has the node id %#x, which stands for %#x", uint64(ino), out.NodeId, uint64(node(out.NodeId)))
			}
		}
	}
}
