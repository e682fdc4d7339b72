package stripeio

import (
	"cmp"

	"rfs"
)

// unsynced tracks the completed writes to an object that only this client knows to be unsynced. They stop counting
// when a sync covers them, or when the metadata service has heard of them (attr.CommitSpec.Unsynced).
//
// Both epochs are those of maps in which none of the writes was lost yet, or 0 if there are no such writes.
type unsynced struct {
	since rfs.Epoch // of all the writes
	later rfs.Epoch // of those after the last mark
	marks uint64
	lost  bool // a sync has dropped some of them as lost, so only a report can cover them
}

func (u *unsynced) add(e rfs.Epoch) {
	u.since, u.later = min(cmp.Or(u.since, e), e), min(cmp.Or(u.later, e), e)
}

// noteUnsynced records a completed write. mu is held.
func (o *Object) noteUnsynced(c change) {
	m := o.ts.Map()
	if p := m.Pool(o.Layout.Pool); p != nil && p.Slots[c.slot].Lost.Meet(c.in) { // the map has overtaken the write
		o.unsynced.add(1)
	}
	o.unsynced.add(m.Epoch)
}

// Unsynced returns the value for attr.CommitSpec.Unsynced.
func (o *Object) Unsynced() rfs.Epoch {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.unsynced.since
}

// AddUnsynced takes over the writes of another Object, whose Unsynced has returned since.
func (o *Object) AddUnsynced(since rfs.Epoch) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if since != 0 {
		o.unsynced.add(since)
	}
}

// NoteLost records that a sync has failed with ErrLost, and that the metadata service was not told.
func (o *Object) NoteLost() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.unsynced.lost = o.unsynced.since != 0
	o.unsynced.marks++
}

// HasLost reports whether a report has yet to cover the writes of NoteLost.
func (o *Object) HasLost() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.unsynced.lost
}

// MarkUnsynced is Unsynced at the start of a sync or a report. If that succeeds, the caller passes mark to Covered.
func (o *Object) MarkUnsynced() (since rfs.Epoch, mark uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.unsynced.marks++
	o.unsynced.later = 0
	return o.unsynced.since, o.unsynced.marks
}

// Covered forgets the writes before a mark. If there is a later mark, it leaves that to the call for that one.
func (o *Object) Covered(mark uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if mark == o.unsynced.marks && mark != 0 {
		o.unsynced.since, o.unsynced.lost = o.unsynced.later, false
	}
}
