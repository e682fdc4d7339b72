package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

// plan is what kind of version carries a stripe's dirty bytes.
type plan struct {
	kind wire.Kind
	// all puts every data target into W of a Full version. Targets without bytes may hold an
	// older version, which this one replaces.
	all bool
	// together has the slot's leader write the stripe with the bytes of other clients, if they come soon. Else the version is Partial.
	together bool
	// changes says that other clients may know the file with other bytes.
	changes bool
	// gaps says that the bytes may lie behind a hole of which the metadata service has not heard.
	gaps bool
}

// plan chooses a Full version if b has every byte of the stripe, or if the missing ones are
// surely zeros and a Full version moves no more bytes than a Partial one. mu is held.
func (ino *inode) plan(b *stripeBuf) plan {
	start := int64(b.stripe) * ino.layout.StripeSize()
	exclusive := ino.cache == attr.CacheReadWrite
	p := plan{kind: wire.Partial, together: b.passed && ino.keepsBuffer(b)}
	switch {
	case b.full():
		p = plan{kind: wire.Full, all: true}
		ino.hidden.whole = start + ino.layout.StripeSize()
	case exclusive && start >= ino.zerosFrom && b.cheaperFull():
		p = plan{kind: wire.Full, all: start < ino.emptyFrom}
	}
	p.changes = ino.reportedSize > 0 && !ino.owed.Load() // reports wait for owed bytes
	p.gaps = ino.hidden.gaps && !ino.filled.Gaps && !ino.owed.Load()
	end := start + b.end()
	ino.zerosFrom = max(ino.zerosFrom, end)
	if ino.emptyFrom < end {
		ino.emptyFrom = end
	}
	return p
}

// cheaperFull reports whether a Full version, with zeros in the gaps, moves no more bytes than a Partial one.
func (b *stripeBuf) cheaperFull() bool {
	var full, dirty, longest int64
	for i := range b.shards {
		s := &b.shards[i]
		if len(s.windows) > 1 || len(s.windows) == 1 && s.windows[0].base > 0 {
			return false
		}
		full += int64(s.dirty.end())
		dirty += int64(s.dirty.size())
		longest = max(longest, int64(s.dirty.end()))
	}
	m := int64(b.ino.layout.M)
	return full+m*longest <= (m+1)*dirty
}

// writeStripe writes the bytes of b, which do not change any more, and returns when they are committed.
func (ino *inode) writeStripe(b *stripeBuf, p plan) error {
	fs := ino.fs
	ctx, done := fs.callContext(fs.ctx)
	defer done()
	if p.gaps {
		if err := ino.reportGaps(ctx); err != nil {
			return err
		}
	}
	if p.changes || p.gaps { // an old checkpoint goes only when the new one is there
		if err := fs.meta.Precede(ctx, ino.id); err != nil {
			return err
		}
	}
	w := newVersion(ino, b.stripe, p.kind)
	defer w.free()
	if p.together && w.writeTogether(ctx, b) == nil {
		return nil
	}
	if p.kind == wire.Full {
		return w.inTurn(ctx, b.writeSet(p.all), func() error {
			if err := w.encode(ctx, b, p.all); err != nil {
				return err
			}
			return w.commitCopy(ctx, fs.tag(), nil)
		})
	}
	for at := (cursor{}); b.hasMore(at); {
		err := w.inTurn(ctx, b.writeSet(false), func() error {
			if more, err := w.gather(ctx, b, &at); err != nil || !more {
				return err
			}
			return w.commitCopy(ctx, fs.tag(), nil)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// inTurn calls send, which sends a version of the shards in set, when the slot can be written, none of its targets is behind, and there is
// memory for parity.
func (w *version) inTurn(ctx context.Context, set rfs.ShardSet, send func() error) error {
	fs, l := w.ino.fs, w.ino.layout
	w.owed = max(int64(l.M)*int64(l.Unit), partialMax)
	for begun := false; !begun; {
		news := fs.nextMap()
		w.w = set
		err := w.members(ctx)
		if err == nil {
			w.owing = w.owing[:0]
			for _, l := range w.legs {
				w.owing = append(w.owing, l.target)
			}
			begun, err = fs.owing.begin(ctx, w.owing, w.owed, news)
		}
		if err != nil {
			w.owing = w.owing[:0]
			return err
		}
	}
	defer fs.owing.end(w.owed)
	defer w.settleOwing(nil)
	w.w = rfs.ShardSet{}
	defer w.reset()
	return send()
}

// settleOwing notes that all targets but those of legs owe no answer to the version any more.
func (w *version) settleOwing(legs []leg) {
	w.owing = slices.DeleteFunc(w.owing, func(t rfs.TargetID) bool {
		if slices.ContainsFunc(legs, func(l leg) bool { return l.target == t && l.state != legTaken }) {
			return false
		}
		w.ino.fs.owing.answered(t, w.owed)
		return true
	})
}

// A version is one tagged version of a stripe on its way to the targets.
type version struct {
	ino    *inode
	stripe uint32
	kind   wire.Kind
	w      rfs.ShardSet
	parts  []part   // by position
	shards [][]byte // by position, while they are encoded
	pieces [][]byte
	ranges [][3]int // of w.crcs by data shard, while an overlay is made

	owing []rfs.TargetID // those that have not answered yet, of the targets that were asked to take it (behind.go)
	owed  int64          // the bytes that each of them owes

	bufs []transport.Buf // parity, or the gathered segments; ours to release
	segs []wire.Segment  // of all shards, in the order of the payload
	crcs []uint32        // of all parts

	// above, if set, is called before the version gets a tag above others' bytes. Its error ends the write.
	above func() error

	core    writeCore
	slot    *placement.Slot
	change  change // once it is committed
	legs    []leg
	hdrs    [][]byte // by leg
	answers chan answer
}

// A part is what one position of W is sent. Its slices are views of the version's.
type part struct {
	length uint32 // of the shard (Full) or of the payload (Partial)
	segs   []wire.Segment
	crcs   []uint32
	view   view
}

// A view lends a piece of a buffer as if it were a buffer.
type view struct {
	transport.Buf
	off, n int
}

func (v *view) Bytes() []byte { return v.Buf.Bytes()[v.off : v.off+v.n : v.off+v.n] }

// src returns the bytes that the part lends, nil if there are none.
func (p *part) src() transport.Buf {
	if p.view.n == 0 {
		return nil
	}
	return &p.view
}

type answer struct {
	leg    int
	act    legAction
	status wire.Status
	held   rfs.Tag
	err    error // there is none
}

func newVersion(ino *inode, stripe uint32, kind wire.Kind) *version {
	w, _ := ino.fs.versions.Get().(*version)
	if w == nil {
		w = new(version)
	}
	width := ino.layout.Width()
	if cap(w.parts) < width {
		w.parts = make([]part, width)
	}
	if cap(w.answers) < 2*width {
		w.answers = make(chan answer, 2*width) // each position has two legs at most
	}
	w.ino, w.stripe, w.kind, w.parts = ino, stripe, kind, w.parts[:width]
	w.reset()
	return w
}

// reset drops the bytes, so that the version can send other ones of the same stripe.
func (w *version) reset() {
	for _, b := range w.bufs {
		b.Release()
	}
	clear(w.bufs)
	clear(w.parts)
	w.w, w.bufs, w.segs, w.crcs = rfs.ShardSet{}, w.bufs[:0], w.segs[:0], w.crcs[:0]
}

func (w *version) free() {
	fs := w.ino.fs
	w.reset()
	w.ino, w.slot, w.above, w.core = nil, nil, nil, writeCore{}
	fs.versions.Put(w)
}

// commit brings the version to all live members of W, and returns nil when they have it. If it
// fails, it has the slot's leader drop the version from the members that took it.
func (w *version) commit(ctx context.Context, tag rfs.Tag) error {
	fs := w.ino.fs
	w.core = writeCore{}
	w.tagged(tag)
	back := retryPause
	next := func(err error) error { // starts over with a newer map
		if err == nil {
			err = w.members(ctx)
		}
		if err == nil {
			w.core.begin(w.legs, tag)
		}
		return err
	}
	err := next(nil)
	first := w.slot
	for err == nil {
		switch w.core.step() {
		case stepSend:
			err = w.send(ctx)
		case stepRetag:
			fs.stats.retags.inc()
			err = w.retag()
		case stepOrder:
			fs.stats.orders.inc()
			if err = w.order(ctx); err == nil {
				err = w.retag()
			}
		case stepRemap:
			fs.stats.retries.inc()
			tag = w.core.tag
			err = next(w.remap(ctx, &back))
		case stepWait:
			fs.stats.retries.inc()
			news := fs.nextMap()
			if err = fs.pause(ctx, back.Next(), news); err == nil {
				w.core.resume()
			}
		case stepFail:
			err = w.core.err
		case stepDone:
			in := placement.Epochs{First: w.slot.Epoch, End: w.slot.Epoch + 1}
			if w.core.done { // in any since the first try, maybe
				in.First = first.Epoch
			}
			w.committed(in)
			return nil
		}
	}
	w.abort()
	return err
}

// members takes the slot's members from the newest map. While too few are live, it waits.
func (w *version) members(ctx context.Context) error {
	fs := w.ino.fs
	back := retryPause
	for {
		news := fs.nextMap()
		m := fs.Map()
		pool, slot, err := m.Slot(w.ino.layout, w.stripe)
		if err == nil && m.CanWrite(pool, slot) {
			w.slot = slot
			w.legs = w.legs[:0]
			for i := range slot.Members {
				if w.w.Has(uint8(i)) {
					w.addLeg(m, uint8(i), slot.Members[i])
					w.addLeg(m, uint8(i), slot.IncomingAt(i))
				}
			}
			w.settleOwing(w.legs)
			return nil
		}
		if err := fs.pause(ctx, back.Next(), news); err != nil {
			return fmt.Errorf("slot of stripe %d has too few live targets: %w", w.stripe, err)
		}
		if err := fs.refresh(ctx); err != nil {
			return err
		}
	}
}

func (w *version) addLeg(m *placement.Map, shard uint8, t rfs.TargetID) {
	if !t.IsZero() && m.IsUp(t) {
		w.legs = append(w.legs, leg{shard: shard, target: t})
	}
}

// send sends each leg its next request and waits for the answers. When the slot changes, or a target is silent, it gives
// up the outstanding ones.
func (w *version) send(ctx context.Context) error {
	fs := w.ino.fs
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	began := time.Now()
	timeout := time.NewTimer(fs.cfg.CallTimeout)
	defer timeout.Stop()
	for len(w.hdrs) < len(w.legs) {
		w.hdrs = append(w.hdrs, nil)
	}
	news := fs.nextMap()
	if w.outdated() {
		cancel()
	}
	for i := range w.legs { // data before parity: legs are in the order of positions
		if act := w.core.next(i); act != actNone {
			go w.call(ctx, i, act, w.legs[i])
		}
	}
	w.legs = w.core.legs
	for w.core.open > 0 {
		select {
		case a := <-w.answers:
			w.receive(a)
		case <-news:
			news = fs.nextMap()
			if w.outdated() {
				cancel()
			}
		case <-timeout.C:
			if more := w.patience(began); more > 0 {
				timeout.Reset(more)
			} else {
				cancel()
			}
		}
	}
	return nil
}

// maxPatience is how many CallTimeouts a request may wait at a target that answers others.
const maxPatience = 6

var errSilent = errors.New("it is silent")

// patience returns how much longer to wait for the answers to requests that were sent at began. A target that answers other requests has a long
// queue: a request that was given up would begin at its end again. 0 means that a target is silent, which patience reports.
func (w *version) patience(began time.Time) time.Duration {
	fs := w.ino.fs
	least := fs.cfg.CallTimeout
	for _, l := range w.core.legs {
		if l.state != legSent {
			continue
		}
		heard := max(fs.targets.statsOf(l.target).answered.Load(), began.UnixNano())
		left := fs.cfg.CallTimeout - time.Since(time.Unix(0, heard))
		if left <= 0 || time.Since(began) >= maxPatience*fs.cfg.CallTimeout {
			fs.targets.report(l.target, errSilent)
			return 0
		}
		least = min(least, left)
	}
	return least
}

// outdated reports whether the slot has changed since its members were taken.
func (w *version) outdated() bool {
	_, slot, err := w.ino.fs.Map().Slot(w.ino.layout, w.stripe)
	return err == nil && slot.Epoch > w.slot.Epoch
}

// receive brings an answer to the core.
func (w *version) receive(a answer) {
	if a.err != nil {
		w.ino.fs.targets.report(w.legs[a.leg].target, a.err)
		w.core.lost(a.leg)
		return
	}
	w.core.answered(a.leg, a.act, a.status, a.held)
	w.settleOwing(w.legs)
}

// call carries out one action of a leg.
func (w *version) call(ctx context.Context, i int, act legAction, l leg) {
	fs := w.ino.fs
	p := &w.parts[l.shard]
	c := w.common(l)
	op, hdr, src := wire.OpPrepare, w.hdrs[i][:0], p.src()
	if act == actRetag {
		op, src = wire.OpRetag, nil
		hdr = wire.AppendRetag(hdr, &wire.Retag{Common: c, Old: l.tag, New: w.core.tag})
	} else {
		hdr = wire.AppendPrepare(hdr, &wire.Prepare{Common: c, Tag: w.core.tag, W: w.w, Length: p.length}, p.segs, p.crcs)
	}
	w.hdrs[i] = hdr
	rep, err := fs.targets.call(ctx, l.target, op, hdr, src, nil)
	a := answer{leg: i, act: act, status: rep.Status, err: err}
	switch {
	case err != nil:
	case rep.Status == wire.StatusStaleTag:
		if a.held, err = wire.DecodeTagReply(rep.Header); err != nil {
			a.err = err
		}
	case rep.Status == wire.StatusOK || rep.Status == wire.StatusExist:
		w.ino.outdate(l.target, wire.PageNumber(rep.Header))
	}
	w.answers <- a
}

// common is the first part of a request to the leg.
func (w *version) common(l leg) wire.Common {
	c := wire.Common{
		Target:  l.target,
		Key:     rfs.ShardKey{Inode: w.ino.id, Stripe: w.stripe, Shard: l.shard},
		Pool:    w.ino.layout.Pool,
		Slot:    w.slot.ID,
		Epoch:   w.slot.Epoch,
		Session: w.ino.fs.Session(),
	}
	if w.kind == wire.Partial {
		c.Flags |= wire.FlagPartial
	}
	if w.core.turns >= roundsPerTurn {
		c.Flags |= wire.FlagOrdered
	}
	if w.ino.owed.Load() {
		c.Flags |= wire.FlagOwed
	}
	return c
}

// retag begins a round with a tag above all that refused this one.
func (w *version) retag() error {
	if w.above != nil {
		if err := w.above(); err != nil {
			return err
		}
	}
	tag, err := w.ino.fs.tagAbove(w.core.held, w.core.tag)
	if w.above != nil { // a write that is allowed later gets a higher tag, whatever the clocks say
		tag.HLC = w.core.held.HLC + 1
	}
	if err == nil {
		w.tagged(tag)
		w.core.retag(tag)
	}
	return err
}

// tagged notes the tag of a write. Other clients may read the bytes before the write returns, and then truncate
// the file: the service must know the tag, to give the truncation a higher one.
func (w *version) tagged(t rfs.Tag) {
	ino := w.ino
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.sends(w.stripe)
	ino.sent = true
	ino.unreportedClock = max(ino.unreportedClock, t.HLC)
}

// order asks the slot's leader for a turn. Without an answer the writers contend as before.
func (w *version) order(ctx context.Context) error {
	fs := w.ino.fs
	rep, err := fs.askLeader(ctx, wire.OpOrder, w.ino, w.stripe, w.core.held)
	if err != nil || rep.Status != wire.StatusOK {
		return fs.pause(ctx, 10*time.Millisecond, nil)
	}
	o, err := wire.DecodeOrderReply(rep.Header)
	if err == nil && w.core.held.Less(o.Highest) {
		w.core.held = o.Highest
	}
	return err
}

// remap waits a little for a map in which the slot has changed.
func (w *version) remap(ctx context.Context, b *pause.Growing) error {
	fs := w.ino.fs
	news := fs.nextMap()
	if err := fs.refresh(ctx); err != nil {
		return err
	}
	if _, slot, err := fs.Map().Slot(w.ino.layout, w.stripe); err == nil && slot.Epoch != w.slot.Epoch {
		return nil
	}
	return fs.pause(ctx, b.Next(), news)
}

// committed queues the COMMIT hints, and notes the slot and its epochs for the next SYNC.
func (w *version) committed(in placement.Epochs) {
	fs, ino := w.ino.fs, w.ino
	legs := w.core.legs
	if w.core.done { // the slot's leader completed it, perhaps under a lower tag, and tells the members itself
		for _, l := range legs {
			if l.state != legTaken { // it has the write, and did not answer this client
				ino.outdate(l.target, allPages)
			}
		}
		legs = nil
	}
	for _, l := range legs {
		fs.commits.add(l.target, wire.CommitEntry{
			Key:  rfs.ShardKey{Inode: ino.id, Stripe: w.stripe, Shard: l.shard},
			Kind: w.kind,
			Tag:  w.core.tag,
		})
	}
	if w.kind == wire.Full {
		fs.stats.full.inc()
	} else {
		fs.stats.partial.inc()
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	w.change = change{w.slot.ID, in}
	ino.touched[w.change] = true
}

// abort tells the members that took the version to drop it. Where it does not arrive, the slot's leader rolls the version back later.
func (w *version) abort() {
	fs := w.ino.fs
	if fs.ctx.Err() != nil || w.slot == nil {
		return
	}
	ctx, cancel := context.WithTimeout(fs.ctx, time.Second)
	defer cancel()
	for _, l := range w.core.legs {
		if l.state != legTaken {
			continue
		}
		e := wire.CommitEntry{Key: rfs.ShardKey{Inode: w.ino.id, Stripe: w.stripe, Shard: l.shard}, Kind: w.kind, Tag: l.tag}
		c := w.common(l)
		if _, err := fs.targets.call(ctx, l.target, wire.OpAbort, wire.AppendCommit(nil, &c, []wire.CommitEntry{e}), nil, nil); err != nil {
			return
		}
	}
}

// retryPause is the pause between the tries of a call to targets. Each caller has a copy.
var retryPause = pause.Growing{First: 5 * time.Millisecond, Last: 500 * time.Millisecond}

// leaderOf returns the first part of a request about a stripe to its slot's leader.
func (fs *FS) leaderOf(ino *inode, stripe uint32) (c wire.Common, err error) {
	m := fs.Map()
	pool, slot, err := m.Slot(ino.layout, stripe)
	if err != nil {
		return c, err
	}
	leader := m.Leader(pool, slot)
	if leader < 0 {
		return c, fmt.Errorf("slot %d has no live parity target: %w", slot.ID, rfs.ErrUnavailable)
	}
	return wire.Common{
		Target:  slot.Members[leader],
		Key:     rfs.ShardKey{Inode: ino.id, Stripe: stripe, Shard: uint8(leader)},
		Pool:    pool.ID,
		Slot:    slot.ID,
		Epoch:   slot.Epoch,
		Session: fs.Session(),
	}, nil
}

// askLeader sends RESOLVE or ORDER of a stripe to its slot's leader.
func (fs *FS) askLeader(ctx context.Context, op wire.Op, ino *inode, stripe uint32, tag rfs.Tag) (transport.Reply, error) {
	c, err := fs.leaderOf(ino, stripe)
	if err != nil {
		return transport.Reply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, fs.cfg.CallTimeout)
	defer cancel()
	rep, err := fs.targets.call(ctx, c.Target, op, wire.AppendTagRequest(nil, &wire.TagRequest{Common: c, Tag: tag}), nil, nil)
	if err != nil {
		fs.targets.report(c.Target, err)
	}
	return rep, err
}

var errNoTarget = errors.New("not in the cluster map")
