package replica

import (
	"context"
	"fmt"
	"slices"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/agreed"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file connects a leader to package agreed, from which it takes the time.

// startClock returns the clock of a leadership that lasts until ctx ends.
func (r *Replica) startClock(ctx context.Context) *agreed.Clock {
	lines := &transport.Lines{T: r.opts.Transport}
	c := agreed.New(agreed.Config{
		Host: r.opts.Clock, Others: r.otherVoters, FS: r.opts.FS, Dir: r.opts.Dir, Log: r.log,
		Ask: func(ctx context.Context, m attr.Member) (int64, error) { return r.askClock(ctx, lines, m) },
	})
	r.group.Go(func() {
		defer lines.Close()
		c.Run(ctx)
	})
	return c
}

func (r *Replica) otherVoters() []attr.Member {
	all := slices.Clone(r.st.Summary().Members.Members)
	return slices.DeleteFunc(all, func(m attr.Member) bool { return m.Learner || m.ID == r.ID() })
}

// askClock reads another replica's clock from its status, where earlier releases have it too.
func (r *Replica) askClock(ctx context.Context, lines *transport.Lines, m attr.Member) (int64, error) {
	conn, err := lines.Conn(ctx, m.Addr)
	if err != nil {
		return 0, err
	}
	req, rep := &metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{}}}, new(metapb.Response)
	st, err := metapb.Exchange(ctx, route.To(conn, r.opts.number), r.opts.Arena, wire.OpAdmin, req, rep, 0)
	if err != nil {
		return 0, err
	}
	if rep.GetReplica().GetId() != m.ID { // a host that has taken over an address must not vote twice
		return 0, fmt.Errorf("%v does not answer as replica %d: %v", m.Addr, m.ID, st)
	}
	return rep.GetReplica().GetClock(), nil
}

// now returns the agreed time. A replica that does not lead has only its host's, but its commands fail anyway.
func (r *Replica) now(ctx context.Context) agreed.Time {
	l := r.lead.Load()
	if l == nil {
		return agreed.At(r.opts.Clock())
	}
	l.clock.Ready(ctx)
	return l.clock.Now()
}

// setDeadline fills in the end of a job's space or of a maintenance.
func setDeadline(cmd *metapb.Command, now agreed.Time) {
	from := max(now.Latest, now.Stamp(cmd.GetTime()))
	after := func(length int64) int64 {
		if length <= 0 {
			return 0
		}
		return from + length
	}
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_CreateJob:
		op.CreateJob.Until = after(op.CreateJob.GetTtl())
	case *metapb.Command_ExtendJob:
		op.ExtendJob.Until = after(op.ExtendJob.GetTtl())
	case *metapb.Command_EndJob:
		op.EndJob.Until = after(op.EndJob.GetKeep())
	case *metapb.Command_Maintenance: // here a late end is the danger, since it holds rebuilds up
		from = now.Stamp(cmd.GetTime())
		op.Maintenance.Until = after(op.Maintenance.GetLength())
	}
}

// faultTime names the warning of timeInDoubt.
const faultTime attr.Fault = "time"

// timeInDoubt returns a warning if the clocks of the replicas hold expiry up, or "". Each long outage of a lone
// replica looks like a jump ahead, so that gets one only while a space is overdue.
func (l *lead) timeInDoubt(ctx context.Context) string {
	l.clock.Ready(ctx)
	now, jump := l.clock.Now(), l.clock.Jump().Round(time.Second)
	const confirm = "if the clock is right, run `rfs meta reset-clock`"
	switch {
	case now.Passed == 0:
		return "it has not read the clocks of a majority of the replicas, so nothing expires"
	case now.Disputed():
		return fmt.Sprintf("the clocks of the replicas differ by %v, and no time has a majority: "+
			"expiry and scheduled snapshots wait", time.Duration(now.Latest-now.Earliest).Round(time.Second))
	case jump < 0:
		return fmt.Sprintf("its clock has jumped back by %v, which delays expiry: %s", -jump, confirm)
	case jump > 0:
		due, _ := l.r.st.DueJobs(now.Passed)
		if all, _ := l.r.st.DueJobs(now.Latest); len(all) > len(due) {
			return fmt.Sprintf("it was down for %v, or its clock has jumped, so it keeps spaces of jobs "+
				"that seem overdue (%d): %s", jump, len(all)-len(due), confirm)
		}
	}
	return ""
}
