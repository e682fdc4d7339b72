package session

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/internal/base/pause"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
)

// A rest stops the polls of a further group that the session has not used for a while. So an idle client polls only the
// first group, which tells it when another has something for it (raftmeta/replica/rests.go).
type rest struct {
	used, called chan struct{} // capacity 1: a request was sent; the first group has passed a call on

	// These belong to the goroutine that polls.
	lastUse time.Time
	once    bool // the next poll follows a call, and need not wait for events
}

func newRest() rest {
	return rest{used: make(chan struct{}, 1), called: make(chan struct{}, 1), lastUse: time.Now()}
}

// afterPoll returns when the next poll is due. That is at once, unless there was no request or event for the time idle.
func (r *rest) afterPoll(ctx context.Context, hadEvents bool, idle time.Duration) {
	if r.once = false; hadEvents {
		r.lastUse = time.Now()
	}
	if time.Since(r.lastUse) < idle && len(r.used) == 0 {
		return
	}
	select {
	case <-r.used:
		r.lastUse = time.Now()
	case <-r.called:
		r.once = true
	case <-ctx.Done():
	}
}

// passCalls takes the first group's answer to a poll, and has the session poll the groups that it names. After a change
// of the table it polls all, since one may have been removed, or have lost the session in a recovery. It reports
// whether such a change concerns the client.
func (gs *groups) passCalls(rep *metapb.Response) (changed bool) {
	calls := new(grouppb.Calls)
	if len(rep.GetGroup()) == 0 || proto.Unmarshal(rep.GetGroup(), calls) != nil {
		return false
	}
	all := gs.tableVersion.Swap(calls.GetTableVersion()) != calls.GetTableVersion()
	for _, c := range gs.others() {
		if s := c.sess.Load(); s != nil && (all || slices.Contains(calls.GetGroups(), c.number)) {
			pause.Signal(s.rest.called)
		}
	}
	return all && len(gs.others()) > 0
}

// leaveRemoved stops the requests to the groups that have been removed. One that is cut off from the first group does
// not know of that, and would go on taking files that are lost.
func (gs *groups) leaveRemoved(ctx context.Context) {
	table := gs.Table()
	if table.GetVersion() != gs.tableVersion.Load() {
		table, _ = gs.Refresh(ctx) // it fails only when the session ends
	}
	for _, c := range gs.others() {
		if s := c.sess.Load(); table.Find(c.number).GetState() == grouppb.Group_REMOVED {
			if c.service.SetRemoved(); s != nil {
				pause.Signal(s.rest.called)
			}
		}
	}
}
