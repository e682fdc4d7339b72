package replica

import (
	"time"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// jobsParallel is how many ended spaces the cleaner empties at a time. Some may wait for clients that have their directories.
const jobsParallel = 8

// cleanJobs ends the spaces of jobs whose time is over, and removes the files of ended spaces. A pass takes all that are due, so what is still due
// afterwards cannot be done now.
func (c *cleaner) cleanJobs() (more bool) {
	over, removed := c.l.r.st.DueJobs(time.Now().UnixNano())
	for _, space := range over {
		c.l.r.log.Info("the time of a job's space is over", "space", space)
		if err := c.execute(&metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Expired: uint64(space)}}}); err != nil {
			c.l.r.log.Warn("the space of a job not ended yet", "space", space, "err", err)
			break // the others are in the same directory
		}
	}
	if err := parallel(removed, jobsParallel, c.removeFiles); err != nil {
		c.l.r.log.Debug("files of ended jobs not removed yet", "err", err)
	}
	return false
}

// removeFiles removes all that an ended space has, in steps. It leaves other commands at least half of the time.
func (c *cleaner) removeFiles(space rfs.InodeID) error {
	for {
		began := time.Now()
		rep := c.l.r.withNames(c.l.ctx, c.l, 0, func() *metapb.Response {
			return c.l.r.executeOwn(c.l.ctx, &metapb.Command{Op: &metapb.Command_RemoveFiles{RemoveFiles: &metapb.RemoveFiles{Space: uint64(space)}}})
		})
		if st := wire.Status(rep.GetStatus()); st != wire.StatusOK {
			return metapb.Error(wire.OpMeta, st, rep)
		}
		if rep.GetEof() {
			return nil
		}
		c.l.rest(began)
	}
}

// setJobEnds gives a command on a job's space the time at which the space ends, by the leader's clock.
func setJobEnds(cmd *metapb.Command, now time.Time) {
	after := func(length int64) int64 {
		if length <= 0 {
			return 0
		}
		return now.Add(time.Duration(length)).UnixNano()
	}
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_CreateJob:
		op.CreateJob.Until = after(op.CreateJob.GetTtl())
	case *metapb.Command_ExtendJob:
		op.ExtendJob.Until = after(op.ExtendJob.GetTtl())
	case *metapb.Command_EndJob:
		op.EndJob.Until = after(op.EndJob.GetKeep())
	}
}
