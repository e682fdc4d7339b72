package keeper

import (
	"errors"
	"slices"

	"rfs"
	"rfs/raftmeta/metapb"
)

// A reader marks one file. Its clones, snapshots and neighbours in a pack may lack the same bytes, and the alarm must
// not end with that one file.

// spreadStripes is how many marked stripes of an object are examined in other files at a time.
const spreadStripes = 16

type markedRange struct {
	inode    uint64
	from, to int64
}

func rangeOf(x *metapb.Damage) markedRange { return markedRange{x.GetInode(), x.GetFrom(), x.GetTo()} }

// markSharers examines the sharers of new marks, and with retry also those for which that has failed. It returns how
// often it has read all inodes.
func (c *inspector) markSharers(marks []*metapb.Damage, retry bool) (scans int, failed error) {
	earlier, isMarked, due := c.spread, map[uint64]bool{}, map[metapb.Damage_Cause][]*metapb.Damage{}
	c.spread = map[markedRange]bool{}
	for _, x := range marks {
		done, tried := earlier[rangeOf(x)]
		c.spread[rangeOf(x)], isMarked[x.GetInode()] = done, true
		if !x.GetAccepted() && (!tried || retry && !done) {
			due[x.GetCause()] = append(due[x.GetCause()], x)
		}
	}
	for _, cause := range []metapb.Damage_Cause{metapb.Damage_CORRUPT, metapb.Damage_ABSENT} {
		if len(due[cause]) == 0 {
			continue
		}
		err := c.examineSharers(due[cause], isMarked)
		scans, failed = scans+1, errors.Join(failed, err)
		for _, x := range due[cause] {
			c.spread[rangeOf(x)] = err == nil
		}
	}
	return scans, failed
}

// examineSharers takes marks of one cause.
func (c *inspector) examineSharers(marks []*metapb.Damage, isMarked map[uint64]bool) error {
	bad := map[rfs.InodeID][]uint32{}
	for _, x := range marks {
		content, err := c.census().Content(x)
		if err != nil {
			return err
		}
		for _, e := range content.Extents {
			for stripe := range e.Stripes(content.Layout) {
				if has := bad[e.Object]; len(has) == spreadStripes {
					break
				} else if !slices.Contains(has, stripe) {
					bad[e.Object] = append(has, stripe)
				}
			}
		}
	}
	res, err := c.census().Take(c.ctx, bad)
	if err != nil {
		return err
	}
	hits := slices.DeleteFunc(res.Hit, func(x *metapb.Damage) bool { return isMarked[x.GetInode()] })
	for _, x := range hits {
		x.Cause = marks[0].GetCause()
	}
	return c.examine(hits, false)
}
