package keeper

import (
	"cmp"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// Trash frees removed files when they expire, and earlier when space is short. A target that is full makes writes wait
// meanwhile:
//
//	a target has under 10% free, or a write waits -> the oldest files go, up to 12%
//	-> all targets have deleted them -> heartbeats tell the new space
//
// Trash also advances the clock that measures the age of files.
type Trash struct {
	*term
	targets *Targets

	ticked  time.Time // time of the last Tick; zero for a new leader, and while nothing ages
	mark    uint64    // the last entry that freeSpace has added to the queue of removed inodes
	settled time.Time // when heartbeats will show the freed space; zero until all targets have passed mark

	freeing atomic.Bool // is set from the start of freeSpace until settled
	starved atomic.Bool // a write waits for space
	// starvings counts the heartbeats that have said so.
	starvings atomic.Uint64

	othersFreeing atomic.Bool
	heard         atomic.Pointer[time.Time] // when a further group has last heard of the targets' space
}

const (
	// The trash is freed when a target's free fraction falls below shortBelow, until it is freeMore above that.
	shortBelow, freeMore = 0.10, 0.02
	// tickEvery is the longest time between two Ticks. It is shortened if a trash or a rule has a short time limit.
	tickEvery = time.Minute
)

// Freeing reports whether the trash will give space back.
func (tr *Trash) Freeing() bool { return tr.State.InTrash().Files > 0 || tr.freeing.Load() }

// SetOthersFreeing says whether the trash of another Raft group will do so.
func (tr *Trash) SetOthersFreeing(is bool) { tr.othersFreeing.Store(is) }

func (tr *Trash) anyFreeing() bool { return tr.Freeing() || tr.othersFreeing.Load() }

// knowsSpace reports whether the figures of the targets are recent. Old ones are no reason to free anything.
func (tr *Trash) knowsSpace() bool {
	at := tr.heard.Load()
	return tr.isFirst() || at != nil && time.Since(*at) <= max(touchGap, tr.TargetLease)
}

func (tr *Trash) heartbeat(h *metapb.Heartbeat) (news bool) {
	if !slices.ContainsFunc(h.GetTargets(), (*metapb.TargetReport).GetStarved) {
		return false
	}
	tr.starvings.Add(1)
	return !tr.starved.Swap(true)
}

func (tr *Trash) pass() rest {
	if tr.freeing.Load() && !tr.hasSettled() {
		return rest{least: linger}
	}
	u := tr.upkeep()
	if len(u.Trash)+len(u.Rules)+u.Streams == 0 {
		tr.ticked = time.Time{}
		return idle
	}
	began := time.Now()
	if err := tr.tick(&u); err != nil {
		return idle
	}
	if need := tr.shortage(); need > 0 && tr.State.InTrash().Files > 0 {
		tr.freeSpace(need)
		return rest{least: linger}
	}
	more := false
	for _, bin := range u.Trash {
		if until := u.Now - bin.GetKeep(); u.Paused == 0 && bin.GetFiles() > 0 && bin.GetOldest() <= until {
			_, err := tr.free(&metapb.FreeTrash{Account: bin.GetAccount(), Until: until})
			more = more || err == nil
		}
	}
	return goOnIf(more).after(began)
}

// upkeep returns the state's Upkeep, with no later time than the replicas agree on. Its last Tick may come from a
// leader of an earlier release, whose own clock decided. After a lone replica's jump, the state itself pauses.
func (t *term) upkeep() state.Upkeep {
	u, now := t.State.Upkeep(), t.Now()
	if u.Now = min(u.Now, now.Earliest); now.Passed == 0 {
		u.Now = 0
	}
	return u
}

// tick advances the clock if a Tick is due, and then refreshes u.
func (tr *Trash) tick(u *state.Upkeep) error {
	every := tickEvery
	for _, bin := range u.Trash {
		every = min(every, time.Duration(bin.GetKeep()/8))
	}
	for _, rule := range u.Rules {
		every = min(every, time.Duration(rule.GetOlder()/8))
	}
	if !tr.isInTouch(0) { // nobody can use or restore a file, so the next Tick reports an outage
		tr.ticked = time.Time{}
		return nil
	}
	if tr.Now().Disputed() {
		return nil
	}
	now, op := time.Now(), &metapb.Tick{}
	if !tr.ticked.IsZero() {
		if op.Elapsed = int64(now.Sub(tr.ticked)); time.Duration(op.Elapsed) < max(every, time.Second) {
			return nil
		}
	}
	if err := tr.execute(&metapb.Command{Op: &metapb.Command_Tick{Tick: op}}); err != nil {
		return err
	}
	was := u.Paused
	if tr.ticked, *u = now, tr.upkeep(); u.Paused > was && len(u.Trash)+len(u.Rules) > 0 {
		tr.Log.Warn("the cluster was down, or the leader's clock has jumped: the purge and the expiry of the trash pause for as long", "pause", u.Paused.Round(time.Second))
	}
	return nil
}

// space returns the free fraction of the fullest live target, and the total capacity. Files are striped over all
// slots, so the fullest target is the limit.
func (tr *Trash) space() (least float64, capacity int64) {
	m, least := tr.State.Map(), 1.0
	for id, s := range tr.targets.Spaces() {
		if m.IsUp(id) {
			least, capacity = min(least, 1-float64(s.Used)/float64(s.Capacity)), capacity+s.Capacity
		}
	}
	if !tr.knowsSpace() {
		least = 1
	}
	return least, capacity
}

// cannotHelp reports whether space is short, and the trash has nothing to give up or does not keep pace.
func (tr *Trash) cannotHelp() bool {
	least, _ := tr.space()
	return least < shortBelow/2 || least < shortBelow && !tr.anyFreeing() || tr.Crowded() && !tr.Freeing()
}

// shortage returns how many bytes of files the trash has to give up.
func (tr *Trash) shortage() int64 {
	least, capacity := tr.space()
	if starved := tr.starved.Swap(false); least >= shortBelow && !starved && !tr.Crowded() {
		return 0
	}
	return int64((max(shortBelow-least, 0) + freeMore) * float64(capacity))
}

// freeSpace frees the kept copies of the stock, and then the oldest files of all trashes, until it has freed need
// bytes. Protected trashes come last.
func (tr *Trash) freeSpace(need int64) {
	tr.freeing.Store(true)
	tr.Log.Warn("space is short: kept copies of staged files, and then the oldest files in the trash, go before their time", "bytes", need)
	for need > 0 {
		bins := slices.DeleteFunc(tr.State.Upkeep().Trash, func(bin *metapb.Trash) bool { return bin.GetFiles() == 0 || bin.GetBorder() })
		if len(bins) == 0 {
			break
		}
		if others := slices.DeleteFunc(slices.Clone(bins), tr.State.Policies().Protects); len(others) > 0 {
			bins = others
		}
		slices.SortFunc(bins, func(a, b *metapb.Trash) int { return cmp.Compare(a.GetOldest(), b.GetOldest()) })
		op := &metapb.FreeTrash{Account: bins[0].GetAccount(), Until: math.MaxInt64, Bytes: need}
		if tr.State.InStock().Files > 0 {
			op.Account = uint64(attr.StockAccount)
		} else if len(bins) > 1 {
			// The extra second avoids one command for each file if two trashes were filled at the same time.
			op.Until = bins[1].GetOldest() + int64(time.Second)
		}
		freed, err := tr.free(op)
		if err != nil {
			break
		}
		need -= freed
	}
	tr.mark, tr.settled = tr.State.Summary().Counters.NextPurge-1, time.Time{}
}

func (tr *Trash) free(op *metapb.FreeTrash) (bytes int64, err error) {
	rep := tr.Leader.Execute(tr.ctx, &metapb.Command{Op: &metapb.Command_FreeTrash{FreeTrash: op}})
	if err = errorOf(rep); err != nil && tr.ctx.Err() == nil {
		tr.Log.Warn("trash not freed yet", "account", op.GetAccount(), "err", err)
	}
	return rep.GetOffset(), err
}

// hasSettled reports whether the targets' heartbeats show the space that freeSpace has freed. If so, it clears
// freeing.
func (tr *Trash) hasSettled() bool {
	if tr.settled.IsZero() {
		if !tr.hasDeleted(tr.mark) {
			return false
		}
		tr.settled = time.Now().Add(tr.TargetLease / 2)
	}
	if time.Now().Before(tr.settled) {
		return false
	}
	tr.starved.Store(false)
	tr.freeing.Store(false)
	return true
}

// hasDeleted reports whether all targets that are up have passed an entry of the queue of removed inodes.
func (t *term) hasDeleted(entry uint64) bool {
	m := t.State.Map()
	for id, c := range t.State.PurgeCursors() {
		if m.IsUp(id) && c.At < entry {
			return false
		}
	}
	return true
}
