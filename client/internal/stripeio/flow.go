package stripeio

import (
	"rfs"
	"rfs/internal/observe/flow"
	"rfs/transport/wire"
)

// For sets the account under which a new object's traffic is counted (package flow), and returns the object.
func (o *Object) For(account rfs.InodeID) *Object {
	o.account = account
	return o
}

// Account returns the argument of For, or 0.
func (o *Object) Account() rfs.InodeID { return o.account }

// Count adds to a count of the object's account.
func (o *Object) Count(k flow.Kind, n int) { o.ts.counts.Flows.Add(o.account, k, n) }

// countFetched counts the blocks that a fetch asks for.
func (r *Fetch) countFetched() {
	n := 0
	for i := range r.pieces {
		n += int(r.pieces[i].end - r.pieces[i].off)
	}
	r.obj.Count(flow.Fetched, n)
}

// countStored counts the bytes of a version without its parity, in whole blocks.
func (w *version) countStored() {
	n := payloadOf(w.segs)
	if w.kind == wire.Full {
		for i := range w.obj.Layout.K {
			n += w.parts[i].length
		}
	}
	_, n = blocksAround(0, n)
	w.obj.Count(flow.Stored, int(n))
}

// payloadOf returns how many bytes some segments carry.
func payloadOf(segs []wire.Segment) (n uint32) {
	for _, s := range segs {
		if !s.Zero {
			n += s.Len
		}
	}
	return n
}
