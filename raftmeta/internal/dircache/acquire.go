package dircache

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache/history"
	"rfs/raftmeta/internal/dircache/opens"
	"rfs/raftmeta/metapb"
)

const (
	// firstLooks is the number of look-ups after which the session asks for a shared delegation.
	firstLooks = 3
	// maxBackground limits how many listed directories the session asks for in the background at a time.
	maxBackground = 16
)

// An acquirer asks for delegations when a directory's history says that they are worthwhile, and enters them in the
// table. It asks for a shared one when a program lists the directory or looks up a few names, and for an exclusive or
// joint one after a few changes.
//
// Invariants: a directory has at most one unanswered request. A delegation is accepted only if the session is still
// the one that asked, and has given back neither the directory nor its covering tree meanwhile.
type acquirer struct {
	service   Service
	log       *slog.Logger
	syncNames bool // never ask for a delegation for changes
	joints    *jointDirs
	lister    *lister
	sender    *Sender
	releaser  *releaser

	mu         *cacheLock
	table      *table
	inflight   *inflight
	opens      *opens.Set
	histories  *history.Set
	trees      *treeSet
	numbers    *numbers
	background int // number of running requests that the method listed has started
}

// A subject is what a change is about.
type subject bool

const ofNames, ofBytes subject = false, true

// wantChanges counts a change in a directory or link group that would cost the given number of commands, and asks for
// a delegation if that is worthwhile. It reports whether the session got one.
func (aq *acquirer) wantChanges(ctx context.Context, dir rfs.InodeID, commands int, what subject) bool {
	aq.mu.Lock()
	if d := aq.table.dir(dir); d != nil && !d.shared {
		// Another caller has just got it. A second answer would lack the local changes made while it is under way.
		aq.mu.Unlock()
		return true
	}
	h := aq.histories.Of(dir)
	if !h.CountChange(commands) || aq.syncNames {
		aq.mu.Unlock()
		return false
	}
	cmd := aq.askFor(h, dir, grant.Write)
	if what == ofBytes && !h.IsContested() { // a joint delegation moves the directory's times, and this change does not
		cmd.GetDelegate().Joint = false
	}
	aq.mu.Unlock()

	var rep *metapb.Response
	_, err := aq.service.Map(ctx, 0) // the layouts of new files need the cluster map
	if err == nil {
		rep, err = aq.sender.Command(ctx, cmd)
	}
	aq.mu.Lock()
	d := aq.recordDelegation(h, cmd, rep, err)
	list := d != nil && !d.complete && d.joint == nil && d.attr.Size <= maxListed
	aq.mu.Unlock()
	if d == nil {
		return false
	}
	aq.log.Debug("a directory is delegated to this session", "session", aq.service.Session(), "dir", dir, "entries", rep.GetAttr().GetSize(), "jointly", rep.GetJoint())
	if list {
		aq.lister.fetchList(ctx, dir, d)
	}
	return true
}

// lookedUp counts a look-up that the cache could not answer, and asks for a shared delegation if that is worthwhile.
// It reports whether the caller should try the cache again.
func (aq *acquirer) lookedUp(ctx context.Context, dir rfs.InodeID) bool {
	aq.mu.Lock()
	defer aq.mu.Unlock()
	if aq.table.dir(dir) != nil || !aq.service.Has(sharing) || aq.table.sessionID() == 0 {
		return aq.lister.awaitList(ctx, dir)
	}
	h := aq.histories.Of(dir)
	looks := h.CountLook()
	switch {
	case h.UnderWay():
		aq.lister.service.await(ctx, aq.mu, h.Arrived())
	case looks >= firstLooks && h.MayAsk():
		h.TurnToReading()
		cmd := aq.askFor(h, dir, grant.Read)
		aq.mu.Unlock()
		aq.getShared(ctx, h, cmd, maxListed)
		aq.mu.Lock()
	default:
		return false
	}
	aq.lister.awaitList(ctx, dir)
	return true
}

// sawLinked is called with attributes from the service. If the file has several names, it counts a look-up in the
// file's link group.
func (aq *acquirer) sawLinked(ctx context.Context, a *attr.Attr) {
	if !a.IsLinked() || a.Writers {
		return
	}
	aq.lookedUp(ctx, a.CoveredBy())
	aq.mu.Lock()
	defer aq.mu.Unlock()
	d := aq.table.dir(a.CoveredBy())
	if d == nil {
		return
	}
	name := attr.NameInGroup(a.Inode)
	if _, there := d.names[name]; !there { // the file got its second name after the group was listed
		aq.table.put(d, name, &localFile{dir: d, name: name, attr: attr.Attr{Inode: a.Inode}})
	}
}

// opened counts a file that the service has opened for reading. A joint delegation would have saved that, too.
func (aq *acquirer) opened(a *attr.Attr) {
	aq.mu.Lock()
	defer aq.mu.Unlock()
	if h := aq.histories.Peek(a.Parent); h != nil && aq.table.dir(a.Parent) == nil {
		h.CountOpen()
	}
}

// listed asks for a shared delegation of a directory that a program is listing. The program does not wait for it.
func (aq *acquirer) listed(dir rfs.InodeID) {
	aq.mu.Lock()
	defer aq.mu.Unlock()
	if aq.table.dir(dir) != nil || !aq.service.Has(sharing) || aq.table.sessionID() == 0 || aq.background >= maxBackground {
		return
	}
	h := aq.histories.Of(dir)
	if !h.MayAsk() {
		return
	}
	aq.background++
	cmd := aq.askFor(h, dir, grant.Read)
	aq.service.Go(func() {
		aq.getShared(aq.service.Context(), h, cmd, maxListKept)
		aq.mu.Lock()
		defer aq.mu.Unlock()
		aq.lister.awaitList(aq.service.Context(), dir)
		aq.background--
	})
}

// beforeMove is called before a name moves to another directory. The kernel carries its cached entry along, with the
// rest of its timeout. So the session must hold the new directory until the old one's entries have expired. If it
// cannot get that directory, beforeMove waits for them to expire.
func (aq *acquirer) beforeMove(ctx context.Context, from, to rfs.InodeID) error {
	aq.mu.Lock()
	var until time.Time
	if d := aq.table.dir(from); d != nil {
		until = d.kept.NamesExpire()
	}
	if aq.table.sessionID() != 0 {
		aq.histories.Of(from).NoteMove()
	}
	if time.Now().Before(until) && aq.table.dir(to) == nil && aq.service.Has(sharing) && aq.histories.Of(to).MayAsk() {
		h := aq.histories.Of(to)
		cmd := aq.askFor(h, to, grant.Read)
		aq.mu.Unlock()
		aq.getShared(ctx, h, cmd, 0)
		aq.mu.Lock()
	}
	wait := time.Until(until)
	if d := aq.table.dir(to); d != nil && d.joint == nil && d.kept.Adopt(until) {
		wait = 0
	}
	aq.mu.Unlock()
	if wait > 0 {
		pause.For(ctx, wait)
	}
	return context.Cause(ctx)
}

// getShared sends a request from askFor for a shared delegation, or only a query if a tree covers the directory. It
// then begins to list the directory if that has at most listUpTo entries.
func (aq *acquirer) getShared(ctx context.Context, h *history.Dir, cmd *metapb.Command, listUpTo int64) {
	var err error
	rep := aq.cover(ctx, cmd)
	if rep == nil {
		rep, err = aq.sender.Command(ctx, cmd)
	}
	aq.mu.Lock()
	defer aq.mu.Unlock()
	aq.awaitTree(ctx, rep)
	if d := aq.recordDelegation(h, cmd, rep, err); d != nil {
		aq.log.Debug("a directory is delegated to this session for reading", "session", cmd.GetSession(), "dir", d.attr.Inode, "entries", d.attr.Size, "tree", d.tree)
		if d.attr.Size <= listUpTo {
			aq.lister.beginList(d)
		}
		if d.tree != 0 {
			d.fetch.listAtNextMiss()
		} else {
			aq.wantTree(h, d.attr.Parent)
		}
		aq.releaser.shrink()
	}
}

// askFor returns the command that asks for a delegation. The caller hands the answer to recordDelegation. mu is held.
func (aq *acquirer) askFor(h *history.Dir, dir rfs.InodeID, mode grant.Mode) *metapb.Command {
	h.BeginRequest(mode)
	aq.inflight.beginQuery()
	op := &metapb.Delegate{Inode: uint64(dir), Shared: mode == grant.Read}
	if !op.Shared {
		op.Numbers, op.MayJoin = aq.numbers.want(), aq.service.Has(joining)
		op.Joint = op.MayJoin && aq.table.dir(dir) == nil && h.IsCrowded()
	}
	return &metapb.Command{Op: &metapb.Command_Delegate{Delegate: op}}
}

// recordDelegation ends a request from askFor. It returns the directory, or nil if the session did not get it. mu is
// held.
func (aq *acquirer) recordDelegation(h *history.Dir, cmd *metapb.Command, rep *metapb.Response, err error) *localDir {
	defer aq.inflight.endQuery()
	aq.numbers.got(aq.table.sessionID(), cmd, rep)
	failed := !h.EndRequest() || err != nil || rfs.SessionID(cmd.GetSession()) != aq.table.sessionID() || aq.trees.hasLeft(rep)
	shared := cmd.GetDelegate().GetShared()
	switch {
	case failed && shared:
		h.StayAway()
		return nil
	case failed:
		h.RefusedChanges(errors.Is(err, rfs.ErrWouldBlock) && cmd.GetDelegate().GetMayJoin())
		return nil
	}
	a := attr.FromPB(rep.GetAttr())
	if shared {
		h.GotShared(&a)
	}
	d := aq.table.dir(a.Inode)
	if d == nil { // otherwise a shared delegation is upgraded, and its names stay valid
		d = aq.table.add(&a, a.Size == 0 && !rep.GetJoint())
		if rep.GetJoint() {
			aq.joints.join(d, h)
		}
	}
	d.attr, d.known, d.exact, d.shared, d.grant, d.tree = a, true, true, shared, rep.GetOpen().GetGrant(), rfs.InodeID(rep.GetTree())
	aq.opens.NoteGrant(d.grant)
	aq.table.invalidateDoubtful(d)
	countDelegation(d)
	return d
}
