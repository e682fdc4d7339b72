package keeper

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file finds out from the targets where files end. A target that has missed a truncation still has the bytes that
// were cut off, until it has synced with the others. So if a target of the stripe in which a file seems to end is not
// in sync, that stripe is settled first:
//
//	EXTENTS   each target says how far its bytes of each file reach
//	RESOLVE   the slot's leader drops what a truncation has cut off, in the last stripe, the last 2, 4, 8, ...
//	EXTENTS   until the file ends in a stripe on which all targets agree
//
// The last bytes may lie on a target that is down, perhaps with the writer's own node. Parity shards then show in
// which stripe the file ends, and the slot's leader rebuilds the missing shards of that stripe (EXTENT with
// FlagMissing). Zeros at their end look like padding, and do not count.

// settleMost is how many stripes of a file are settled before the targets are asked for its end again.
const settleMost = 1 << 10

// longer returns the ends of the files that are longer than their attributes say. The files' layouts differ only in
// the first slot. unsettled has the error of each file with a stripe that could not be settled yet.
func (s *Sizes) longer(layout rfs.Layout, files map[rfs.InodeID]*attr.Attr) (longer map[rfs.InodeID]int64, unsettled map[rfs.InodeID]error, err error) {
	longer, unsettled = map[rfs.InodeID]int64{}, map[rfs.InodeID]error{}
	settled := map[rfs.InodeID]uint32{} // for each file, the last stripe that was settled
	ask, since := slices.Sorted(maps.Keys(files)), s.newestMap()
	for n := int64(1); len(ask) > 0; n = min(2*n, settleMost) {
		ends, err := s.askEnds(layout, ask, 0)
		if err != nil {
			return nil, nil, err
		}
		maps.Copy(ends, eachFile(ask, unsettled, func(ino rfs.InodeID) (int64, error) {
			more, err := s.missingEnd(since, files[ino], ends[ino])
			return max(ends[ino], more), err
		}))
		m := s.newestMap()
		ask = slices.DeleteFunc(ask, func(ino rfs.InodeID) bool {
			a, end := files[ino], ends[ino]
			if end == 0 || unsettled[ino] != nil || m.IsRemoved(a.Layout.Pool) {
				return true
			}
			last, _ := a.Layout.Stripe(end - 1)
			p, sl, err := since.Slot(a.Layout, last)
			if err != nil || m.Pool(p.ID).Slots[sl.ID].Epoch != sl.Epoch { // a target may have come back meanwhile
				return false
			}
			if end <= a.Size {
				return true
			}
			at, ok := settled[ino]
			if !agree(since, sl) && !(ok && last >= at) { // a later stripe is new: another client writes
				return false
			}
			longer[ino] = end
			return true
		})
		maps.Copy(settled, eachFile(ask, unsettled, func(ino rfs.InodeID) (uint32, error) { return s.settleTail(m, files[ino], ends[ino], n) }))
		ask = slices.DeleteFunc(ask, func(ino rfs.InodeID) bool { return unsettled[ino] != nil })
		since = m
	}
	return longer, unsettled, nil
}

// eachFile calls f for each inode, several at a time, and returns the results. It records the errors in failed.
func eachFile[T any](inodes []rfs.InodeID, failed map[rfs.InodeID]error, f func(rfs.InodeID) (T, error)) map[rfs.InodeID]T {
	var mu sync.Mutex
	out := map[rfs.InodeID]T{}
	_ = parallel.Each(inodes, sizesParallel, func(ino rfs.InodeID) error {
		x, err := f(ino)
		mu.Lock()
		defer mu.Unlock()
		if out[ino] = x; err != nil {
			failed[ino] = fmt.Errorf("end of inode %v: %w", ino, err)
		}
		return err
	})
	return out
}

// missingEnd looks at the stripe in which the bytes of the live targets end. It returns the end of that stripe's bytes
// on targets that are down, or 0 if they have none past the file's size.
func (s *Sizes) missingEnd(m *placement.Map, a *attr.Attr, end int64) (int64, error) {
	l := a.Layout
	last, _ := l.Stripe(max(end, 1) - 1)
	if end == 0 || l.K == 1 || (int64(last)+1)*l.StripeSize() <= a.Size || !m.Has(withMissingEnds) {
		return 0, nil
	}
	p, sl, err := m.Slot(l, last)
	missing := false
	for i := 0; err == nil && i < int(l.K); i++ {
		missing = missing || !m.Readable(sl, i)
	}
	if !missing {
		return 0, err
	}
	to, err := toLeader(m, p, sl, a.Object(), last, wire.FlagMissing)
	if err != nil {
		return 0, err
	}
	return s.askExtent(m, extentRequest(to, l))
}

func extentRequest(c wire.Common, l rfs.Layout) wire.Extent {
	return wire.Extent{Common: c, K: l.K, M: l.M, Unit: l.Unit, Cell: l.Cell}
}

// askExtent sends an EXTENT, and returns the end in the answer.
func (s *Sizes) askExtent(m *placement.Map, e wire.Extent) (int64, error) {
	b, err := s.call(m, e.Target, wire.OpExtent, wire.AppendExtent(nil, &e))
	if err != nil || len(b) == 0 {
		return 0, err
	}
	return wire.DecodeExtentReply(b)
}

// settleTail settles up to n stripes at the end of a file, between its recorded size and the offset end. It returns
// the number of the last stripe.
func (s *Sizes) settleTail(m *placement.Map, a *attr.Attr, end, n int64) (last uint32, err error) {
	first, _ := a.Layout.Stripe(a.Size)
	last, _ = a.Layout.Stripe(end - 1)
	for at := max(int64(first), int64(last)+1-n); at <= int64(last) && err == nil; at++ {
		err = s.settle(m, a.Object(), a.Layout, uint32(at))
	}
	return last, err
}

// agree reports whether all live targets of a slot are in sync.
func agree(m *placement.Map, sl *placement.Slot) bool {
	for i, id := range sl.Members {
		if m.IsUp(id) && !m.Readable(sl, i) || m.IsUp(sl.IncomingAt(i)) {
			return false
		}
	}
	return true
}

// settle has the leader of a stripe's slot settle the stripe on all live targets, unless these agree anyway.
func (s *Sizes) settle(m *placement.Map, ino rfs.InodeID, l rfs.Layout, stripe uint32) error {
	p, sl, err := m.Slot(l, stripe)
	if err != nil || agree(m, sl) {
		return err
	}
	to, err := toLeader(m, p, sl, ino, stripe, wire.FlagSync)
	if err == nil {
		_, err = s.call(m, to.Target, wire.OpResolve, wire.AppendTagRequest(nil, &wire.TagRequest{Common: to}))
	}
	return err
}

// askEnds asks the targets at which offset each file's data ends. inodes must be sorted. Files without data are left
// out of the result.
func (s *Sizes) askEnds(layout rfs.Layout, inodes []rfs.InodeID, flags uint8) (map[rfs.InodeID]int64, error) {
	ends := map[rfs.InodeID]int64{}
	var mu sync.Mutex
	note := func(ino rfs.InodeID, end int64) {
		mu.Lock()
		defer mu.Unlock()
		if end > ends[ino] {
			ends[ino] = end
		}
	}
	req := extentRequest(wire.Common{Pool: layout.Pool, Flags: flags}, layout)
	if !s.State.Map().Has(withEndLists) {
		return ends, s.askEndsSingly(layout, inodes, req, note)
	}
	lists := packInodes(inodes, transport.MaxHeader-wire.InodeRequestSize)
	return ends, s.each(layout.Pool, allSlots, func(m *placement.Map, id rfs.TargetID) error {
		for _, l := range lists {
			err := s.askInodes(m, id, wire.OpExtents, wire.InodeRequest{Extent: req, Inodes: l}, func(rep *wire.InodeReply) {
				for _, e := range rep.Ends {
					note(e.Inode, e.End)
				}
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
}
