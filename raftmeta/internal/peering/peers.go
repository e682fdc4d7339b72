// Package peering is what the leader of one Raft group does with the leaders of the others. docs/internals/groups.md
// explains the whole.
//
//	further group                                   first group
//	follower  ---- report, four times a second ---> directory: the table of groups, the map, the ends of sessions
//
//	any group                                       any other
//	courier   ---- intents -----------------------> makes or removes the top of a border
//	heirs     ---- what a top inherits ----------->
//	borrower  ---- usage; wants room -------------> the home of an account, which may recall room from the others
//
// A Peers lasts for one leadership. All that it has to do follows from the replicated state, so the next leader goes on
// with it. In a cluster with one group it does nothing.
package peering

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/internal/agreed"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/internal/keeper"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// Leader is the replica for which a Peers works. Any goroutine may call the methods.
type Leader interface {
	keeper.Leader
	// Silent returns the sessions that owe the answer to a recall, and have not polled for a lease.
	Silent() []uint32
	// Wanted returns those of the sessions that do not poll, though the group has a recall or new settings for them.
	Wanted(sessions []uint32) []uint32
	// Call has sessions of the first group poll a further one.
	Call(group uint32, sessions []uint32)
	// Expire lets the leases of sessions run out.
	Expire(ids []uint32)
	// WasSilent reports whether this leader has ended a session of the first group because its lease was over.
	WasSilent(id uint32) bool
	// RecallRoom has the sessions return what they have reserved in an account, and report what they have freed.
	RecallRoom(ctx context.Context, account rfs.InodeID)
	// HandOver passes the leadership to the replica at an address, if that can take it.
	HandOver(to transport.Addr)
	// Entries counts the log entries that the replica has applied.
	Entries() uint64
	// Crowded reports whether the group refuses new names, because its disks are nearly full.
	Crowded() bool
	// Understands returns the newest cluster version that all replicas understand, or 0 if one has not said so lately.
	Understands() placement.Version
}

// Config is what a Peers needs. It has no defaults: replica.Options documents the fields of the same names.
type Config struct {
	Number    uint32
	Term      uint64
	State     *state.Machine // Peers only reads it
	Leader    Leader
	Keeper    *keeper.Keeper
	Now       func() agreed.Time
	First     []transport.Addr
	Transport transport.Transport
	Arena     metapb.Arena
	Log       *slog.Logger
	Round     time.Duration // between two reports of a further group

	SessionLease time.Duration
}

// callTime is the timeout of a request to another group that is repeated anyway.
const callTime = 2 * time.Second

// Peers is one leader's dealings with the other groups. Any goroutine may call its methods.
type Peers struct {
	Config
	ctx    context.Context // ends with the leadership
	view   groupstate.View // of State
	groups *route.Router[*remote.Service]
	stamps atomic.Uint64
	load   load
	began  time.Time

	mu    sync.Mutex // orders runs.Go before runs.Wait
	runs  sync.WaitGroup
	ended bool

	follower  *follower // nil in the first group
	directory directory
	courier   courier
	heirs     heirs
	borrower  borrower
	spreader  spreader
	searches  poolSearches
}

// New returns the Peers of a leadership that lasts until ctx ends. No command may be applied before it has returned.
func New(ctx context.Context, cfg Config) *Peers {
	p := &Peers{Config: cfg, ctx: ctx, view: groupstate.Of(cfg.State), began: time.Now()}
	p.groups = route.New(p.dial(cfg.First, 0), p.fetchTable, func(g *grouppb.Group) *remote.Service {
		return p.dial(remote.AddrsOf(g), g.GetNumber())
	})
	if cfg.Number != 0 {
		p.follower = newFollower(p)
	}
	p.courier.init(p)
	p.heirs.init(p)
	p.borrower.init(p)
	return p
}

func (p *Peers) dial(replicas []transport.Addr, group uint32) *remote.Service {
	cfg := remote.Config{Replicas: replicas, Transport: p.Transport, Arena: p.Arena, Log: p.Log, Group: group}
	if group != 0 {
		cfg.Table = p.groups.Refresh
	}
	return remote.New(cfg)
}

func (p *Peers) first() *remote.Service { return p.groups.Members()[0] }

func (p *Peers) fetchTable(ctx context.Context) (*grouppb.Table, error) {
	if p.Number == 0 {
		return p.view.Table(), nil
	}
	return p.first().Table(ctx)
}

// Run works until the leadership ends. It calls chores once the group may serve, in a goroutine of its own.
func (p *Peers) Run(chores func()) {
	if f := p.follower; f != nil {
		p.spawn(f.run)
		p.spawn(f.yield)
	}
	if p.AwaitServing(p.ctx) {
		p.spawn(chores)
		p.spawn(p.heirs.run)
		p.spawn(p.borrower.run)
		p.courier.start()
	}
	<-p.ctx.Done()
	p.mu.Lock()
	p.ended = true
	p.mu.Unlock()
	p.runs.Wait()
	for _, s := range p.groups.Members() {
		s.Close()
	}
}

// spawn runs f, which may use the state, unless the leadership has ended. f must return when p.ctx ends.
func (p *Peers) spawn(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.ended {
		p.runs.Go(f)
	}
}

// Changed takes the effects of a batch. It does not wait.
func (p *Peers) Changed(e *state.Effects) {
	for _, id := range e.Intents {
		p.courier.changed(id)
	}
	if len(e.Stubs)+len(e.Ways) > 0 {
		p.heirs.mark(e.Stubs, e.Ways)
	}
}

// Serve answers the query of another group.
func (p *Peers) Serve(ctx context.Context, wrapped *metapb.GroupQuery) *metapb.Response {
	q := new(grouppb.Query)
	if err := proto.Unmarshal(wrapped.GetOp(), q); err != nil {
		return metapb.Refuse(wire.StatusBadRequest, "%v", err)
	}
	switch op := q.GetOp().(type) {
	case *grouppb.Query_Follow:
		if p.Number == 0 {
			return p.serveReport(ctx, op.Follow)
		}
	case *grouppb.Query_Owner:
		nonce, _ := p.State.SessionOwner(rfs.SessionID(op.Owner))
		return &metapb.Response{Owners: []uint64{nonce}}
	case *grouppb.Query_Time:
		now := p.Now()
		if now.Passed == 0 {
			return metapb.Refuse(wire.StatusWouldBlock, "the leader has not read the clocks of the other replicas yet")
		}
		return grouppb.Answer(&grouppb.Time{Passed: now.Passed, Latest: now.Latest})
	case *grouppb.Query_SnapshotsOf:
		return grouppb.Answer(&grouppb.Count{N: p.view.SnapshotsOf(op.SnapshotsOf)})
	case *grouppb.Query_PoolUser:
		return p.servePoolUser(ctx, op.PoolUser)
	case *grouppb.Query_Keeps:
		return p.view.Keeps(op.Keeps)
	case *grouppb.Query_Borrow:
		if p.Number != 0 && isRemoved(p.groups.Table().Find(op.Borrow.GetStamp().GetFrom())) { // it may not have heard of that
			return metapb.Refused(wire.StatusStale)
		}
		if same := p.view.Lent(op.Borrow); same != nil {
			return grouppb.Answer(same)
		}
		return p.execute(ctx, &grouppb.Command{Op: &grouppb.Command_Lend{Lend: op.Borrow}})
	case *grouppb.Query_Reclaim:
		p.reclaim(ctx, rfs.InodeID(op.Reclaim.GetAccount()), op.Reclaim.GetAsker())
		return &metapb.Response{}
	case *grouppb.Query_GiveBack:
		p.borrower.giveBack(ctx, rfs.InodeID(op.GiveBack))
		return &metapb.Response{}
	}
	return metapb.Refuse(wire.StatusUnknownOp, "a query that metadata group %d does not answer", p.Number)
}

func (p *Peers) execute(ctx context.Context, cmd *grouppb.Command) *metapb.Response {
	return p.Leader.Execute(ctx, cmd.Wrap())
}

// apply executes a command of the leader's own. It has no timeout, so the command is not applied after a later one.
func (p *Peers) apply(cmd *grouppb.Command) error { return errorOf(p.execute(p.ctx, cmd)) }

func errorOf(rep *metapb.Response) error {
	return metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep)
}

// member returns the service of a group. A group that was removed as lost may run again until its hosts have deleted it,
// and must not change the further groups meanwhile.
func (p *Peers) member(ctx context.Context, group uint32) (*remote.Service, error) {
	s, err := p.groups.Member(ctx, group)
	if err == nil && group != 0 && isRemoved(p.groups.Table().Find(p.Number)) {
		return nil, errRemoved
	}
	return s, err
}

// ask sends a query to a group, and decodes its answer into answer, unless that is nil.
func (p *Peers) ask(ctx context.Context, group uint32, q *grouppb.Query, answer proto.Message) error {
	s, err := p.member(ctx, group)
	if err != nil {
		return err
	}
	rep, err := s.Query(ctx, q.Wrap(), 0)
	if err != nil || answer == nil {
		return err
	}
	return proto.Unmarshal(rep.GetGroup(), answer)
}

// command sends a command to a group.
func (p *Peers) command(ctx context.Context, group uint32, cmd *grouppb.Command) (*metapb.Response, error) {
	s, err := p.member(ctx, group)
	if err != nil {
		return nil, err
	}
	return s.Command(ctx, cmd.Wrap())
}

// stamp returns a stamp after all that this group has used before. A recovery skips numbers of members, but a second
// restore of a further group repeats them.
func (p *Peers) stamp() *grouppb.Stamp {
	era := p.State.Summary().Counters.NextMember
	if p.State.Version() >= withRecoveryCounts {
		era |= uint64(p.view.Standing().Self.GetRecoveries()) << 32
	}
	return &grouppb.Stamp{From: p.Number, Era: era, Term: p.Term, Count: p.stamps.Add(1)}
}
