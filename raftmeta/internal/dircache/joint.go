package dircache

import (
	"context"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// Directories that are delegated jointly (state/claims.go). The cache has only the names that the session has claimed. Each look-up claims a name
// that does not exist, so that the change which follows needs no request. Numbered names are claimed ahead (series.go).
//
// The kernel keeps none of these names. The size and times of the directory are those of the service at the last review, with this session's changes.
const (
	// crowdedAfter is the back-off from which a session asks for a directory jointly: others have taken it away before it paid.
	crowdedAfter = 8
	// worthJoining is the number of changes that pay for a joint delegation which nobody recalls.
	worthJoining = 4
	// reviewTime is the time between two reviews. It is longer than the kernel keeps the attributes of a new file.
	reviewTime = 200 * time.Millisecond
	// maxPatience bounds the reviews without a change for which a session keeps the directory.
	maxPatience = 15
	// maxReturned bounds the claims that one look-up gives back.
	maxReturned = 16
)

// joint is what the session knows of a joint delegation. Cache.mu guards it.
type joint struct {
	claims   map[string]claim
	returned []*metapb.Claim // go with the next look-ups
	mark     uint64          // the changes in the backlog at the last review that gave claims back
	done     int             // localDir.done at the last review
	existing bool            // the session has changed a name that existed since then, so look-ups claim these, too
	met      bool            // other sessions have had the directory, too
	idle     int             // reviews since the last change
	alone    int             // reviews since the last sign of them
	others   bool            // the last claim came with such a sign
	counting chan Closed     // gets the answer to recount; nil: none is under way, or the attributes are newer

	reviews int
	series  map[pattern]series
	guesses map[string]int // names that were claimed ahead and have not changed, with reviews then
}

type claim struct {
	number uint64 // 0: a command has touched the name, and there is no claim
	used   bool   // since mark
}

func newJoint() *joint {
	return &joint{claims: map[string]claim{}, series: map[pattern]series{}, guesses: map[string]int{}}
}

// join makes d a joint delegation. A session that is back soon after it has left stays longer this time. mu is held.
func (c *Cache) join(d *localDir, t *tries) {
	if time.Since(t.left) < maxPatience*reviewTime {
		t.patience = min(4*t.patience+3, maxPatience)
	} else {
		t.patience /= 2
	}
	d.complete, d.joint = false, newJoint()
	time.AfterFunc(reviewTime, func() { c.review(d) })
}

// use notes that the entry of a name changes.
func (j *joint) use(name string) {
	if j != nil {
		j.claims[name] = claim{j.claims[name].number, true}
	}
}

// lookupOf returns the query for a question about a name.
func (c *Cache) lookupOf(q question) *metapb.Query {
	if q.d == nil || q.d.joint == nil {
		return &metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: uint64(q.at.inode), Name: []byte(q.at.name)}}}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return q.d.joint.lookup(q.at, q.d.joint.existing)
}

// lookup returns the query that claims a name, and gives some old claims back.
func (j *joint) lookup(at spot, existing bool) *metapb.Query {
	op := &metapb.Lookup{Parent: uint64(at.inode), Name: []byte(at.name), Claim: true, Existing: existing}
	n := min(len(j.returned), maxReturned)
	op.Returned, j.returned = j.returned[:n:n], j.returned[n:]
	return &metapb.Query{Op: &metapb.Query_Lookup{Lookup: op}}
}

// claimed takes in the answer to a Lookup in d, and reports whether the cache may keep it. mu is held.
func (c *Cache) claimed(d *localDir, name string, rep *metapb.Response) bool {
	j := d.joint
	if j == nil || rep.GetClaim() == 0 {
		return j == nil
	}
	j.claims[name] = claim{max(j.claims[name].number, rep.GetClaim()), true}
	if j.others = rep.GetJoint(); j.others {
		j.met, j.alone = true, 0
	}
	c.opens.newest = max(c.opens.newest, rep.GetOpen().GetGrant())
	return true
}

// review gives a directory back that the session has stopped changing, or has to itself. Else it gives old claims back, and renews the directory's attributes.
func (c *Cache) review(d *localDir) {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir, j := d.attr.Inode, d.joint
	if c.dirs[dir] != d || d.kept.leaving {
		return
	}
	switch {
	case d.done != j.done:
		j.idle, j.alone = 0, j.alone+1
	case d.counting == nil: // else its programs wait for the service
		j.idle++
	}
	if t := c.try(dir); j.idle > t.patience || j.alone > 1+t.patience {
		t.left = time.Now()
		t.changes.Lasted(int64(d.done))
		if t.crowded = j.met && d.done == j.done; !t.crowded || d.done >= worthJoining {
			t.changes.Reset()
		}
		c.giveBackSoon(dir, d)
		return
	}
	j.expire()
	c.returnClaims(d)
	c.recount(d)
	j.done, j.existing = d.done, false
	time.AfterFunc(reviewTime, func() { c.review(d) })
}

// recount adds the changes of other sessions to the size, links and times of d. The question is a close of nothing in
// the backlog, so its answer has exactly the session's earlier changes, and programs go on meanwhile. If the last
// answer is overdue, or there is no change to report, the attributes expire instead. mu is held.
func (c *Cache) recount(d *localDir) {
	j, then := d.joint, d.attr
	if !d.known || !d.exact || j.counting != nil || d.done == j.done || !c.service.Has(placement.Version7) {
		d.exact = false
		return
	}
	answer := make(chan Closed, 1)
	j.counting = answer
	cmd := closeCommand(&metapb.CloseOne{Inode: uint64(then.Inode)}, 0)
	c.backlog.add(deferred{cmd: cmd, on: concerns{then.Inode}, done: answer, told: func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if a, at := (<-answer).Attr, &d.attr; j.counting == answer && a.Inode != 0 {
			at.Size, at.Nlink = at.Size+a.Size-then.Size, at.Nlink+a.Nlink-then.Nlink
			if j.counting = nil; at.Ctime == then.Ctime || at.Ctime < a.Ctime {
				at.Mtime, at.Ctime = a.Mtime, a.Ctime
			}
		}
	}})
}

// returnClaims forgets the names of which the service knows all, and whose files are closed. Other sessions must not empty a pack
// before its last name is reported, so it waits for these, too. mu is held.
func (c *Cache) returnClaims(d *localDir) {
	q, j := c.backlog, d.joint
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.told < max(j.mark, q.packed) {
		return
	}
	for name, x := range j.claims {
		at, f := spot{d.attr.Inode, name}, d.names[name]
		if _, guessed := j.guesses[name]; guessed || x.used || c.asked[at] > 0 || c.changing[at] > 0 || f != nil && c.inUse(f, q) {
			j.claims[name] = claim{number: x.number}
			continue
		}
		c.remove(d, name)
		if delete(j.claims, name); x.number != 0 {
			j.returned = append(j.returned, &metapb.Claim{Name: []byte(name), Number: x.number})
		}
	}
	j.mark = q.added
}

// inUse reports whether a file is open, or has changes that the service lacks. mu is held, and that of the backlog.
func (c *Cache) inUse(f *localFile, q *Backlog) bool {
	return !f.attr.IsDir() && (f.writers > 0 || c.opens.has(f.attr.Inode) || q.last[f.attr.Inode] != 0)
}

// leaveJoint gives a joint delegation back before a listing. A program that lists the directory again when its mtime changes needs that of the service from now on.
func (c *Cache) leaveJoint(ctx context.Context, dir rfs.InodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := c.dirs[dir]
	if d == nil || d.joint == nil {
		return
	}
	if c.awaitKernel(ctx, dir); c.dirs[dir] == d {
		c.try(dir).changes.Lasted(int64(d.done))
		c.giveBackSoon(dir, d)
	}
}

// claimExisting has the next look-ups in a joint directory claim names that exist, too.
func (c *Cache) claimExisting(d *localDir) {
	if d.joint != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		d.joint.existing = true
	}
}
