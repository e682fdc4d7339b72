package dircache

import (
	"context"
	"errors"
	"maps"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// tries decides when a directory is worth a delegation.
type tries struct {
	grant.Transit
	changes grant.Tries // for changes
	reading grant.Pause // for reading, after firstLooks look-ups
	looks   int
	counted bool                  // for the tree above it, which a directory that is recalled again and again must not bring about
	listed  bool                  // by a program
	ahead   [grant.Write + 1]bool // the modes in which the session got it before a program used it (walk.go)
	lost    bool                  // it was recalled while the session had it for reading
	crowded bool                  // the session had it jointly with others the last time, or they were in the way
	moving  time.Time             // the kernel gets no names to keep before

	// of joint delegations
	left     time.Time // when a review last gave one back
	patience int       // reviews without a change that one lasts
	doubts   int       // early recalls while the session had claimed names ahead (series.go)
}

// drop forgets a directory, and returns how many changes were made in it. mu is held.
func (c *Cache) drop(dir rfs.InodeID) (done int) {
	d := c.dirs[dir]
	if d == nil {
		return 0
	}
	for _, f := range d.names {
		if f != nil && c.files[f.attr.Inode] == f {
			delete(c.files, f.attr.Inode)
		}
	}
	c.size -= len(d.names)
	delete(c.dirs, dir)
	return d.done
}

// leave is drop for a directory in which files may stay open. mu is held.
func (c *Cache) leave(dir rfs.InodeID) (done int) {
	c.tellOpens(func(_, in rfs.InodeID) bool { return in == dir })
	return c.drop(dir)
}

// giveBack ends the delegation of a directory, after all changes that were made in it. mu is held.
func (c *Cache) giveBack(dir rfs.InodeID) (done int) {
	done = c.leave(dir)
	if t := c.tries[dir]; t != nil {
		t.Cross()
	}
	f := &metapb.CloseOne{Inode: uint64(dir), Mode: uint32(attr.OpenRead | attr.OpenWrite | attr.Unwritten)}
	c.backlog.add(deferred{cmd: closeCommand(f, 0), on: concerns{0, 0, dir}})
	return done
}

// shrink forgets names, or gives directories back, while Cache uses too much memory. mu is held.
func (c *Cache) shrink() {
	for c.size > c.cfg.Names && c.forgetSome() {
	}
	for dir, d := range c.dirs {
		if c.size <= c.cfg.Names && len(c.dirs) <= maxLocalDirs {
			return
		}
		switch {
		case d.kept.left() > 0:
		case d.tree != 0:
			c.leave(dir)
		default:
			c.giveBack(dir)
		}
	}
}

// giveBackSoon is giveBack of a directory whose attributes are void, once the kernel has forgotten its entries. mu is held.
func (c *Cache) giveBackSoon(dir rfs.InodeID, d *localDir) {
	wait := d.kept.left()
	if wait <= 0 {
		c.giveBack(dir)
		return
	}
	d.known, d.kept.leaving = false, true
	time.AfterFunc(wait, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.dirs[dir] == d {
			c.giveBack(dir)
		}
	})
}

// moved gives a directory back that a command moved or removed, because its cached attributes are void.
func (c *Cache) moved(dir rfs.InodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d := c.dirs[dir]; d != nil {
		c.giveBackSoon(dir, d)
	}
	if c.asking > 0 {
		c.changed[spot{inode: dir}] = struct{}{}
	}
}

// maybeMoved is moved for a command whose answer is lost: it gives all directories back that the command may have moved
// or removed.
func (c *Cache) maybeMoved(cmd *metapb.Command) {
	if cmd.GetRename() == nil && !cmd.GetUnlink().GetDir() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range attr.Subjects(cmd) {
		for dir, d := range c.dirs {
			if d.attr.Parent == rfs.InodeID(p.Inode) {
				c.giveBackSoon(dir, d)
			}
		}
	}
}

// Recalled gives a directory back that another session uses. It reports whether the answer to the recall went along, as that of
// the many sessions does that have a directory for reading.
func (c *Cache) Recalled(ctx context.Context, answer *metapb.RecallDone) (answered bool) {
	dir := rfs.InodeID(answer.GetInode())
	if account := attr.ReservedIn(dir); account != 0 {
		c.returnFiles(ctx, account, answer)
		return true
	}
	c.mu.Lock()
	t := c.try(dir)
	for ; t.UnderWay() && ctx.Err() == nil; t = c.try(dir) { // the recall has overtaken the answer to Delegate
		c.await(ctx, t.Arrived())
	}
	c.leaveTree(ctx, dir)
	if c.awaitKernel(ctx, dir); ctx.Err() != nil {
		c.mu.Unlock()
		return false
	}
	d := c.dirs[dir]
	answered, t.crowded = d != nil && d.shared || attr.TopOf(dir) != 0, d != nil && d.joint != nil && d.joint.met
	if d != nil && d.joint != nil && len(d.joint.guesses) > 0 && d.done < earlyRecall {
		t.doubts = min(t.doubts+1, maxDoubts)
	}
	if done := c.giveBack(dir); answered {
		c.backlog.add(deferred{cmd: &metapb.Command{Op: &metapb.Command_RecallDone{RecallDone: answer}}})
		t.stayAway()
		t.lost = true
	} else {
		t.changes.Lasted(int64(done))
	}
	t.changes.Recount()
	delegationsRecalled.Inc()
	c.cfg.Log.Debug("a directory was recalled", "dir", dir, "next after", t.changes.Length())
	c.mu.Unlock()
	_ = c.backlog.Flush(ctx, dir)
	return answered
}

// try returns the tries of a directory. mu is held.
func (c *Cache) try(dir rfs.InodeID) *tries {
	t := c.tries[dir]
	if t == nil {
		if len(c.tries) >= maxTries {
			maps.DeleteFunc(c.tries, func(_ rfs.InodeID, t *tries) bool { return !t.UnderWay() })
		}
		t = &tries{changes: grant.NewTries(grant.ForChanges), reading: grant.NewPause(grant.ForReading)}
		c.tries[dir] = t
	}
	return t
}

// prepareHere is called before a name is changed. It asks the service for whatever keeps the client from changing the
// name here: the directory's delegation, if that is worth it, its attributes, or the inode of the name. It reports
// whether it got anything new.
func (c *Cache) prepareHere(ctx context.Context, dir rfs.InodeID, name string) bool {
	c.mu.Lock()
	if d := c.dirs[dir]; d != nil && !d.shared {
		known := d.known
		c.mu.Unlock()
		var err error
		if !known { // a command changed it
			_, err = c.Getattr(ctx, dir, true)
		}
		if _, found, _ := c.lookupHere(dir, name); !found && err == nil && attr.CheckName([]byte(name)) == wire.StatusOK {
			known = false
			c.claimExisting(d)
			_, err = c.Lookup(ctx, dir, name)
		}
		return !known && (err == nil || errors.Is(err, rfs.ErrNotFound))
	}
	commands := 1
	if t := c.tries[dir]; t != nil && t.listed && c.dirs[dir] != nil { // rm -r and chmod -R change all that they have listed
		commands++
	}
	c.mu.Unlock()
	return c.changeAhead(ctx, dir) || c.wantChanges(ctx, dir, commands)
}

// wantChanges counts a change of so many commands in a directory or link group, and asks for its delegation if that is worth it. It reports whether the session got it.
func (c *Cache) wantChanges(ctx context.Context, dir rfs.InodeID, commands int) bool {
	c.mu.Lock()
	t := c.try(dir)
	t.looks = 0 // the look-ups that precede changes are no reason to ask for reading
	for range commands - 1 {
		t.changes.Use()
	}
	if !t.changes.Use() || t.UnderWay() || c.cfg.SyncNames {
		c.mu.Unlock()
		return false
	}
	cmd := c.askFor(t, dir, grant.Write)
	c.mu.Unlock()

	var rep *metapb.Response
	_, err := c.service.Map(ctx, 0) // the client lays new files out by the map
	if err == nil {
		rep, err = c.Command(ctx, cmd)
	}
	c.mu.Lock()
	d := c.recordDelegation(t, cmd, rep, err)
	list := d != nil && !d.complete && d.joint == nil && d.attr.Size <= maxListed
	c.mu.Unlock()
	if d == nil {
		return false
	}
	c.cfg.Log.Debug("a directory is delegated to this session", "session", c.service.Session(), "dir", dir, "entries", rep.GetAttr().GetSize(), "jointly", rep.GetJoint())
	if list {
		c.listHere(ctx, dir, d)
	}
	return true
}

// askFor returns the command that asks for a delegation. The caller hands the answer to recordDelegation. mu is held.
func (c *Cache) askFor(t *tries, dir rfs.InodeID, mode grant.Mode) *metapb.Command {
	t.Begin()
	c.asking++
	op := &metapb.Delegate{Inode: uint64(dir), Shared: mode == grant.Read}
	if op.Shared {
		t.looks = 0
	} else {
		op.Numbers, op.MayJoin = c.numbers.want(), c.service.Has(placement.Version3)
		op.Joint = op.MayJoin && c.dirs[dir] == nil && (t.crowded || t.changes.Length() >= crowdedAfter)
	}
	return &metapb.Command{Op: &metapb.Command_Delegate{Delegate: op}}
}

// recordDelegation stores the answer to a Delegate. mu is held.
func (c *Cache) recordDelegation(t *tries, cmd *metapb.Command, rep *metapb.Response, err error) *localDir {
	defer c.endQuestion()
	c.numbers.got(c.session, cmd, rep)
	failed := !t.End() || err != nil || rfs.SessionID(cmd.GetSession()) != c.session || c.hasLeft(rep)
	t.changes.Recount()
	shared := cmd.GetDelegate().GetShared()
	switch {
	case failed && shared:
		t.stayAway()
		return nil
	case failed:
		t.changes.Refused()
		t.crowded = t.crowded || errors.Is(err, rfs.ErrWouldBlock) && cmd.GetDelegate().GetMayJoin()
		return nil
	}
	a := attr.FromPB(rep.GetAttr())
	if shared && t.lost {
		t.noteBusy(&a)
	}
	d := c.dirs[a.Inode]
	if d == nil { // else the session has had it for reading all the while
		d = &localDir{names: map[string]*localFile{}, complete: a.Size == 0}
		c.dirs[a.Inode] = d
		if rep.GetJoint() {
			c.join(d, t)
		}
	}
	d.attr, d.known, d.exact, d.shared, d.grant, d.tree = a, true, true, shared, rep.GetOpen().GetGrant(), rfs.InodeID(rep.GetTree())
	c.opens.newest = max(c.opens.newest, d.grant)
	c.doubt(d)
	countDelegation(d)
	return d
}
