package dircache

import (
	"context"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Trees that are delegated for reading (state/trees.go). A directory there costs a query instead of a command, and then is like any other that
// the session has for reading. The session asks for a tree when several directories just below its top have needed a command.
const (
	// treeAfter is the number of these commands.
	treeAfter = 4
	// maxTrees bounds the trees of a session.
	maxTrees = 256
)

// A tree is a delegation of one. Cache.mu guards it.
type tree struct {
	grant   uint64
	leaving bool // it covers no more directories
}

// wantTree counts the first delegation for reading of a directory or tree just below top, and asks for top's tree in the background if that is worth it. mu is held.
func (c *Cache) wantTree(below *tries, top rfs.InodeID) {
	id, again := attr.TreeOf(top), below.counted
	if below.counted = true; again || top == 0 || top == rfs.RootInode || c.trees[id] != nil || len(c.trees) >= maxTrees || !c.service.Has(placement.Version3) {
		return
	}
	t := c.try(id)
	if t.looks++; t.looks < treeAfter || !t.mayAsk() {
		return
	}
	cmd := c.askFor(t, id, grant.Read)
	c.service.Go(func() {
		rep, err := c.Command(c.service.Context(), cmd)
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.endQuestion(); !t.End() || err != nil || rfs.SessionID(cmd.GetSession()) != c.session {
			t.stayAway()
			return
		}
		delegatedTrees.Inc()
		c.trees[id] = &tree{grant: rep.GetOpen().GetGrant()}
		c.wantTree(t, rfs.InodeID(rep.GetAttr().GetParent()))
	})
}

// cover asks whether the directory of a Delegate lies in one of the session's trees. If so, the answer stands for that to the command. Else it is nil.
func (c *Cache) cover(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	dir := rfs.InodeID(cmd.GetDelegate().GetInode())
	c.mu.Lock()
	none := len(c.trees) == 0
	c.mu.Unlock()
	if none || attr.IsGroup(dir) || c.Bind(ctx, cmd) != nil {
		return nil
	}
	q := coverQuery(dir)
	q.Session = cmd.GetSession()
	rep, err := c.service.Query(ctx, q, 0)
	if err != nil || rep.GetTree() == 0 {
		return nil
	}
	return rep
}

func coverQuery(dir rfs.InodeID) *metapb.Query {
	return &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(dir), Cover: true}}}
}

// isInTree reports whether a tree of the session covers the subdirectories of a directory, as far as the cache knows. mu is held.
func (c *Cache) isInTree(dir rfs.InodeID) bool {
	for d, depth := c.dirs[dir], 1; d != nil && dir != rfs.RootInode && depth < attr.TreeDepth; d, depth = c.dirs[dir], depth+1 {
		if x := c.trees[attr.TreeOf(dir)]; x != nil && !x.leaving {
			return true
		}
		dir = d.attr.Parent
	}
	return false
}

// awaitTree waits for the delegation of the tree that an answer relies on, if the answer has overtaken it. mu is held, and released meanwhile.
func (c *Cache) awaitTree(ctx context.Context, rep *metapb.Response) {
	if t := c.tries[rfs.InodeID(rep.GetTree())]; t != nil && t.UnderWay() {
		c.await(ctx, t.Arrived())
	}
}

// hasLeft reports whether an answer relies on a tree that the session has not had since. mu is held.
func (c *Cache) hasLeft(rep *metapb.Response) bool {
	x := c.trees[rfs.InodeID(rep.GetTree())]
	return rep.GetTree() != 0 && (x == nil || x.leaving || x.grant > rep.GetOpen().GetGrant())
}

// enter gets the subdirectory that a name stands for, if a program walks there or a tree covers it. That costs no more than a look-up. It reports whether the client may know more by now.
func (c *Cache) enter(ctx context.Context, dir rfs.InodeID, name string) bool {
	c.mu.Lock()
	_, f, _ := c.find(dir, name)
	if f == nil || !f.attr.IsDir() {
		c.mu.Unlock()
		return false
	}
	sub := f.attr.Inode
	c.mu.Unlock()
	if c.getAhead(ctx, dir, sub, grant.Read) {
		return true
	}
	c.mu.Lock()
	if !c.isInTree(dir) || !c.lacks(sub, grant.Read) {
		c.mu.Unlock()
		return false
	}
	t := c.try(sub)
	cmd := c.askFor(t, sub, grant.Read)
	c.mu.Unlock()
	c.borrow(ctx, t, cmd, -1)
	return true
}

// leaveTree forgets the directories that a tree covers, when the kernel has. It does nothing for another object. mu is held, and released meanwhile.
func (c *Cache) leaveTree(ctx context.Context, id rfs.InodeID) {
	x := c.trees[id]
	if x == nil {
		return
	}
	x.leaving = true
	var covered []rfs.InodeID
	for dir, d := range c.dirs {
		if d.tree == id {
			d.kept.leaving, covered = true, append(covered, dir)
		}
	}
	for _, dir := range covered {
		if c.awaitKernel(ctx, dir); ctx.Err() != nil {
			return
		}
		if d := c.dirs[dir]; d != nil && d.tree == id { // else it has got a delegation of its own
			c.leave(dir)
		}
	}
	if c.trees[id] == x {
		delete(c.trees, id)
	}
}
