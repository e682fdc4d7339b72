package server

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// inodesTime is how long a target works on a request about many inodes before it answers how far it is.
	inodesTime = time.Second
	// inodesStep is how long it works at a time while it has requests of clients. Then it pauses for as long.
	inodesStep = 5 * time.Millisecond
)

// delete drops all shards of an inode, and remembers it.
func (s *Server) delete(ctx context.Context, q *request) {
	if _, ok := s.admit(ctx, q, nil, liveSession|atIndex); !ok {
		return
	}
	inode := q.c.Key.Inode
	q.t.remember(slices.Values([]rfs.InodeRange{{First: inode, End: inode + 1}}))
	q.answer(nil, q.t.dropShards(inode))
}

// purge drops all shards of many inodes. It remembers all of them, because repairs of those that it does not have may be
// under way.
func (s *Server) purge(ctx context.Context, q *request) {
	r, ok := s.admitInodes(ctx, q)
	if !ok {
		return
	}
	q.t.remember(r.Inodes.From(r.Key.Inode))
	rep := s.eachInode(ctx, q, &r, func(_ *wire.InodeReply, ino rfs.InodeID) error {
		return q.t.dropShards(ino)
	})
	if n := q.t.purged.Load(); rep != nil && rep.Next == 0 && q.c.Flags&wire.FlagDurable != 0 && n > q.t.purgedSafe.Load() {
		if err := q.t.store.Sync(ctx); err != nil {
			q.failStore(err)
			return
		}
		q.t.purgedSafe.Store(n)
	}
	q.answerInodes(rep)
}

const (
	// relayTime is how long the targets of a RELAY have. They may have much to flush.
	relayTime = 15 * time.Second
	// relayGrace is how much longer than half of them the others may take. The metadata leader asks those again that take longer, and goes on
	// with the rest.
	relayGrace = time.Second
)

// relay passes a PURGE on to other targets, and answers which of them have finished.
func (s *Server) relay(ctx context.Context, q *request) {
	r, err := wire.DecodeRelay(q.Header())
	if _, ok := s.admit(ctx, q, err, 0); !ok {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	began, limit := time.Now(), time.AfterFunc(relayTime, cancel)
	defer limit.Stop()
	m := s.cmap.Load()
	found := make([]uint32, len(r.Targets))
	var finished atomic.Int64
	var wg sync.WaitGroup
	for i, id := range r.Targets {
		wg.Go(func() {
			found[i] = s.purgeOn(ctx, m, id, &r)
			if finished.Add(1) == int64(len(found)/2) {
				limit.Reset(time.Since(began) + relayGrace)
			}
		})
	}
	wg.Wait()
	q.reply(wire.StatusOK, wire.AppendRelayReply(q.head[:0], found))
}

// purgeOn has a target delete the inodes of a RELAY, and returns how many it had shards of.
func (s *Server) purgeOn(ctx context.Context, m *placement.Map, id rfs.TargetID, r *wire.Relay) (found uint32) {
	p := wire.InodeRequest{Extent: wire.Extent{Common: wire.Common{Target: id, Flags: r.Flags}}, Inodes: r.Inodes}
	for {
		rep, err := s.host.CallFor(ctx, relayTime, m, id, wire.OpPurge, wire.AppendInodeRequest(nil, &p), nil, nil)
		if err != nil {
			return wire.NotRelayed
		}
		h, err := wire.DecodeInodeReply(rep.Header)
		if err != nil {
			return wire.NotRelayed
		}
		if found += h.Count; h.Next == 0 {
			return found
		}
		p.Key.Inode = h.Next
	}
}

// extents returns for many inodes the file offset behind the last byte on this target.
func (s *Server) extents(ctx context.Context, q *request) {
	r, ok := s.admitInodes(ctx, q)
	if !ok {
		return
	}
	if r.Flags&wire.FlagSettle != 0 {
		err := q.t.janitor.Settle(ctx, slices.Collect(r.Inodes.From(0)))
		q.answerLed(wire.AppendInodeReply(q.head[:0], new(wire.InodeReply)), err)
		return
	}
	layout := rfs.Layout{Pool: r.Pool, K: r.K, M: r.M, Unit: r.Unit, Cell: r.Cell}
	q.answerInodes(s.eachInode(ctx, q, &r, func(rep *wire.InodeReply, ino rfs.InodeID) error {
		end, err := q.t.store.Extent(ino, layout)
		rep.Ends = append(rep.Ends, wire.InodeEnd{Inode: ino, End: end})
		return err
	}))
}

func (s *Server) admitInodes(ctx context.Context, q *request) (r wire.InodeRequest, ok bool) {
	r, err := wire.DecodeInodeRequest(q.Header())
	_, ok = s.admit(ctx, q, err, 0)
	return r, ok
}

// eachInode calls f for the inodes of a request of which the target has something. It leaves the target's clients half of the
// time. If f fails, it answers the request, and returns nil.
func (s *Server) eachInode(ctx context.Context, q *request, r *wire.InodeRequest, f func(*wire.InodeReply, rfs.InodeID) error) *wire.InodeReply {
	rep := new(wire.InodeReply)
	began := time.Now()
	step, seen := began, q.t.traffic.begun.Load()
	for ino, err := range q.t.store.InodesIn(r.Inodes.From(r.Key.Inode)) {
		if err == nil {
			now := time.Now()
			if ctx.Err() != nil || now.Sub(began) > inodesTime || len(rep.Ends) == wire.MaxInodeEnds(transport.MaxHeader) {
				rep.Next = ino
				break
			}
			if now.Sub(step) > inodesStep {
				if begun := q.t.traffic.begun.Load(); begun != seen {
					pause.For(ctx, now.Sub(step))
					seen = begun
				}
				step = time.Now()
			}
			err = f(rep, ino)
		}
		if err != nil {
			q.failStore(err)
			return nil
		}
		rep.Count++
	}
	return rep
}

func (q *request) answerInodes(rep *wire.InodeReply) {
	if rep != nil {
		q.reply(wire.StatusOK, wire.AppendInodeReply(q.head[:0], rep))
	}
}

// deletions remembers which inodes were deleted lately: a repair that was under way during the deletion would leave a
// shard that nobody deletes again. Each key stands for 64 inodes. The files of a tree have numbers that lie together, so that
// it remembers some millions of them, and of others at least the last maxDeletions.
type deletions struct{ recent, older map[rfs.InodeID]uint64 }

// maxDeletions is how many keys each map has.
const maxDeletions = 1 << 16

func (d *deletions) add(r rfs.InodeRange) {
	if r.End-r.First > 64*maxDeletions {
		r.First = r.End - 64*maxDeletions
	}
	for at := r.First; at < r.End; {
		if d.recent == nil || len(d.recent) == maxDeletions {
			d.recent, d.older = make(map[rfs.InodeID]uint64), d.recent
		}
		n := min(64-at%64, r.End-at)
		d.recent[at/64] |= ^uint64(0) >> (64 - n) << (at % 64)
		at += n
	}
}

func (d *deletions) has(ino rfs.InodeID) bool {
	return (d.recent[ino/64]|d.older[ino/64])>>(ino%64)&1 != 0
}

// remember notes inodes that are about to be deleted, for repairs that arrive later.
func (t *target) remember(rs iter.Seq[rfs.InodeRange]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for r := range rs {
		t.deleted.add(r)
	}
}

func (t *target) wasDeleted(inode rfs.InodeID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deleted.has(inode)
}

// dropShards deletes the shards of an inode. It counts that before and afterwards: a durable PURGE must flush as soon as it finds nothing
// left of the inode, and a flush that began before the deletion does not cover it.
func (t *target) dropShards(inode rfs.InodeID) error {
	t.purged.Add(1)
	defer t.purged.Add(1)
	return t.store.Delete(inode)
}
