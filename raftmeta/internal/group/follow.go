package group

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Followers can answer reads, too. A follower asks the leader for its applied index, and answers once it has applied
// that far. A follower may apply an entry before the leader does, so a read on the leader waits for the highest commit
// index that the leader has sent out. Thus no read misses what an earlier one has seen.

// progress says how far the log is committed and applied, for goroutines other than the loop.
type progress struct {
	told    atomic.Uint64 // the commit index that messages may carry
	applied atomic.Uint64
	asked   atomic.Pointer[time.Time] // when a follower last asked for the index

	mu    sync.Mutex
	moved chan struct{} // closed when applied rises; nil: nobody waits
}

func (p *progress) setApplied(index uint64) {
	p.applied.Store(index)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.moved != nil {
		close(p.moved)
		p.moved = nil
	}
}

// await returns true when an index is applied, and false if ctx ends before.
func (p *progress) await(ctx context.Context, index uint64) bool {
	if p.applied.Load() >= index {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.applied.Load() < index {
		if p.moved == nil {
			p.moved = make(chan struct{})
		}
		if pause.Unlocked(ctx, &p.mu, p.moved) != nil {
			return false
		}
	}
	return true
}

// followersRead reports whether followers answer queries, and so must hear of each commit at once.
func (p *progress) followersRead() bool {
	at := p.asked.Load()
	return at != nil && time.Since(*at) < time.Second
}

// indexRounds batches a follower's requests for the leader's index. Only one request is in flight at a time, and it
// serves all reads that arrived before it was sent.
type indexRounds struct {
	mu     sync.Mutex
	next   *indexRound // nil if no read is waiting for another request
	asking bool
}

type indexRound struct {
	done  chan struct{}
	index uint64 // 0: the leader has not answered
}

// FollowRead is ConfirmRead for a follower. It reports false if the replica knows no leader, lags, or is damaged.
func (g *Group) FollowRead(ctx context.Context) bool {
	if g.healing.damage.Load() != nil || g.healing.known.Load() {
		return false
	}
	defer trace.TimerOf(ctx).Enter(trace.Raft).Leave()
	ctx, cancel := context.WithTimeout(ctx, leaseTicks*g.cfg.Tick)
	defer cancel()
	q := &g.rounds
	q.mu.Lock()
	if q.next == nil {
		q.next = &indexRound{done: make(chan struct{})}
	}
	round := q.next
	if !q.asking {
		q.asking = true
		g.wg.Go(g.askIndexes)
	}
	q.mu.Unlock()
	return pause.Await(ctx, round.done) == nil && round.index != 0 && g.progress.await(ctx, round.index)
}

// askIndexes keeps requesting the leader's index until no read is waiting.
func (g *Group) askIndexes() {
	for q := &g.rounds; ; {
		q.mu.Lock()
		round := q.next
		q.next, q.asking = nil, round != nil
		q.mu.Unlock()
		if round == nil {
			return
		}
		if p := g.peers.get(g.soft.Load().leader); p != nil {
			if st, rep, err := g.exchange(g.ctx, p, &metapb.RaftBatch{Read: true}); err == nil && st == wire.StatusOK {
				round.index = uint64(rep.GetOffset())
			}
		}
		close(round.done)
	}
}

// serveIndex answers a follower's request for the applied index.
func (g *Group) serveIndex(ctx context.Context) *metapb.Response {
	g.progress.asked.Store(new(time.Now()))
	if no := g.ConfirmRead(ctx); no != nil {
		return no
	}
	return &metapb.Response{Offset: int64(g.progress.applied.Load())}
}
