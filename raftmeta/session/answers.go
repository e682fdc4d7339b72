package session

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
)

// A question is a query under way whose answer localNames may keep.
type question struct {
	at     spot
	d      *localDir  // the directory that at is in, or is
	done   int        // d.done then
	f      *localFile // if at is that inode
	counts bool       // it has set d.counting
}

// beginQuestion notes that a query is under way, until recordAnswer is called.
func (n *localNames) beginQuestion(at spot) question {
	n.mu.Lock()
	defer n.mu.Unlock()
	q := question{at: at, d: n.dirs[at.inode]}
	if at.name == "" {
		q.f = n.files[at.inode]
	}
	if q.d != nil {
		q.done = q.d.done
	}
	if q.d != nil && at.name == "" && !q.d.shared && !(q.d.known && q.d.exact) && q.d.counting == nil {
		q.d.counting, q.counts = make(chan struct{}), true
	}
	if q.d != nil || q.f != nil {
		n.asking++
	}
	if q.d != nil && at.name != "" {
		n.asked[at]++
	}
	return q
}

// awaitCount keeps new names out of a directory while the session asks for its size and times. An answer that they overtake is
// of no use later, and each next question would have the backlog reported at once, with packs of a few files.
func (n *localNames) awaitCount(ctx context.Context, dir rfs.InodeID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if d := n.dirs[dir]; d != nil && d.counting != nil {
		n.await(ctx, d.counting)
	}
}

// end lets go of those that wait for the answer. mu is held.
func (q *question) end() {
	if q.counts {
		close(q.d.counting)
		q.d.counting = nil
	}
}

// recordAnswer keeps the answer to q, unless localNames knows more by now, or the directory was given back.
func (c *Client) recordAnswer(q question, a *attr.Attr, err error) {
	if q.d == nil && q.f == nil {
		return
	}
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	defer n.endQuestion()
	q.end()
	if q.d != nil && q.at.name != "" {
		if n.asked[q.at]--; n.asked[q.at] == 0 {
			delete(n.asked, q.at)
		}
	}
	switch {
	case err != nil && !errors.Is(err, rfs.ErrNotFound):
	case q.d != nil && n.dirs[q.at.inode] != q.d, q.f != nil && n.files[q.at.inode] != q.f:
	case q.f != nil:
		n.record(q.f.dir, &attr.DirEntry{Name: q.f.name, Attr: a})
	case q.at.name != "":
		if err != nil {
			a = nil
		}
		n.record(q.d, &attr.DirEntry{Name: q.at.name, Attr: a})
		c.shrink()
	case !(q.d.known && q.d.exact) && n.unchanged(q.at):
		q.d.attr, q.d.known, q.d.exact = *a, true, q.d.done == q.done
		n.doubt(q.d)
	}
}

// doubt forgets the names and attributes of a directory that commands may have changed since the first query under way.
// mu is held.
func (n *localNames) doubt(d *localDir) {
	for p := range n.changed {
		if p.inode == d.attr.Inode {
			n.forget(p)
		}
	}
	for p := range n.changing {
		if p.inode == d.attr.Inode {
			n.forget(p)
		}
	}
}

// endQuestion ends a question. mu is held.
func (n *localNames) endQuestion() {
	if n.asking--; n.asking == 0 {
		clear(n.changed)
	}
}

// unchanged reports whether no command can have changed the spot since the first query under way. mu is held.
func (n *localNames) unchanged(p spot) bool {
	_, changed := n.changed[p]
	return !changed && n.changing[p] == 0
}

// record stores the service's answer for a name of d, unless more is known. Without Attr, the name does not exist. mu is held.
func (n *localNames) record(d *localDir, e *attr.DirEntry) {
	name, a := e.Name, e.Attr
	f, there := d.names[name]
	if there && f != nil && f.known && !f.private && e.Xattrs != nil && a.Inode == f.attr.Inode && n.unchanged(spot{inode: a.Inode}) {
		f.xattrs = e.Xattrs
	}
	if there && (f == nil || f.known) || !there && d.isAbsent(name) {
		return
	}
	if there && f.attr.Inode != 0 && (a == nil || a.Inode != f.attr.Inode || f.attr.IsLinked() && !a.IsLinked()) {
		return // the answer is older than the inode, or than its second name
	}
	f = &localFile{dir: d, name: name}
	switch {
	case !n.unchanged(spot{d.attr.Inode, name}):
	case a == nil:
		f = nil
	default:
		f.attr = *a
		f.known = !a.IsDir() && a.CoveredBy() == d.attr.Inode && !a.Writers && len(a.Trims) == 0 && n.unchanged(spot{inode: a.Inode})
		if f.known {
			f.xattrs = e.Xattrs
		}
	}
	n.put(d, name, f)
}
