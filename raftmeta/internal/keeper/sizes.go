package keeper

import (
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// This file recovers the sizes of files whose writers have died. Only the targets know how far the bytes reach. Each
// target is asked about thousands of files at once, and answers for the files whose shards it holds.

const (
	// recoverTime is how long an open of a file waits for its size to be recovered. The timer starts once every target
	// has fenced the dead writer or is down. A target that died along with the writer is declared down only after a
	// lease.
	recoverTime = 10 * time.Second
	// sizesBatch is how many files are queried in one batch. Their sizes are known when all targets have answered.
	sizesBatch = 8192
	// sizesParallel is how many sizes are stored at a time.
	sizesParallel = 256
)

// Sizes is the chore that recovers the sizes.
type Sizes struct {
	*term
	targets *Targets
	stored  hlc.Highest // the highest clock among the tags that targets have stored

	mu      sync.Mutex
	awaited map[rfs.InodeID]time.Time // files that opens wait for, with the time at which recoverTime began
}

// ClockSlack is how far another host's clock may be ahead of the agreed time. It is half of the limit of the clients,
// so that the clocks of two clients may differ by the other half.
const ClockSlack = hlc.MaxAhead / 2

// noteClocks records the targets' clocks from a heartbeat. A dead writer never reported its clock, yet a later
// truncation needs a tag that is higher than those of its writes.
func (s *Sizes) noteClocks(h *metapb.Heartbeat) {
	limit := hlc.FromTime(time.Unix(0, s.Now().Latest).Add(ClockSlack))
	for _, t := range h.GetTargets() {
		if t.GetClock() <= limit {
			s.stored.Raise(t.GetClock())
		}
	}
}

// Clock returns the highest clock among the tags that targets have reported, those of dead writers included.
func (s *Sizes) Clock() uint64 { return s.stored.Get() }

// pass asks the targets for the sizes of some files. Files that clients wait for are among the first.
func (s *Sizes) pass() rest {
	files := s.State.Unrecovered()
	batch := map[rfs.InodeID]rfs.Layout{}
	s.mu.Lock()
	for ino := range s.awaited {
		if layout, ok := files[ino]; ok {
			batch[ino] = layout
		} else {
			delete(s.awaited, ino)
		}
	}
	s.mu.Unlock()
	if len(files) == 0 || !s.targets.Fenced() { // checked after reading files, so that it covers all their writers
		return idle // bytes of dead clients may still arrive; opens of the file wait
	}
	for ino, layout := range files {
		if len(batch) >= sizesBatch {
			break
		}
		batch[ino] = layout
	}
	more := len(batch) < len(files)
	alike := map[rfs.Layout][]rfs.InodeID{}
	for ino, layout := range batch {
		layout.Start = 0 // it does not matter here
		alike[layout] = append(alike[layout], ino)
	}
	for layout, inodes := range alike {
		slices.Sort(inodes)
		if err := s.recoverAlike(layout, inodes); err != nil {
			s.Log.Debug("sizes not recovered yet", "files", len(inodes), "err", err)
			more = false // rest before the retry
		}
	}
	return goOnIf(more)
}

// recoverAlike recovers the sizes of files that share a layout. inodes is sorted. While a truncation is not finished,
// the targets may have bytes beyond the size that do not count. Such a file keeps its size, as does one that became
// shorter meanwhile.
func (s *Sizes) recoverAlike(layout rfs.Layout, inodes []rfs.InodeID) error {
	// The targets know the files by their objects.
	before, objects := map[rfs.InodeID]*attr.Attr{}, map[rfs.InodeID]rfs.InodeID{}
	for _, ino := range inodes {
		a, err := s.State.Attr(ino)
		if err != nil {
			return err
		} else if a == nil {
			continue
		}
		if objects[ino] = a.Object(); len(a.Trims) == 0 {
			before[a.Object()] = a
		}
	}
	if err := s.settleWrites(layout, slices.Sorted(maps.Values(objects))); err != nil {
		return err
	}
	ends, unsettled, err := s.longer(layout, before)
	if err != nil {
		return err
	}
	return parallel.Each(inodes, sizesParallel, func(ino rfs.InodeID) error {
		object := objects[ino]
		if err := unsettled[object]; err != nil {
			return err
		}
		end := ends[object]
		if end > 0 {
			if a, err := s.certainAttr(ino); err != nil || a == nil || a.Size < before[object].Size {
				end = 0
			}
		}
		op := &metapb.Recovered{Inode: uint64(ino), Size: end}
		if s.State.Map().Has(withRecoveredClocks) {
			op.Clock = s.stored.Get()
		}
		return s.execute(&metapb.Command{Op: &metapb.Command_Recovered{Recovered: op}})
	})
}

// settleWrites has the targets complete or drop the writes that dead clients had under way. A snapshot or clone of
// such a file would otherwise change when the targets do that by themselves, some seconds later.
func (s *Sizes) settleWrites(layout rfs.Layout, objects []rfs.InodeID) error {
	if !s.State.Map().Has(withSettledWrites) {
		return nil
	}
	_, err := s.askEnds(layout, objects, wire.FlagSettle)
	return err
}

// certainAttr returns the attributes of a file as the state has them, or nil if the file is gone or a truncation of it
// is not finished.
func (s *Sizes) certainAttr(ino rfs.InodeID) (*attr.Attr, error) {
	a, err := s.State.Attr(ino)
	if err != nil || a == nil || len(a.Trims) > 0 {
		return nil, err
	}
	return a, nil
}

// Await reports whether an open should wait for the file's size to be recovered. It also puts the file into the next
// batch.
func (s *Sizes) Await(ino rfs.InodeID) bool {
	fenced := s.targets.Fenced()
	s.mu.Lock()
	defer s.mu.Unlock()
	began, ok := s.awaited[ino]
	if !ok || !fenced {
		began = time.Now()
		s.awaited[ino] = began
	}
	return time.Since(began) < recoverTime
}
