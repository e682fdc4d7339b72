package replica

import (
	"fmt"
	"time"

	"rfs/internal/base/hlc"
	"rfs/raftmeta/internal/keeper"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The service gives a truncation a tag above the clocks of all earlier writers (Counters.Clock). A single host whose
// clock is far ahead would drag Counters.Clock along. Other clients refuse tags more than hlc.MaxAhead ahead of their
// own clocks, so no file could be truncated until real time caught up. The leader therefore rejects such clock
// readings instead of proposing them.

// lastTruncation returns the part of an answer that makes the client's later tags higher than those of all truncations,
// or nil. The targets cannot be relied on for that. A TRIM goes only to the slots that have bytes of the file, but each of
// their members applies it to all later stripes. So a write further on could succeed with a lower tag, and be dropped when
// such a member next compares the stripe.
//
// Any answer may be the one that lets a client write a file, so all have this part. It is left out if no client with a
// tolerable clock needs it, or could follow it.
func (r *Replica) lastTruncation(op wire.Op) *metapb.Response {
	if op != wire.OpMeta {
		return nil
	}
	clock := r.st.Truncated()
	if ahead := time.Until(hlc.Time(clock)); ahead < -hlc.MaxAhead || ahead > keeper.ClockSlack+time.Second {
		return nil
	}
	return &metapb.Response{Truncated: clock}
}

// readings calls f with each reading of the client's clock in a command.
func readings(cmd *metapb.Command, f func(at *uint64)) {
	commit := func(c *metapb.Commit) {
		if c != nil {
			f(&c.Clock)
		}
	}
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_Setattr:
		commit(op.Setattr.GetCommit())
		if t := op.Setattr.GetTag(); t != nil {
			f(&t.Hlc)
		}
	case *metapb.Command_Commit:
		commit(op.Commit)
	case *metapb.Command_Unshare:
		f(&op.Unshare.Clock)
	case *metapb.Command_Close:
		for _, c := range op.Close.GetFiles() {
			commit(c.GetCommit())
		}
	case *metapb.Command_Create:
		for _, c := range op.Create.GetThen() {
			readings(c, f)
		}
	case *metapb.Command_Batch:
		for _, c := range op.Batch.GetCommands() {
			readings(c, f)
		}
	}
}

// checkClock refuses the commands of a client whose clock is far ahead. A reading just above the stored clock is
// always accepted, because the client has merely followed that clock. Closes, and changes that the client has already
// made locally, are not refused. Their readings are clamped to the limit instead.
func (r *Replica) checkClock(cmd *metapb.Command) (no *metapb.Response) {
	now := time.Now()
	setTimes(cmd, now)
	if cmd.GetOpenSession() != nil && time.Unix(0, cmd.GetTime()).Sub(now) > keeper.ClockSlack {
		return clockRefused(time.Unix(0, cmd.GetTime()), now)
	}
	limit := uint64(0)
	readings(cmd, func(at *uint64) {
		if *at <= hlc.FromTime(now.Add(keeper.ClockSlack)) {
			return
		}
		if limit == 0 {
			limit = max(hlc.FromTime(now.Add(keeper.ClockSlack)), r.st.Summary().Counters.Clock+hlc.FromTime(time.Unix(1, 0)))
		}
		switch {
		case *at <= limit:
		case cmd.GetClose() != nil || cmd.GetBatch() != nil:
			r.log.Warn("a client's clock is far ahead", "session", cmd.GetSession(), "by", hlc.Time(*at).Sub(now))
			*at = limit
		default:
			no = clockRefused(hlc.Time(*at), now)
		}
	})
	return no
}

func clockRefused(theirs, now time.Time) *metapb.Response {
	return metapb.Refuse(wire.StatusInvalid, "the clock of this host is %v ahead of the metadata service's: set it (chrony, NTP), and mount again",
		theirs.Sub(now).Round(time.Second))
}

// clockAhead returns a warning if the stored clock is far ahead, which older releases did not prevent.
func (r *Replica) clockAhead() string {
	by := time.Until(hlc.Time(r.st.Summary().Counters.Clock))
	if by <= hlc.MaxAhead {
		return ""
	}
	return fmt.Sprintf("the clock of truncations is %v ahead, as a client with a wrong clock left it, and files cannot be made shorter: see `rfs meta reset-clock --help`", by.Round(time.Second))
}

// setTimes fills in the fields of a command that depend on the leader's clock: the end of a job's space or of a
// maintenance, and the clock value after a reset.
func setTimes(cmd *metapb.Command, now time.Time) {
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
	case *metapb.Command_Maintenance:
		op.Maintenance.Until = after(op.Maintenance.GetLength())
	case *metapb.Command_ResetClock:
		op.ResetClock.Clock = hlc.FromTime(now)
	}
}
