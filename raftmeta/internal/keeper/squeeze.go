package keeper

import (
	"cmp"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/spare"
	"rfs/raftmeta/state"
)

// A squeezer merges packs when space is short, also those that are over half full.
// That can copy more than it frees. But otherwise a full cluster would gain nothing from the removal of a third of its
// small files.
//
// No index lists these packs, so the squeezer sweeps over the records of all. It begins when the fullest target has
// less than shortBelow available, and goes on until that is ampleFrom or a sweep has rewritten nothing.
type squeezer struct {
	*Trash
	active bool
	from   rfs.InodeID   // where the sweep goes on
	todo   []rewrite     // for the packs before from
	gained bool          // the sweep has rewritten a pack
	read   time.Duration // how long the sweep has read records
	due    time.Time     // of the next sweep
	queued uint64        // the end of the queue of removed inodes after the last rewrite
}

const (
	ampleFrom, fullBelow = 0.25, 0.01
	// A rewrite must free this part of a pack, or the smaller one while a target has less than fullBelow available.
	shortGain, fullGain = 1.0 / 4, 1.0 / 16
	// mergeAmong is how many packs are read at a time, so that several of them share a slot.
	mergeAmong = 2048
	// A merged pack has at most mergedFiles, so that its REPACK fits a header. Their numbers lie within mergedSpan, as
	// in a client's pack, since the next rewrite reads all inodes in between.
	mergedFiles, mergedSpan = 512, 1 << 16
)

// pass leaves the sparse packs to a sweep that is under way.
func (s *squeezer) pass() rest {
	if began := time.Now(); s.squeeze() {
		s.releasePacks()
		return rest{least: linger}.after(began)
	}
	return s.repackSparse()
}

// squeeze does a step of the sweep, and reports whether more are due.
func (s *squeezer) squeeze() bool {
	if s.State.Version() < withSqueezing || time.Now().Before(s.due) || !s.knowsSpace() {
		return false
	}
	avail, room := s.room()
	if s.active = avail < shortBelow || s.active && avail < ampleFrom; !s.active || s.lags() {
		s.todo = nil
		return false
	}
	if !s.hasDeleted(s.queued) {
		return true
	}
	if len(s.todo) == 0 {
		s.plan(avail)
	}
	n := 0
	for ; n < min(len(s.todo), repackBatch) && room > 0; n++ {
		room -= int64(s.todo[n][0].Layout.Cell)
	}
	if n > 0 {
		s.gained = s.repackAll(s.todo[:n]) > 0 || s.gained
		s.todo, s.queued = s.todo[n:], s.State.Summary().Counters.NextPurge-1
	}
	if s.from != 0 || len(s.todo) > 0 {
		return true
	}
	s.due = time.Now().Add(max(s.PackRest/4, 20*s.read))
	s.active, s.gained, s.read = s.gained, false, 0
	return false
}

// room returns the available part of the fullest target, and how many bytes new packs may take on each: half of the
// smallest reserve. They need these until the old packs are deleted.
func (s *squeezer) room() (avail float64, bytes int64) {
	m, avail := s.State.Map(), 1.0
	for id, x := range s.targets.Spaces() {
		if reserve := spare.Bytes(x.Capacity); m.IsUp(id) {
			avail = min(avail, float64(x.Capacity-x.Used-reserve)/float64(x.Capacity))
			bytes = min(cmp.Or(bytes, reserve), reserve/2)
		}
	}
	return avail, bytes
}

// plan reads the next packs of the sweep.
func (s *squeezer) plan(avail float64) {
	gain, began := shortGain, time.Now()
	if avail < fullBelow {
		gain = fullGain
	}
	packs, next, err := s.State.WastefulPacks(s.from, gain, mergeAmong)
	if err != nil {
		s.Log.Error("packs not read", "err", err)
		packs = nil
	}
	s.todo, s.from, s.read = merge(packs), next, s.read+time.Since(began)
}

// merge fills new packs with the files of each slot. A pack is one row of cells, so a rewrite of one alone would free
// only its last data shards, and no parity.
//
//	old   |aaa  |bbb  |ccc  |ddd  |eee  |
//	new   |aaabb|bcccd|ddeee|
func merge(packs []state.SparsePack) (all []rewrite) {
	slices.SortStableFunc(packs, func(a, b state.SparsePack) int {
		return cmp.Or(cmp.Compare(a.Layout.Pool, b.Layout.Pool), cmp.Compare(a.Layout.Start, b.Layout.Start))
	})
	var (
		r           rewrite
		size, files int64
		first, last rfs.InodeID
	)
	for _, p := range packs {
		for i, f := range p.Files {
			size, files, first, last = size+f.Size, files+1, min(first, f.Inode), max(last, f.Inode)
			fits := size <= int64(p.Layout.K)*int64(p.Layout.Cell) && files <= mergedFiles && last-first < mergedSpan
			if r == nil || r[0].Layout != p.Layout || !fits && r[0].Pack != p.Pack {
				all, r = append(all, nil), nil
				size, files, first, last = f.Size, 1, f.Inode, f.Inode
			}
			if r == nil || i == 0 {
				r = append(r, state.SparsePack{Pack: p.Pack, Layout: p.Layout})
			}
			r[len(r)-1].Files, all[len(all)-1] = append(r[len(r)-1].Files, f), r
		}
	}
	return all
}
