package replica

import (
	"context"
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
// readings instead of proposing them. It measures them against the agreed time, since its own clock may be wrong.

// lastTruncation returns the part of an answer that makes the client's later tags higher than those of all truncations,
// or nil. The targets cannot be relied on for that. A TRIM goes only to the slots that have bytes of the file, but each of
// their members applies it to all later stripes. So a write further on could succeed with a lower tag, and be dropped when
// such a member next compares the stripe.
//
// Any answer may be the one that lets a client write a file, so all have this part. Clients follow it against their own
// clocks, so it is left out while it is far ahead.
func (r *Replica) lastTruncation(op wire.Op) *metapb.Response {
	clock := r.st.Truncated()
	if op != wire.OpMeta || clock == 0 {
		return nil
	}
	latest := r.opts.Clock()
	if l := r.lead.Load(); l != nil {
		latest = time.Unix(0, l.clock.Now().Latest)
	}
	if hlc.Time(clock).Sub(latest) > hlc.MaxAhead {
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
	case *metapb.Command_NoteLoss:
		f(&op.NoteLoss.Resend)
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
func (r *Replica) checkClock(cmd *metapb.Command, now time.Time) (no *metapb.Response) {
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
	by := hlc.Time(r.st.Summary().Counters.Clock).Sub(time.Unix(0, r.now(r.group.Context()).Latest))
	if by <= hlc.MaxAhead {
		return ""
	}
	return fmt.Sprintf("the clock of truncations is %v ahead, as a client with a wrong clock left it, and files cannot be made shorter: see `rfs meta reset-clock --help`", by.Round(time.Second))
}

// resetClock prepares a ResetClock, with which an admin also vouches for the clock of a lone replica. It returns the
// answer if the command is not to be proposed: the clock of truncations orders writes, and goes back only if it must.
func (l *lead) resetClock(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	op := cmd.GetResetClock()
	if op == nil {
		return nil
	}
	if l.clock.Jump() != 0 {
		if by := l.r.opts.Clock().Sub(time.Unix(0, cmd.GetTime())).Abs(); by > confirmSlack {
			return metapb.Refuse(wire.StatusInvalid, "the clocks of this host and of the metadata leader "+
				"differ by %v: set the wrong one (chrony, NTP)", by.Round(time.Second))
		}
		if err := l.clock.Confirm(l.ctx); err != nil {
			return metapb.Refuse(wire.StatusIO, "the time could not be saved: %v", err)
		}
	}
	if no := l.r.group.ConfirmRead(ctx); no != nil {
		return no
	}
	now := time.Unix(0, l.clock.Now().Stamp(cmd.GetTime()))
	if hlc.Time(l.r.st.Summary().Counters.Clock).Sub(now) <= confirmSlack {
		return &metapb.Response{}
	}
	op.Clock = hlc.FromTime(now)
	return nil
}

// confirmSlack is how far a clock may be off before a ResetClock takes it for wrong.
const confirmSlack = 10 * time.Minute
