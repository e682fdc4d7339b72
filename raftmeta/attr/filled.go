package attr

import "rfs/raftmeta/metapb"

// Filled describes the leading part of a file that is known to have no holes. Targets cannot tell lost bytes from
// bytes that nobody wrote, so readers use it to detect a loss. It is zero for files that were written before the
// cluster had version 3.
type Filled struct {
	// End says that each byte before it was written.
	End int64
	// Last is the end of a byte that is not zero, near End; 0: none is known. A shard that was rebuilt lacks the zeros
	// at its end, but not this byte.
	Last int64
	// Unsure is the length of the range before End of which the targets may lack parts, because its writer had not
	// sent everything yet. One writer has appended the whole range.
	Unsure int64
	// Doubt says that the writer of the unsure bytes has died. The file then ends before the first one that the
	// targets lack.
	Doubt bool
	// Gaps says that the targets may have bytes behind a hole that is not reported. Writers set it before they send
	// such bytes, and it stays set.
	Gaps bool
}

// A Run is bytes without a gap that a client has written since its last commit.
type Run struct {
	From, To int64
	Last     int64 // as in Filled
}

// Add notes a write, whose last byte that is not zero ends at last (0: not known). A write that does not touch the run
// is left out.
func (r *Run) Add(from, to, last int64) {
	if *r == (Run{}) {
		r.From, r.To = from, to
	}
	if from > r.To || to < r.From {
		return
	}
	if from < r.Last && r.Last <= to {
		r.Last = 0
	}
	*r = Run{min(r.From, from), max(r.To, to), max(r.Last, last)}
}

// Sure returns where the unsure bytes begin.
func (f *Filled) Sure() int64 { return f.End - f.Unsure }

// DropUnsure makes the unsure bytes count as possible holes, since bytes of others may lie behind them.
func (f *Filled) DropUnsure() {
	f.cut(f.Sure())
	f.Doubt = false
}

// fill notes the writes of a commit, after its size. whole says that the file had no holes before. A truncation that
// is not finished may still cut their bytes off.
func (a *Attr) fill(op *metapb.Commit, whole bool) {
	f, run := &a.Filled, op.GetRun()
	f.Gaps = f.Gaps || op.GetGaps()
	if op.GetMtime() == 0 && op.GetClock() == 0 && run == nil { // no report of writes
		return
	}
	if f.Doubt { // a writer that has found them whole has them in its run
		f.DropUnsure()
	}
	sure := f.Sure()
	if op.GetMtime() != 0 { // any byte may be zero now
		f.Last = 0
	}
	if run != nil && run.GetFrom() <= f.End && len(a.Trims) == 0 {
		if f.End = max(f.End, min(run.GetTo(), a.Size)); run.GetLast() > 0 && run.GetLast() <= f.End {
			f.Last = run.GetLast()
		}
	}
	if f.Unsure = 0; op.GetUnsent() > 0 {
		f.Unsure = max(f.End-max(op.GetUnsent()-1, sure), 0)
	}
	if !whole {
		f.DropUnsure()
	}
}

// Recover notes the size that the targets have of a file whose writer died. If the writer made no holes, a stripe
// before that end that the targets lack was on its way, or lost with their power.
func (a *Attr) Recover(size, now int64) {
	f := &a.Filled
	if a.Place.Pack != 0 { // its writer may have reported the size before the pack
		f.Unsure = 0
	} else if size > a.Size && f.End == a.Size && !f.Gaps {
		f.End, f.Unsure = size, f.Unsure+size-a.Size
	}
	if a.Size = max(a.Size, size); f.End < a.Size {
		f.DropUnsure()
	}
	f.Doubt = f.Unsure > 0
	a.Mtime, a.Ctime = now, now // the writer may have changed bytes that it did not report
}

// cut notes the file's new size.
func (f *Filled) cut(size int64) {
	if size < f.End {
		f.End, f.Unsure = size, max(f.Unsure-(f.End-size), 0)
	}
	if f.Last > size {
		f.Last = 0
	}
	f.Doubt = f.Doubt && f.Unsure > 0
}
