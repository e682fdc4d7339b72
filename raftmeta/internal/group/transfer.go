package group

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

const (
	// chunkTime is how long a receiver may take for a chunk.
	chunkTime = 30 * time.Second
	// resumeTime is how long a transfer may make no progress. It covers the reboot of a server.
	resumeTime = 20 * time.Minute
	// resumePause is the time between two attempts to go on.
	resumePause = 500 * time.Millisecond
)

// A transfer sends one view of the state to one replica. A view always yields the same chunks, so the transfer can go
// back to whichever chunk the receiver asks for.
type transfer struct {
	g    *Group
	to   *peer
	view View
	msg  *raftpb.Message
	id   uint64

	starts []chunkStart // by the number of the chunk, as far as they are known
	body   []byte
}

type chunkStart struct {
	key    []byte
	before uint64 // the number of keys in the earlier chunks
}

// startTransfer sends v and then m in the background, reports the result to Raft, and closes v. It ends an earlier
// transfer to the same replica, because two would keep replacing each other there.
func (g *Group) startTransfer(p *peer, v View, m *raftpb.Message) {
	ctx, cancel := context.WithCancel(g.ctx)
	if p.endTransfer != nil {
		p.endTransfer()
	}
	p.endTransfer = cancel
	t := &transfer{g: g, to: p, view: v, msg: m, id: random.Uint64() | 1, starts: []chunkStart{{key: v.First()}}}
	g.wg.Go(func() {
		defer v.Close()
		began, result := time.Now(), raft.SnapshotFinish
		if err := t.run(ctx); err != nil {
			result = raft.SnapshotFailure
			g.log.Warn("snapshot not sent", "to", p.id, "err", err)
			pause.For(ctx, peerPause)
		} else {
			g.log.Info("snapshot sent", "to", p.id, "index", t.index(), "took", time.Since(began))
		}
		g.post(func() {
			if ctx.Err() == nil { // otherwise Raft waits for the result of a later transfer
				g.raft.ReportSnapshot(p.id, result)
			}
			cancel()
		})
	})
}

func (t *transfer) index() uint64 { return t.msg.GetSnapshot().GetMetadata().GetIndex() }

// run sends chunks until the receiver has all of them, or there is no point in going on.
func (t *transfer) run(ctx context.Context) error {
	var seq, reached uint64
	for advanced, warned := time.Now(), false; ; {
		if err := t.obsolete(); err != nil {
			return err
		}
		c, err := t.read(seq)
		if err != nil {
			return err
		}
		st, rep, err := t.send(ctx, c)
		switch want := uint64(rep.GetOffset()); {
		case err == nil && c.Message != nil:
			return nil
		case err == nil:
			if seq++; seq > reached {
				reached, advanced, warned = seq, time.Now(), false
			}
			continue
		case st == wire.StatusStale && want < uint64(len(t.starts)):
			seq = want
		case reached == 0, st != wire.StatusUnavailable && st != wire.StatusIO:
			return err // Raft begins again, with a newer view
		}
		if !warned {
			t.g.log.Warn("snapshot interrupted; it will go on", "to", t.to.id, "chunk", c.Seq, "err", err)
			warned = true
		}
		if time.Since(advanced) > resumeTime || !pause.For(ctx, resumePause) || !t.awaited(ctx) {
			return err
		}
	}
}

// obsolete returns why the snapshot would be of no use to its receiver, or nil.
func (t *transfer) obsolete() error {
	if t.g.soft.Load().term > t.msg.GetTerm() {
		return errNotLeader
	}
	if first, _ := t.g.rlog.span(); first > t.index()+1 {
		return errors.New("the log has dropped the entries that follow it: free space on the disk of meta.dir")
	}
	return nil
}

// awaited reports whether Raft still waits for the snapshot. It does not if only the last reply was lost, if the
// receiver has been removed, or if this replica has resigned.
func (t *transfer) awaited(ctx context.Context) bool {
	var pending uint64
	return t.g.call(ctx, func() { pending = t.g.raft.Status().Progress[t.to.id].PendingSnapshot }) &&
		pending == t.index()
}

// read reads a chunk into t.body, and returns its header.
func (t *transfer) read(seq uint64) (*metapb.SnapshotChunk, error) {
	start, self := t.starts[seq], t.g.self.Load()
	body, n, next, err := t.view.Chunk(start.key, t.body[:0])
	if err != nil {
		return nil, err
	}
	t.body = body
	c := &metapb.SnapshotChunk{
		Cluster: self.cluster[:], From: self.id, FromAddr: attr.AddrToPB(t.g.cfg.Addr), To: t.to.id,
		Id: t.id, Seq: seq, Keys: start.before + n, Crc: codec.Checksum(body),
	}
	if next == nil {
		c.Message, err = proto.Marshal(t.msg)
	} else if seq+1 == uint64(len(t.starts)) {
		t.starts = append(t.starts, chunkStart{next, c.Keys})
	}
	return c, err
}

// send sends the chunk in t.body. Without an answer the status is StatusUnavailable.
func (t *transfer) send(ctx context.Context, c *metapb.SnapshotChunk) (wire.Status, *metapb.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, chunkTime)
	defer cancel()
	hdr, err := proto.Marshal(c)
	if err != nil {
		return wire.StatusInternal, nil, err
	}
	conn, err := t.to.line.Conn(ctx, t.g.cfg.Transport, t.to.addr)
	if err != nil {
		return wire.StatusUnavailable, nil, err
	}
	buf, err := t.g.cfg.Arena.Get(ctx, max(len(t.body), 1))
	if err != nil {
		return wire.StatusUnavailable, nil, err
	}
	defer buf.Release()
	copy(buf.Bytes(), t.body)
	reply, err := route.To(conn, t.g.cfg.Number).Call(ctx, wire.OpSnapshot, hdr, buf, nil)
	if err != nil || reply.Status == wire.StatusCancelled {
		return wire.StatusUnavailable, nil, errors.Join(err, metapb.Error(wire.OpSnapshot, reply.Status, nil))
	}
	rep := new(metapb.Response)
	if err := proto.Unmarshal(reply.Header, rep); err != nil {
		return wire.StatusInternal, nil, fmt.Errorf("the answer does not decode: %w", err)
	}
	return reply.Status, rep, metapb.Error(wire.OpSnapshot, reply.Status, rep)
}
