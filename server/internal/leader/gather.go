package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/placement"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// When several clients write interleaved records to one file, each of them has only a part of each stripe. The slot's
// leader can gather the parts and write the stripe as a whole, which avoids overlays and a fold:
//
//	Announce          a client says which part it has, and waits until others have the rest
//	Part.Take         the leader pulls the bytes into its memory. This must not wait for other clients,
//	                  because a client has memory for only a few parts
//	writeGathered     the leader sends all members a Full version, as a client would
//	Part.Result       the client waits for that
//
// The version gets the lowest tag of the clients' requests. If a client's request fails or times out, the client
// writes its bytes itself with a higher tag. They therefore win even if the leader's version is stored later.

const (
	// announceTime is how long a client's part waits for the rest of the stripe.
	announceTime = 500 * time.Millisecond
	// gatherTime limits the time from the last announcement until all members have stored the stripe.
	gatherTime = 2 * time.Second
)

var (
	// ErrNotGathered means that the leader does not write the stripe.
	ErrNotGathered = errors.New("other clients have not sent the rest of the stripe")
	// ErrOverlaid means that the other clients should write their parts by themselves, too.
	ErrOverlaid = errors.New("a client has written its part of the stripe by itself")
)

// gatherings tracks the stripes for which clients have announced parts.
type gatherings struct {
	mu    sync.Mutex
	open  map[gatherKey]*gathering // stripes that still wait for announcements
	whole map[rfs.Tag]*gathering   // fully announced stripes, by the tag of each part
}

type gatherKey struct {
	stripe.Stripe
	target rfs.TargetID
}

type gathering struct {
	epoch rfs.Epoch // the slot's epoch
	parts []*gatherPart
	// ready is closed when all parts are announced and the stripe's buffers are allocated, or when err is set.
	ready chan struct{}

	mu      sync.Mutex // guards the next three
	shards  []transport.Buf
	missing int
	err     error         // why the stripe is not written
	here    chan struct{} // closed when no part is missing
	done    chan struct{} // closed when all members have the stripe, or err is set

	reply wire.GatherReply // written before done is closed
}

type gatherPart struct {
	tag rfs.Tag
	// segs are the part's segments. Take removes each one when its bytes have arrived, under the gathering's mu.
	segs []wire.Segment
}

// A Part is one client's part of a stripe whose parts are all announced.
type Part struct {
	g   *gathering
	tag rfs.Tag
}

// Part returns the part with the given tag. It returns false unless all parts of the stripe have been announced.
func (ld *Leader) Part(tag rfs.Tag) (Part, bool) {
	x := &ld.gatherings
	x.mu.Lock()
	defer x.mu.Unlock()
	g := x.whole[tag]
	return Part{g, tag}, g != nil
}

// Announce adds a part to its stripe, and returns when the leader has memory for the whole stripe. jan is the janitor
// of the leading target.
func (ld *Leader) Announce(ctx context.Context, jan *Janitor, j heal.Job, tag rfs.Tag, segs wire.Segments) error {
	key := gatherKey{j.Stripe, jan.t.ID}
	part := &gatherPart{tag, peer.AppendSegments(nil, segs)}
	x := &ld.gatherings
	x.mu.Lock()
	if jan.newOverlays(key.Stripe) > 0 { // checked under mu, so that no overlay can slip in unnoticed
		x.mu.Unlock()
		return ErrOverlaid
	}
	g := x.open[key]
	if g != nil && g.epoch != j.Slot.Epoch {
		x.end(key, ErrNotGathered)
		g = nil
	}
	if g == nil {
		g = &gathering{epoch: j.Slot.Epoch, ready: make(chan struct{}), here: make(chan struct{}), done: make(chan struct{})}
		x.open[key] = g
	}
	g.parts = append(g.parts, part)
	if g.isWhole(j.Slot.Pool) {
		delete(x.open, key)
		for _, p := range g.parts {
			x.whole[p.tag] = g
		}
		g.missing = len(g.parts)
		f, user := ld.newFolding(jan.t, j), fair.Of(ctx)
		ld.host.Go(func() { f.writeGathered(g, user) })
	}
	x.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, announceTime)
	defer cancel()
	select {
	case <-g.ready:
	case <-ctx.Done():
		if x.withdraw(g, key, tag) {
			return ErrNotGathered
		}
		<-g.ready
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.err
}

// withdraw removes an announced part. It returns false if it is too late, because all parts are announced or the
// gathering was cancelled.
func (x *gatherings) withdraw(g *gathering, key gatherKey, tag rfs.Tag) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.open[key] != g {
		return false
	}
	if g.parts = slices.DeleteFunc(g.parts, func(p *gatherPart) bool { return p.tag == tag }); len(g.parts) == 0 {
		delete(x.open, key)
	}
	return true
}

// isWhole reports whether the parts cover each byte of the stripe exactly once. The caller holds gatherings.mu.
func (g *gathering) isWhole(pool *placement.Pool) bool {
	k, unit := pool.Scheme.K, int64(pool.Unit)
	left := int64(k) * unit
	for _, p := range g.parts {
		for _, s := range p.segs {
			left -= int64(s.Len)
		}
	}
	if left != 0 {
		return false
	}
	var all []wire.Segment
	for _, p := range g.parts {
		all = append(all, p.segs...)
	}
	slices.SortFunc(all, func(a, b wire.Segment) int { return cmp.Or(cmp.Compare(a.Shard, b.Shard), cmp.Compare(a.Off, b.Off)) })
	at := int64(0)
	for _, s := range all {
		if int64(s.Shard)*unit+int64(s.Off) != at || int64(s.End()) > unit || s.Zero {
			return false
		}
		at += int64(s.Len)
	}
	return true
}

// Result waits until all members have stored the stripe, and appends the reply to hdr.
func (pt Part) Result(ctx context.Context, hdr []byte) ([]byte, error) {
	g := pt.g
	select {
	case <-g.done:
		return wire.AppendGatherReply(hdr, &g.reply), g.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Take copies p, the next bytes of the part, into the stripe's buffers.
func (pt Part) Take(p []byte) error {
	g := pt.g
	part := g.parts[slices.IndexFunc(g.parts, func(p *gatherPart) bool { return p.tag == pt.tag })]
	g.mu.Lock()
	defer g.mu.Unlock()
	for g.err == nil && len(p) > 0 {
		if len(part.segs) == 0 {
			return fmt.Errorf("part of a stripe is %d bytes too long: %w", len(p), rfs.ErrInvalid)
		}
		s := &part.segs[0]
		n := copy(g.shards[s.Shard].Bytes()[s.Off:s.End()], p)
		p, s.Off, s.Len = p[n:], s.Off+uint32(n), s.Len-uint32(n)
		if s.Len > 0 {
			break
		}
		if part.segs = part.segs[1:]; len(part.segs) > 0 {
			continue
		}
		if g.missing--; g.missing == 0 {
			close(g.here)
		}
	}
	return g.err
}

// writeGathered waits for the bytes of a stripe whose parts are announced, and writes it.
func (f *folding) writeGathered(g *gathering, user fair.Key) {
	ctx, cancel := context.WithTimeout(fair.With(f.host.Ctx, user), gatherTime)
	defer cancel()
	f.length = slices.Repeat([]uint32{f.Slot.Pool.Unit}, f.View.K+f.View.M)
	shards, err := f.host.Buffers(ctx, len(f.length), int(f.Slot.Pool.Unit))
	g.mu.Lock()
	f.shards, g.shards, g.err = shards, shards, err
	g.mu.Unlock()
	close(g.ready)
	if err == nil {
		select {
		case <-g.here:
			err = f.writeParts(ctx, g)
		case <-ctx.Done():
			err = ErrNotGathered
		}
	}
	time.AfterFunc(gatherTime, func() { f.gatherings.forget(g) }) // delayed, so that clients can fetch the result
	g.mu.Lock()
	g.err = err
	f.free()
	g.mu.Unlock()
	close(g.done)
	if err == nil {
		f.Counts.Gathers.Add(1)
	}
	f.host.Log.Debug("stripe gathered", "inode", f.Inode, "stripe", f.Stripe.Stripe, "clients", len(g.parts), "err", err)
}

// overlaid cancels the gathering of a stripe that has received an overlay.
func (x *gatherings) overlaid(key gatherKey) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.end(key, ErrOverlaid)
}

// end cancels a gathering that is still waiting for announcements. The caller holds mu.
func (x *gatherings) end(key gatherKey, why error) {
	if g := x.open[key]; g != nil {
		delete(x.open, key)
		g.err = why // read after ready is closed
		close(g.ready)
	}
}

func (x *gatherings) forget(g *gathering) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, p := range g.parts {
		delete(x.whole, p.tag)
	}
}

// writeParts writes the gathered stripe to all members, and aborts it if that fails. It holds the stripe's lock, so
// that no concurrent Resolve can commit the version before the abort.
func (f *folding) writeParts(ctx context.Context, g *gathering) error {
	unlock, err := f.locks.Lock(ctx, f.Stripe)
	if err != nil {
		return err
	}
	defer unlock()
	if !f.Slot.CanWrite() {
		return rfs.ErrUnavailable
	}
	tags := make([]rfs.Tag, len(g.parts))
	for i, p := range g.parts {
		tags[i] = p.tag
	}
	slices.SortFunc(tags, rfs.Tag.Compare)
	f.id = stripe.ID{Tag: tags[0], Kind: wire.Full}
	if err := f.encode(); err != nil {
		return err
	}
	pages := make([]uint64, len(f.Targets))
	err = f.eachMember(func(i int) (err error) {
		pages[i], err = f.sendGathered(ctx, i, tags[1:])
		return err
	})
	if err != nil {
		return errors.Join(err, f.tellAll(f.host.Ctx, wire.OpAbort))
	}
	g.reply = wire.GatherReply{Tag: f.id.Tag, Pages: slices.Max(pages) > 0}
	return nil
}

// sendGathered sends a member its shard of the stripe. It returns the number of the newest page in a client's cache
// that the write has outdated (see server/pages.go).
func (f *folding) sendGathered(ctx context.Context, member int, others []rfs.Tag) (page uint64, err error) {
	p := wire.Prepare{Common: f.Common(member), Tag: f.id.Tag}
	p.Session = f.id.Tag.Session
	for i := range f.shards {
		p.W.Add(uint8(i))
	}
	shard := f.shards[p.Key.Shard]
	p.Length = f.length[p.Key.Shard]
	hdr := wire.AppendPrepare(nil, &p, nil, peer.BlockCRCs(p.Key, shard.Bytes()))
	for _, t := range others {
		hdr = wire.AppendSession(hdr, t.Session)
	}
	rep, err := f.Call(ctx, member, wire.OpPrepare, hdr, shard, nil)
	return wire.PageNumber(rep.Header), err
}
