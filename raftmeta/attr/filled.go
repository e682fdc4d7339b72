package attr

import "rfs/raftmeta/metapb"

// Filled is the beginning of a file that has no holes. Targets cannot tell bytes that they have lost from bytes that nobody wrote, so readers go
// by this. It is zero for files that were written before the cluster had version 3.
type Filled struct {
	// End says that each byte before it was written.
	End int64
	// Last is the end of a byte that is not zero, near End; 0: none is known. A shard that was rebuilt lacks the zeros at its end, but not this byte.
	Last int64
	// Doubt says that a writer has died since the last write was reported. It may have reported bytes that it had not sent yet.
	Doubt bool
}

// A Run is bytes without a gap that a client has written since its last commit.
type Run struct {
	From, To int64
	Last     int64 // as in Filled
}

// Add notes a write, whose last byte that is not zero ends at last (0: not known). A write that does not touch the run is left out.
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

// fill notes the writes of a commit, after its size. A truncation that is not finished may still cut their bytes off.
func (a *Attr) fill(op *metapb.Commit) {
	f, run := &a.Filled, op.GetRun()
	if op.GetMtime() != 0 { // any byte may be zero now
		f.Last, f.Doubt = 0, false
	}
	if run == nil || run.GetFrom() > f.End || len(a.Trims) > 0 {
		return
	}
	if f.End = max(f.End, min(run.GetTo(), a.Size)); run.GetLast() > 0 && run.GetLast() <= f.End {
		f.Last = run.GetLast()
	}
}

// cut notes the file's new size.
func (f *Filled) cut(size int64) {
	if f.End = min(f.End, size); f.Last > size {
		f.Last = 0
	}
}
