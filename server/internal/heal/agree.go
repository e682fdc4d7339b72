package heal

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// Each member of a slot keeps a change set: the stripes that it has changed since all members were last seen to agree
// on them. A resync compares only these. A round of agreement empties the sets. Each of its steps goes to all members,
// and ends before the next one begins:
//
//	track      each member returns its set, and a mark
//	versions   the round compares the stripes of all sets, or the whole slot if a set is not valid
//	await      each member answers when the versions that it has shown are durable
//	clear      each member removes the stripes that were equal, unless it has changed them since its mark
//
// docs/internals/resync.md shows why no stripe that differs is ever skipped.

const (
	// roundTicks is the shortest time between the starts of two rounds of a slot, in ticks.
	roundTicks = 3
	// remindTicks is how long a member with changes waits for a round before it reminds the leader. The leader takes
	// part in all writes, but does not see a late deletion or a repair on another member.
	remindTicks = 15
	// A target's rounds compare at most this many versions in a tick: of changed stripes, and of whole slots.
	changedVersions, wholeVersions = 1 << 14, 1 << 12
	// maxDiffer is the number of differing stripes at which a round gives up.
	maxDiffer = 1 << 16
)

// An agreer runs the rounds of the slots that a target leads. It sends nothing while no shard changes.
type agreer struct {
	host           *chore.Host
	t              *chore.Target
	changed, whole *lane // separate, because the comparison of a whole slot takes minutes

	mu    sync.Mutex // guards slots and their fields
	slots map[peer.SlotRef]*roundState
}

type roundState struct {
	running  bool
	reminded bool
	wait     int    // ticks until the leader's next round
	overdue  int    // ticks for which a member has had changes without a round
	round    uint64 // the number of the last round, by Store.HasChanges
}

// A lane lets one round at a time compare stripes, at a limited rate.
type lane struct {
	turn     chan struct{}
	versions *rate.Limiter
}

func newLane(perSecond float64) *lane {
	return &lane{make(chan struct{}, 1), rate.NewLimiter(rate.Limit(perSecond), wholeVersions)}
}

func (l *lane) do(ctx context.Context, f func() error) error {
	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
		return f()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// run starts rounds until the server is closed.
func (a *agreer) run() {
	tick := a.host.Tick
	a.changed, a.whole = newLane(changedVersions/tick.Seconds()), newLane(wholeVersions/tick.Seconds())
	var m *placement.Map
	var mine []peer.Slot
	for pause.For(a.host.Ctx, tick) {
		if now := a.host.Map(); now != m {
			m, mine = now, mine[:0]
			for sl := range peer.All(m) {
				if sl.Index(a.t.ID) >= 0 && sl.Syncing.IsEmpty() && canAgree(sl) {
					mine = append(mine, sl)
				}
			}
		}
		if a.t.Serves() {
			for _, sl := range mine {
				a.tick(sl)
			}
		}
	}
}

// canAgree reports whether the slot can have a round: all its members are up, and none is being replaced.
func canAgree(sl peer.Slot) bool {
	for i, id := range sl.Members {
		if !sl.Map.IsUp(id) || sl.Map.IsUp(sl.IncomingAt(i)) {
			return false
		}
	}
	return sl.Map.Has(withChangeSets)
}

// tick starts the slot's round, or reminds its leader, if that is due.
func (a *agreer) tick(sl peer.Slot) {
	pending, round := a.t.Store.HasChanges(sl.Pool.ID, sl.ID)
	a.mu.Lock()
	defer a.mu.Unlock()
	st := a.slots[sl.Ref()]
	if st == nil {
		st = new(roundState)
		a.slots[sl.Ref()] = st
	}
	if st.overdue++; !pending || round != st.round {
		st.overdue, st.round = 0, round
	}
	st.wait = max(st.wait-1, 0)
	switch leads := sl.LeaderID() == a.t.ID; {
	case st.running || st.wait > 0:
	case leads && (pending || st.reminded):
		a.start(sl, st, a.lead)
	case st.overdue >= remindTicks:
		a.start(sl, st, a.remind)
	}
}

// start runs work in the background. After a failure the slot rests for as long as the work took. The caller holds mu.
func (a *agreer) start(sl peer.Slot, st *roundState, work func(context.Context, peer.Slot) error) {
	st.running, st.wait, st.overdue = true, roundTicks, 0
	a.host.Go(func() {
		began := time.Now()
		err := work(a.host.Ctx, sl)
		a.failed(sl, err)
		a.mu.Lock()
		defer a.mu.Unlock()
		st.running, st.reminded = false, false
		if err != nil {
			st.wait += int(time.Since(began) / a.host.Tick)
		}
	})
}

// failed logs the error of a round, if any. A failed round only leaves more to compare for the next one.
func (a *agreer) failed(sl peer.Slot, err error) {
	if err != nil {
		a.host.Log.Debug("change sets not cleared", "target", a.t.Name, "pool", sl.Pool.ID, "slot", sl.ID, "err", err)
		a.host.RefreshIfStale(err, sl.Map)
	}
}

func (a *agreer) remind(ctx context.Context, sl peer.Slot) error {
	_, err := a.host.Call(ctx, sl.Map, sl.LeaderID(), wire.OpChanges, sl.Step(sl.LeaderID(), peer.StepRemind), nil, nil)
	return err
}

// Remind asks for a round in a slot that the target leads.
func (r *Resync) Remind(ref peer.SlotRef) {
	r.agreer.mu.Lock()
	defer r.agreer.mu.Unlock()
	if st := r.agreer.slots[ref]; st != nil {
		st.reminded = true
	}
}

// lead runs a round in the background. It causes no flush, but waits for those that the members do anyway.
func (a *agreer) lead(ctx context.Context, sl peer.Slot) error {
	r := round{agreer: a, sl: sl}
	err := a.changed.do(ctx, func() error { return r.compareChanged(ctx, a.changed.versions) })
	if err == nil && !r.sets.AllValid() {
		err = r.startSets(ctx)
	}
	if errors.Is(err, errNoRound) {
		return nil // not a failure, after which the slot would rest for as long as it has waited
	}
	if err != nil {
		return err
	}
	return r.finish(ctx, peer.StepAwait)
}

// afterResync runs a round at full speed, before the target reports the slot as in sync. In a rolling restart the next
// server stops right after that report, and would otherwise compare the same stripes again.
func (a *agreer) afterResync(ctx context.Context, ref peer.SlotRef) {
	sl, ok := peer.Find(a.host.Map(), ref.Pool, ref.Slot)
	if !ok || !canAgree(sl) {
		return
	}
	r := round{agreer: a, sl: sl}
	err := r.compareChanged(ctx, rate.NewLimiter(rate.Inf, 0))
	if err == nil && r.sets.AllValid() {
		ctx, cancel := context.WithTimeout(ctx, chore.CallTimeout) // a slow member must not keep the slot degraded
		defer cancel()
		err = r.finish(ctx, peer.StepFlush)
	}
	a.failed(sl, err)
}

// A round is one round of agreement. Member i of its view is at position i of the slot.
type round struct {
	*agreer
	sl     peer.Slot
	sets   *peer.Changes
	differ []stripe.Stripe
}

// compareChanged fetches the change sets, and compares their stripes if all sets are valid.
func (r *round) compareChanged(ctx context.Context, pace *rate.Limiter) (err error) {
	if r.sets, err = peer.AskChanges(ctx, r.host, r.sl, peer.StepList); err != nil || !r.sets.AllValid() {
		return err
	}
	lists, err := r.sets.Inventory(ctx, peer.AskBy(r.host, r.sl.Map))
	if err != nil {
		return err
	}
	return r.compare(ctx, lists, pace)
}

// startSets waits for the slot's turn, and calls compareWhole.
func (r *round) startSets(ctx context.Context) error {
	for i, id := range r.sl.Members {
		if r.sets.Mark(i) == (chunkstore.Position{}) {
			return fmt.Errorf("target %v has not converted its store yet: %w", id, rfs.ErrUnavailable)
		}
	}
	r.sets = nil // frees their memory
	return r.whole.do(ctx, func() error { return r.compareWhole(ctx) })
}

var errNoRound = errors.New("the slot has changed, and cannot have a round now")

// compareWhole starts the missing change sets, and compares all stripes. The round may have waited for hours. In that
// time the slot's epoch may have risen, and sets that were started before the wait could have overflowed.
func (r *round) compareWhole(ctx context.Context) (err error) {
	now, ok := peer.Find(r.host.Map(), r.sl.Pool.ID, r.sl.ID)
	if !ok {
		return errNoRound
	}
	r.sl = now
	if r.sl.LeaderID() != r.t.ID || !r.sl.Syncing.IsEmpty() || !canAgree(r.sl) {
		return errNoRound
	}
	if r.sets, err = peer.AskChanges(ctx, r.host, r.sl, peer.StepTrack); err != nil {
		return err
	}
	lists, err := peer.OpenInventory(ctx, peer.AskBy(r.host, r.sl.Map), r.sl, rfs.ShardKey{})
	if err != nil {
		return err
	}
	return r.compare(ctx, lists, r.whole.versions)
}

// compare finds the stripes with a version that is not complete on its whole write set.
func (r *round) compare(ctx context.Context, lists *peer.Inventory, pace *rate.Limiter) error {
	for i := range lists.View.Members {
		lists.View.Members[i].Readable = true // a syncing member must have all versions, too
	}
	for len(r.differ) < maxDiffer {
		x, stored, err := lists.Next(ctx)
		if err != nil || stored == nil {
			return err
		}
		p := stripe.Decide(&lists.View, peer.HighestTag(stored, true), r.t.Store.Floor(x.Inode, x.Stripe), stored)
		if !p.Empty() {
			r.differ = append(r.differ, x)
		}
		versions := 0
		for _, vs := range stored {
			versions += len(vs)
		}
		if err := pace.WaitN(ctx, min(versions, pace.Burst())); err != nil {
			return err
		}
	}
	return fmt.Errorf("%d stripes differ: %w", maxDiffer, rfs.ErrUnavailable)
}

// finish waits with the given step until the compared versions are durable, and then clears the change sets.
func (r *round) finish(ctx context.Context, step uint8) error {
	ids := r.sl.Members
	agreed := make([]chunkstore.Position, len(ids))
	if err := parallel.For(len(ids), len(ids), func(i int) (err error) {
		agreed[i], err = r.awaitDurable(ctx, i, step)
		return err
	}); err != nil {
		return err
	}
	var differ transport.Buf
	if list := peer.AppendStripes(nil, r.differ...); len(list) > 0 {
		buf, err := r.host.Memory.Get(ctx, len(list))
		if err != nil {
			return err
		}
		defer buf.Release()
		differ = peer.Prefix(buf, copy(buf.Bytes(), list))
	}
	return parallel.For(len(ids), len(ids), func(i int) error {
		at := append([]chunkstore.Position{r.sets.Mark(i)}, agreed...)
		hdr := peer.AppendPositions(r.sl.Step(ids[i], peer.StepClear), at...)
		_, err := r.host.Call(ctx, r.sl.Map, ids[i], wire.OpChanges, hdr, differ, nil)
		return err
	})
}

// awaitDurable returns a durable position of a member that covers all versions that it has shown to the round.
func (r *round) awaitDurable(ctx context.Context, member int, step uint8) (none chunkstore.Position, err error) {
	id := r.sl.Members[member]
	rep, err := r.host.CallFor(ctx, 4*chore.CallTimeout, r.sl.Map, id, wire.OpChanges, r.sl.Step(id, step), nil, nil)
	if err != nil {
		return none, err
	}
	at, _, err := peer.DecodePositions(rep.Header)
	if err != nil {
		return none, err
	}
	if len(at) != 1 || at[0].Run != r.sets.Mark(member).Run {
		return none, fmt.Errorf("target %v has restarted during the round: %w", id, rfs.ErrUnavailable)
	}
	return at[0], nil
}
