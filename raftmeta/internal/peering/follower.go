package peering

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/keeper"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A follower keeps a further group in step with the first. In each round it reports, and proposes what is new in the
// answer.
//
// Only the first group ends the session of a silent client, and the others follow once all targets refuse it. So the
// first group's lease covers all that a client caches, and a group that is down for an hour costs no session.
type follower struct {
	*Peers
	kick   chan struct{} // capacity 1: somebody waits for a round
	serves atomic.Bool
	live   atomic.Pointer[[]uint32] // News.live; nil before the first round
	absent atomic.Pointer[[]uint32] // News.absent, likewise

	mu   sync.Mutex
	next chan struct{} // is closed when a round that has not begun yet has succeeded

	// These belong to run.
	table     *grouppb.Table // the last one that a round has acted on
	confirmed map[uint32]bool
	cursor    uint32 // the first group has said of the confirmed sessions that they lived at this cursor
	limits    uint64
	spaced    time.Time // when the targets' space was last asked for
	calls     map[uint32]call
}

// A call has the times at which the first group was asked to call a session that has not polled since.
type call struct{ first, last time.Time }

const (
	// A group asks for the next block when half of one is left, and stops serving at fewNumbers. The commands under way
	// take far fewer.
	wantNumbers, fewNumbers = route.BlockSize / 2, 1 << 24
	// spaceRounds is how many rounds lie between two lists of the targets' space.
	spaceRounds = 4
	// callRounds is how many rounds lie between two calls of a session.
	callRounds = 4
	// endsAtOnce is how many sessions one command ends, which takes some milliseconds.
	endsAtOnce = 1000
	// yieldRounds is how many rounds lie between two attempts to hand over to the preferred leader.
	yieldRounds = 60
)

func newFollower(p *Peers) *follower {
	f := &follower{Peers: p, kick: make(chan struct{}, 1), next: make(chan struct{})}
	f.noteStanding()
	return f
}

func (f *follower) noteStanding() {
	st := f.view.Standing()
	f.serves.Store(st.Self.GetServes() && st.NumbersLeft >= fewNumbers)
}

// Serves reports whether the group may answer clients. A further one must have followed the first since its start or
// recovery, and have inode numbers left.
func (p *Peers) Serves() bool { return p.follower == nil || p.follower.serves.Load() }

// AwaitServing returns true once the group serves, or false when ctx ends.
func (p *Peers) AwaitServing(ctx context.Context) bool {
	for !p.Serves() && pause.For(ctx, p.Round/8) {
	}
	return p.Serves()
}

// CatchUp returns when the state has all that the first group had decided before the call, or when ctx ends.
func (p *Peers) CatchUp(ctx context.Context) {
	if f := p.follower; f != nil {
		f.mu.Lock()
		done := f.next
		f.mu.Unlock()
		pause.Signal(f.kick)
		_ = pause.Await(ctx, done) // the caller goes on with what it has
	}
}

// Hurry has a further group report now. It does not wait.
func (p *Peers) Hurry() { pause.Signal(p.follower.kick) }

// CheckJoin refuses to let a session join a further group unless the first one knows it under the same nonce.
func (p *Peers) CheckJoin(ctx context.Context, id uint32, nonce uint64) *metapb.Response {
	ctx, cancel := context.WithTimeout(ctx, callTime/2)
	defer cancel()
	rep, err := p.first().Query(ctx, (&grouppb.Query{Op: &grouppb.Query_Owner{Owner: id}}).Wrap(), 0)
	switch {
	case err != nil || len(rep.GetOwners()) == 0:
		_ = pause.Await(ctx, nil) // so that the client does not ask again at once
		return &metapb.Response{Pending: true}
	case rep.GetOwners()[0] == 0:
		return metapb.Refuse(wire.StatusSessionLost, "session %d ended", id)
	case rep.GetOwners()[0] != nonce:
		return metapb.Refuse(wire.StatusPermission, "session %d belongs to another client", id)
	}
	return nil
}

func (f *follower) run() {
	for f.ctx.Err() == nil {
		f.mu.Lock()
		done := f.next
		f.next = make(chan struct{})
		f.mu.Unlock()
		for failures := 0; !f.tryRound(failures); failures++ {
			if !pause.For(f.ctx, f.Round) {
				return
			}
		}
		close(done)
		pause.Until(f.ctx, f.Round, f.kick)
	}
}

func (f *follower) tryRound(failures int) bool {
	const warnAt = 3 // an election of the first group is shorter
	err := f.round()
	if f.noteStanding(); err != nil && failures == warnAt && f.ctx.Err() == nil {
		f.Log.Warn("this metadata group cannot follow the first one", "err", err)
	}
	return err == nil
}

func (f *follower) round() error {
	ctx, cancel := context.WithTimeout(f.ctx, 2*callTime)
	defer cancel()
	r, sessions := f.report()
	news := new(grouppb.News)
	if err := f.ask(ctx, 0, &grouppb.Query{Op: &grouppb.Query_Follow{Follow: r}}, news); err != nil {
		f.calls = nil // no client is to blame for the time without the first group
		return err
	}
	table := f.table
	if news.GetTable() != nil {
		table = news.GetTable()
		f.groups.Set(table)
		f.heirs.noteTable(table)
	}
	if isRemoved(table.Find(f.Number)) {
		return errRemoved
	}
	f.live.Store(new(news.GetLive()))
	f.absent.Store(new(news.GetAbsent()))
	f.Keeper.Hear(keeper.Hearsay{
		Clock: news.GetClock(), Starved: news.GetStarved(), Freeing: news.GetFreeing(),
		Spaces: news.GetSpaces(), Absent: news.GetAbsent(),
	})
	entry := table.Find(f.Number)
	if err := f.copyNews(ctx, r.GetSelf(), news, entry, len(sessions)); err != nil {
		return err
	}
	if err := f.endSessions(news.GetFinal(), false); err != nil {
		return err
	}
	if err := f.endSessions(news.GetEnded(), true); err != nil {
		return err
	}
	if err := f.closeIfDrained(r.GetSelf(), entry.GetState()); err != nil {
		return err
	}
	if err := f.forgetRemoved(table); err != nil {
		return err
	}
	f.table, f.limits, f.cursor, f.confirmed = table, news.GetLimitsStamp(), news.GetEndedCursor(), map[uint32]bool{}
	for _, id := range sessions {
		f.confirmed[id] = f.cursor != 0
	}
	return nil
}

// report returns the next report, and all sessions of the group.
func (f *follower) report() (_ *grouppb.Report, sessions []uint32) {
	r := f.view.Report()
	sessions = r.GetJoined()
	r.Joined = slices.DeleteFunc(slices.Clone(sessions), func(id uint32) bool { return f.confirmed[id] })
	if r.Called, r.Silent = f.callSessions(sessions); !r.GetSelf().GetServes() {
		r.Silent = sessions // after a recovery their clients have grants and changes that the state lacks
	}
	r.EndedSince, r.TableVersion, r.LimitsStamp = f.cursor, f.table.GetVersion(), f.limits
	r.WantsBlock, r.Load, r.Freeing = f.view.Standing().NumbersLeft < wantNumbers, f.load.now(f.Leader), f.Keeper.Trash.Freeing()
	r.Crowded, r.Cluster = f.Leader.Crowded(), f.State.Map().ClusterID[:]
	r.Understands = uint32(f.Leader.Understands())
	if r.WantsSpaces = time.Since(f.spaced) >= spaceRounds*f.Round; r.GetWantsSpaces() {
		f.spaced = time.Now()
	}
	return r, sessions
}

// callSessions returns the sessions that the first group should call now, and those that owe an answer and have ignored
// the calls for a lease.
func (f *follower) callSessions(sessions []uint32) (called, silent []uint32) {
	now, calls, late := time.Now(), map[uint32]call{}, map[uint32]bool{}
	for _, id := range f.Leader.Wanted(sessions) {
		x, known := f.calls[id]
		if !known {
			x.first = now
		}
		if now.Sub(x.last) >= callRounds*f.Round {
			x.last, called = now, append(called, id)
		}
		if calls[id] = x; now.Sub(x.first) >= f.SessionLease {
			late[id] = true
		}
	}
	if f.calls = calls; len(late) > 0 {
		silent = slices.DeleteFunc(f.Leader.Silent(), func(id uint32) bool { return !late[id] })
	}
	return called, silent
}

// copyNews proposes what the state lacks. entry is the group's own in the table.
func (f *follower) copyNews(ctx context.Context, self *grouppb.Self, news *grouppb.News, entry *grouppb.Group, sessions int) error {
	op, have := news.GetFollowed(), f.State.Map()
	if op == nil || entry == nil {
		return fmt.Errorf("the first group does not know group %d: %w", f.Number, rfs.ErrNotFound)
	}
	if rfs.Epoch(news.GetMapEpoch()) > have.Epoch {
		m, err := f.first().Map(ctx, rfs.Epoch(news.GetMapEpoch()))
		if err != nil {
			return err
		}
		history := codec.NewMapHistory(have)
		history.Note(m)
		op.MapDifference = history.Difference(have.Epoch)
		if _, err := codec.Advance(have, op.GetMapDifference()); err != nil || !self.GetServes() {
			op.Map, op.MapDifference = codec.EncodeMap(m), nil
		}
		have = m
	}
	if len(entry.GetBlocks()) > len(self.GetBlocks()) {
		op.Blocks = entry.GetBlocks()
	}
	// The first group has missed this recovery if an earlier one had a later clock.
	if !self.GetServes() && self.GetRecoveries() < entry.GetRecoveries() && have.Has(withRecoveryCounts) {
		op.Recoveries = entry.GetRecoveries() + 1
	}
	op.Serves = !self.GetServes() && sessions == 0 && op.GetRecoveries() == 0
	if proto.Size(op) == 0 {
		return nil
	}
	return f.apply(&grouppb.Command{Op: &grouppb.Command_Followed{Followed: op}})
}

// endSessions ends those of the sessions that have joined. A client that ends its session itself has left before.
// Only the clients of silent sessions may reclaim their bytes and locks.
func (f *follower) endSessions(ended []uint32, silent bool) error {
	ended = slices.DeleteFunc(ended, func(id uint32) bool { return !f.State.HasSession(rfs.SessionID(id)) })
	for some := range slices.Chunk(ended, endsAtOnce) {
		op := &metapb.EndSession{Sessions: some, Expired: true, Silent: silent}
		if err := errorOf(f.Leader.Execute(f.ctx, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: op}})); err != nil {
			return err
		}
	}
	return nil
}

func (f *follower) closeIfDrained(self *grouppb.Self, state grouppb.Group_State) error {
	switch {
	case self.GetClosed() && state == grouppb.Group_ACTIVE:
		return f.apply(&grouppb.Command{Op: &grouppb.Command_Close{Close: false}})
	case !self.GetClosed() && state == grouppb.Group_DRAINING && f.view.IsEmpty():
		return f.apply(&grouppb.Command{Op: &grouppb.Command_Close{Close: true}})
	}
	return nil
}

// yield hands the leadership to the replica that the table prefers, so that the leaders stay spread over the hosts.
func (f *follower) yield() {
	for pause.For(f.ctx, yieldRounds*f.Round) {
		f.Leader.HandOver(attr.AddrFromPB(f.groups.Table().Find(f.Number).GetPreferred()))
	}
}
