package dircache

import (
	"context"
	"errors"
	"iter"
	"maps"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A question is a query under way whose answer Cache may keep.
type question struct {
	at     spot
	d      *localDir  // the directory that at is in, or is
	done   int        // d.done then
	f      *localFile // if at is that inode
	counts bool       // it has set d.counting

	rep *metapb.Response // to a Lookup, once it has come
}

// beginQuestion notes that a query is under way, until recordAnswer is called.
func (c *Cache) beginQuestion(at spot) question {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.newQuestion(at)
}

// newQuestion is beginQuestion with mu held.
func (c *Cache) newQuestion(at spot) question {
	q := question{at: at, d: c.dirs[at.inode]}
	if at.name == "" {
		q.f = c.files[at.inode]
	}
	if q.d != nil || q.f != nil {
		c.asking++
	}
	if q.d == nil {
		return q
	}
	if q.done = q.d.done; at.name != "" {
		c.asked[at]++
	} else if !q.d.shared && !(q.d.known && q.d.exact) && q.d.counting == nil {
		q.d.counting, q.counts = make(chan struct{}), true
	}
	return q
}

// awaitCount keeps changes of names out of a directory while the session asks for its size and times. An answer that they overtake is
// of no use later, and each next question would have the backlog reported at once, with packs of a few files.
func (c *Cache) awaitCount(ctx context.Context, dir rfs.InodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.dirs[dir]; d != nil && d.counting != nil {
		c.await(ctx, d.counting)
	}
}

// end lets go of those that wait for the answer. mu is held.
func (q *question) end() {
	if q.counts {
		close(q.d.counting)
		q.d.counting = nil
	}
}

// recordAnswer keeps the answer to q, unless Cache knows more by now, or the directory was given back.
func (c *Cache) recordAnswer(q question, a *attr.Attr, err error) {
	if q.d == nil && q.f == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.endQuestion()
	q.end()
	if q.d != nil && q.at.name != "" {
		uncount(c.asked, q.at)
	}
	switch {
	case err != nil && !errors.Is(err, rfs.ErrNotFound):
	case q.d != nil && c.dirs[q.at.inode] != q.d, q.f != nil && c.files[q.at.inode] != q.f:
	case q.f != nil:
		c.record(q.f.dir, &attr.DirEntry{Name: q.f.name, Attr: a})
	case q.at.name != "" && !c.claimed(q.d, q.at.name, q.rep):
	case q.at.name != "":
		if err != nil {
			a = nil
		}
		c.record(q.d, &attr.DirEntry{Name: q.at.name, Attr: a})
		c.shrink()
	case err == nil && !(q.d.known && q.d.exact) && c.unchanged(q.at): // a look-up of the empty name comes here, too
		q.d.attr, q.d.known, q.d.exact = *a, true, q.d.done == q.done
		if c.doubt(q.d); q.d.joint != nil {
			q.d.joint.counting = nil
		}
	}
}

// doubt forgets the names and attributes of a directory that commands may have changed since the first query under way.
// mu is held.
func (c *Cache) doubt(d *localDir) {
	for _, spots := range []iter.Seq[spot]{maps.Keys(c.changed), maps.Keys(c.changing)} {
		for p := range spots {
			if p.inode == d.attr.Inode {
				c.forget(p)
			}
		}
	}
}

// endQuestion ends a question. mu is held.
func (c *Cache) endQuestion() {
	if c.asking--; c.asking == 0 {
		clear(c.changed)
	}
}

// unchanged reports whether no command can have changed the spot since the first query under way. mu is held.
func (c *Cache) unchanged(p spot) bool {
	_, changed := c.changed[p]
	return !changed && c.changing[p] == 0
}

// record stores the service's answer for a name of d, unless more is known. Without Attr, the name does not exist. mu is held.
func (c *Cache) record(d *localDir, e *attr.DirEntry) {
	name, a := e.Name, e.Attr
	f, there := d.names[name]
	if there && f != nil && f.known && !f.private && e.Xattrs != nil && a.Inode == f.attr.Inode && c.unchanged(spot{inode: a.Inode}) {
		f.xattrs = e.Xattrs
	}
	if there && f != nil && f.known && a != nil && a.Overwritable && a.Inode == f.attr.Inode && a.Change >= f.attr.Change && c.unchanged(spot{inode: a.Inode}) {
		f.attr.Overwritable = true
	}
	if there && (f == nil || f.known) || !there && d.isAbsent(name) {
		return
	}
	if there && f.attr.Inode != 0 && (a == nil || a.Inode != f.attr.Inode || f.attr.IsLinked() && !a.IsLinked()) {
		return // the answer is older than the inode, or than its second name
	}
	f = &localFile{dir: d, name: name}
	switch {
	case !c.unchanged(spot{d.attr.Inode, name}):
	case a == nil:
		f = nil
	default:
		f.attr = *a
		f.known = !a.IsDir() && a.CoveredBy() == d.attr.Inode && !a.Writers && len(a.Trims) == 0 && c.unchanged(spot{inode: a.Inode})
		if f.known {
			f.xattrs = e.Xattrs
		}
	}
	c.put(d, name, f)
}
