package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// The first attempt times out after FirstAttempt, and the client retries, perhaps on another replica. The timeout
	// doubles each time it expires, up to lastAttempt. A leader that must wait for something says so
	// (Response.Pending) within half of FirstAttempt.
	FirstAttempt = 2 * time.Second
	lastAttempt  = 16 * time.Second
	leastAttempt = 200 * time.Millisecond // minimum timeout, for callers with a short deadline
	// The back-off after all replicas have failed grows from firstPause to LastPause.
	firstPause = 10 * time.Millisecond
	LastPause  = 500 * time.Millisecond
)

// MaxLockWaits limits the outstanding requests that wait for a lock or a stream, each for a second at a time. A
// replica accepts 256 concurrent requests per client, and some must remain for heartbeats, unlocks and other calls.
const MaxLockWaits = 192

// A Peer is a replica as a client sees it.
type Peer struct {
	Addr    transport.Addr
	Learned bool // it is not in the configuration
	line    transport.Line
}

// Close closes the connection to the replica.
func (p *Peer) Close() { p.line.Close() }

// Do sends req to the leader until it is answered.
//
// Each attempt asks one replica. If that replica names another as the leader, the leader is asked next. If it does not
// answer or knows no leader, Do moves on to the next replica. Do backs off after each full round of failures.
func (s *Service) Do(ctx context.Context, op wire.Op, req proto.Message, rep *metapb.Response, replyBytes int) error {
	if err := s.join(ctx, 0); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(s.withKey(s.charge(ctx, req), req))
	defer cancel(nil)
	defer context.AfterFunc(s.ctx, func() { cancel(transport.ErrClosed) })()
	answered := func() {}
	if s.cfg.Timeout > 0 {
		soft := time.AfterFunc(s.cfg.Timeout, func() { cancel(context.DeadlineExceeded) })
		defer soft.Stop()
		answered = func() { soft.Reset(s.cfg.Timeout) }
	}

	said := map[*Peer]error{}
	wait, most := FirstAttempt, lastAttempt
	poll, _ := req.(*metapb.EventsRequest)
	if poll != nil { // the leader holds a poll until there are events
		wait += time.Duration(poll.GetWait())
		poll.Nonce = s.nonce
	}
	if s.shares.expectsQueue(fair.Of(ctx)) {
		wait = max(wait, s.patience())
	}
	if end, ok := ctx.Deadline(); ok {
		// Heartbeats have a deadline. Divide the time, so that every replica is tried even if some are dead.
		most = min(most, max(time.Until(end)/time.Duration(s.peerCount()), leastAttempt))
		wait = min(wait, most)
	}
	gap, fails, began, blocked := firstPause, 0, trace.Now(), false
	for ctx.Err() == nil {
		if len(poll.GetSlowOps()) > 0 {
			poll.Delayed = int64(trace.Now() - began)
		}
		turn := s.takeTurn(ctx, req, blocked)
		p := s.leader()
		attempt, done := context.WithTimeout(ctx, wait)
		st, err := wire.Status(0), errHungUp
		if !s.hungUp(p) {
			st, err = s.ask(attempt, p, op, req, rep, replyBytes)
		}
		late := attempt.Err() != nil
		done()
		turn.end(outcomeOf(rep, err))
		blocked = err == nil && rep.GetPending() && !rep.GetQueued()
		switch {
		case err == nil && rep.GetPending():
			answered()
			said[p], fails = errPending, 0
			if rep.GetQueued() {
				said[p], wait = errQueued, max(wait, min(most, s.patience()))
				s.shares.queued.Store(&queuedKey{fair.Of(ctx), time.Now()})
			}
			if rep.GetShed() {
				s.standBack(ctx)
			}
			continue
		case err == nil && st == wire.StatusNotLeader:
			said[p] = errors.New(cmp.Or(rep.GetDetail(), "does not lead"))
			if s.follow(p, rep.GetLeaderAddr()) && fails < 2*s.peerCount() {
				fails++
				continue
			}
		case err == nil && (st == wire.StatusUnavailable || st == wire.StatusCancelled): // it is stopping, or starting
			said[p] = errors.New(cmp.Or(rep.GetDetail(), "unavailable"))
			s.tryNext(p)
		case err == nil:
			s.learn(op, rep)
			return metapb.Error(op, st, rep)
		default:
			if ctx.Err() != nil {
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					s.tryNext(p) // or callers with short deadlines would ask a dead replica for ever
				}
				break
			}
			if late {
				wait = min(2*wait, most)
			}
			said[p] = err
			s.tryNext(p)
		}
		if fails++; fails%s.peerCount() == 0 {
			if err := cmp.Or(s.refused(op, said), s.lookUp(ctx)); err != nil {
				return err
			}
			election := trace.WaitIn(ctx, trace.Raft, "")
			pause.For(ctx, gap/2+random.Duration(gap))
			election.End()
			gap = min(2*gap, LastPause)
		}
	}
	return s.unavailable(ctx, op, said)
}

// refused returns an error if every replica has rejected this client's connection. That means the key or the version
// is wrong, so retrying would not help.
func (s *Service) refused(op wire.Op, said map[*Peer]error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var last error
	for _, p := range s.peers {
		if last = said[p]; !errors.Is(last, transport.ErrRefused) {
			return nil
		}
	}
	return fmt.Errorf("metadata %v: %w", op, last)
}

var errPending = errors.New("leads, and still waits, as for a client that has died until its lease ends")

var errQueued = errors.New("leads, and has the request in its queue: see `rfs top` and `rfs job limit`")

func isPending(err error) bool { return errors.Is(err, errPending) || errors.Is(err, errQueued) }

// unavailable is the error of a call that ended without an answer.
func (s *Service) unavailable(ctx context.Context, op wire.Op, said map[*Peer]error) error {
	var b strings.Builder
	headline := "no leader answered"
	s.mu.Lock()
	for _, p := range s.peers {
		what := "did not answer in time"
		if err := said[p]; err != nil {
			what = err.Error()
		}
		if isPending(said[p]) {
			headline = "the leader has not finished it"
		}
		fmt.Fprintf(&b, "; replica %v: %s", p.Addr, what)
	}
	s.mu.Unlock()
	if s.cfg.Group != 0 {
		headline = fmt.Sprintf("group %d: %s", s.cfg.Group, headline)
	}
	cause := context.Cause(ctx)
	maps.DeleteFunc(said, func(_ *Peer, err error) bool { return isPending(err) })
	if errors.Is(cause, context.Canceled) && len(said) == 0 {
		return fmt.Errorf("metadata %v: %w", op, cause) // the caller gave up: nothing is known to be wrong
	}
	return fmt.Errorf("metadata %v: %w: %s%s (%w)", op, rfs.ErrUnavailable, headline, b.String(), cause)
}

// ask sends req to one replica, once.
func (s *Service) ask(ctx context.Context, p *Peer, op wire.Op, req proto.Message, rep *metapb.Response, replyBytes int) (wire.Status, error) {
	conn, err := p.line.Conn(ctx, s.cfg.Transport, p.Addr)
	if err != nil {
		return 0, err
	}
	return metapb.Exchange(ctx, route.To(conn, s.cfg.Group), s.cfg.Arena, op, req, rep, replyBytes)
}

func (s *Service) peerCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.peers)
}

func (s *Service) leader() *Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peers[s.lead]
}

var errHungUp = errors.New("has hung up")

// hungUp reports whether the connection to p is broken, and another replica may lead. If all connections are broken,
// the fault is probably local, and a request waits until one reconnects.
func (s *Service) hungUp(p *Peer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return p.line.Broken() && slices.ContainsFunc(s.peers, func(q *Peer) bool { return !q.line.Broken() })
}

// tryNext switches from p to the next replica, unless another call has already done so.
func (s *Service) tryNext(p *Peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.peers[s.lead] == p {
		s.lead = (s.lead + 1) % len(s.peers)
	}
}

// follow switches to the leader that p has named. If p named none, or itself, follow switches to the next replica and
// returns false.
func (s *Service) follow(p *Peer, hint *metapb.Addr) bool {
	a := attr.AddrFromPB(hint)
	if a.Address == "" || attr.SameAddr(a, p.Addr) {
		s.tryNext(p)
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lead = s.indexOf(a)
	return true
}

// learn notes the new replica that the answer to a poll or a heartbeat may name.
func (s *Service) learn(op wire.Op, rep *metapb.Response) {
	if at := rep.GetReplica().GetAddr(); at != nil && op != wire.OpAdmin {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.indexOf(attr.AddrFromPB(at))
	}
}

// indexOf finds a replica in peers, or adds one that has joined later. mu is held.
func (s *Service) indexOf(a transport.Addr) int {
	if i := slices.IndexFunc(s.peers, func(q *Peer) bool { return attr.SameAddr(q.Addr, a) }); i >= 0 {
		return i
	}
	s.peers = append(s.peers, &Peer{Addr: a, Learned: true})
	return len(s.peers) - 1
}

// Peers returns the replicas that the client knows of, or that a leader has named.
func (s *Service) Peers() []*Peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.peers)
}

// AdminAt sends a request to one replica, once, whether it leads or not.
func (s *Service) AdminAt(ctx context.Context, p *Peer, req *metapb.AdminRequest) (*metapb.Response, error) {
	rep := new(metapb.Response)
	st, err := s.ask(ctx, p, wire.OpAdmin, req, rep, 0)
	if err == nil {
		err = metapb.Error(wire.OpAdmin, st, rep)
	}
	return rep, err
}
