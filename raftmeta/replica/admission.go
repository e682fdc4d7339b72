package replica

import (
	"cmp"
	"context"
	"runtime"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/kinds"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// Requests of programs wait in front of Raft and the state, where they can be served by fair shares:
//
//	request -> limiter.pace -+-> gates.commands -> Raft
//	                         +-> gates.queries --> the state
//
// Raft's messages, polls, heartbeats, and the commands of daemons, administrators and the leader pass no gate. They
// find only as much work ahead of them as the gates let in. A request never holds a gate while it waits for a client.

// gates are the queues of a replica.
type gates struct {
	commands, queries fair.Gate
	room              waitingRoom

	window  window
	onFsync func(time.Duration) // see Options
}

const (
	// Costs at the gate of commands are in changes of a Batch, of which a command takes about commandCost.
	commandCost = 4
	// Each processor gets queryWindow look-ups at a time, since some wait for the disk. A listing counts as several.
	queryWindow, listingCost = 8, 4
)

func (g *gates) init(onFsync func(time.Duration)) {
	n := int64(queryWindow * runtime.GOMAXPROCS(0))
	g.onFsync = onFsync
	g.queries.SetCapacity(n, n)
	g.commands.SetCapacity(minWindow, minWindow)
}

// synced adapts the window of commands after each sync of the log.
func (g *gates) synced(took time.Duration) {
	g.commands.SetCapacity(g.window.after(took, time.Now()), minWindow)
	if g.onFsync != nil {
		g.onFsync(took)
	}
}

// waits returns who has lately waited at this replica because of whom. A pair may occur twice.
func (r *Replica) waits() []fair.Wait {
	return append(r.gates.commands.Waits(), r.gates.queries.Waits()...)
}

// A ticket takes one request through the queues.
type ticket struct {
	r       *Replica
	l       *lead // nil on a follower
	m       *metapb.Request
	session rfs.SessionID
	key     fair.Key
	answers bool          // the answer to a recall may depend on the request
	waited  time.Duration // for its turn: in the transport, for a limit and at gates
}

func (r *Replica) ticketOf(ctx context.Context, l *lead, m *metapb.Request) *ticket {
	t := &ticket{r: r, l: l, m: m, key: fair.Of(ctx), answers: m.GetCommand().GetRecallDone() != nil}
	t.session = rfs.SessionID(m.GetCommand().GetSession() | m.GetQuery().GetSession())
	if t.key == fair.Urgent {
		t.key, t.answers = fair.Key{}, true
	}
	if t.key.User == 0 && t.session != 0 { // clients of earlier releases send no key
		t.key = t.key.Or(r.st.KeyOf(t.session))
	}
	r.gates.window.saw(t.key.User)
	delay := fair.DelayOf(ctx)
	r.gates.queries.Record(t.key, delay)
	t.waited = delay.Time
	return t
}

// crowdedAfter is the wait from which an answer tells its client to send fewer requests at a time.
const crowdedAfter = 100 * time.Millisecond

// mark returns the request's answer, with Queued if the request has waited long. The client then keeps more of its
// requests back (raftmeta/internal/remote/lanes.go), where they cost the replica nothing.
func (t *ticket) mark(rep *metapb.Response) *metapb.Response {
	if t.waited < crowdedAfter || rep.GetPending() {
		return rep
	}
	if !attr.IsPlainRead(t.m.GetQuery()) { // other answers may be shared
		rep = proto.CloneOf(rep)
	}
	rep.Queued = true
	return rep
}

// execute is lead.clearAndExecute in the request's turn.
func (t *ticket) execute(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	if isForProgram(cmd) {
		changes := len(cmd.GetBatch().GetCommands()) + len(cmd.GetClose().GetFiles()) + len(cmd.GetPublish().GetFiles())
		gate, cost := &t.r.gates.commands, int64(commandCost+changes)
		if no := t.enter(ctx, gate, cost); no != nil {
			return no
		}
		defer gate.Leave(t.share(), cost)
		if t.l.ended() { // the gate outlasts the leadership that has checked the command
			return t.r.group.NotLeader()
		}
	}
	return t.l.clearAndExecute(ctx, cmd)
}

// isForProgram reports whether jobs can cause a command in large numbers.
func isForProgram(cmd *metapb.Command) bool {
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_OpenSession, *metapb.Command_Subtree, *metapb.Command_Record,
		*metapb.Command_StampHashes, *metapb.Command_RecordHashes:
		return true
	case *metapb.Command_EndSession:
		return !op.EndSession.GetExpired()
	}
	return cmd.GetSession() != 0
}

// read is Replica.read in the request's turn.
func (t *ticket) read(ctx context.Context, id rfs.SessionID, q *metapb.Query) *metapb.Response {
	if t.session == 0 && !attr.IsPlainRead(q) { // a daemon or an administrator asks
		return t.r.read(id, q)
	}
	gate, cost := &t.r.gates.queries, int64(1)
	if kinds.IsListing(q) {
		cost = listingCost
	}
	if no := t.enter(ctx, gate, cost); no != nil {
		return no
	}
	defer gate.Leave(t.share(), cost)
	if t.l != nil && t.l.ended() {
		return t.r.group.NotLeader()
	}
	if t.r.reads.isHigh() && t.r.gates.window.isShared(time.Now()) {
		// A look-up seldom blocks, so a storm would queue in Go's scheduler instead, which knows no users. Yielding
		// lets the requests that wait there reach the gate. That costs CPU time, which a lone user is spared.
		runtime.Gosched()
	}
	return t.r.read(id, q)
}

// share returns the request's key at a gate. Answers to recalls share the part of the unknown user, so they do not wait
// in the queue of their job. They do not skip the gate, because one recall may have 10 000 answers.
func (t *ticket) share() fair.Key {
	if t.answers {
		return fair.Key{Job: cmp.Or(t.key.Job, t.key.User, 1)}
	}
	return t.key
}

// enter returns nil when the request has entered the gate under t.share, or else the request's answer.
func (t *ticket) enter(ctx context.Context, gate *fair.Gate, cost int64) *metapb.Response {
	if gate.TryEnter(t.share(), cost) {
		return nil
	}
	return t.wait(ctx, func(ctx context.Context) error { return gate.Enter(ctx, t.share(), cost) })
}

// wait calls turn, which blocks until the request may go on or its context ends. If the session gets a recall
// meanwhile, wait sets t.answers and calls turn again. It returns nil after a success, or else the request's answer.
//
// A request waits for half of the time that its client allows. So the client does not take a busy leader for a dead
// one, and resends nothing that is still queued.
func (t *ticket) wait(ctx context.Context, turn func(context.Context) error) *metapb.Response {
	defer trace.TimerOf(ctx).Enter(trace.Queue).Leave()
	calm := t.untilRecall()
	k, size := t.share(), requestBytes+decodedRatio*proto.Size(t.m)
	// An older client would resend at once, and a pause would delay an answer.
	if !t.r.gates.room.take(k, size, t.answers || attr.VersionFrom(t.m.GetVersion()) < withShedding) {
		return &metapb.Response{Pending: true, Queued: true, Shed: true}
	}
	defer t.r.gates.room.free(k, size)
	began := time.Now()
	defer func() { t.waited += time.Since(began) }()
	until := began.Add(pendingAfter)
	if end, ok := ctx.Deadline(); ok {
		until = end.Add(-time.Until(end) / 2)
	}
	for {
		attempt, cancel := context.WithDeadline(ctx, until)
		stop := context.AfterFunc(calm, cancel)
		err := turn(attempt)
		stop()
		cancel()
		switch {
		case err == nil:
			return nil
		case calm.Err() == nil:
			return &metapb.Response{Pending: true, Queued: true}
		}
		t.answers, calm = true, context.Background()
	}
}

// untilRecall returns a context that ends when a recall begins to depend on the request. If one does already, it sets
// t.answers. A client answers a recall only after its reports, and after its calls on the file have ended. Calls on
// names hold no answer up, unless the service has already executed them.
func (t *ticket) untilRecall() context.Context {
	cmd := t.m.GetCommand()
	onName := kinds.IsOnName(t.m) &&
		(cmd == nil || !t.r.st.Answered(state.RequestID{Nonce: cmd.GetNonce(), Seq: cmd.GetSeq()}))
	if t.l != nil && !t.answers && !onName {
		if calm := t.l.grants.untilRecall(t.session); calm != nil {
			return calm
		}
		t.answers = true
	}
	return context.Background()
}

// A waitingRoom bounds the memory of the requests that wait. When it is full, it admits only keys that have less than
// an equal part of it. The zero value is ready.
type waitingRoom struct {
	mu    sync.Mutex
	total int
	of    map[fair.Key]int
}

const (
	roomBytes = 256 << 20
	// A waiting request takes about requestBytes, mostly for its goroutine, and decodedRatio times its encoded length.
	requestBytes, decodedRatio = 16 << 10, 8
)

func (w *waitingRoom) take(k fair.Key, bytes int, force bool) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !force && w.total >= roomBytes && (w.of[k] >= roomBytes/len(w.of) || w.total >= 2*roomBytes && w.of[k] > 0) {
		return false
	}
	if w.of == nil {
		w.of = map[fair.Key]int{}
	}
	w.total += bytes
	w.of[k] += bytes
	return true
}

func (w *waitingRoom) free(k fair.Key, bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.total -= bytes
	if w.of[k] -= bytes; w.of[k] == 0 {
		delete(w.of, k)
	}
}
