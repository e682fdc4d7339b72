package filestate

// Syncs tracks two kinds of writes that need special care when a file is synced or closed.
//
// A write is hidden if its loss would go unnoticed, and its bytes would read as zeros. Readers notice a loss only in
// the part of a file that has no holes, and only if a stripe is missing or the last one is short. So close waits for a
// SYNC after these writes:
//
//   - writes after a hole, as when many ranks each write their part of one file
//   - the write that completes a stripe of which the targets had an earlier part, once the file has grown beyond it
//
// A write is foreign if another client made it. This client does not know which targets it went to, so fsync sends
// SYNC to all of the file's targets.
//
// Invariant: a write counts as synced only when a sync that began after it has succeeded. The caller runs one sync at
// a time, from Begin to Succeed or Fail.
type Syncs struct {
	hidden  uint64 // counts the hidden writes
	synced  uint64 // how many of them are durable
	gaps    bool   // a write has begun beyond the file's end
	whole   int64  // the end of the last stripe that was sent in one piece
	foreign bool   // there may be foreign writes that no sync has covered
	heard   uint64 // the losses that were reported up to this Raft index need no further error
}

// BeginWrite records that a write begins at off in a file of the given size.
func (s *Syncs) BeginWrite(off, size int64) { s.gaps = s.gaps || off > size }

// HasGaps reports whether a write has left a hole.
func (s *Syncs) HasGaps() bool { return s.gaps }

// SendWhole records that the stripe that ends at end goes to the targets in one piece.
func (s *Syncs) SendWhole(end int64) { s.whole = end }

// WholeEnd returns the argument of the last SendWhole.
func (s *Syncs) WholeEnd() int64 { return s.whole }

// CountHidden counts a hidden write, after its bytes are in a buffer.
func (s *Syncs) CountHidden() { s.hidden++ }

// EverHidden reports whether the file has had a hidden write.
func (s *Syncs) EverHidden() bool { return s.hidden > 0 }

// Hidden returns the number of hidden writes so far, or 0 if all of them are durable.
func (s *Syncs) Hidden() uint64 {
	if s.hidden > s.synced {
		return s.hidden
	}
	return 0
}

// SetForeign records whether other clients may have written the file.
func (s *Syncs) SetForeign(foreign bool) { s.foreign = foreign }

// HasForeign reports whether there may be foreign writes that no sync has covered.
func (s *Syncs) HasForeign() bool { return s.foreign }

// HearOfLoss takes the Raft index at which some fsync has reported a loss, and returns true if that is news. The first
// open passes the file's Attr.Change, so that earlier reports are not.
func (s *Syncs) HearOfLoss(index uint64) (news bool) {
	news, s.heard = index > s.heard, max(s.heard, index)
	return news
}

// Heard returns the highest argument of HearOfLoss.
func (s *Syncs) Heard() uint64 { return s.heard }

// Begin starts a sync, and reports whether there may be foreign writes. shared says that other clients can write the
// file now, and whole says that the sync is going to cover their writes.
func (s *Syncs) Begin(shared, whole bool) (foreign bool) {
	foreign = s.foreign || shared
	s.foreign = shared || foreign && !whole
	return foreign
}

// Succeed ends a sync. hidden is what Hidden returned before the buffers were flushed for it.
func (s *Syncs) Succeed(hidden uint64) { s.synced = max(s.synced, hidden) }

// Fail ends a sync that has failed. foreign is what Begin returned.
func (s *Syncs) Fail(foreign bool) { s.foreign = s.foreign || foreign }

// Empty records that the file has got a new, empty object, so that its earlier hidden writes do not matter.
func (s *Syncs) Empty() {
	*s = Syncs{hidden: s.hidden, synced: s.hidden, foreign: s.foreign, heard: s.heard}
}
