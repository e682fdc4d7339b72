package server

import (
	"context"
	"iter"

	"rfs"
	"rfs/chunkstore"
	"rfs/server/internal/peer"
	"rfs/transport"
	"rfs/transport/wire"
)

// query tells a leader which versions of a stripe this member stores. The member also promises to refuse new versions
// up to the requested floor.
func (s *Server) query(ctx context.Context, q *request) {
	r, err := wire.DecodeTagRequest(q.Header())
	sl, ok := s.admit(ctx, q, err, inSlot|atIndex)
	if !ok {
		return
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	floor, err := q.t.promiseAndLoad(w, r.Key, r.Tag)
	q.leaveQueue()
	if err != nil {
		q.failStore(err)
		return
	}
	rep := wire.QueryReply{Floor: floor, Epoch: sl.Epoch, Trimmed: q.t.store.Floor(r.Key.Inode, r.Key.Stripe)}
	rep.Copied = q.t.store.CopiedFloor(r.Key.Inode, r.Key.Stripe)
	out := newPage(ctx, s, q)
	if out == nil {
		return
	}
	defer out.buf.Release()
	for i := range w.versions {
		v := &w.versions[i]
		rep.Highest = peer.MaxTag(rep.Highest, v.Tag)
		out.version(&w.stored[i])
	}
	if !out.fits() {
		q.tooLong(len(out.b))
		return
	}
	rep.Count, rep.Bytes = uint32(len(w.versions)), uint32(len(out.b))
	q.push(wire.StatusOK, wire.AppendQueryReply(q.head[:0], &rep), out.buf, len(out.b))
}

// promiseAndLoad promises the floor and reads the stored versions, both under the stripe's lock.
func (t *target) promiseAndLoad(w *scratch, key rfs.ShardKey, floor rfs.Tag) (rfs.Tag, error) {
	defer t.lock(peer.StripeOf(key)).Unlock()
	return t.promise(peer.StripeOf(key), floor), t.loadFrom(w, key, rfs.Tag{})
}

// A page is the payload of a QUERY or LIST reply. It is built in an arena buffer as large as the peer's buffer.
type page struct {
	buf transport.Buf
	max int
	b   []byte
}

// newPage returns a page. If there is no memory, it answers q and returns nil.
func newPage(ctx context.Context, s *Server, q *request) *page {
	n := max(q.CapLen(), rfs.BlockSize)
	buf, err := s.opts.Arena.Get(ctx, n)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return nil
	}
	return &page{buf: buf, max: q.CapLen(), b: buf.Bytes()[:0:n]}
}

// fits reports whether the list fits both the peer's buffer and the arena buffer. If it has outgrown the arena
// buffer, append has moved it to the heap.
func (p *page) fits() bool { return len(p.b) <= p.max && len(p.b) <= len(p.buf.Bytes()) }

func (p *page) version(v *chunkstore.Version) {
	x := wire.Version{Tag: v.Tag, W: v.W, Length: uint32(v.PayloadLen()), Kind: peer.WireKind(v.Kind), Fold: v.Fold}
	if v.State == chunkstore.Complete {
		x.State = wire.Complete
	}
	p.b = wire.AppendVersion(p.b, &x, v.Segments)
}

// list answers with the shards that this target stores for a slot, sorted by stripe. A client gets only the shards of
// one file.
func (s *Server) list(ctx context.Context, q *request) {
	l, err := wire.DecodeList(q.Header())
	scan := q.t.store.Scan
	if q.c.Session != 0 {
		scan = q.t.store.ScanInode
	}
	s.listShards(ctx, q, err, l.Max, scan(l.Pool, l.Slot, rfs.ShardKey{Inode: l.Key.Inode, Stripe: l.Key.Stripe}))
}

// listShards admits a request, and answers with as many shards as fit the reply, up to most.
func (s *Server) listShards(ctx context.Context, q *request, malformed error, most uint32, shards iter.Seq2[chunkstore.Shard, error]) {
	out := newPage(ctx, s, q)
	if out == nil {
		return
	}
	defer out.buf.Release()
	sl, ok := s.admit(ctx, q, malformed, inSlot|atIndex)
	if !ok {
		return
	}
	var rep wire.ListReply
	for sh, err := range shards {
		if err != nil {
			q.failStore(err)
			return
		}
		if int(sh.Key.Shard) != sl.pos {
			continue // left over from the target's earlier position in the slot
		}
		mark := len(out.b)
		out.b = wire.AppendListed(out.b, sh.Key, len(sh.Versions))
		for i := range sh.Versions {
			out.version(&sh.Versions[i])
		}
		if rep.Count == most || !out.fits() {
			if rep.Count == 0 {
				q.tooLong(len(out.b))
				return
			}
			out.b = out.b[:mark]
			rep.More, rep.NextInode, rep.NextStripe = true, sh.Key.Inode, sh.Key.Stripe
			break
		}
		rep.Count++
	}
	rep.Bytes = uint32(len(out.b))
	q.push(wire.StatusOK, wire.AppendListReply(q.head[:0], &rep), out.buf, len(out.b))
}

// sync makes all acknowledged changes durable. The reply has the epoch of the target's map, which is newer after a
// restart.
func (s *Server) sync(ctx context.Context, q *request) {
	if q.c.Flags&wire.FlagCommits != 0 && !s.commitFirst(ctx, q) {
		return
	}
	do := q.t.store.Sync
	if q.c.Flags&wire.FlagLater != 0 {
		do = q.t.store.SyncLater
	} else if q.c.Flags&wire.FlagBackground == 0 {
		q.t.resync.SyncAsked()
	}
	switch err := do(ctx); {
	case err == nil:
		s.targetStat(ctx, q)
	case ctx.Err() != nil:
		q.fail(wire.StatusCancelled, err)
	default:
		q.failStore(err)
	}
}

// commitFirst executes the COMMIT that is piggybacked on a SYNC. On failure it answers q and returns false.
func (s *Server) commitFirst(ctx context.Context, q *request) bool {
	entries, ok := s.admitEntries(ctx, q)
	if !ok {
		return false
	}
	_, err := q.t.commit(entries)
	q.endChange()
	if q.leaveQueue(); err != nil {
		q.failStore(err)
	}
	return err == nil
}

// targetStat returns the space of the target, its state, and the epoch of its map.
func (s *Server) targetStat(ctx context.Context, q *request) {
	if q.c.Epoch > s.cmap.Load().Epoch {
		s.refreshMap(ctx, q.c.Epoch)
	}
	st, err := s.statOf(q.t)
	q.answer(wire.AppendTargetStat(q.head[:0], &st), err)
}

func (s *Server) statOf(t *target) (wire.TargetStat, error) {
	u, err := t.store.Stat()
	m := s.cmap.Load()
	st := wire.TargetStat{Capacity: uint64(u.Capacity), Used: uint64(u.Used), MapEpoch: m.Epoch}
	st.ReadMethod, st.Discards = uint8(t.store.ReadMethod()), t.store.Discards()
	if x := m.Target(t.id); x != nil {
		st.State = uint8(x.State)
	}
	return st, err
}

// tooLong answers that a list of n bytes does not fit the reply.
func (q *request) tooLong(n int) {
	q.reply(wire.StatusUnavailable, wire.AppendTooLong(q.head[:0], n))
}
