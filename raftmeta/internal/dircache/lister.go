package dircache

import (
	"cmp"
	"context"
	"slices"

	"rfs"
	"rfs/internal/grant"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache/history"
	"rfs/raftmeta/metapb"
)

const (
	// maxListed is the size of the largest directory that is listed as soon as it is delegated.
	maxListed = 1024
	// A larger directory is listed after programs have looked up 1/missesToList of its names.
	missesToList = 64
	// maxListKept is the size of the largest directory whose list is cached. A larger one gets a nameFilter.
	maxListKept = maxLocalNames / 4

	readdirBytes  = 256 << 10             // limits the entries in one answer to Readdir
	readdirBuffer = readdirBytes + 64<<10 // the size of the buffer for that answer
)

// A lister fetches all names of delegated directories, and answers Readdir from them. A list also tells the table
// which names do not exist, so that new files can be made locally.
//
// Invariants: a directory has at most one listing that other callers wait for. A joint directory is never listed into
// the table, since other sessions change its names.
type lister struct {
	service  *limitedQueries
	releaser *releaser
	atimes   *Atimes
	backlog  *Backlog

	mu         *cacheLock
	table      *table
	inflight   *inflight
	histories  *history.Set
	credit     *walkCredit
	treeCredit treeCredit
}

// listFetch is the lister's state for one directory.
type listFetch struct {
	done      chan struct{} // is closed when the list or filter has arrived; nil if none is being fetched
	misses    int64         // look-ups of unknown names since the last fetch began
	exclusive bool          // the last listing began under a delegation for changes
	used      bool          // a program has looked into the directory (treeCredit)
}

func (lf *listFetch) began(shared bool) { lf.exclusive = !shared }
func (lf *listFetch) isRunning() bool   { return lf.done != nil }

// showsOverwritable reports whether the last listing says which files are overwritable.
func (lf *listFetch) showsOverwritable() bool { return lf.exclusive }

// listAtNextMiss makes the next look-up of an unknown name fetch the list, if the directory is small.
func (lf *listFetch) listAtNextMiss() { lf.misses = firstLooks - 1 }

// missed counts a look-up of an unknown name in d. After enough of these it fetches all names. mu is held.
func (ls *lister) missed(d *localDir) {
	if d.fetch.misses++; d.fetch.misses >= max(firstLooks, d.attr.Size/missesToList) && d.attr.Size <= maxFiltered/2 && d.others == nil {
		ls.beginList(d)
	}
}

// beginList fetches all names of d in the background, unless that is happening already. mu is held.
func (ls *lister) beginList(d *localDir) {
	if d.fetch.done != nil || d.joint != nil {
		return
	}
	dir, ask := d.attr.Inode, ls.fetchList
	if d.attr.Size > maxListKept {
		ask = ls.fetchFilter
	}
	d.fetch.done, d.fetch.misses = make(chan struct{}), 0
	ls.service.Go(func() {
		ask(ls.service.Context(), dir, d)
		ls.mu.Lock()
		defer ls.mu.Unlock()
		close(d.fetch.done)
		d.fetch.done = nil
		ls.releaser.shrink()
	})
}

// awaitList waits for the list of a shared directory, and reports whether one was being fetched. That is cheaper than
// asking for single names meanwhile. mu is held, and is released during the wait.
func (ls *lister) awaitList(ctx context.Context, dir rfs.InodeID) bool {
	d := ls.table.dir(dir)
	if d == nil || !d.shared || d.fetch.done == nil || d.attr.Size > maxListKept {
		return false
	}
	ls.service.await(ctx, ls.mu, d.fetch.done)
	return true
}

// readdirHere answers a Readdir from the cached list, which it fetches first if a program begins to list a delegated
// directory. If ok is false, the caller has to ask the service.
func (ls *lister) readdirHere(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) (out []attr.DirEntry, last, ok bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.table.sessionID() != 0 {
		if h := ls.histories.Of(dir); h.NoteListed() {
			ls.credit.earn(h, grant.Read)
		}
	}
	d := ls.table.dir(dir)
	ls.treeCredit.use(d)
	if d != nil && d.joint == nil && d.list == nil && (cookie == 0 || d.fetch.done != nil) && d.attr.Size <= maxListKept {
		ls.beginList(d)
		ls.service.await(ctx, ls.mu, d.fetch.done)
	}
	if d == nil || ls.table.dir(dir) != d || d.list == nil || ls.inflight.isChangingIn(dir) || !ls.service.LeaseHolds() {
		return nil, false, false
	}
	from, _ := slices.BinarySearchFunc(d.list, cookie+1, func(e attr.DirEntry, at uint64) int { return cmp.Compare(e.Cookie, at) })
	to := len(d.list)
	if limit > 0 {
		to = min(to, from+limit)
	}
	if out = d.list[from:to:to]; plus {
		out = slices.Clone(out)
	}
	for i := 0; i < len(out) && plus; i++ {
		at, in := ls.table.attr(out[i].Inode)
		if at == nil {
			return nil, false, false
		}
		out[i].Attr = new(*at)
		in.joint.boundCounts(out[i].Attr)
	}
	return out, to == len(d.list), true
}

// fetchList fetches all names of a delegated directory with their attributes, and stores them.
func (ls *lister) fetchList(ctx context.Context, dir rfs.InodeID, d *localDir) {
	ls.mu.Lock()
	l := d.beginListing()
	ls.mu.Unlock()
	err := ls.backlog.Flush(ctx, dir)
	ls.mu.Lock()
	defer ls.mu.Unlock()
	defer l.end()
	for last := false; !last && err == nil && ls.table.dir(dir) == d; {
		var page []attr.DirEntry
		ls.inflight.beginQuery()
		ls.mu.Unlock()
		page, last, err = ls.readdir(ctx, dir, l.cookie, 0, true)
		ls.mu.Lock()
		ls.table.addPage(l, page, last)
		ls.inflight.endQuery()
	}
}

// fetchFilter fetches all names of a large directory, and stores only a filter of them.
func (ls *lister) fetchFilter(ctx context.Context, dir rfs.InodeID, d *localDir) {
	if ls.backlog.Flush(ctx, dir) != nil {
		return
	}
	ls.mu.Lock()
	f := d.beginFilter()
	ls.mu.Unlock()
	for pages, last := paging.Dir(ctx, ls.readdir, dir, false), false; !last; {
		list, end, err := pages.Page()
		ls.mu.Lock()
		for _, e := range list {
			f.add(e.Name)
		}
		last = end || err != nil || d.coming != f || ls.table.dir(dir) != d
		if last {
			d.endFilter(f, end && err == nil)
		}
		ls.mu.Unlock()
	}
}

// listAll lists several newly delegated directories with one query, as far as they fit into the answer. mu is held,
// and is released during the query.
func (ls *lister) listAll(ctx context.Context, dirs []*localDir) {
	if len(dirs) == 0 {
		return
	}
	var lists []*listing
	var queries []*metapb.Query
	for _, d := range dirs {
		d.fetch.done = make(chan struct{})
		lists, queries = append(lists, d.beginListing()), append(queries, readdirQuery(d.attr.Inode, 0, 0, true))
	}
	ls.inflight.beginQuery()
	ls.mu.Unlock()
	// If this fails, each directory is listed when a program reaches it.
	rep, _ := ls.service.Query(ctx, batchOf(queries), readdirBuffer)
	pages := make([][]attr.DirEntry, len(rep.GetBatch()))
	for i, page := range rep.GetBatch() {
		pages[i] = ls.entriesOf(page)
	}
	ls.mu.Lock()
	for i, l := range lists {
		if i < len(pages) {
			ls.table.addPage(l, pages[i], rep.GetBatch()[i].GetEof())
		}
		l.end()
		close(l.d.fetch.done)
		l.d.fetch.done = nil
	}
	ls.inflight.endQuery()
}

// readdir asks the service for a page of a directory. It does not flush the backlog.
func (ls *lister) readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	rep, err := ls.service.Query(ctx, readdirQuery(dir, cookie, limit, plus), readdirBuffer)
	if err != nil {
		return nil, false, err
	}
	return ls.entriesOf(rep), rep.GetEof(), nil
}

// entriesOf returns the entries of an answer to Readdir.
func (ls *lister) entriesOf(rep *metapb.Response) []attr.DirEntry {
	out := make([]attr.DirEntry, len(rep.GetEntries()))
	for i, e := range rep.GetEntries() {
		out[i] = attr.DirEntry{Name: string(e.GetName()), Inode: rfs.InodeID(e.GetInode()), Type: e.GetType(), Cookie: e.GetCookie()}
		if e.GetAttr() != nil {
			a := attr.FromPB(e.GetAttr())
			ls.atimes.correct(&a)
			out[i].Attr = &a
		}
		if all := XattrsOf(e.GetXattrs()); all != nil {
			out[i].Xattrs = &all
		}
	}
	return out
}

func readdirQuery(dir rfs.InodeID, cookie uint64, limit int, plus bool) *metapb.Query {
	return &metapb.Query{Op: &metapb.Query_Readdir{Readdir: &metapb.Readdir{
		Inode: uint64(dir), Cookie: cookie, Limit: uint32(max(limit, 0)), Plus: plus, Bytes: readdirBytes, Xattrs: plus,
	}}}
}

// batchOf combines several queries into one.
func batchOf(all []*metapb.Query) *metapb.Query {
	return &metapb.Query{Op: &metapb.Query_Queries{Queries: &metapb.Queries{All: all}}}
}
