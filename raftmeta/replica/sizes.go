package replica

import (
	"slices"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The sizes of files whose writers died. Only the targets know how far the bytes reach. Each is asked for thousands of files
// together, and answers for those of which it has something.

const (
	// recoverTime is how long an open of a file waits for its size to be recovered. The time begins when each target refuses the dead writer or is down: one
	// that died with the writer takes a lease for that.
	recoverTime = 10 * time.Second
	// sizesBatch is how many files the targets are asked for together. Their sizes are known when all targets have answered.
	sizesBatch = 8192
	// sizesParallel is how many sizes are stored at a time, and how many files the targets of the first release, which take one
	// file at a time, are asked for.
	sizesParallel, firstSizes = 256, 8
)

// recoverSizes asks the targets for the sizes of some files whose writers died, and reports whether there are more. Files that
// clients wait for are among the first.
func (c *cleaner) recoverSizes() (more bool) {
	files := c.l.r.st.Unrecovered()
	now := c.l.r.st.Summary() // taken after the files, so that it includes the ends of all their writers
	batch := map[rfs.InodeID]rfs.Layout{}
	c.l.mu.Lock()
	for ino := range c.l.recovering {
		if layout, ok := files[ino]; ok {
			batch[ino] = layout
		} else {
			delete(c.l.recovering, ino)
		}
	}
	c.l.mu.Unlock()
	if len(files) == 0 || !c.l.fenced(now.Map, now.FenceBelow) {
		return false // bytes of dead clients may still arrive; opens of the file wait
	}
	for ino, layout := range files {
		if len(batch) >= sizesBatch {
			break
		}
		batch[ino] = layout
	}
	more = len(batch) < len(files)
	alike := map[rfs.Layout][]rfs.InodeID{}
	for ino, layout := range batch {
		layout.Start = 0 // it does not matter here
		alike[layout] = append(alike[layout], ino)
	}
	for layout, inodes := range alike {
		slices.Sort(inodes)
		if err := c.recoverAlike(layout, inodes); err != nil {
			c.l.r.log.Debug("sizes not recovered yet", "files", len(inodes), "err", err)
			more = false // for now
		}
	}
	return more
}

// recoverAlike recovers the sizes of files of one layout, in ascending order. While a truncation is not finished, the targets
// may hold bytes beyond the size that do not count. Such a file keeps its size, as does one that became shorter meanwhile.
func (c *cleaner) recoverAlike(layout rfs.Layout, inodes []rfs.InodeID) error {
	before := map[rfs.InodeID]*attr.Attr{}
	for _, ino := range inodes {
		a, err := c.certainAttr(ino)
		if err != nil {
			return err
		}
		if a != nil {
			before[ino] = a
		}
	}
	ends, unsettled, err := c.longer(layout, before)
	if err != nil {
		return err
	}
	return parallel(inodes, sizesParallel, func(ino rfs.InodeID) error {
		if err := unsettled[ino]; err != nil {
			return err
		}
		end := ends[ino]
		if end > 0 {
			if a, err := c.certainAttr(ino); err != nil || a == nil || a.Size < before[ino].Size {
				end = 0
			}
		}
		op := &metapb.Recovered{Inode: uint64(ino), Size: end}
		if c.l.r.st.Map().Has(placement.Version3) {
			op.Clock = c.l.stored.Get()
		}
		return c.execute(&metapb.Command{Op: &metapb.Command_Recovered{Recovered: op}})
	})
}

// certainAttr returns the attributes of a file as the state has them, or nil if the file is gone or a truncation of it is not finished.
func (c *cleaner) certainAttr(ino rfs.InodeID) (*attr.Attr, error) {
	a, err := c.l.r.st.Attr(ino)
	if err != nil || a == nil || len(a.Trims) > 0 {
		return nil, err
	}
	return a, nil
}

// mayRecover reports whether an open should wait for the file's size to be recovered.
func (l *lead) mayRecover(ino rfs.InodeID) bool {
	now := l.r.st.Summary()
	fenced := l.fenced(now.Map, now.FenceBelow)
	l.mu.Lock()
	defer l.mu.Unlock()
	began, ok := l.recovering[ino]
	if !ok || !fenced {
		began = time.Now()
		l.recovering[ino] = began
	}
	return time.Since(began) < recoverTime
}
