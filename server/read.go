package server

import (
	"context"
	"errors"
	"fmt"

	"rfs"
	"rfs/chunkstore"
	"rfs/transport"
	"rfs/transport/wire"
)

// read reads a range of a shard and pushes it.
func (s *Server) read(ctx context.Context, q *request) {
	if q.c.Flags&wire.FlagRanges != 0 {
		s.readRanges(ctx, q)
		return
	}
	r, err := wire.DecodeRead(q.Header())
	if !s.admitRead(ctx, q, err) {
		return
	}
	if int(r.N) > q.CapLen() {
		q.fail(wire.StatusBadRequest, fmt.Errorf("READ of %d bytes into %d", r.N, q.CapLen()))
		return
	}
	if r.Flags&wire.FlagPages != 0 {
		s.notePage(ctx, &r)
	}
	n := int(r.N)
	if r.Flags&wire.FlagVersion != 0 {
		n = q.CapLen()
	}
	var buf transport.Buf
	var dst []byte
	if n > 0 {
		if buf, err = q.buffer(n); err != nil {
			q.fail(wire.StatusUnavailable, err)
			return
		}
		defer buf.Release()
		dst = buf.Bytes()[:n]
	}
	queue := q.t.queues.reads
	if r.Session == 0 {
		queue = q.t.queues.writes
	}
	if !q.enterDisk(n, 1) || !q.enterQueue(queue) || !s.admitRead(ctx, q, nil) { // the slot may have moved meanwhile
		return
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	switch {
	case r.Flags&wire.FlagOverlays != 0:
		s.readOverlays(q, &r, w, buf, dst)
	case r.Flags&wire.FlagVersion != 0:
		s.readVersion(q, &r, w, buf, dst)
	default:
		s.readMerged(q, &r, w, buf, dst)
	}
}

// admitRead is admit for a READ. Only a member that is in sync knows the newest bytes, but any member may serve an exact
// version. Servers (session 0) ask only for these.
func (s *Server) admitRead(ctx context.Context, q *request, malformed error) bool {
	sl, ok := s.admit(ctx, q, malformed, inSlot)
	exact := q.c.Session == 0 || q.c.Flags&(wire.FlagExact|wire.FlagOverlays|wire.FlagRanges) == wire.FlagExact
	if ok && !exact && (sl.Members[sl.pos] != q.c.Target || !sl.Map.Readable(sl.Slot.Slot, sl.pos)) {
		q.reply(wire.StatusUnavailable, nil)
		return false
	}
	return ok
}

func (s *Server) readMerged(q *request, r *wire.Read, w *scratch, buf transport.Buf, dst []byte) {
	at := chunkstore.ReadAt{Off: r.Off, N: r.N, CRCs: w.crcs[:0]}
	if r.Flags&wire.FlagExact != 0 {
		if at.Exact = r.Tag; r.Tag.IsZero() { // the base of a shard that was never written
			q.reply(wire.StatusOK, wire.AppendReadReply(w.head[:0], &wire.ReadReply{}, nil, nil))
			return
		}
	}
	res, err := q.t.store.Read(r.Key, at, dst)
	if errors.Is(err, rfs.ErrCorrupt) && r.Flags&wire.FlagBackground != 0 && !at.Exact.IsZero() { // for a rebuild
		bad := chunkstore.BadVersion{Pool: r.Pool, Slot: r.Slot, Key: r.Key, Tag: r.Tag, Kind: chunkstore.Full}
		q.t.scrub.Suspect(bad)
	}
	if res.CRCs != nil {
		w.crcs = res.CRCs
	}
	q.answerRead(w, &res, err, buf)
}

// answerRead replies with the result of the store's Read.
func (q *request) answerRead(w *scratch, res *chunkstore.ReadResult, err error, buf transport.Buf) {
	if err != nil {
		q.failRead(err)
		return
	}
	rep := wire.ReadReply{Tag: res.Tag, Base: res.Base, Unresolved: res.Unresolved, Length: res.Length}
	if !res.Unresolved.IsZero() {
		q.reply(wire.StatusUnresolved, wire.AppendReadReply(w.head[:0], &rep, nil, nil))
		return
	}
	q.push(wire.StatusOK, wire.AppendReadReply(w.head[:0], &rep, nil, res.CRCs), buf, res.N)
}

func (s *Server) readOverlays(q *request, r *wire.Read, w *scratch, buf transport.Buf, dst []byte) {
	res, err := q.t.store.Overlays(r.Key, r.Want, r.Off, r.N, dst)
	if err != nil {
		q.failRead(err)
		return
	}
	rep := wire.ReadReply{Tag: res.Tag, Base: res.Base, Unresolved: res.Unresolved, BaseW: res.W, Length: res.Length}
	if !res.Unresolved.IsZero() {
		q.reply(wire.StatusUnresolved, wire.AppendReadReply(w.head[:0], &rep, nil, nil))
		return
	}
	s.pushSegments(q, w, &rep, res.Segments, res.CRCs, buf, res.N)
}

// readVersion reads a single unmerged overlay, complete or not.
func (s *Server) readVersion(q *request, r *wire.Read, w *scratch, buf transport.Buf, dst []byte) {
	v, n, err := q.t.store.ReadVersion(r.Key, r.Tag, chunkstore.Partial, dst)
	if err != nil {
		q.failRead(err)
		return
	}
	segs, crcs := v.Segments, v.CRCs()
	if r.Want != wire.AllShards {
		segs, crcs, n = ofShard(segs, crcs, dst, r.Want)
	}
	rep := wire.ReadReply{Tag: v.Tag, BaseW: v.W}
	s.pushSegments(q, w, &rep, segs, crcs, buf, n)
}

// ofShard filters an overlay down to the segments and checksums of one data shard. It moves their payload to the start
// of dst, and returns its length as n.
func ofShard(segs []chunkstore.Segment, crcs []uint32, dst []byte, shard uint8) (keep []chunkstore.Segment, sums []uint32, n int) {
	at := 0
	for _, g := range segs {
		blocks, size := g.CRCs(), 0
		if !g.Zero {
			size = int(g.Len)
		}
		if g.Shard == shard {
			keep, sums = append(keep, g), append(sums, crcs[:blocks]...)
			n += copy(dst[n:], dst[at:at+size])
		}
		at, crcs = at+size, crcs[blocks:]
	}
	return keep, sums, n
}

func (s *Server) pushSegments(q *request, w *scratch, rep *wire.ReadReply, segs []chunkstore.Segment, crcs []uint32, buf transport.Buf, n int) {
	hdr := wire.AppendReadReply(w.head[:0], rep, segs, crcs)
	if len(hdr) > transport.MaxHeader {
		q.tooLong(len(hdr))
		return
	}
	q.push(wire.StatusOK, hdr, buf, n)
}

// failRead answers a read that failed.
func (q *request) failRead(err error) {
	if errors.Is(err, chunkstore.ErrGone) {
		q.reply(wire.StatusGone, nil)
		return
	}
	q.failStore(err)
}
