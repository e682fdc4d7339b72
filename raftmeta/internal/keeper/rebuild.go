package keeper

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The leader arranges for the data of lost targets to be rebuilt on other targets. A target is lost when it has been
// down for Config.RebuildAfter, or for a minute where one more loss would lose data, and its node is not in
// maintenance. The map records when a target went down, so a new leader does not restart the timer. The leader only
// begins moves, a few at a time (placement.PlanRebuild). The targets copy the data by themselves, and a new leader
// resumes from the map.

// soon is how long a target may be down where one more loss would lose data. A new leader also gives all targets this
// long to return: after a power failure in the whole cluster, the map may say that a target has been down for hours.
const soon = time.Minute

// lookEvery is how often the leader looks for lost targets.
const lookEvery = time.Second

// losses is what the leader knows of targets that are down.
type losses struct {
	mu    sync.Mutex
	since map[rfs.TargetID]time.Time // when this leader first saw that the target is down
	plan  placement.Rebuild          // the most recent plan
	of    *placement.Map             // the map that plan is based on, including free space
	lost  []bool                     // the result of Moves.lost that plan is based on
	pace  pace
}

// Moves is the chore that begins the moves of slots: off lost targets, and to balance the others.
type Moves struct {
	*term
	begun  bool // pass has run
	losses losses
	shares balance
}

func (mv *Moves) pass() rest {
	if mv.begun { // skip the first pass, so that a new leader hears from the targets first
		mv.rebuild(time.Now())
	}
	mv.begun = true
	return rest{least: min(lookEvery, mv.RebuildAfter)}
}

// Progress returns the progress of rebuilding lost targets, and of balancing the others.
func (mv *Moves) Progress() (attr.Rebuild, attr.Balance) {
	return mv.losses.progress(mv.State.Map()), mv.shares.progress()
}

func (mv *Moves) rebuild(now time.Time) {
	m := mv.State.Map()
	mv.losses.look(m, now)
	if !m.Has(withRebuilds) {
		return // the older replicas do not know the command
	}
	plan := mv.planRebuild(m, now)
	if len(plan.Moves) > 0 {
		mv.Log.Info("the data of lost targets is being rebuilt", "begin", len(plan.Moves), "left", plan.Left, "moving", plan.Moving)
		mv.move(plan.Moves)
		m = mv.State.Map()
	}
	mv.move(mv.planBalance(m, plan.Left > countStuck(plan)+plan.Short, now).Moves)
}

// move begins moves. They are refused if the map has changed in a way that matters. The next pass then makes a new
// plan.
func (mv *Moves) move(moves []placement.Move) {
	if len(moves) > 0 {
		mv.Leader.Execute(mv.ctx, &metapb.Command{Op: &metapb.Command_MoveSlots{MoveSlots: attr.MovesToPB(moves)}})
	}
}

// planRebuild returns the rebuild plan for the map. Planning is slow in a large cluster in which no target can take
// over more positions. So a plan without moves is cached until the map, the free space or the set of lost targets
// changes.
func (mv *Moves) planRebuild(m *placement.Map, now time.Time) placement.Rebuild {
	x, lost := &mv.losses, mv.lost(m, now)
	if m == x.of && slices.Equal(lost, x.lost) && len(x.plan.Moves) == 0 {
		return x.plan
	}
	plan := placement.PlanRebuild(m, func(t *placement.Target, atRisk bool) bool { return mv.waitFor(m, t, atRisk, now) <= 0 })
	x.mu.Lock()
	defer x.mu.Unlock()
	x.of, x.lost, x.plan = m, lost, plan
	x.pace.note(plan.Left, now)
	return plan
}

// lost returns two flags for each target that is down: whether it counts as lost in slots that are at risk, and
// whether it does in other slots.
func (mv *Moves) lost(m *placement.Map, now time.Time) (lost []bool) {
	for i := range m.Targets {
		if t := &m.Targets[i]; t.State != placement.Up {
			lost = append(lost, mv.waitFor(m, t, true, now) <= 0, mv.waitFor(m, t, false, now) <= 0)
		}
	}
	return lost
}

// waitFor returns how long the cluster still waits for a target that is down. The result is 0 or less if the target is
// lost.
func (mv *Moves) waitFor(m *placement.Map, t *placement.Target, atRisk bool, now time.Time) time.Duration {
	if t.Draining || t.Lost {
		return 0 // nobody expects it back
	}
	after := mv.RebuildAfter
	if atRisk {
		after = min(after, soon)
	}
	seen := mv.losses.seen(t.ID, now)
	down, at := seen, mv.Now().Earliest // not Passed: a lone replica's outage must not delay a rebuild
	if t.DownSince != 0 {
		down = max(seen, time.Duration(at-t.DownSince))
	}
	wait := max(after-down, min(after, soon)-seen)
	if n := m.Node(t.Node); n != nil && n.Maintenance != 0 {
		wait = max(wait, time.Duration(n.Maintenance-at))
	}
	return wait
}

// look notes which targets are down.
func (x *losses) look(m *placement.Map, now time.Time) {
	x.mu.Lock()
	defer x.mu.Unlock()
	since := map[rfs.TargetID]time.Time{}
	for i := range m.Targets {
		if id := m.Targets[i].ID; m.Targets[i].State != placement.Up {
			since[id] = cmp.Or(x.since[id], now)
		}
	}
	x.since = since
}

// forgive excludes a period in which this process was stopped from the targets' downtime.
func (x *losses) forgive(gap time.Duration) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for id, since := range x.since {
		x.since[id] = since.Add(gap)
	}
}

// seen returns how long this leader has seen that the target is down.
func (x *losses) seen(id rfs.TargetID, now time.Time) time.Duration {
	x.mu.Lock()
	defer x.mu.Unlock()
	if since, ok := x.since[id]; ok {
		return now.Sub(since)
	}
	return 0
}

// progress returns the progress of rebuilding lost targets.
func (x *losses) progress(m *placement.Map) attr.Rebuild {
	x.mu.Lock()
	defer x.mu.Unlock()
	r := attr.Rebuild{Degraded: m.Degraded(), Left: x.plan.Left, Moving: x.plan.Moving, Stuck: countStuck(x.plan), Short: x.plan.Short}
	r.TimeLeft = x.pace.timeLeft(r.Left - r.Stuck - r.Short)
	return r
}

// countStuck returns how many positions no other target can take.
func countStuck(plan placement.Rebuild) (n int) {
	for _, stuck := range plan.Stuck {
		n += stuck
	}
	return n
}

// stuck returns how many slots of a lost target have no replacement target.
func (x *losses) stuck(id rfs.TargetID) int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.plan.Stuck[id]
}

// outlook says what becomes of the data of a target that is down.
func (mv *Moves) outlook(m *placement.Map, t *placement.Target, now time.Time) string {
	if !m.Has(withRebuilds) {
		return ""
	}
	wait := mv.waitFor(m, t, false, now)
	n := m.Node(t.Node)
	switch {
	case m.Positions(t.ID) == 0 && t.Lost && m.LastForfeit() != 0:
		return "it may have the last copy of lost bytes: keep its disk until you accept the loss, then run `rfs target rm`"
	case m.Positions(t.ID) == 0:
		return "it holds no data any more: start it again, or replace its disk and run `rfs target rm`"
	case n != nil && n.Maintenance > mv.Now().Earliest:
		return fmt.Sprintf("its node is in maintenance, and its data is not rebuilt for %v", wait.Round(time.Second))
	case wait > 0:
		return fmt.Sprintf("other targets rebuild its data if it is not back in %v", wait.Round(time.Second))
	}
	if stuck := mv.losses.stuck(t.ID); stuck > 0 {
		return fmt.Sprintf("%d of its slots have no other target to go to: add targets, or make space on the others", stuck)
	}
	return "other targets rebuild its data"
}
