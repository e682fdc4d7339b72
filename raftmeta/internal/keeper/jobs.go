package keeper

import (
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/raftmeta/metapb"
)

// jobsParallel is how many ended spaces a pass empties at a time. Some may wait for clients that have their directories.
const jobsParallel = 8

// cleanJobs ends the spaces of jobs whose time is over, and removes the files of ended spaces. A pass takes all that are due, so what is still due
// afterwards cannot be done now.
func (t *term) cleanJobs() rest {
	over, removed := t.State.DueJobs(time.Now().UnixNano())
	for _, space := range over {
		t.Log.Info("the time of a job's space is over", "space", space)
		if err := t.execute(&metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Expired: uint64(space)}}}); err != nil {
			t.Log.Warn("the space of a job not ended yet", "space", space, "err", err)
			break // the others are in the same directory
		}
	}
	if err := parallel(removed, jobsParallel, t.removeFiles); err != nil {
		t.Log.Debug("files of ended jobs not removed yet", "err", err)
	}
	return idle
}

// removeFiles removes all that an ended space has, in steps. It leaves other commands at least half of the time.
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
