package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// Targets answer a PREPARE before they flush. If more than m of a slot lose their power, the write is gone. So the client keeps copies of its last
// versions, and sends them again when the map says that their slot has lost writes. Targets that restart take no old tags, so a copy gets a
// new one. It therefore goes only where it covers nothing newer: the stripe has no later version, and no other client has changed the file or is writing it.
//
// The copies are on the heap, which costs three allocations for each. A stream pays that for the first half of that memory only.

const (
	// maxCopies bounds the memory of the copies, in bytes, as does half of Config.Memory. The oldest make room for new ones.
	maxCopies = 64 << 20
	// copyOverhead is what a copy takes beside its payload, in bytes.
	copyOverhead = 512
	// copyTime is how long the client keeps a copy while nothing happens to its slot. Targets flush every 5 s.
	copyTime = 15 * time.Second
)

// A sentCopy is a committed version that the targets may not have flushed.
type sentCopy struct {
	ino     rfs.InodeID
	files   []rfs.InodeID // of a pack
	layout  rfs.Layout
	stripe  uint32
	kind    wire.Kind
	w       rfs.ShardSet
	tag     rfs.Tag
	change  change
	at      time.Time
	segs    []wire.Segment // of a Full version: one for each data shard with bytes
	payload []byte
}

func (c *sentCopy) size() int64 { return int64(len(c.payload)) + copyOverhead }

// sentCopies has the copies, oldest first.
type sentCopies struct {
	mu   sync.Mutex
	list []*sentCopy
	size int64
	room int64 // the most that size may be
}

// commitCopy is commit that keeps a copy of the version. files are those of a pack.
func (w *version) commitCopy(ctx context.Context, tag rfs.Tag, files []rfs.InodeID) error {
	err := w.commit(ctx, tag)
	if err == nil {
		w.keepCopy(files)
	}
	return err
}

func (w *version) keepCopy(files []rfs.InodeID) {
	l, all := w.ino.layout, &w.ino.fs.copies
	parts := w.parts[:l.K]
	if w.kind == wire.Partial { // a parity target gets all segments
		parts = w.parts[l.K : l.K+1]
	}
	n := 0
	for i := range parts {
		n += parts[i].view.n
	}
	all.mu.Lock()
	crowded := all.size+int64(n) > all.room/2
	all.mu.Unlock()
	if crowded && n > int(l.K)*int(l.Cell) {
		return
	}
	c := &sentCopy{ino: w.ino.id, files: files, layout: l, stripe: w.stripe, kind: w.kind, w: w.w, tag: w.core.tag, change: w.change, at: time.Now(), payload: make([]byte, 0, n)}
	for i := range parts {
		if p := &parts[i]; p.view.n > 0 {
			c.payload = append(c.payload, p.view.Bytes()...)
			c.segs = append(c.segs, wire.Segment{Shard: uint8(i), Len: uint32(p.view.n)})
		}
	}
	if w.kind == wire.Partial {
		c.segs = append(c.segs[:0], w.segs...)
	}
	all.add(c)
}

func (s *sentCopies) add(c *sentCopy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list, s.size = append(s.list, c), s.size+c.size()
	for s.size > s.room {
		s.size -= s.list[0].size()
		s.list[0], s.list = nil, s.list[1:]
	}
}

// takeLost removes and returns the copies whose slots have lost writes since, and when each file was written last. It drops those from before a time whose slots are in order.
func (s *sentCopies) takeLost(m *placement.Map, flushed time.Time) (lost []*sentCopy, written map[rfs.InodeID]time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = slices.DeleteFunc(s.list, func(c *sentCopy) bool {
		pool, slot, err := m.Slot(c.layout, c.stripe)
		switch {
		case err != nil:
		case slot.Lost.Meet(c.change.in):
			lost = append(lost, c)
		case !c.at.Before(flushed) || m.SpareMembers(pool, slot) < 0:
			return false
		}
		s.size -= c.size()
		return true
	})
	if len(lost) > 0 {
		written = map[rfs.InodeID]time.Time{}
		for _, c := range slices.Concat(lost, s.list) {
			if c.at.After(written[c.ino]) {
				written[c.ino] = c.at
			}
		}
	}
	return lost, written
}

// forget drops the copies of a file, whose bytes this client is about to cut off or punch.
func (s *sentCopies) forget(ino rfs.InodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = slices.DeleteFunc(s.list, func(c *sentCopy) bool {
		if c.ino == ino {
			s.size -= c.size()
		}
		return c.ino == ino
	})
}

func (s *sentCopies) hasBefore(t time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.list) > 0 && s.list[0].at.Before(t)
}

// resendLost sends the versions again that targets have lost, until the client is closed.
func (fs *FS) resendLost() {
	news := fs.nextMap()
	for fs.pause(fs.ctx, copyTime/3, news) == nil {
		news = fs.nextMap()
		flushed := time.Now().Add(-copyTime)
		if !fs.copies.hasBefore(flushed) {
			flushed = time.Time{}
		} else if known, _ := fs.tryRefresh(fs.ctx); !known { // the whole cluster may be without power
			continue
		}
		bySlot := map[rfs.SlotID][]*sentCopy{}
		lost, written := fs.copies.takeLost(fs.Map(), flushed)
		for _, c := range lost {
			bySlot[c.change.slot] = append(bySlot[c.change.slot], c)
		}
		for _, list := range bySlot { // each slot comes back in its own time
			fs.work.Go(func() { fs.resendAll(list, written) })
		}
	}
}

var errSuperseded = errors.New("a later change has replaced the write")

// resendAll sends copies of one slot again, in their order.
func (fs *FS) resendAll(list []*sentCopy, written map[rfs.InodeID]time.Time) {
	again := map[uint32]bool{} // the Seq of the new tags
	for _, c := range list {
		ino, tag := newInode(fs, &attr.Attr{Inode: c.ino, Layout: c.layout}), fs.tag() // writes that begin after the checks get higher tags
		err := fs.stillNeeded(fs.ctx, c, written[c.ino])
		var top rfs.Tag
		if err == nil {
			top, err = ino.newestTag(fs.ctx, c.stripe)
		}
		if err == nil && (top.Less(c.tag) || top.Session == tag.Session && again[top.Seq]) {
			again[tag.Seq] = true
			err = c.resend(fs.ctx, ino, tag)
		}
		if err != nil && !errors.Is(err, errSuperseded) && fs.ctx.Err() == nil {
			fs.log.Error("could not send a write again that the targets have lost", "inode", c.ino, "stripe", c.stripe, "err", err)
		}
	}
}

// stillNeeded returns errSuperseded if no file has the copy's bytes any more, or another client may have changed them. This client wrote to the file last at written.
func (fs *FS) stillNeeded(ctx context.Context, c *sentCopy, written time.Time) error {
	for _, id := range c.files {
		if a, err := fs.meta.GetattrLazy(ctx, id); a.Place.Pack == c.ino || err != nil && !errors.Is(err, rfs.ErrStale) {
			return err
		}
	}
	if c.files != nil {
		return errSuperseded
	}
	a, err := fs.meta.GetattrLazy(ctx, c.ino)
	if err != nil && !errors.Is(err, rfs.ErrStale) {
		return err
	}
	if err != nil || a.Writers || a.Mtime > written.UnixNano() || len(a.Trims) > 0 || fs.lookupOpen(c.ino) == nil && a.Filled.End < c.end() {
		return errSuperseded
	}
	return nil
}

// end returns the offset in the file after the copy's last byte.
func (c *sentCopy) end() (end int64) {
	for _, g := range c.segs {
		end = max(end, c.layout.StripeOffset(g.Shard, g.Off+g.Len-1)+1)
	}
	return int64(c.stripe)*c.layout.StripeSize() + end
}

// newestTag returns the tag of the stripe's newest complete version. A parity target has them all.
func (ino *inode) newestTag(ctx context.Context, stripe uint32) (rfs.Tag, error) {
	r, err := ino.newFetch(ctx, false, stripe, 0, 1)
	if err != nil {
		return rfs.Tag{}, err
	}
	defer r.free()
	for back := retryPause; ; {
		if err := r.remap(ctx); err != nil {
			return rfs.Tag{}, err
		}
		b, over, err := r.overlays(ctx, &r.pieces[0])
		if over.free(); err == nil {
			return b.top, nil
		}
		if errors.Is(err, errUnresolved) {
			_, _ = ino.fs.askLeader(ctx, wire.OpResolve, ino, stripe, r.pieces[0].reply.Unresolved) // the next try tells
		}
		if err := errors.Join(ino.fs.pause(ctx, back.Next(), nil), ino.fs.refresh(ctx)); err != nil {
			return rfs.Tag{}, err
		}
	}
}

// resend writes the copy as a new version.
func (c *sentCopy) resend(ctx context.Context, ino *inode, tag rfs.Tag) error {
	w := newVersion(ino, c.stripe, c.kind)
	defer w.free()
	w.above = func() error {
		if w.core.held.Session != 0 { // a write, and not the clock of a target that has restarted
			return errSuperseded
		}
		return nil
	}
	b := newStripeBuf(ino, c.stripe)
	b.pins = 1
	defer b.unpin()
	if err := c.restore(ctx, b); err != nil {
		return err
	}
	return w.inTurn(ctx, c.w, func() error {
		if c.kind == wire.Partial {
			w.segs = append(w.segs, c.segs...)
			w.overlay(view{b.shards[0].windows[0].buf, 0, len(c.payload)})
		} else if err := w.encode(ctx, b, c.w == b.writeSet(true)); err != nil {
			return err
		}
		return w.commitCopy(ctx, tag, c.files)
	})
}

// restore puts the payload into b: shard by shard, or all segments of a Partial version into the first.
func (c *sentCopy) restore(ctx context.Context, b *stripeBuf) error {
	segs, rest := c.segs, c.payload
	if c.kind == wire.Partial {
		segs = []wire.Segment{{Len: uint32(len(rest))}}
	}
	for _, g := range segs {
		buf, err := b.ino.fs.dirtyMemory(ctx, b.ino, c.stripe, int(g.Len))
		if err != nil {
			return err
		}
		b.shards[g.Shard].add(buf, 0)
		b.shards[g.Shard].dirty.add(0, g.Len)
		rest = rest[copy(buf.Bytes(), rest[:g.Len]):]
	}
	return nil
}
