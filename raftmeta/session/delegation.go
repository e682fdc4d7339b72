package session

import (
	"context"
	"errors"
	"maps"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// tries decides when a directory is worth a delegation.
type tries struct {
	grant.Transit
	changes grant.Tries // for changes
	reading grant.Pause // for reading, after firstLooks look-ups
	looks   int
	moving  time.Time // the kernel gets no names to keep before
}

// drop forgets a directory, and returns how many changes were made in it. mu is held.
func (n *localNames) drop(dir rfs.InodeID) (done int) {
	d := n.dirs[dir]
	if d == nil {
		return 0
	}
	for _, f := range d.names {
		if f != nil && n.files[f.attr.Inode] == f {
			delete(n.files, f.attr.Inode)
		}
	}
	n.size -= len(d.names)
	delete(n.dirs, dir)
	return d.done
}

// giveBack ends the delegation of a directory, after all changes that were made in it. mu is held.
func (c *Client) giveBack(dir rfs.InodeID) (done int) {
	done = c.names.drop(dir)
	if t := c.names.tries[dir]; t != nil {
		t.Cross()
	}
	c.tellOpens(func(_, in rfs.InodeID) bool { return in == dir })
	f := &metapb.CloseOne{Inode: uint64(dir), Mode: uint32(attr.OpenRead | attr.OpenWrite | attr.Unwritten)}
	cmd := &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{f}}}}
	c.backlog.add(deferred{cmd: cmd, on: [...]rfs.InodeID{0, 0, dir}})
	return done
}

// shrink forgets names, or gives directories back, while localNames uses too much memory. mu is held.
func (c *Client) shrink() {
	n := &c.names
	for n.size > n.room && c.forgetSome() {
	}
	for dir, d := range n.dirs {
		if n.size <= n.room && len(n.dirs) <= maxLocalDirs {
			return
		}
		if d.kept.left() <= 0 {
			c.giveBack(dir)
		}
	}
}

// giveBackSoon is giveBack of a directory whose attributes are void, once the kernel has forgotten its entries. mu is held.
func (c *Client) giveBackSoon(dir rfs.InodeID, d *localDir) {
	wait := d.kept.left()
	if wait <= 0 {
		c.giveBack(dir)
		return
	}
	d.known, d.kept.leaving = false, true
	time.AfterFunc(wait, func() {
		c.names.mu.Lock()
		defer c.names.mu.Unlock()
		if c.names.dirs[dir] == d {
			c.giveBack(dir)
		}
	})
}

// moved gives a directory back that a command moved or removed, because its cached attributes are void.
func (c *Client) moved(dir rfs.InodeID) {
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	if d := n.dirs[dir]; d != nil {
		c.giveBackSoon(dir, d)
	}
	if n.asking > 0 {
		n.changed[spot{inode: dir}] = struct{}{}
	}
}

// maybeMoved is moved for a command whose answer is lost: it gives all directories back that the command may have moved
// or removed.
func (c *Client) maybeMoved(cmd *metapb.Command) {
	if cmd.GetRename() == nil && !cmd.GetUnlink().GetDir() {
		return
	}
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range attr.Subjects(cmd) {
		for dir, d := range n.dirs {
			if d.attr.Parent == rfs.InodeID(p.Inode) {
				c.giveBackSoon(dir, d)
			}
		}
	}
}

// recalled gives a directory back that another session uses. It reports whether the answer to the recall went along, as that of
// the many sessions does that have a directory for reading.
func (c *Client) recalled(ctx context.Context, answer *metapb.RecallDone) (answered bool) {
	n, dir := &c.names, rfs.InodeID(answer.GetInode())
	if account := attr.ReservedIn(dir); account != 0 {
		c.returnFiles(ctx, account, answer)
		return true
	}
	n.mu.Lock()
	t := n.try(dir)
	for ; t.UnderWay() && ctx.Err() == nil; t = n.try(dir) { // the recall has overtaken the answer to Delegate
		n.await(ctx, t.Arrived())
	}
	if n.awaitKernel(ctx, dir); ctx.Err() != nil {
		n.mu.Unlock()
		return false
	}
	d := n.dirs[dir]
	answered = d != nil && d.shared
	if done := c.giveBack(dir); answered {
		c.backlog.add(deferred{cmd: &metapb.Command{Op: &metapb.Command_RecallDone{RecallDone: answer}}})
		t.stayAway()
	} else {
		t.changes.Lasted(int64(done))
	}
	t.changes.Recount()
	delegationsRecalled.Inc()
	c.log.Debug("a directory was recalled", "dir", dir, "next after", t.changes.Length())
	n.mu.Unlock()
	_ = c.backlog.flush(ctx, dir)
	return answered
}

// try returns the tries of a directory. mu is held.
func (n *localNames) try(dir rfs.InodeID) *tries {
	t := n.tries[dir]
	if t == nil {
		if len(n.tries) >= maxTries {
			maps.DeleteFunc(n.tries, func(_ rfs.InodeID, t *tries) bool { return !t.UnderWay() })
		}
		t = &tries{changes: grant.NewTries(grant.ForChanges), reading: grant.NewPause(grant.ForReading)}
		n.tries[dir] = t
	}
	return t
}

// prepareHere is called before a name is changed. It asks the service for whatever keeps the client from changing the
// name here: the directory's delegation, if that is worth it, its attributes, or the inode of the name. It reports
// whether it got anything new.
func (c *Client) prepareHere(ctx context.Context, dir rfs.InodeID, name string) bool {
	n := &c.names
	n.mu.Lock()
	if d := n.dirs[dir]; d != nil && !d.shared {
		known := d.known
		n.mu.Unlock()
		var err error
		if !known { // a command changed it
			_, err = c.Getattr(ctx, dir)
		}
		if _, found, _ := c.lookupHere(dir, name); !found && err == nil {
			known = false
			_, err = c.Lookup(ctx, dir, name)
		}
		return !known && (err == nil || errors.Is(err, rfs.ErrNotFound))
	}
	n.mu.Unlock()
	return c.wantChanges(ctx, dir)
}

// wantChanges counts a change in a directory or link group, and asks for its delegation if that is worth it. It reports whether the session got it.
func (c *Client) wantChanges(ctx context.Context, dir rfs.InodeID) bool {
	n := &c.names
	n.mu.Lock()
	t := n.try(dir)
	if !t.changes.Use() || t.UnderWay() || c.cfg.SyncNames {
		n.mu.Unlock()
		return false
	}
	cmd := n.askFor(t, dir, grant.Write)
	n.mu.Unlock()

	var rep *metapb.Response
	_, err := c.Map(ctx, 0) // the client lays new files out by the map
	if err == nil {
		rep, err = c.sessionCommand(ctx, cmd)
	}
	n.mu.Lock()
	d := n.recordDelegation(t, cmd, rep, err)
	list := d != nil && !d.complete && d.attr.Size <= maxListed
	n.mu.Unlock()
	if d == nil {
		return false
	}
	c.log.Debug("a directory is delegated to this session", "session", c.Session(), "dir", dir, "entries", rep.GetAttr().GetSize())
	if list {
		c.listHere(ctx, dir, d)
	}
	return true
}

// askFor returns the command that asks for a delegation. The caller hands the answer to recordDelegation. mu is held.
func (n *localNames) askFor(t *tries, dir rfs.InodeID, mode grant.Mode) *metapb.Command {
	t.Begin()
	n.asking++
	op := &metapb.Delegate{Inode: uint64(dir), Shared: mode == grant.Read}
	if op.Shared {
		t.looks = 0
	} else {
		op.Numbers = n.wantNumbers()
	}
	return &metapb.Command{Op: &metapb.Command_Delegate{Delegate: op}}
}

// recordDelegation stores the answer to a Delegate. mu is held.
func (n *localNames) recordDelegation(t *tries, cmd *metapb.Command, rep *metapb.Response, err error) *localDir {
	defer n.endQuestion()
	n.gotNumbers(cmd, rep)
	failed := !t.End() || err != nil || rfs.SessionID(cmd.GetSession()) != n.session
	t.changes.Recount()
	shared := cmd.GetDelegate().GetShared()
	switch {
	case failed && shared:
		t.stayAway()
		return nil
	case failed:
		t.changes.Refused()
		return nil
	}
	a := attr.FromPB(rep.GetAttr())
	d := n.dirs[a.Inode]
	if d == nil { // else the session has had it for reading all the while
		d = &localDir{names: map[string]*localFile{}, complete: a.Size == 0}
		n.dirs[a.Inode] = d
	}
	d.attr, d.known, d.exact, d.shared, d.grant = a, true, true, shared, rep.GetOpen().GetGrant()
	n.opens.newest = max(n.opens.newest, d.grant)
	n.doubt(d)
	countDelegation(d)
	return d
}

// listHere asks the service for all names of a delegated directory.
func (c *Client) listHere(ctx context.Context, dir rfs.InodeID, d *localDir) {
	n := &c.names
	n.mu.Lock()
	edits, all, forgotten := d.edits, []attr.DirEntry{}, newNameFilter(0)
	d.coming = forgotten
	d.listings++
	n.mu.Unlock()
	defer func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		d.listings--
	}()
	if c.backlog.flush(ctx, dir) != nil {
		return
	}
	for cookie, last := uint64(0), false; !last; {
		n.mu.Lock()
		n.asking++
		n.mu.Unlock()
		list, end, err := c.readdir(ctx, dir, cookie, 0, true)
		n.mu.Lock()
		last = end || err != nil || n.dirs[dir] != d
		for i := 0; i < len(list) && n.dirs[dir] == d; i++ {
			n.record(d, &list[i])
			cookie = list[i].Cookie
			list[i].Attr, list[i].Xattrs = nil, nil
		}
		all = append(all, list...)
		if end && err == nil && n.dirs[dir] == d && d.coming == forgotten && !d.isGroup() { // files join a group without a recall
			if d.complete, d.others = forgotten.room() == 0, forgotten; d.complete {
				d.others = nil
				n.size -= len(d.names)
				maps.DeleteFunc(d.names, func(_ string, f *localFile) bool { return f == nil })
				n.size += len(d.names)
			}
			if d.edits == edits && !n.isChanging(dir) {
				d.list = all
			}
		}
		if last && d.coming == forgotten {
			d.coming = nil
		}
		n.endQuestion()
		n.mu.Unlock()
	}
}

// wantNumbers returns how many inode numbers the session should ask for. mu is held.
func (n *localNames) wantNumbers() uint32 {
	left := uint64(0)
	for _, r := range n.numbers {
		left += r.End - r.Next
	}
	if n.getting || left >= fewNumbers {
		return 0
	}
	n.getting = true
	return attr.MaxNumbers
}

// gotNumbers stores the inode numbers in the answer to a Delegate, if it asked for any. mu is held.
func (n *localNames) gotNumbers(cmd *metapb.Command, rep *metapb.Response) {
	count, first := uint64(cmd.GetDelegate().GetNumbers()), uint64(rep.GetOffset())
	if count > 0 {
		n.getting = false
	}
	if count > 0 && first > 0 && rfs.SessionID(cmd.GetSession()) == n.session {
		n.numbers = append(n.numbers, attr.InodeRange{Next: first, End: first + count})
	}
}

func (c *Client) getNumbers(more uint32) {
	cmd := &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Numbers: more}}}
	rep, _ := c.sessionCommand(c.ctx, cmd)
	c.names.mu.Lock()
	defer c.names.mu.Unlock()
	c.names.gotNumbers(cmd, rep)
}
