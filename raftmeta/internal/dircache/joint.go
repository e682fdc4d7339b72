package dircache

import (
	"context"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache/backlog"
	"rfs/raftmeta/internal/dircache/claims"
	"rfs/raftmeta/internal/dircache/history"
	"rfs/raftmeta/internal/dircache/opens"
	"rfs/raftmeta/metapb"
)

// jointDirs looks after the directories that the session has jointly with others (see state/internal/grants/claims.go).
//
// In such a directory the session may change only the names that it has claimed. The look-up that precedes a change
// claims the name, so the change itself needs no request. Numbered names are claimed ahead (ahead.go). A periodic
// review returns old claims, and refreshes the directory's size and times.
//
// The look-up of a missing name always claims it. The directory's size and times are those that the service had at
// the last review, plus this session's changes.
//
// Invariants: the table has a valid entry only for a claimed name, and the kernel caches no names. A claim goes back
// only when its file is closed and the service has all its changes.
type jointDirs struct {
	service  Service
	fetcher  *fetcher
	releaser *releaser
	kernel   *Kernel
	atimes   *Atimes
	backlog  *Backlog

	mu        *cacheLock
	table     *table
	inflight  *inflight
	opens     *opens.Set
	histories *history.Set
}

// joint is the state of jointDirs for one directory.
type joint struct {
	claims   *claims.Set
	mark     uint64      // the number of the backlog's last change when claims were last returned
	done     int         // localDir.done at the last review
	existing bool        // a change since the last review needed an existing name, so look-ups claim those, too
	met      bool        // some answer has reported other holders of the directory
	others   bool        // the answer to the last claim reported other holders
	alone    int         // reviews with changes since other holders were last reported
	idle     int         // reviews since the last change
	finds    int         // existing files that look-ups have fetched since the last change
	counting chan Closed // receives the answer to recount; nil if none is awaited
	burst    burst
}

func newJoint() *joint {
	now := time.Now()
	return &joint{burst: burst{now, now}, claims: claims.New()}
}

// cancelRecount discards the answer to recount, because newer attributes have arrived.
func (j *joint) cancelRecount() { j.counting = nil }

// boundCounts corrects a copy of the attributes of the directory, or of a file in it, for a program. j may be nil.
//
// The session may have removed names that it has not counted yet, so the counts can be below those of an empty directory.
// The table keeps them so, since recount adds differences. A kernel would answer a negative size with EIO.
func (j *joint) boundCounts(a *attr.Attr) {
	if j != nil && a.IsDir() {
		a.Size, a.Nlink = max(a.Size, 0), uint32(max(int32(a.Nlink), 2))
	}
}

// claimed stores the claim in the answer to a look-up.
func (j *joint) claimed(name string, rep *metapb.Response) {
	j.claims.Claimed(name, rep.GetClaim())
	if j.others = rep.GetJoint(); j.others {
		j.met, j.alone = true, 0
	}
}

// join marks a newly delegated directory as joint, and starts its reviews. mu is held.
func (jd *jointDirs) join(d *localDir, h *history.Dir) {
	h.Joined()
	d.joint = newJoint()
	time.AfterFunc(history.ReviewTime, func() { jd.review(d) })
}

// review gives d back if the session has stopped changing it, or is alone there. Otherwise it returns old claims,
// refreshes the directory's attributes and schedules the next review.
func (jd *jointDirs) review(d *localDir) {
	jd.mu.Lock()
	defer jd.mu.Unlock()
	dir, j := d.attr.Inode, d.joint
	if jd.table.dir(dir) != d || d.kept.IsLeaving() {
		return
	}
	switch {
	case d.done != j.done:
		j.idle, j.alone = 0, j.alone+1
	case d.counting == nil: // programs that wait in awaitCount are not idle
		j.idle++
	}
	if h := jd.histories.Of(dir); h.ShouldLeave(j.idle, j.alone) {
		h.LeftJoint(d.worth(), j.met && d.done == j.done)
		jd.releaser.giveBackSoon(dir, d)
		return
	}
	j.claims.Expire()
	jd.returnClaims(d)
	jd.recount(d)
	j.done, j.existing = d.done, false
	time.AfterFunc(history.ReviewTime, func() { jd.review(d) })
}

// recount adds the changes of other sessions to the size, link count and times of d. It asks by adding an empty close
// to the backlog. The answer to that includes exactly the session's earlier changes, so programs can go on meanwhile.
// If the last answer is overdue, or there is no change to report, the attributes expire instead. mu is held.
func (jd *jointDirs) recount(d *localDir) {
	j, then := d.joint, d.attr
	if !d.known || !d.exact || j.counting != nil || d.done == j.done || !jd.service.Has(recounting) {
		d.exact = false
		return
	}
	answer := make(chan Closed, 1)
	j.counting = answer
	cmd := backlog.CloseCommand(&metapb.CloseOne{Inode: uint64(then.Inode)}, 0)
	jd.backlog.Add(backlog.Change{Cmd: cmd, On: backlog.Concerns{then.Inode}, Done: answer, Told: func() {
		jd.mu.Lock()
		defer jd.mu.Unlock()
		if a, at := (<-answer).Attr, &d.attr; j.counting == answer && a.Inode != 0 {
			at.Size, at.Nlink = at.Size+a.Size-then.Size, at.Nlink+a.Nlink-then.Nlink
			if j.counting = nil; at.Ctime == then.Ctime || at.Ctime < a.Ctime {
				at.Mtime, at.Ctime = a.Mtime, a.Ctime
			}
		}
	}})
}

// returnClaims forgets the names that have not been used since its last run, and queues their claims for return. It
// does nothing while a pack has unreported names, because another session could then remove the reported files, and
// the service would delete the pack as empty. mu is held.
func (jd *jointDirs) returnClaims(d *localDir) {
	q, j := jd.backlog.Lock(), d.joint
	defer q.Unlock()
	if !q.HasReported(j.mark) {
		return
	}
	j.claims.Return(func(name string) bool {
		at, f := spot{d.attr.Inode, name}, d.names[name]
		if jd.inflight.isLookingUp(at) || jd.inflight.isChanging(at) || f != nil && jd.inUse(f, q) {
			return false
		}
		jd.table.remove(d, name)
		return true
	})
	j.mark = q.LastNumber()
}

// inUse reports whether a file is open or has unreported changes. mu is held.
func (jd *jointDirs) inUse(f *localFile, q backlog.View) bool {
	return !f.attr.IsDir() && (f.writers > 0 || jd.opens.Has(f.attr.Inode) || q.HasChanges(f.attr.Inode))
}

// leave gives a joint delegation back before a program lists the directory. Such a program may list it again whenever
// its mtime changes, so from now on it needs the exact mtime, which only the service has.
func (jd *jointDirs) leave(ctx context.Context, dir rfs.InodeID) {
	jd.mu.Lock()
	defer jd.mu.Unlock()
	d := jd.table.dir(dir)
	if d == nil || d.joint == nil {
		return
	}
	if jd.kernel.awaitExpiry(ctx, dir); jd.table.dir(dir) == d {
		jd.histories.Of(dir).LeftToList(d.worth())
		jd.releaser.giveBackSoon(dir, d)
	}
}

// found counts an existing file that a look-up in d has fetched. It gives a joint delegation back if the session only
// reads by now, as after a job's barrier. Until all holders have left, none can get the directory for reading.
func (jd *jointDirs) found(d *localDir, a *attr.Attr) {
	j := d.joint
	if j == nil || a.IsDir() {
		return
	}
	jd.mu.Lock()
	defer jd.mu.Unlock()
	dir := d.attr.Inode
	if j.finds++; jd.table.dir(dir) != d || d.kept.IsLeaving() || time.Since(j.burst.last) <= mostGap {
		return
	}
	if h := jd.histories.Of(dir); h.OnlyReads(j.finds) {
		h.LeftJoint(d.worth(), true)
		jd.releaser.giveBackSoon(dir, d)
		jd.backlog.Hurry() // the other holders are about to ask
	}
}

// claimExisting makes the next look-ups in d claim existing names, too. It does nothing unless d is joint.
func (jd *jointDirs) claimExisting(d *localDir) {
	if d.joint != nil {
		jd.mu.Lock()
		defer jd.mu.Unlock()
		d.joint.existing = true
	}
}
