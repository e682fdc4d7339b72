package group

import (
	"context"
	"encoding/binary"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"rfs/internal/observe/trace"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// ConfirmRead returns nil when the applied state includes everything that was acknowledged to any client before the
// call. Else it returns the refusal of the read.
func (g *Group) ConfirmRead(ctx context.Context) *metapb.Response {
	defer trace.TimerOf(ctx).Enter(trace.Raft).Leave()
	if g.HasLease() {
		if !g.progress.await(ctx, g.progress.told.Load()) {
			return metapb.Refused(wire.StatusCancelled)
		}
		return nil
	}
	q := &read{done: make(chan bool, 1)}
	confirmed, no := request(ctx, g, g.reads, q, q.done)
	if no == nil && !confirmed {
		return g.NotLeader()
	}
	return no
}

// HasLease reports whether the replica leads, and may answer reads without asking the others.
func (g *Group) HasLease() bool {
	if !g.serves.Load() {
		return false
	}
	until := g.lease.until.Load()
	return until != nil && time.Now().Before(*until)
}

// A read waits until the state is as new as the leader's log was when the read arrived.
type read struct {
	index uint64
	done  chan bool // capacity 1; false: the replica does not lead
}

// readQueue holds the pending reads. Only the loop uses it.
type readQueue struct {
	next      []*read                  // wait for the next ReadIndex
	asked     map[uint64]*confirmation // ReadIndex requests under way, by number
	number    uint64                   // number of the last ReadIndex request
	confirmed []*read                  // wait until their index is applied
}

// confirmation is a ReadIndex under way, for all reads that wait for it.
type confirmation struct {
	asked time.Time
	reads []*read
}

// maxConfirms bounds the ReadIndex requests under way. Reads that arrive meanwhile share the next request.
const maxConfirms = 4

// askReads asks a quorum to confirm the leadership for the reads that have arrived.
func (g *Group) askReads() {
	switch q := &g.unread; {
	case len(q.next) == 0:
	case !g.leading:
		q.refuse()
	case len(q.asked) < maxConfirms:
		q.number++
		q.asked[q.number], q.next = &confirmation{time.Now(), q.next}, nil
		g.raft.ReadIndex(binary.BigEndian.AppendUint64(nil, q.number))
	}
}

// confirmReads takes in the confirmations of a Ready.
func (g *Group) confirmReads(states []raft.ReadState) {
	q := &g.unread
	for _, rs := range states {
		number := binary.BigEndian.Uint64(rs.RequestCtx)
		c := q.asked[number]
		if c == nil {
			continue
		}
		delete(q.asked, number)
		for _, r := range c.reads {
			r.index = rs.Index
		}
		q.confirmed = append(q.confirmed, c.reads...)
		g.lease.extend(c.asked, g.cfg.Tick)
	}
}

// release answers the confirmed reads whose index is applied.
func (q *readQueue) release(applied uint64) {
	q.confirmed = slices.DeleteFunc(q.confirmed, func(r *read) bool {
		if r.index > applied {
			return false
		}
		r.done <- true
		return true
	})
}

func (q *readQueue) refuse() {
	all := append(q.next, q.confirmed...)
	for _, c := range q.asked {
		all = append(all, c.reads...)
	}
	for _, r := range all {
		r.done <- false
	}
	q.next, q.confirmed = nil, nil
	clear(q.asked)
}

// readLease lets a leader answer queries without asking a quorum each time. Until the lease ends, no other replica can
// lead, and so nothing can have been acknowledged that this replica has not applied.
//
//   - A quorum confirms a ReadIndex. Each member of it heard this leader after the request was made, and
//     votes for no other for electionTicks of its own clock (Raft thesis, 6.4.1; CheckQuorum).
//   - A replica that starts has forgotten whom it heard. It votes only after leaseTicks.
//   - A leader that hands over ends its lease before it asks another replica to stand.
//
// The lease is safe while clocks run at speeds that differ by less than a third. All leases of the service assume as
// much.
type readLease struct {
	until atomic.Pointer[time.Time]
	over  bool // owned by the loop: leadership is being handed over
}

const leaseTicks = electionTicks / 2

// extend renews the lease after a confirmation. The lease runs from the time at which the confirmation was asked for.
func (l *readLease) extend(asked time.Time, tick time.Duration) {
	if !l.over {
		asked = asked.Add(leaseTicks * tick)
		l.until.Store(&asked)
	}
}

func (l *readLease) end() { l.until.Store(nil) }

// tooEarly reports whether a message asks for a vote before this replica may give one.
func (g *Group) tooEarly(m *raftpb.Message) bool {
	vote := m.GetType() == raftpb.MsgVote || m.GetType() == raftpb.MsgPreVote
	return vote && time.Since(g.began) < leaseTicks*g.cfg.Tick
}
