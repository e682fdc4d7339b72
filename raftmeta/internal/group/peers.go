package group

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// peers are the connections to the other replicas. Each has a queue, and a goroutine that sends the queued messages,
// one request at a time. The answer to a request comes when its entries are synced, and carries any messages for the
// requester, so that followers seldom need requests of their own.
//
// Raft recovers from lost messages. It is told when a message could not be sent, and after each heartbeat response it
// sends an append that checks which entries have arrived.
type peers struct {
	mu   sync.Mutex
	to   map[uint64]*peer
	hint map[uint64]transport.Addr // addresses of senders that were not yet known here as members

	moved map[uint64]move
	run   uint64 // this replica's: see refuseCopy
}

const (
	// peerQueue bounds the messages that wait for one replica. More are dropped.
	peerQueue = 4096
	// peerBatch bounds the bytes of one request.
	peerBatch = 2 << 20
	// peerWindow bounds the bytes of entries that a replica has not acknowledged. For a replica that is far behind, the
	// loop reads that much from the disk at once, and heartbeats queue behind it.
	peerWindow = 2 * peerBatch
	// answerBytes bounds the messages in an answer, which must fit a header.
	answerBytes = transport.MaxHeader / 2
	peerPause   = 100 * time.Millisecond
)

type peer struct {
	id   uint64
	addr transport.Addr
	stop context.CancelFunc
	kick chan struct{} // capacity 1
	line transport.Line

	endTransfer context.CancelFunc // of the last snapshot, or nil; it belongs to the loop
	failing     atomic.Bool        // the last request has failed
	run         atomic.Uint64      // of the replica that has last answered at addr
	refused     atomic.Uint64      // the run of the last caller that is not there

	mu        sync.Mutex
	msgs      []*raftpb.Message
	said      Peer      // its field Answers is computed by Group.Peer
	answered  time.Time // when it last answered
	versioned time.Time // when it last told its version
}

// addr returns where a replica is.
func (ps *peers) addr(id uint64) (transport.Addr, bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.to[id]; p != nil {
		return p.addr, true
	}
	a, ok := ps.hint[id]
	return a, ok
}

// Peer is what this replica has heard from another. Lately means within two election timeouts.
type Peer struct {
	Answers bool              // it has answered lately
	Refusal string            // the reason if its last answer was a refusal, else ""
	Version placement.Version // the newest cluster version that it understands; 0 if it has not said so lately
	space   uint32            // the state of its disk in its last answer, such as spaceShort
}

// Peer returns what this replica has heard from another.
func (g *Group) Peer(id uint64) Peer {
	p := g.peers.get(id)
	if p == nil {
		return Peer{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	said, lately := p.said, 2*electionTicks*g.cfg.Tick
	said.Answers = time.Since(p.answered) < lately
	if time.Since(p.versioned) > lately {
		said.Version = 0
	}
	return said
}

func (p *peer) heardVersion(v uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.said.Version, p.versioned = attr.VersionFrom(v), time.Now()
}

func (p *peer) heardAnswer(st wire.Status, rep *metapb.Response) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.answered, p.said.space, p.said.Refusal = time.Now(), rep.GetRoom(), ""
	if st != wire.StatusOK {
		p.said.Refusal = cmp.Or(rep.GetDetail(), st.String())
	}
}

// updatePeers opens and closes connections so that there is one to each other member.
func (g *Group) updatePeers() {
	ps := &g.peers
	ps.mu.Lock()
	defer ps.mu.Unlock()
	now := map[uint64]transport.Addr{}
	for _, m := range g.applied.Members {
		if ps.moved[m.ID].from != m.Addr {
			delete(ps.moved, m.ID)
		}
		if m.ID != g.ID() {
			now[m.ID] = ps.addrOf(m)
		}
	}
	for id, p := range ps.to {
		if a, ok := now[id]; !ok || a != p.addr {
			p.stop()
			delete(ps.to, id)
		}
	}
	for id, a := range now {
		if ps.to[id] == nil {
			g.openPeer(id, a)
		}
	}
}

// hintPeer opens a connection to a replica that is not yet known here as a member, such as the leader of the cluster
// that this replica is joining.
func (g *Group) hintPeer(id uint64, a transport.Addr) {
	if a.Address == "" {
		return
	}
	ps := &g.peers
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.to[id] == nil {
		ps.hint[id] = a
		g.openPeer(id, a)
	}
}

// openPeer adds a peer. peers.mu is held.
func (g *Group) openPeer(id uint64, a transport.Addr) {
	ctx, cancel := context.WithCancel(g.ctx)
	p := &peer{id: id, addr: a, stop: cancel, kick: make(chan struct{}, 1)}
	g.peers.to[id] = p
	g.wg.Go(func() { g.runPeer(ctx, p) })
}

func (ps *peers) get(id uint64) *peer {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.to[id]
}

// send queues a message, or starts to send a snapshot.
func (g *Group) send(m *raftpb.Message) {
	p := g.peers.get(m.GetTo())
	switch {
	case p == nil:
		g.dropped(m)
		return
	case m.GetType() == raftpb.MsgSnap:
		g.sendSnapshot(p, m)
		return
	case !p.put(m):
		g.dropped(m)
	}
	if !g.willAnswer(p.id) {
		p.rouse()
	}
}

// dropped tells Raft that a message was not sent. It must be called from the loop. Without it, Raft would assume that
// an append or snapshot is on its way, and would not resend it.
func (g *Group) dropped(m *raftpb.Message) {
	if m.GetType() == raftpb.MsgSnap {
		g.raft.ReportSnapshot(m.GetTo(), raft.SnapshotFailure)
		return
	}
	g.raft.ReportUnreachable(m.GetTo())
}

// put queues a message. It reports false if the queue is full.
func (p *peer) put(m *raftpb.Message) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.msgs) >= peerQueue {
		return false
	}
	p.msgs = append(p.msgs, m)
	return true
}

// rouse wakes the peer's goroutine if messages are queued.
func (p *peer) rouse() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.msgs) > 0 {
		pause.Signal(p.kick)
	}
}

// dequeue removes queued messages and returns them marshalled. It stops at the limit of bytes, but not before it has
// atLeast messages.
func (p *peer) dequeue(bytes, atLeast int) (out [][]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	size, n := 0, 0
	for _, m := range p.msgs {
		if size += proto.Size(m); size > bytes && n >= atLeast {
			break
		}
		n++
		if b, err := proto.Marshal(m); err == nil { // messages made here can always be marshalled
			out = append(out, b)
		}
	}
	p.msgs = p.msgs[n:]
	if len(p.msgs) == 0 {
		p.msgs = nil
	}
	return out
}

// runPeer sends the messages for a peer until ctx ends.
func (g *Group) runPeer(ctx context.Context, p *peer) {
	defer p.line.Close()
	for {
		select {
		case <-p.kick:
		case <-ctx.Done():
			return
		}
		for msgs := p.dequeue(peerBatch, 1); len(msgs) > 0 && ctx.Err() == nil; msgs = p.dequeue(peerBatch, 1) {
			err := g.deliver(ctx, p, msgs)
			if p.failing.Store(err != nil); err != nil {
				g.post(func() { g.raft.ReportUnreachable(p.id) })
				pause.For(ctx, peerPause)
			}
		}
	}
}

// deliver sends messages in one request.
func (g *Group) deliver(ctx context.Context, p *peer, msgs [][]byte) error {
	first, _ := g.rlog.span()
	st, rep, err := g.exchange(ctx, p, &metapb.RaftBatch{Messages: msgs, First: first})
	if err != nil {
		return err
	}
	switch st {
	case wire.StatusOK:
		p.heardVersion(rep.GetVersion())
	case wire.StatusGone:
		g.removed()
	}
	p.heardAnswer(st, rep)
	if st != wire.StatusOK || len(rep.GetMessages()) == 0 {
		return metapb.Error(wire.OpRaft, st, rep)
	}
	return g.arrived(ctx, &delivery{from: p.id}, g.ID(), rep.GetMessages())
}

// exchange fills in the sender and the receiver of a request, and sends it.
func (g *Group) exchange(ctx context.Context, p *peer, b *metapb.RaftBatch) (wire.Status, *metapb.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*electionTicks*g.cfg.Tick)
	defer cancel()
	conn, err := p.line.Conn(ctx, g.cfg.Transport, p.addr)
	if err != nil {
		return 0, nil, err
	}
	self, rep := g.self.Load(), new(metapb.Response)
	b.Cluster, b.From, b.To, b.FromAddr, b.Version = self.cluster[:], self.id, p.id, attr.AddrToPB(g.cfg.Addr), uint32(g.cfg.Version)
	b.Run = g.peers.run
	st, err := metapb.Exchange(ctx, route.To(conn, g.cfg.Number), g.cfg.Arena, wire.OpRaft, b, rep, 0)
	return st, rep, err
}

// arrived hands messages of another replica to the loop.
func (g *Group) arrived(ctx context.Context, d *delivery, to uint64, msgs [][]byte) error {
	for _, body := range msgs {
		m := new(raftpb.Message)
		if err := proto.Unmarshal(body, m); err != nil {
			return err
		}
		if m.GetFrom() != d.from || m.GetTo() != to || m.GetType() == raftpb.MsgSnap {
			return fmt.Errorf("a %v from %d to %d came from %d to %d", m.GetType(), m.GetFrom(), m.GetTo(), d.from, to)
		}
		d.msgs = append(d.msgs, m)
	}
	select {
	case g.inbox <- d:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
