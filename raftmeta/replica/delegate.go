package replica

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// withNames calls f again until its answer needs no directory that is delegated to another session, and no locks for which
// another one answers.
func (r *Replica) withNames(ctx context.Context, l *lead, id rfs.SessionID, f func() *metapb.Response) *metapb.Response {
	for {
		rep := f()
		if rep.GetDelegated() == 0 {
			return rep
		}
		if !r.awaitNames(ctx, l, id, rfs.InodeID(rep.GetDelegated())) {
			if l.ended() {
				return r.notLeader()
			}
			return &metapb.Response{Pending: true}
		}
	}
}

const (
	manyHolders = 100
	// answerTime is less than the leader needs for the answer to a recall.
	answerTime = 10 * time.Microsecond
)

// awaitNames recalls the delegations of a directory, or the locks of a file, from all sessions but id. It reports whether
// the sessions have given them back.
func (r *Replica) awaitNames(ctx context.Context, l *lead, id rfs.SessionID, ino rfs.InodeID) bool {
	pending := time.NewTimer(pendingAfter)
	defer pending.Stop()
	for {
		change := l.opens.on(ino)
		gs, at := r.st.Delegations(id, ino)
		if len(gs) == 0 {
			return true
		}
		for _, g := range gs {
			e := &metapb.Recall{Inode: uint64(ino), At: at, Names: !g.Locks, Locks: g.Locks}
			if g.Locks {
				e.Mode = uint32(attr.CacheNames) // the session keeps its cache of the file
			}
			l.recall(g.Session, e, g.Index)
		}
		if len(gs) > manyHolders { // each answer is a change, and each pass is over all that are left
			pause.For(ctx, time.Duration(len(gs))*answerTime)
		}
		select {
		case <-change:
		case <-pending.C:
			return false
		case <-ctx.Done():
			return false
		case <-l.done:
			return false
		}
	}
}
