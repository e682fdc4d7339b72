package remote

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/internal/kinds"
	"rfs/raftmeta/metapb"
)

// The leader of the first group delays the requests that fall under `rfs job limit --ops`. Two kinds cannot wait there
// themselves. The client sends these under fair.Key.Paid, and a payment waits in their place: a look-up of nothing.
//
//	a request to a further group     goes after its payment, so that one limit covers all groups
//	the request of a fair.Debtor     goes at once. Its payment is a debt, for which a later call waits

// debts tracks the payments that run in the background. Only the first group's Service uses it. The zero value is ready.
type debts struct {
	limited atomic.Pointer[[]fair.Limit] // nil if there is no limit of requests

	mu sync.Mutex
	of map[fair.Key]*debt // without those that are paid off
}

type debt struct {
	begun, paid int           // payments
	news        chan struct{} // is closed and replaced when paid rises
}

const (
	// Nobody waits for freeDebt payments. So a limit that is not reached adds no round trip to a Debtor's calls.
	freeDebt = 8
	// At maxDebt payments, the requests of a Debtor wait like all others.
	maxDebt = 1024
)

// SetLimited says whose requests are limited.
func (s *Service) SetLimited(all []fair.Limit) {
	if len(all) == 0 {
		s.debts.limited.Store(nil)
	} else {
		s.debts.limited.Store(&all)
	}
}

// limitedKey returns the key of a context, if its requests are limited.
func (s *Service) limitedKey(ctx context.Context) (k fair.Key, limited bool) {
	all := s.first.debts.limited.Load()
	if all == nil {
		return k, false
	}
	k = s.KeyOf(ctx)
	return k, slices.ContainsFunc(*all, func(l fair.Limit) bool { return l.Covers(k) })
}

// charge pays for a request if that is necessary, and returns the context in which to send it.
func (s *Service) charge(ctx context.Context, req proto.Message) context.Context {
	k, limited := s.limitedKey(ctx)
	r, _ := req.(*metapb.Request)
	switch {
	case !limited || !kinds.CountsAsOp(r):
		return ctx
	case fair.MayOwe(ctx) && s.first.owe(k):
	case s == s.first:
		return ctx
	case kinds.IsOnName(r):
		s.first.pay(ctx, k)
	default: // the answer to a recall may depend on the request
		wait, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(s.recalls.calm(), cancel)()
		s.first.pay(wait, k)
	}
	return fair.With(ctx, k.Paid())
}

// pay returns when the limits of k have allowed one request, or when that has failed.
func (s *Service) pay(ctx context.Context, k fair.Key) {
	_, _ = s.Query(fair.With(ctx, k), &metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{}}}, 0)
}

// owe begins a payment in the background, unless k has too many.
func (s *Service) owe(k fair.Key) bool {
	ds := &s.debts
	ds.mu.Lock()
	defer ds.mu.Unlock()
	if ds.of == nil {
		ds.of = map[fair.Key]*debt{}
	}
	d := ds.of[k]
	if d == nil {
		d = &debt{news: make(chan struct{})}
		ds.of[k] = d
	} else if d.begun-d.paid >= maxDebt {
		return false
	}
	d.begun++
	s.Go(func() {
		s.pay(s.ctx, k)
		ds.mu.Lock()
		defer ds.mu.Unlock()
		if d.paid++; d.paid == d.begun {
			delete(ds.of, k)
		}
		close(d.news)
		d.news = make(chan struct{})
	})
	return true
}

// Debt reports whether the requests of a context are limited. await is nil unless its key is in debt. It waits until the
// present debt is paid but for ahead requests, or the context ends.
func (s *Service) Debt(ctx context.Context) (await func(ahead int), limited bool) {
	k, limited := s.limitedKey(ctx)
	if !limited {
		return nil, false
	}
	ds := &s.first.debts
	ds.mu.Lock()
	defer ds.mu.Unlock()
	d := ds.of[k]
	if d == nil || d.begun-d.paid <= freeDebt {
		return nil, true
	}
	begun := d.begun
	return func(ahead int) {
		due := begun - max(ahead, freeDebt)
		defer trace.WaitIn(ctx, trace.Queue, "").End()
		ds.mu.Lock()
		defer ds.mu.Unlock()
		for d.paid < due && pause.Unlocked(ctx, &ds.mu, d.news) == nil {
		}
	}, true
}

// recalls counts the recalls of one group that the client is answering. The zero value is ready.
type recalls struct {
	mu     sync.Mutex
	n      int
	ctx    context.Context // see calm; nil until somebody asks
	cancel context.CancelFunc
}

// calm returns a context that has ended once the client is answering a recall.
func (rs *recalls) calm() context.Context {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.ctx == nil || rs.ctx.Err() != nil {
		rs.ctx, rs.cancel = context.WithCancel(context.Background())
	}
	if rs.n > 0 {
		rs.cancel()
	}
	return rs.ctx
}

func (rs *recalls) add(n int) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.n += n; rs.n > 0 && rs.cancel != nil {
		rs.cancel()
	}
}

// Answering lets calls on files go without a payment until end is called, as a leader does during a recall.
func (s *Service) Answering() (end func()) {
	s.recalls.add(1)
	return func() { s.recalls.add(-1) }
}
