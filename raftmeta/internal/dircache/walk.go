package dircache

import (
	"cmp"
	"context"
	"slices"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A program that walks a tree (find, ls -R, chmod -R, rm -r) needs each subdirectory of the directories that it lists. So the session asks for the
// siblings along with the first: one command delegates them all, and one query lists them. Neither recalls anything. A directory that
// another session is in the way of is left out, and goes the usual way when the program gets there.
const (
	// maxAhead bounds the directories of one request. Their answers fit one header.
	maxAhead = 24
	// aheadPrice is what a directory costs of the credit. A directory that a program uses earns 1, and twice the price if it came ahead.
	// So programs that pick a few directories of many waste one for every four that they use.
	aheadPrice = 4
)

// walkCredit says how many directories the session may ask for ahead, by grant.Mode. Cache.mu guards it.
type walkCredit [grant.Write + 1]int

// walked notes that a program lists a directory for the first time, or begins to change one that it has listed or that came ahead. mu is held.
func (c *Cache) walked(t *tries, mode grant.Mode) {
	earned := 1
	if t.ahead[mode] {
		earned, t.ahead[mode] = 2*aheadPrice, false
	}
	c.credit[mode] = min(c.credit[mode]+earned, maxAhead*aheadPrice)
}

// A request is the Delegate of one of several directories.
type request struct {
	t   *tries
	cmd *metapb.Command
}

func (r request) dir() rfs.InodeID { return rfs.InodeID(r.cmd.GetDelegate().GetInode()) }

// changeAhead is getAhead for a directory that the session has for reading, and that a program is about to change.
func (c *Cache) changeAhead(ctx context.Context, dir rfs.InodeID) bool {
	c.mu.Lock()
	var parent rfs.InodeID
	if d := c.dirs[dir]; d != nil && !c.cfg.SyncNames {
		parent = d.attr.Parent
	}
	c.mu.Unlock()
	return c.getAhead(ctx, parent, dir, grant.Write)
}

// getAhead asks for a subdirectory of parent and for its siblings, if a program seems to walk there. It reports whether the session has got dir.
func (c *Cache) getAhead(ctx context.Context, parent, dir rfs.InodeID, mode grant.Mode) (got bool) {
	c.mu.Lock()
	all := c.askAhead(parent, dir, mode)
	c.mu.Unlock()
	if all == nil {
		return false
	}
	answers, err := c.delegateAll(ctx, parent, all, mode)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, rep := range answers {
		c.awaitTree(ctx, rep)
	}
	var unlisted []*localDir
	for i, r := range all {
		reading, changes := r.t.reading, r.t.changes
		d := c.recordDelegation(r.t, r.cmd, answers[i], cmp.Or(err, errorOf(answers[i])))
		if d == nil { // the usual way may still get it, by a recall
			r.t.reading, r.t.changes = reading, changes
			continue
		}
		if got, d.kept.walked = got || i == 0, !d.shared; i > 0 {
			r.t.ahead[mode] = true
			delegatedAhead.Inc()
		}
		if d.shared && d.tree == 0 {
			c.wantTree(r.t, d.attr.Parent)
		}
		if d.shared && d.listing == nil && d.attr.Size <= maxListed {
			unlisted = append(unlisted, d)
		}
	}
	c.listAll(ctx, unlisted)
	c.shrink()
	return got
}

// askAhead begins the requests of getAhead, with that for dir. It returns nil if there are no siblings to ask for. mu is held.
func (c *Cache) askAhead(parent, dir rfs.InodeID, mode grant.Mode) (all []request) {
	p, t := c.dirs[parent], c.tries[parent]
	if c.credit[mode] < aheadPrice || p == nil || t == nil || !t.listed || !c.lacks(dir, mode) || !c.service.Has(placement.Version3) {
		return nil
	}
	var dirs []rfs.InodeID
	for _, f := range p.names {
		if f != nil && f.attr.IsDir() && c.lacks(f.attr.Inode, mode) {
			dirs = append(dirs, f.attr.Inode)
		}
	}
	slices.SortFunc(dirs, func(a, b rfs.InodeID) int { return cmp.Compare(a-dir, b-dir) }) // from dir on, as a mount lists them
	if dirs = dirs[:min(len(dirs), maxAhead, 1+c.credit[mode]/aheadPrice)]; len(dirs) < 2 || dirs[0] != dir {
		return nil
	}
	c.credit[mode] -= (len(dirs) - 1) * aheadPrice
	for _, dir := range dirs {
		t := c.try(dir)
		all = append(all, request{t, c.askFor(t, dir, mode)})
	}
	return all
}

// lacks reports whether the session may ask for a directory ahead. For changes it must have it for reading, and never have lost it. mu is held.
func (c *Cache) lacks(dir rfs.InodeID, mode grant.Mode) bool {
	d, t := c.dirs[dir], c.tries[dir]
	if mode == grant.Read {
		return d == nil && (t == nil || t.mayAsk())
	}
	return d != nil && d.shared && !d.kept.leaving && (t == nil || !t.UnderWay() && t.changes.IsFirst())
}

// delegateAll returns the answers to the requests. Where a tree covers the subdirectories of parent, a query stands for the command.
func (c *Cache) delegateAll(ctx context.Context, parent rfs.InodeID, all []request, mode grant.Mode) ([]*metapb.Response, error) {
	answers, batch, covers := make([]*metapb.Response, len(all)), &metapb.Batch{}, []*metapb.Query{}
	if _, err := c.service.Map(ctx, 0); err != nil {
		return answers, err
	}
	for _, r := range all {
		if err := c.Bind(ctx, r.cmd); err != nil {
			return answers, err
		}
		batch.Commands, covers = append(batch.Commands, r.cmd), append(covers, coverQuery(r.dir()))
	}
	c.mu.Lock()
	covered := mode == grant.Read && c.isInTree(parent)
	c.mu.Unlock()
	var rep *metapb.Response
	var err error
	if covered {
		rep, err = c.queryAll(ctx, covers, 0)
	} else {
		rep, err = c.Command(ctx, &metapb.Command{Op: &metapb.Command_Batch{Batch: batch}})
	}
	copy(answers, rep.GetBatch())
	return answers, err
}

// errorOf returns the error of one answer of a batch, which has attributes unless it is a refusal.
func errorOf(rep *metapb.Response) error {
	if rep.GetAttr() == nil {
		return rfs.ErrWouldBlock
	}
	return nil
}

func (c *Cache) queryAll(ctx context.Context, all []*metapb.Query, room int) (*metapb.Response, error) {
	return c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_Queries{Queries: &metapb.Queries{All: all}}}, room)
}

// listAll lists directories that the session has just got, as far as one answer has room. mu is held, and released meanwhile.
func (c *Cache) listAll(ctx context.Context, dirs []*localDir) {
	if len(dirs) == 0 {
		return
	}
	var lists []*listing
	var queries []*metapb.Query
	for _, d := range dirs {
		d.listing = make(chan struct{})
		lists, queries = append(lists, d.beginListing()), append(queries, readdirQuery(d.attr.Inode, 0, 0, true))
	}
	c.asking++
	c.mu.Unlock()
	rep, _ := c.queryAll(ctx, queries, readdirRoom) // without an answer, each is listed when a program gets there
	pages := make([][]attr.DirEntry, len(rep.GetBatch()))
	for i, page := range rep.GetBatch() {
		pages[i] = c.entriesOf(page)
	}
	c.mu.Lock()
	for i, l := range lists {
		if i < len(pages) {
			c.addPage(l, pages[i], rep.GetBatch()[i].GetEof())
		}
		l.end()
		close(l.d.listing)
		l.d.listing = nil
	}
	c.endQuestion()
}
