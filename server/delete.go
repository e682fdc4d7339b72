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
	"rfs/server/internal/reclaim"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// inodesTime limits the work on one request about many inodes. After this time the target replies with its
	// progress.
	inodesTime = time.Second
	// inodesStep paces such a request while clients use the target: it alternately works and pauses for this long.
	inodesStep = 5 * time.Millisecond
)

// delete drops all shards of an inode, and records the deletion so that a late PREPARE cannot bring a shard back.
func (s *Server) delete(ctx context.Context, q *request) {
	if _, ok := s.admit(ctx, q, nil, liveSession|atIndex); !ok {
		return
	}
	inode := q.c.Key.Inode
	q.t.remember(slices.Values([]rfs.InodeRange{{First: inode, End: inode + 1}}))
	q.answer(nil, q.t.dropShards(inode))
}

// purge drops all shards of many inodes. It records the deletion even for inodes of which it has no shard, because a
// PREPARE may be about to deliver one.
func (s *Server) purge(ctx context.Context, q *request) {
	r, ok := s.admitInodes(ctx, q)
	if !ok {
		return
	}
	q.t.remember(r.Inodes.From(r.Key.Inode))
	rep := s.eachInode(ctx, q, &r, func(_ *wire.InodeReply, ino rfs.InodeID) error {
		return q.t.dropShards(ino)
	})
	// A shard that the target has dropped for another reason could come back after a power cut, too.
	if n := q.t.purged.Load() + uint64(q.t.reclaim.Outdated()); rep != nil && rep.Next == 0 && q.c.Flags&wire.FlagDurable != 0 && n > q.t.purgedSafe.Load() {
		if err := q.t.store.Sync(ctx); err != nil {
			q.failStore(err)
			return
		}
		q.t.purgedSafe.Store(n)
	}
	q.answerInodes(rep)
}

const (
	// relayTime is the timeout for the targets of a RELAY. It is long because they may have much to flush.
	relayTime = 15 * time.Second
	// Once half of the targets of a RELAY have answered, the timeout for the rest becomes the time elapsed so far plus
	// relayGrace. The metadata leader retries the stragglers later.
	relayGrace = time.Second
)

// relay forwards a PURGE to other targets. The reply says which of them have finished it.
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

// purgeOn sends the PURGE of a RELAY to one target. It returns the number of inodes that had shards there, or
// wire.NotRelayed if the call failed.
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

// extents answers, for each inode of the request, with the file offset at which this target's bytes end.
func (s *Server) extents(ctx context.Context, q *request) {
	r, ok := s.admitInodes(ctx, q)
	if !ok {
		return
	}
	if r.Flags&wire.FlagSettle != 0 {
		err := q.t.janitor.Settle(ctx, slices.Collect(r.Inodes.From(0)))
		if err == nil { // or a power cut could bring a dropped write back, beyond the recovered size
			err = q.t.store.Sync(ctx)
		}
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

// eachInode calls f for each inode of the request that the target stores anything for. While clients use the target,
// it pauses half of the time. If f fails, eachInode answers the request with the error and returns nil.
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

// deletions is the set of recently deleted inodes. Without it, a write or repair that races with a deletion would
// leave a shard that is never deleted. Each map entry is a bitmap of 64 consecutive inodes. The files of a tree have
// neighbouring numbers, so the set usually holds millions of inodes; at worst it holds the last maxDeletions.
type deletions struct{ recent, older map[rfs.InodeID]uint64 }

// maxDeletions is the maximum number of entries in each map of deletions.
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

// remember records inodes that are about to be deleted, so that late PREPAREs cannot recreate their shards. The
// quarantine forgets them, also those of which the store has nothing.
func (t *target) remember(rs iter.Seq[rfs.InodeRange]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for r := range rs {
		t.deleted.add(r)
		t.reclaim.Quarantine.Delete(r)
	}
}

// forgetDeletions is for metadata that was recovered from an older state, in which deleted files exist again.
func (t *target) forgetDeletions() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deleted = deletions{}
}

func (t *target) wasDeleted(inode rfs.InodeID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deleted.has(inode)
}

// dropShards deletes the shards of an inode. It increments t.purged twice. The first increment makes a concurrent
// durable PURGE flush even if it finds the inode already gone. The second one keeps a flush that began before the
// deletion from being taken to cover it.
func (t *target) dropShards(inode rfs.InodeID) error {
	t.purged.Add(1)
	defer t.purged.Add(1)
	return t.reclaim.Free(reclaim.Deleted(inode))
}
