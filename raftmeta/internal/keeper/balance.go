package keeper

import (
	"sync"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The leader moves slots until each target holds its fair share and draining targets are empty
// (placement.PlanBalance). It starts a few moves at a time, and does not even out shares while lost targets are being
// rebuilt. A new leader resumes from the map.

// balance is what the leader knows of the targets' shares.
type balance struct {
	excess placement.Excess // computed when the used space was last up to date; nil before that
	moved  time.Time        // when positions were last seen to move
	of     *placement.Map   // the map from which plan was computed
	level  bool             // the plan also evens out the targets' shares
	fresh  bool             // excess was computed from the same map

	mu   sync.Mutex
	plan placement.Balance
	pace pace
}

// After a move, it takes at most reportLeases target leases until the map shows the new used space. The old target has
// to delete its data, and report that with a heartbeat.
const reportLeases = 3

// planBalance returns the plan for the map. yield says that there is something to rebuild. A plan without moves is
// kept until what it depends on changes.
func (mv *Moves) planBalance(m *placement.Map, yield bool, now time.Time) placement.Balance {
	x := &mv.shares
	if x.moved.IsZero() || m.Moves() {
		x.moved = now
	}
	measure := now.Sub(x.moved) >= reportLeases*mv.TargetLease
	level := !mv.NoBalance && !yield && (measure || x.excess != nil)
	if m == x.of && level == x.level && measure == x.fresh && len(x.plan.Moves) == 0 {
		return x.plan
	}
	if measure {
		x.excess = placement.FindExcess(m, x.excess)
	}
	plan := placement.PlanBalance(m, x.excess, level)
	x.of, x.level, x.fresh = m, level, measure
	if plan.Left > 0 && x.plan.Left == 0 {
		mv.Log.Info("slots begin to move between targets", "left", plan.Left)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.plan = plan
	x.pace.note(plan.Left, now)
	return plan
}

// progress returns how far the targets are from their shares.
func (x *balance) progress() attr.Balance {
	x.mu.Lock()
	defer x.mu.Unlock()
	return attr.Balance{Left: x.plan.Left, Moving: x.plan.Moving, Stuck: x.plan.Stuck, TimeLeft: x.pace.timeLeft(x.plan.Left - x.plan.Stuck)}
}

// pace estimates the time for the remaining positions from the time that the finished ones took.
type pace struct {
	begun time.Time
	left  int
	done  int
	each  time.Duration // average time per position; 0 until one is done
}

func (p *pace) note(left int, now time.Time) {
	switch {
	case left == 0 || p.left == 0:
		p.begun, p.done, p.each = now, 0, 0
	case left < p.left:
		p.done += p.left - left
		p.each = now.Sub(p.begun) / time.Duration(p.done)
	}
	p.left = left
}

func (p *pace) timeLeft(positions int) time.Duration { return p.each * time.Duration(positions) }
