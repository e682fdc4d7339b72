package replica

import (
	"maps"
	"sync"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// bars records which delegations the leader refuses for now, so that a request which has to recall them from many
// sessions is not starved. The zero value is ready.
type bars struct {
	mu      sync.Mutex
	waiting map[rfs.InodeID]int       // requests that wait for the recall of a directory
	trees   map[rfs.InodeID]time.Time // when a tree was recalled
}

const (
	// treePause is how long a tree is not delegated after a recall. Programs change files in it, and each change would
	// wait for all readers.
	treePause = 10 * time.Minute
	// maxTrees bounds bars.trees.
	maxTrees = 1 << 16
)

// recall notes that a request waits for the recall of an object, until the caller calls end.
func (b *bars) recall(object rfs.InodeID) (end func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.waiting == nil {
		b.waiting, b.trees = map[rfs.InodeID]int{}, map[rfs.InodeID]time.Time{}
	}
	if attr.TopOf(object) != 0 {
		if len(b.trees) >= maxTrees {
			maps.DeleteFunc(b.trees, func(rfs.InodeID, time.Time) bool { return len(b.trees) > maxTrees/2 })
		}
		b.trees[object] = time.Now()
	}
	b.waiting[object]++
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.waiting[object]--; b.waiting[object] == 0 {
			delete(b.waiting, object)
		}
	}
}

// refuses reports whether a Delegate asks for a tree that was recalled lately, or would join a directory that is being
// recalled.
func (b *bars) refuses(op *metapb.Delegate) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	object := rfs.InodeID(op.GetInode())
	recalled, ok := b.trees[object]
	return ok && time.Since(recalled) < treePause || op.GetMayJoin() && b.waiting[object] > 0
}

// isRecalling reports whether a request waits for the recall of an object.
func (b *bars) isRecalling(object rfs.InodeID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.waiting[object] > 0
}
