package session

import (
	"sync"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The names in a snapshot never change, so the client caches the results of its look-ups and listings. Only the
// snapshot as a whole can be removed. Each answer about it proves that it exists, and the cache is trusted for
// provenTime from when the question was sent. Getattr always asks, since readers use it to check that their bytes were
// not freed.
const (
	provenTime = 100 * time.Millisecond
	// maxCachedSnapshots and maxSnapshotNames (per snapshot) limit the cache to about 30 MB.
	maxCachedSnapshots = 4
	maxSnapshotNames   = 1 << 14
)

// snapshotCache caches names for the snapshots that programs have entered most recently.
type snapshotCache struct {
	mu    sync.Mutex
	byTag map[uint32]*snapshotNames
}

// snapshotNames holds the cached names of one snapshot. A nil *snapshotNames caches nothing.
type snapshotNames struct {
	index uint64 // tells it from an earlier snapshot with the same tag

	mu     sync.Mutex // guards all below
	proven time.Time
	names  map[nameIn]*attr.Attr
}

// nameIn is a name in a directory, or an inode by itself.
type nameIn struct {
	dir, inode rfs.InodeID
	name       string
}

// listed records that the given snapshots existed at the time asked. It drops cached snapshots whose tags have been
// reused.
func (c *snapshotCache) listed(all []*metapb.Snapshot, asked time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, x := range all {
		if n := c.byTag[x.GetTag()]; n != nil && n.index == x.GetIndex() {
			n.prove(asked)
		} else {
			delete(c.byTag, x.GetTag())
		}
	}
}

// enter starts caching the names of a snapshot that was just listed.
func (c *snapshotCache) enter(x *metapb.Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byTag[x.GetTag()] != nil {
		return
	}
	if c.byTag == nil || len(c.byTag) == maxCachedSnapshots {
		c.byTag = map[uint32]*snapshotNames{}
	}
	c.byTag[x.GetTag()] = &snapshotNames{index: x.GetIndex(), names: map[nameIn]*attr.Attr{}}
}

// of returns the cached names of the snapshot that contains an inode, or nil.
func (c *snapshotCache) of(id rfs.InodeID) *snapshotNames {
	tag, _ := attr.SnapshotOf(id)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byTag[tag]
}

// prove notes that the snapshot existed at a time.
func (n *snapshotNames) prove(asked time.Time) {
	if n != nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.proven = asked
	}
}

func (n *snapshotNames) put(at nameIn, a attr.Attr) {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.names) >= 2*maxSnapshotNames {
		clear(n.names)
	}
	n.names[at], n.names[nameIn{inode: a.Inode}] = &a, &a
}

// get returns the attributes of a name or inode. It calls ask on a cache miss.
func (n *snapshotNames) get(at nameIn, ask func() (attr.Attr, error)) (attr.Attr, error) {
	if n == nil {
		return ask()
	}
	n.mu.Lock()
	known, proven := n.names[at], n.proven
	n.mu.Unlock()
	if known != nil && time.Since(proven) < provenTime {
		return *known, nil
	}
	a, err := ask()
	if err == nil {
		n.put(at, a)
	}
	return a, err
}
