package keeper

import (
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// This file has the chores that clean up after ended sessions and jobs, and that count the files for a new quota.

const (
	// trimBatch is how many truncations a pass reads from the state, and trimParallel how many of them it finishes at
	// a time.
	trimBatch, trimParallel = 256, 16
	// releaseFiles is how many files of ended sessions a command releases, and releaseParallel how many such commands
	// share a sync.
	releaseFiles, releaseParallel = 32, 8
	// countDirsAtOnce is how many directories a command may count.
	countDirsAtOnce = 128
)

// releaseLeftovers releases some files that ended sessions had open or locked. It does not linger, because other
// clients may be waiting for these files.
func (t *term) releaseLeftovers() rest {
	files := t.State.Leftovers(releaseParallel * releaseFiles)
	if len(files) == 0 {
		return rest{idle: retryAfter}
	}
	began := time.Now()
	if parallel.Each(slices.Collect(slices.Chunk(files, releaseFiles)), releaseParallel, t.release) != nil {
		pause.For(t.ctx, linger) // the leadership is about to end
	}
	return rest{least: halfTime(began)}
}

func (t *term) release(files []rfs.InodeID) error {
	op := &metapb.Close{}
	for _, ino := range files {
		op.Files = append(op.Files, &metapb.CloseOne{Inode: uint64(ino)})
	}
	return errorOf(t.Leader.Execute(t.ctx, &metapb.Command{Op: &metapb.Command_Close{Close: op}}))
}

// countDirs counts some of the inodes that already existed when their quota was set.
func (t *term) countDirs() rest {
	step := t.State.Uncounted(countDirsAtOnce)
	if step == nil {
		return idle
	}
	began := time.Now()
	rep := t.Leader.RecallAndExecute(t.ctx, &metapb.Command{Op: &metapb.Command_CountStep{CountStep: step}})
	return goOnIf(rep.GetStatus() == 0).after(began)
}

// sweepTrims sends the TRIMs of truncations whose sessions ended. The next client that makes the file longer punches
// the rest of the stripe: see Attr.Trims.
func (t *term) sweepTrims() rest {
	trims, err := t.State.OrphanTrims(trimBatch)
	if err != nil {
		t.Log.Error("truncations not read", "err", err)
	}
	if err = parallel.Each(trims, trimParallel, t.sweep); err != nil {
		t.Log.Debug("truncations not swept yet", "err", err)
	}
	return goOnIf(len(trims) == trimBatch && err == nil)
}

func (t *term) sweep(o state.OrphanTrim) error {
	from, in := o.Layout.Stripe(o.Size)
	if in > 0 {
		from++
	}
	cut := attr.Trim{Size: o.Size, End: o.End}
	slots := func(p *placement.Pool) []placement.Slot { return p.SlotsOf(o.Layout, from, cut.Reach()) }
	err := t.eachDurably(o.Layout.Pool, slots, func(m *placement.Map, id rfs.TargetID) error {
		if int64(from)*o.Layout.StripeSize() < o.Size { // after the last stripe, from wraps
			return nil
		}
		hdr := wire.AppendTagRequest(nil, &wire.TagRequest{
			Common: wire.Common{Target: id, Key: rfs.ShardKey{Inode: o.Object, Stripe: from}, Pool: o.Layout.Pool}, Tag: o.Tag,
		})
		if _, err := t.call(m, id, wire.OpTrim, hdr); err != nil {
			return err
		}
		return t.sync(m, id)
	})
	if err != nil {
		return fmt.Errorf("inode %v: %w", o.Inode, err)
	}
	return t.execute(&metapb.Command{Op: &metapb.Command_TrimSwept{TrimSwept: &metapb.TrimSwept{Inode: uint64(o.Inode), Tag: attr.TagToPB(o.Tag)}}})
}

// jobsParallel is how many ended spaces a pass empties at a time. Some may wait for clients that hold delegations of
// their directories.
const jobsParallel = 8

// cleanJobs ends the job spaces that have expired, and removes the files of ended spaces. A pass handles all spaces
// that are due, so there is no point in retrying at once.
func (t *term) cleanJobs() rest {
	over, removed := t.State.DueJobs(t.Now().Passed)
	for _, space := range over {
		t.Log.Info("the time of a job's space is over", "space", space)
		if err := t.execute(&metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Expired: uint64(space)}}}); err != nil {
			t.Log.Warn("the space of a job not ended yet", "space", space, "err", err)
			break // the others are in the same directory
		}
	}
	if err := parallel.Each(removed, jobsParallel, t.removeFiles); err != nil {
		t.Log.Debug("files of ended jobs not removed yet", "err", err)
	}
	return idle
}

// removeFiles removes everything in an ended space, in steps. It leaves other commands at least half of the time.
func (t *term) removeFiles(space rfs.InodeID) error {
	for {
		began := time.Now()
		rep := t.Leader.RecallAndExecute(t.ctx, &metapb.Command{Op: &metapb.Command_RemoveFiles{RemoveFiles: &metapb.RemoveFiles{Space: uint64(space)}}})
		if err := errorOf(rep); err != nil || rep.GetEof() {
			return err
		}
		pause.For(t.ctx, halfTime(began))
	}
}
