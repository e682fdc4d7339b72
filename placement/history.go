package placement

import (
	"slices"

	"rfs"
)

// A slot's history, Slot.Past, records which of its targets have the writes of which epochs. It decides which members
// can bring a slot back, and which unsynced writes are lost.

// Epochs is the half-open range [First, End) of a slot's epochs. It is empty if End is 0.
type Epochs struct{ First, End rfs.Epoch }

// Join returns the smallest range that contains both a and b.
func (a Epochs) Join(b Epochs) Epochs {
	if a.End == 0 || b.End == 0 {
		return Epochs{a.First + b.First, a.End + b.End}
	}
	return Epochs{min(a.First, b.First), max(a.End, b.End)}
}

// Meet reports whether the two ranges overlap.
func (a Epochs) Meet(b Epochs) bool { return a.First < b.End && b.First < a.End }

// A Span is a run of epochs whose writes are on the same targets. It ends where the next Span begins.
type Span struct {
	First rfs.Epoch
	// Behind is the set of members that may lack some of the writes, because they were down or lost unsynced writes.
	Behind rfs.ShardSet
	// Incoming is the set of positions whose incoming target has all of the writes.
	Incoming rfs.ShardSet
}

// Behind reports whether member i may lack an acknowledged write.
func (s *Slot) Behind(i int) bool {
	return slices.ContainsFunc(s.Past, func(x Span) bool { return x.Behind.Has(uint8(i)) })
}

// Lost returns the smallest range that covers all epochs whose writes are on fewer than k live positions. A target
// that syncs with the slot in this state may miss such a write. It then counts as up to date, so the members that
// still have the write drop it.
//
// No other completed write is ever lost, and fsync relies on that:
//
//   - Past records which targets have a write: all that were up in its epoch, until one loses
//     unsynced writes or leaves the slot.
//   - A target that is compared with any k such positions gets the write. The write set of a
//     Partial version has m+1 positions or more, so k positions include one of them. For a Full
//     version, any k positions supply k shards, because the shards outside its write set are zeros.
//   - An fsync needs k members that never missed a write, or have been compared since.
func (m *Map) Lost(p *Pool, s *Slot) (lost Epochs) {
	end := s.Epoch
	for _, x := range slices.Backward(s.cloneHistory()) {
		n := 0
		for i := range s.Members {
			if m.Writable(s, i) && !x.Behind.Has(uint8(i)) || m.IsUp(s.IncomingAt(i)) && x.Incoming.Has(uint8(i)) {
				n++
			}
		}
		if n < int(p.Scheme.K) {
			lost = lost.Join(Epochs{x.First, end})
		}
		end = x.First
	}
	return lost
}

// beginEpoch begins the slot's next epoch. A write that completes in this epoch is on
// every target of the slot that is up now.
func (m *Map) beginEpoch(p *Pool, s *Slot) {
	s.Epoch++
	m.narrowHolders(s, int(p.Scheme.K)+1)
	s.Recovered = s.Recovered && !m.CanSync(p, s)
	m.noteForfeit(p, s)
	if !m.canComplete(p, s) {
		return
	}
	now := Span{First: s.Epoch}
	for i := range s.Members {
		if !m.Writable(s, i) {
			now.Behind.Add(uint8(i))
		}
		if m.IsUp(s.IncomingAt(i)) {
			now.Incoming.Add(uint8(i))
		}
	}
	s.setHistory(append(s.cloneHistory(), now))
}

// canComplete reports whether a client or the slot's leader can complete a write now. The leader needs only k live
// positions. It is a member, unless all of these are lost.
func (m *Map) canComplete(p *Pool, s *Slot) bool {
	hasLeader := slices.ContainsFunc(s.Members, m.IsUp) || !slices.ContainsFunc(s.Members, m.IsSilent)
	return m.CanWrite(p, s) || m.Live(s) >= int(p.Scheme.K) && hasLeader
}

func (s *Slot) changeHistory(f func(*Span)) {
	history := s.cloneHistory()
	for i := range history {
		f(&history[i])
	}
	s.setHistory(history)
}

// cloneHistory returns a copy of Past with capacity for one more Span. If Past is nil, the copy has one empty Span.
func (s *Slot) cloneHistory() []Span {
	history := make([]Span, max(len(s.Past), 1), len(s.Past)+2)
	copy(history, s.Past)
	return history
}

// setHistory stores the history in its shortest form: equal neighbours are joined, and nil means that all members
// have all writes.
func (s *Slot) setHistory(history []Span) {
	s.Past = slices.CompactFunc(history, func(a, b Span) bool {
		a.First = b.First
		return a == b
	})
	if len(s.Past) == 1 && s.Past[0] == (Span{}) {
		s.Past = nil
	}
}
