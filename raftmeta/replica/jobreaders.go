package replica

import (
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// All common mounts read /jobs, so one frozen node would stop the start and the end of every job for a lease. The
// leader passes over a reader that has not answered for passAfter. The reader keeps its delegation, and sees the change
// when it gets the recall.

func (l *lead) passAfter() time.Duration { return min(2*time.Second, l.r.opts.SessionLease/4) }

// jobReaders has the recalls of /jobs for spaces. The zero value is ready.
type jobReaders struct {
	mu       sync.Mutex
	recalled map[uint64]time.Time // by the Raft index of the grant
}

// note keeps the recalls of the present holders, and reports whether all are overdue.
func (jr *jobReaders) note(held []state.Grant, passAfter time.Duration) (overdue bool) {
	jr.mu.Lock()
	defer jr.mu.Unlock()
	old, now, overdue := jr.recalled, time.Now(), true
	jr.recalled = make(map[uint64]time.Time, len(held))
	for _, g := range held {
		since, known := old[g.Index]
		if !known {
			since = now
		}
		jr.recalled[g.Index], overdue = since, overdue && now.Sub(since) >= passAfter
	}
	return overdue
}

// passed returns Command.passed. A command between groups may end the intent of a space.
func (l *lead) passed(cmd *metapb.Command) (grants []uint64) {
	if l == nil || cmd.GetCreateJob() == nil && cmd.GetEndJob() == nil && cmd.GetGroup() == nil {
		return nil
	}
	l.readers.mu.Lock()
	defer l.readers.mu.Unlock()
	for index, since := range l.readers.recalled {
		if age := time.Since(since); age > 2*l.r.opts.SessionLease {
			delete(l.readers.recalled, index)
		} else if age >= l.passAfter() {
			grants = append(grants, index)
		}
	}
	slices.Sort(grants)
	return grants
}

// recallJobsDir is recallNames for the begin or the end of a space.
func (l *lead) recallJobsDir(ctx context.Context, dir rfs.InodeID) bool {
	return l.recallUntil(ctx, 0, dir, 0, func(held []state.Grant) bool {
		return l.readers.note(held, l.passAfter()) && groupstate.Of(l.r.st).IsOnlyRead(dir)
	})
}

// recallPassed repeats the recalls of the readers that earlier leaders have passed over.
func (l *lead) recallPassed() {
	view := groupstate.Of(l.r.st)
	if dir, change := view.JobsDir(); dir != 0 && view.IsOnlyRead(dir) {
		held, at := l.r.st.Delegations(0, dir)
		l.grants.recall(grant.Scope{Kind: grant.Names}, dir, slices.DeleteFunc(held, func(g state.Grant) bool { return g.Index > change }), at)
	}
}

// isJobsTree reports whether a Delegate asks for the tree of all spaces. Its holder would stand in the way of each job.
func (l *lead) isJobsTree(op *metapb.Delegate) bool {
	top := attr.TopOf(rfs.InodeID(op.GetInode()))
	if top == 0 || l.r.st.Version() < withJobReaders {
		return false
	}
	dir, _ := groupstate.Of(l.r.st).JobsDir()
	return dir == top
}
