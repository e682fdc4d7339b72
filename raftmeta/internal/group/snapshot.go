package group

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// A replica gets a snapshot of the state as all its keys and values, in chunks. Each chunk is the payload of an
// OpSnapshot request:
//
//	key length 2 | value length 4 | key (without its half) | value ...
//
// The receiver writes them into the spare half of its key space. The last chunk carries Raft's message. When Raft
// accepts it, one synced batch makes that half the active one, empties the other half, and begins the log anew after
// the snapshot's index. A crash before that batch leaves the old state as it was; the replica then drops the received
// half when it starts.

// takeSnapshot implements raft.Storage.Snapshot: it opens a view of the applied state for the message that Raft is
// about to send.
func (g *Group) takeSnapshot() (*raftpb.Snapshot, error) {
	v, of, err := g.takeOffer()
	if err != nil {
		return nil, err
	}
	if same := g.snapshots[of.GetIndex()]; same != nil {
		same.Close()
	}
	g.snapshots[of.GetIndex()] = v
	return &raftpb.Snapshot{Metadata: of}, nil
}

// closeSnapshots closes the views that no message of this turn used.
func (g *Group) closeSnapshots() {
	for i, s := range g.snapshots {
		s.Close()
		delete(g.snapshots, i)
	}
}

// sendSnapshot sends the state for message m in the background, and reports the result to Raft.
func (g *Group) sendSnapshot(p *peer, m *raftpb.Message) {
	index := m.GetSnapshot().GetMetadata().GetIndex()
	v := g.snapshots[index]
	delete(g.snapshots, index)
	if v == nil { // another message of this turn has used it
		if index != g.applied.Index || g.pipe.runs > 0 {
			g.wg.Go(func() { g.post(func() { g.raft.ReportSnapshot(p.id, raft.SnapshotFailure) }) })
			return
		}
		v = g.machine.View()
	}
	g.wg.Go(func() {
		defer v.Close()
		began := time.Now()
		err := g.stream(p, v, m)
		st := raft.SnapshotFinish
		if err != nil {
			st = raft.SnapshotFailure
			g.log.Warn("snapshot not sent", "to", p.id, "err", err)
			pause.For(g.ctx, peerPause)
		} else {
			g.log.Info("snapshot sent", "to", p.id, "index", index, "took", time.Since(began))
		}
		g.post(func() { g.raft.ReportSnapshot(p.id, st) })
	})
}

// stream sends all keys of the state, then m.
func (g *Group) stream(p *peer, v View, m *raftpb.Message) error {
	conn, err := p.line.Conn(g.ctx, g.cfg.Transport, p.addr)
	if err != nil {
		return err
	}
	msg, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	self := g.self.Load()
	c := &metapb.SnapshotChunk{Cluster: self.cluster[:], From: self.id, To: p.id, Id: random.Uint64() | 1, FromAddr: attr.AddrToPB(g.cfg.Addr)}
	body := make([]byte, 0, codec.ChunkSize)
	for at := v.First(); at != nil; c.Seq++ {
		var n uint64
		if body, n, at, err = v.Chunk(at, body[:0]); err != nil {
			return err
		}
		if c.Keys += n; at == nil {
			c.Message = msg
		}
		if err := g.sendChunk(conn, c, body); err != nil {
			return err
		}
	}
	return nil
}

// chunkTime is how long a receiver may take for a chunk.
const chunkTime = 30 * time.Second

func (g *Group) sendChunk(conn transport.Conn, c *metapb.SnapshotChunk, body []byte) error {
	ctx, cancel := context.WithTimeout(g.ctx, chunkTime)
	defer cancel()
	c.Crc = codec.Checksum(body)
	hdr, err := proto.Marshal(c)
	if err != nil {
		return err
	}
	buf, err := g.cfg.Arena.Get(ctx, max(len(body), 1))
	if err != nil {
		return err
	}
	defer buf.Release()
	copy(buf.Bytes(), body)
	rep, err := conn.Call(ctx, wire.OpSnapshot, hdr, buf, nil)
	if err != nil {
		return err
	}
	said := new(metapb.Response)
	if err := proto.Unmarshal(rep.Header, said); err != nil {
		return err
	}
	return metapb.Error(wire.OpSnapshot, rep.Status, said)
}

// snapshotWriter tracks the snapshot that is being received. A complete snapshot is kept until Raft has accepted or
// refused it, and no other may begin until then.
type snapshotWriter struct {
	mu       sync.Mutex
	id       uint64
	next     uint64 // number of the next chunk
	keys     uint64
	complete bool
	index    uint64 // the snapshot's Raft index, once it is complete
}

var errBusy = errors.New("another snapshot is being installed")

// receive writes one chunk, whose payload is body. With the last chunk it returns Raft's message: see stepSnapshot.
func (g *Group) receive(c *metapb.SnapshotChunk, body []byte) (*raftpb.Message, error) {
	in := &g.incoming
	in.mu.Lock()
	defer in.mu.Unlock()
	spare := otherHalf(g.machine.Applied().Half)
	switch {
	case in.complete:
		return nil, errBusy
	case c.GetSeq() == 0:
		if err := g.dropHalf(spare); err != nil {
			return nil, err
		}
		in.id, in.next, in.keys = c.GetId(), 0, 0
	case c.GetId() != in.id || c.GetSeq() != in.next:
		return nil, fmt.Errorf("chunk %d of snapshot %x: want %d of %x", c.GetSeq(), c.GetId(), in.next, in.id)
	}
	if codec.Checksum(body) != c.GetCrc() {
		return nil, fmt.Errorf("chunk %d of snapshot %x does not check", c.GetSeq(), c.GetId())
	}
	n, err := writeChunk(g.db, spare, body)
	if err != nil {
		return nil, err
	}
	in.next++
	in.keys += n
	if len(c.GetMessage()) == 0 {
		return nil, nil
	}
	m := new(raftpb.Message)
	if err := proto.Unmarshal(c.GetMessage(), m); err != nil {
		return nil, err
	}
	if in.keys != c.GetKeys() || m.GetType() != raftpb.MsgSnap {
		return nil, fmt.Errorf("snapshot %x has %d keys: want %d", in.id, in.keys, c.GetKeys())
	}
	in.complete, in.index = true, m.GetSnapshot().GetMetadata().GetIndex()
	return m, nil
}

// writeChunk writes the pairs of a chunk into a half, and returns their number.
func writeChunk(db *pebble.DB, half byte, body []byte) (n uint64, err error) {
	b := db.NewBatch()
	defer b.Close()
	err = codec.Pairs(body, func(k, v []byte) error {
		n++
		return b.Set(append([]byte{half}, k...), v, nil)
	})
	if err != nil {
		return n, err
	}
	return n, b.Commit(pebble.NoSync)
}

// stepSnapshot hands Raft the message of a complete snapshot, in the loop. Afterwards another snapshot may begin.
func (g *Group) stepSnapshot(m *raftpb.Message) error {
	defer g.incoming.abandon()
	if !g.drain() { // no earlier entry may be applied to the snapshot's state or members
		return errors.Join(errors.New("the replica stops"), g.err)
	}
	g.offer.close()
	g.step(m)
	g.turn()
	return g.err
}

func (in *snapshotWriter) abandon() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.complete, in.id = false, 0
}

// install switches the state to the half that holds the received snapshot, as part of the batch b.
func (g *Group) install(b *pebble.Batch, s *raftpb.Snapshot) error {
	in := &g.incoming
	in.mu.Lock()
	defer in.mu.Unlock()
	index := s.GetMetadata().GetIndex()
	if !in.complete || in.index != index {
		return fmt.Errorf("raft took a snapshot of index %d that was not received", index)
	}
	old := g.applied.Half
	return errors.Join(
		b.Set([]byte{lHalf}, []byte{otherHalf(old)}, nil),
		b.DeleteRange([]byte{old}, []byte{old + 1}, nil),
		g.rlog.restart(b, index, s.GetMetadata().GetTerm()),
	)
}

// installed loads the state from the half that was received.
func (g *Group) installed() error {
	if err := g.machine.Open(otherHalf(g.applied.Half)); err != nil {
		return err
	}
	g.applied = *g.noteApplied()
	g.log.Info("snapshot installed", "replica", g.ID(), "index", g.applied.Index)
	g.updatePeers()
	return nil
}
