package stripeio

import (
	"context"
	"errors"
	"time"

	"rfs/client/internal/stripebuf"
	"rfs/internal/observe/flow"
	"rfs/transport"
	"rfs/transport/wire"
)

// When clients write interleaved records of a file, each has a part of every stripe. As overlays, these bytes would go
// to m+1 targets and be folded later. Instead the slot's leader gathers the parts, and writes the stripe as one Full
// version:
//
//	writeTogether    the client says what it has, and waits until others have the rest
//	                 its bytes go to the leader
//	                 it waits until all members have the stripe
//
// The client keeps the bytes until then. If it gets no answer, it writes them itself, and backs off from gathering for
// 1 to 60 s.

const (
	// maxGathered limits the segments in one GATHER, whose header must fit in a message.
	maxGathered = 512
	// firstApart is the initial backoff after a failed GATHER, during which the client writes the file's stripes by
	// itself. The backoff doubles up to lastApart.
	firstApart, lastApart = time.Second, time.Minute
)

// apart is the backoff after other clients have failed to send the rest of a stripe.
type apart struct {
	until time.Time // no GATHER is sent before this time
	pause time.Duration
}

// Apart reports whether other clients have lately failed to send the rest of a stripe, so that Plan.Together would
// only cost time.
func (o *Object) Apart() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return time.Now().Before(o.apart.until)
}

// note resets the backoff if a stripe was gathered, and otherwise increases it.
func (a *apart) note(gathered bool) {
	if gathered {
		*a = apart{}
	} else if now := time.Now(); now.After(a.until) {
		a.pause = min(max(2*a.pause, firstApart), lastApart)
		a.until = now.Add(a.pause)
	}
}

var (
	errApart    = errors.New("other clients did not send the rest of the stripe")
	errOverlaid = errors.New("the stripe has overlays already")
)

// writeTogether asks the slot's leader to write b together with the bytes of other clients. The targets may have
// stored b even if it fails.
func (w *version) writeTogether(ctx context.Context, b *stripebuf.Buffer) error {
	o := w.obj
	segs := segments(b)
	if len(segs) > maxGathered {
		return errApart
	}
	c, err := o.leaderOf(w.stripe)
	if err != nil {
		return err
	}
	g := wire.Gather{Common: c, Tag: w.ts.Tag()}
	o.tagged(w.stripe, g.Tag)
	_, err = w.sendGather(ctx, &g, segs, nil)
	if err == nil {
		err = w.sendParts(ctx, b, writeSet(b, true), false, func() error { // a GATHER has no masks
			// The leader gets the same payload as a parity target would.
			_, err := w.sendGather(ctx, &g, segs[:1], w.parts[o.Layout.K].src())
			return err
		})
	}
	if err == nil {
		err = w.awaitGathered(ctx, &g, segs)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if !errors.Is(err, errOverlaid) {
		o.apart.note(err == nil)
	}
	return err
}

// segments returns the dirty bytes of b as segments, in the order in which nextPartial takes them.
func segments(b *stripebuf.Buffer) (segs []wire.Segment) {
	for i := range b.Shards {
		for _, x := range b.Shards[i].Dirty {
			segs = append(segs, wire.Segment{Shard: uint8(i), Off: x.Off, Len: x.Len()})
		}
	}
	return segs
}

// sendGather sends a GATHER to the slot's leader, and returns the header of the answer. src is nil, or holds the next
// chunk of this client's bytes.
func (w *version) sendGather(ctx context.Context, g *wire.Gather, segs []wire.Segment, src transport.Buf) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, w.ts.cfg.CallTimeout)
	defer cancel()
	rep, err := w.ts.call(ctx, g.Target, wire.OpGather, wire.AppendGather(nil, g, segs), src, nil)
	switch {
	case err != nil || rep.Status == wire.StatusOK:
	case rep.Status == wire.StatusWouldBlock:
		err = errOverlaid
	default:
		err = errApart
	}
	return rep.Header, err
}

// awaitGathered returns when all members have the stripe. The client whose tag was used for the version queues the
// COMMIT hints.
func (w *version) awaitGathered(ctx context.Context, g *wire.Gather, segs []wire.Segment) error {
	o := w.obj
	hdr, err := w.sendGather(ctx, g, segs[:1], nil)
	if err != nil {
		return err
	}
	r, err := wire.DecodeGatherReply(hdr)
	if err != nil {
		return err
	}
	for _, l := range w.legs {
		if r.Tag == g.Tag {
			w.ts.commits.add(l.target, wire.CommitEntry{Key: o.key(w.stripe, l.shard), Kind: wire.Full, Tag: r.Tag}, false)
		}
		if r.Pages {
			o.outdate(l.target, allPages)
		}
	}
	w.ts.counts.Gathered.Inc()
	o.Count(flow.Stored, int(payloadOf(segs)))
	o.touch(changeIn(g.Slot, g.Epoch))
	return nil
}
