package dircache

import (
	"bytes"
	"maps"
	"sync"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// births remembers the last subdirectory that the service has made for this client in each directory. In a spread
// directory, the next one is born in the same Raft group, so that the client can rename between them. The leader forgets
// its choices at an election, and these also outlast a session. The zero value is ready.
type births struct {
	mu   sync.Mutex
	last map[uint64]birth // by parent
}

type birth struct {
	inode  uint64
	border bool // so the parent is certainly spread
}

const maxBirths = 1 << 14

// isPlaced reports whether a command makes a directory whose group the leader may choose.
func isPlaced(op *metapb.Mknod) bool {
	return op.GetMode()&attr.TypeMask == attr.TypeDir && (op.GetBirth() == nil || op.GetBirth().Group == nil) &&
		!bytes.HasPrefix(op.GetName(), []byte(attr.UploadPrefix))
}

// remind adds the last birth in its parent to a command.
func (bs *births) remind(op *metapb.Mknod) {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	if b, ok := bs.last[op.GetParent()]; ok {
		op.Birth = &metapb.Birth{Spread: op.GetBirth().GetSpread(), Beside: b.inode}
	}
}

func (bs *births) note(parent uint64, made *metapb.Attr) {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	if bs.last == nil {
		bs.last = map[uint64]birth{}
	} else if len(bs.last) >= maxBirths {
		if maps.DeleteFunc(bs.last, func(_ uint64, b birth) bool { return !b.border }); len(bs.last) >= maxBirths/2 {
			clear(bs.last)
		}
	}
	bs.last[parent] = birth{made.GetInode(), made.GetOuter() != 0}
}
