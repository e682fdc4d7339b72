package route

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/raftmeta/internal/grouppb"
)

// A Router has the table of groups, and a member of type M for each group that has been used. Its methods may be called
// from any goroutine, and those that find a known group take no lock.
type Router[M any] struct {
	fetch func(context.Context) (*grouppb.Table, error)
	open  func(*grouppb.Group) M

	fetching chan struct{} // capacity 1: one caller fetches the table at a time
	mu       sync.Mutex    // serializes the changes of now
	now      atomic.Pointer[routes[M]]
}

// routes is immutable.
type routes[M any] struct {
	table   *grouppb.Table    // nil before the first fetch
	blocks  map[uint32]uint32 // the group of each block that is known to be in use, from FirstLent on
	members map[uint32]M
}

// New returns a router that knows only the first group. fetch asks that group for the table. open makes the member for
// a further group, and must not wait.
func New[M any](first M, fetch func(context.Context) (*grouppb.Table, error), open func(*grouppb.Group) M) *Router[M] {
	r := &Router[M]{fetch: fetch, open: open, fetching: make(chan struct{}, 1)}
	r.now.Store(&routes[M]{blocks: map[uint32]uint32{}, members: map[uint32]M{0: first}})
	return r
}

// Table returns the last table that the router has got, or nil. Nobody may change it.
func (r *Router[M]) Table() *grouppb.Table { return r.now.Load().table }

// Members returns the members that have been opened, by their groups. Nobody may change the map.
func (r *Router[M]) Members() map[uint32]M { return r.now.Load().members }

// Known returns the group of an inode, unless the table has to be fetched for that.
func (r *Router[M]) Known(ino rfs.InodeID) (group uint32, ok bool) {
	block := BlockOf(ino)
	if block < FirstLent {
		return 0, true
	}
	now := r.now.Load()
	group, ok = now.blocks[block]
	return group, ok || block <= now.table.GetFirstBlock()
}

// GroupOf returns the group of an inode. A number that has not been lent counts as the first group's.
func (r *Router[M]) GroupOf(ctx context.Context, ino rfs.InodeID) (group uint32, err error) {
	known := func() (ok bool) { group, ok = r.Known(ino); return ok }
	if !known() {
		err = r.refreshUnless(ctx, known)
		known()
	}
	return group, err
}

// Member returns the member for a group. It fails with rfs.ErrNotFound if the group has never existed.
func (r *Router[M]) Member(ctx context.Context, group uint32) (m M, err error) {
	if m, ok := r.Members()[group]; ok {
		return m, nil
	}
	if err := r.refreshUnless(ctx, func() bool { return r.Table().Find(group) != nil }); err != nil {
		return m, err
	}
	g := r.Table().Find(group)
	if g == nil {
		return m, fmt.Errorf("there is no metadata group %d: `rfs meta group ls` lists them: %w", group, rfs.ErrNotFound)
	}
	r.change(func(next *routes[M]) {
		var ok bool
		if m, ok = next.members[group]; !ok {
			m, next.members = r.open(g), maps.Clone(next.members)
			next.members[group] = m
		}
	})
	return m, nil
}

// Refresh fetches the table.
func (r *Router[M]) Refresh(ctx context.Context) (*grouppb.Table, error) {
	err := r.refreshUnless(ctx, func() bool { return false })
	return r.Table(), err
}

func (r *Router[M]) refreshUnless(ctx context.Context, enough func() bool) error {
	if enough() {
		return nil
	}
	select {
	case r.fetching <- struct{}{}:
		defer func() { <-r.fetching }()
	case <-ctx.Done():
		return fmt.Errorf("table of the metadata groups: %w", context.Cause(ctx))
	}
	if enough() { // another caller has fetched it
		return nil
	}
	table, err := r.fetch(ctx)
	if err != nil {
		return fmt.Errorf("table of the metadata groups: %w", err)
	}
	r.Set(table)
	return nil
}

// Set replaces the table. A block never changes its group, so the router keeps all that it knows of blocks.
func (r *Router[M]) Set(table *grouppb.Table) {
	r.change(func(next *routes[M]) {
		next.table, next.blocks = table, maps.Clone(next.blocks)
		for _, g := range table.GetGroups() {
			for _, block := range g.GetBlocks() {
				next.blocks[block] = g.GetNumber()
			}
		}
	})
}

// Note records that a group has made an inode, so that Known finds it even if its block is newer than the table.
func (r *Router[M]) Note(ino rfs.InodeID, group uint32) {
	if _, ok := r.Known(ino); !ok {
		r.change(func(next *routes[M]) {
			next.blocks = maps.Clone(next.blocks)
			next.blocks[BlockOf(ino)] = group
		})
	}
}

func (r *Router[M]) change(f func(next *routes[M])) {
	r.mu.Lock()
	defer r.mu.Unlock()
	next := *r.now.Load()
	f(&next)
	r.now.Store(&next)
}

// GroupIn returns the group that a table gives an inode.
func GroupIn(table *grouppb.Table, ino rfs.InodeID) uint32 {
	for _, g := range table.GetGroups() {
		if slices.Contains(g.GetBlocks(), BlockOf(ino)) {
			return g.GetNumber()
		}
	}
	return 0
}
