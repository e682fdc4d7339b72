package remote

import (
	"context"
	"sync/atomic"
	"time"

	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// followers decides when a client sends its look-ups and listings to a follower. It does so while the replicas report
// that they are busy.
type followers struct {
	until  atomic.Pointer[time.Time] // use followers until then; may be nil
	failed atomic.Pointer[time.Time] // when a follower last did not answer
}

const (
	// followTime is how long the client uses followers after a reply with the Busy flag.
	followTime = time.Second
	// followPause is how long the client avoids followers after one has failed.
	followPause = 5 * time.Second
)

// note checks a reply for the Busy flag.
func (f *followers) note(rep *metapb.Response) {
	if rep.GetBusy() && f.areWell() {
		f.until.Store(new(time.Now().Add(followTime)))
	}
}

func (f *followers) areWell() bool {
	failed := f.failed.Load()
	return failed == nil || time.Since(*failed) > followPause
}

// shouldAnswer reports whether a query should go to a follower. A scan does, unless a follower has failed lately.
func (f *followers) shouldAnswer(q *metapb.Query) bool {
	if q.GetSubtree() != nil {
		return f.areWell()
	}
	until := f.until.Load()
	return until != nil && !time.Now().After(*until)
}

// askFollower sends a query to a follower once, if one should answer it. It returns nil if the leader has to answer.
func (s *Service) askFollower(ctx context.Context, req *metapb.Request, replyBytes int) *metapb.Response {
	if !s.followers.shouldAnswer(req.GetQuery()) {
		return nil
	}
	p := s.follower()
	if p == nil {
		return nil
	}
	ctx = s.withKey(ctx, req)
	turn := s.takeTurn(ctx, req, false)
	attempt, done := context.WithTimeout(ctx, FirstAttempt/2)
	defer done()
	req.GetQuery().Anywhere = true
	defer func() { req.GetQuery().Anywhere = false }()
	rep := new(metapb.Response)
	st, err := s.ask(attempt, p, wire.OpMeta, req, rep, replyBytes)
	turn.end(outcomeOf(rep, err))
	s.followers.note(rep)
	switch rep.Status = uint32(st); {
	case ctx.Err() != nil || err == nil && rep.GetPending(): // not the follower's fault
		return nil
	case err != nil || st == wire.StatusNotLeader || st == wire.StatusUnavailable || st == wire.StatusCancelled || st == wire.StatusIO:
		s.followers.until.Store(nil)
		s.followers.failed.Store(new(time.Now()))
		s.mu.Lock()
		defer s.mu.Unlock()
		s.maps.near++
		return nil
	}
	return rep
}

// follower returns the client's choice among the replicas that do not lead, or nil.
func (s *Service) follower() *Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := uint64(len(s.peers))
	if n < 2 {
		return nil
	}
	return s.peers[(uint64(s.lead)+1+s.maps.near%(n-1))%n]
}
