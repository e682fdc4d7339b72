package remote

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/metapb"
)

// shares limits the requests that one client has under way, and divides them among the client's users.
//
// A connection to a replica carries at most 256 requests at a time, and the replica may hold one for seconds. If the
// requests of programs took all 256, a heartbeat could not even be sent. So they pass a gate that admits maxRequests,
// and the rest stays free for urgent requests. Before that gate, lanes narrow the flow while the service is overloaded.
type shares struct {
	gate    fair.Gate
	lanes   lanes
	own     atomic.Pointer[fair.Key]  // the job of the session, and its owner; may be nil
	pausing atomic.Int64              // requests in standBack
	queued  atomic.Pointer[queuedKey] // may be nil
}

// A queuedKey says whose request the leader last answered with "queued", and when.
type queuedKey struct {
	key fair.Key
	at  time.Time
}

const (
	maxRequests   = 224
	quietRequests = 16 // further requests, of users who have no other
	// queuedAttempt bounds the timeout of a request that the leader has queued. It takes that long to notice the
	// leader's death.
	queuedAttempt = 8 * time.Second
	// queuedTime is how long after such an answer new requests begin with that timeout.
	queuedTime = 10 * time.Second
	// shedPause is added to the pause of a shed request for each other one that pauses.
	shedPause = 250 * time.Millisecond
)

// reports is the key under which batches, commits and closes wait at the gate. The answer to a recall may depend on
// them, so they get a share of their own, and do not queue behind the requests of a busy user.
var reports = fair.Key{User: ^uint32(0)}

// SetKey sets the user and the job of requests whose context names none.
func (s *Service) SetKey(k fair.Key) { s.shares.own.Store(&k) }

// KeyOf returns for whom the requests of a context are made.
func (s *Service) KeyOf(ctx context.Context) fair.Key {
	if own := s.first.shares.own.Load(); own != nil {
		return fair.Of(ctx).Or(*own)
	}
	return fair.Of(ctx)
}

// withKey returns a context with the key that the transport is to send with req.
func (s *Service) withKey(ctx context.Context, req proto.Message) context.Context {
	k := fair.Urgent
	if !isUrgent(req) {
		k = s.KeyOf(ctx)
	}
	if k == fair.Of(ctx) {
		return ctx
	}
	return fair.With(ctx, k)
}

func isUrgent(req proto.Message) bool {
	r, ok := req.(*metapb.Request)
	switch r.GetQuery().GetOp().(type) {
	case *metapb.Query_Heartbeat, *metapb.Query_ReportTarget, *metapb.Query_EventDone, *metapb.Query_GetMap, *metapb.Query_Group:
		return true
	}
	return !ok || r.GetCommand().GetRecallDone() != nil // polls and administration are no Requests
}

// A turn is the permission to send a request once. It records the limits that the attempt counts against.
type turn struct {
	s        *Service
	key      fair.Key
	lane     *lane // nil: the attempt is in none
	entered  bool  // it has passed shares.gate
	lockWait bool  // it counts for MaxLockWaits
}

// takeTurn blocks until there is room for one attempt, or ctx ends. blocked says that the leader has held the last
// attempt for another client's sake. Such a request stays out of its lane, where it would hold others up.
func (s *Service) takeTurn(ctx context.Context, req proto.Message, blocked bool) turn {
	t := turn{s: s, key: fair.Of(ctx)}
	if t.key == fair.Urgent {
		return t
	}
	defer trace.WaitIn(ctx, trace.Queue, "").End()
	r, _ := req.(*metapb.Request)
	if cmd := r.GetCommand(); cmd.GetBatch() != nil || cmd.GetCommit() != nil || cmd.GetClose() != nil {
		t.key = reports
	}
	if r.GetWait() != nil || r.GetQuery().GetSubtree().GetReadStream() != nil {
		select {
		case s.lockWaits <- struct{}{}:
			t.lockWait = true
		case <-ctx.Done():
			return t
		}
	} else if !blocked {
		if t.lane = s.shares.lanes.enter(ctx, laneOf(t.key, r)); t.lane == nil {
			return t
		}
	}
	t.entered = s.shares.gate.Enter(ctx, t.key, 1) == nil
	return t
}

// end releases the turn, and tells its lane how the attempt went.
func (t turn) end(o outcome) {
	if t.entered {
		t.s.shares.gate.Leave(t.key, 1)
	}
	if t.lane != nil {
		t.s.shares.lanes.leave(t.lane, o)
	}
	if t.lockWait {
		<-t.s.lockWaits
	}
}

// expectsQueue reports whether a request of k is likely to wait long. With a short timeout it would be sent twice.
func (sh *shares) expectsQueue(k fair.Key) bool {
	q := sh.queued.Load()
	return q != nil && q.key == k && k != fair.Urgent && time.Since(q.at) < queuedTime
}

// patience returns for how long a queued request may go without an answer. A soft mount must hear from the leader
// before its timeout.
func (s *Service) patience() time.Duration {
	if s.cfg.Timeout > 0 {
		return min(queuedAttempt, s.cfg.Timeout/2)
	}
	return queuedAttempt
}

// standBack pauses a request that the leader has shed. The more requests pause, the longer each does, so that a client
// with many threads resends hardly more often than one with few.
func (s *Service) standBack(ctx context.Context) {
	defer trace.WaitIn(ctx, trace.Queue, "").End()
	defer s.shares.pausing.Add(-1)
	pause.For(ctx, pause.Jitter(min(FirstAttempt+time.Duration(s.shares.pausing.Add(1))*shedPause, s.patience())))
}
