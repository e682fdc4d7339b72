// Package heal restores the versions that a target lacks. It limits the number of concurrent repairs on a server, and
// tracks each target's progress in catching up with its slots.
//
//	Resync     one for each target: compares the slots in which it may have missed writes with the other members,
//	  |        sends RESOLVE to the leader for each stripe that differs, and reports the slot to the metadata service
//	  v
//	(the leader decides which versions a member lacks)
//	  |
//	  v
//	Job        work on one stripe: copies a version from a member that has it, or rebuilds it from k others
//
// A Job also replaces a version whose checksums are wrong (Healer.RepairCorrupt) or that does not fit
// the other shards (Job.CheckParity).
package heal

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// copiesPerLeader limits the concurrent background repairs that one target runs as a leader.
	copiesPerLeader = 2
	// heavyBytes is the memory that one token of server.Options.Heavy stands for.
	heavyBytes = 32 << 20
	// maxFound limits the running and queued repairs that RepairSoon has started.
	maxFound = 256
	// queryBytes is the initial buffer size for the reply to a QUERY. It is enough for about 800 overlays.
	queryBytes = 64 << 10
)

// A Healer makes the Jobs of one server.
type Healer struct {
	host    *chore.Host
	heavy   chan struct{}                  // a semaphore for the repairs and folds that are not throttled
	copies  map[rfs.TargetID]chan struct{} // a semaphore for each target's background repairs
	corrupt chore.Locks[corruptShard]      // one repair of a shard at a time

	Repairs, RepairBytes, RepairErrors atomic.Int64

	mu    sync.Mutex
	found map[corruptVersion]bool // the repairs that RepairSoon has begun
}

type corruptVersion struct {
	corruptShard
	id stripe.ID
}

type corruptShard struct {
	target rfs.TargetID
	key    rfs.ShardKey
}

// New returns the Healer of a server with these targets. Servers that share memory must share the semaphore heavy.
func New(h *chore.Host, heavy chan struct{}, targets iter.Seq[rfs.TargetID]) *Healer {
	x := &Healer{host: h, heavy: heavy, copies: make(map[rfs.TargetID]chan struct{}), found: map[corruptVersion]bool{}}
	for id := range targets {
		x.copies[id] = make(chan struct{}, copiesPerLeader)
	}
	return x
}

// RepairSoon starts RepairCorrupt in the background if err, an error of t's store, reports a bad block. Several
// readers of one version start only one repair. If maxFound repairs are pending, it does nothing, and a later reader
// or the scrub finds the block again.
func (h *Healer) RepairSoon(t *chore.Target, c wire.Common, err error) {
	bad, ok := errors.AsType[*chunkstore.CorruptError](err)
	if !ok {
		return
	}
	id := stripe.ID{Tag: bad.Tag, Kind: peer.WireKind(bad.Kind)}
	v := corruptVersion{corruptShard{t.ID, c.Key}, id}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.found[v] || len(h.found) >= maxFound {
		return
	}
	h.found[v] = true
	h.host.Go(func() {
		if !h.RepairCorrupt(t, c, id) {
			// The repair may have read another bad shard of the stripe, whose repair reads this one. Without the pause
			// they would start each other for ever.
			pause.For(h.host.Ctx, h.host.Tick)
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.found, v)
	})
}

// RepairCorrupt rebuilds a version on t whose bytes are wrong or cannot be read. c names the shard and its slot. It
// reports whether it has succeeded.
func (h *Healer) RepairCorrupt(t *chore.Target, c wire.Common, id stripe.ID) bool {
	if h.host.Ctx.Err() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(h.host.Ctx, 4*chore.CallTimeout)
	defer cancel()
	unlock, err := h.corrupt.Lock(ctx, corruptShard{t.ID, c.Key})
	if err != nil {
		return false
	}
	defer unlock()
	for range 3 { // the peers may have a newer map
		sl, ok := peer.Find(h.host.Map(), c.Pool, c.Slot)
		if !ok || sl.Position(t.ID) != int(c.Key.Shard) || !sl.Map.IsUp(t.ID) {
			return false
		}
		j := h.Job(sl, peer.StripeOf(c.Key))
		if err = j.repairStored(ctx, slices.Index(j.Targets, t.ID), id, nil); !errors.Is(err, rfs.ErrStaleEpoch) {
			break
		}
		h.host.RefreshIfStale(err, sl.Map)
	}
	if err != nil {
		h.host.Log.Warn("corrupt shard not repaired", "target", t.Name, "key", c.Key, "version", id.Tag, "err", err)
		return false
	}
	h.host.Log.Info("corrupt shard repaired", "target", t.Name, "key", c.Key, "version", id.Tag)
	return true
}

// A Job is the context for work on one stripe, with a fixed cluster map. Its methods identify a member by its index
// in View.Members.
type Job struct {
	stripe.Stripe
	Slot    peer.Slot
	View    stripe.View
	Targets []rfs.TargetID // Targets[i] is the target of View.Members[i]

	host       *chore.Host
	healer     *Healer
	tokens     chan struct{} // see StartHeavy
	background uint8         // FlagBackground if no client waits for the work
	replace    bool          // repairs replace a shard even if its checksums are right
}

// Job returns a Job for a stripe of the slot.
func (h *Healer) Job(sl peer.Slot, x stripe.Stripe) Job {
	j := Job{Stripe: x, Slot: sl, host: h.host, healer: h, tokens: h.heavy}
	j.View, j.Targets = sl.View()
	return j
}

// InBackground marks the Job as background work of target t, so that targets throttle its reads and writes.
func (j *Job) InBackground(t rfs.TargetID) {
	if j.Slot.Map.Has(withBackground) {
		j.background, j.tokens = wire.FlagBackground, j.healer.copies[t]
	}
}

// IsBackground reports whether targets throttle the Job's reads and writes.
func (j *Job) IsBackground() bool { return j.background != 0 }

// Common returns the common part of a request to a member.
func (j *Job) Common(member int) wire.Common {
	return j.Slot.Common(j.Targets[member], j.Stripe, j.View.Members[member].Pos)
}

// RepairSoon is Healer.RepairSoon for t's shard of the stripe.
func (j *Job) RepairSoon(t *chore.Target, err error) {
	if member := slices.Index(j.Targets, t.ID); member >= 0 {
		j.healer.RepairSoon(t, j.Common(member), err)
	}
}

// AllReadable reports whether each position has one member, which is in sync.
func (j *Job) AllReadable() bool {
	return len(j.Targets) == len(j.Slot.Members) && !slices.ContainsFunc(j.View.Members, func(m stripe.Member) bool { return !m.Readable })
}

// StartHeavy waits until another repair or fold may begin. Their number is limited because each takes much memory.
// Background work has a separate limit, so that a throttled repair does not block an urgent one.
func (j *Job) StartHeavy(ctx context.Context) (unlock func(), err error) {
	need := 1
	if !j.IsBackground() { // a very large stripe counts several times, but there is always memory for two
		size := (j.View.K + j.View.M + 1) * int(j.Slot.Pool.Unit)
		need = min(1+(size-1)/heavyBytes, (cap(j.tokens)+1)/2)
	}
	return chore.TakeTokens(ctx, j.tokens, need)
}

// Call sends a request to a member.
func (j *Job) Call(ctx context.Context, member int, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	return j.host.Call(ctx, j.Slot.Map, j.Targets[member], op, hdr, src, dst)
}

// transfer sends a READ or PREPARE to a member.
func (j *Job) transfer(ctx context.Context, member int, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if j.background == 0 {
		return j.Call(ctx, member, op, hdr, src, dst)
	}
	return j.host.CallFor(ctx, chore.BackgroundTimeout, j.Slot.Map, j.Targets[member], op, hdr, src, dst)
}

// Query returns the versions that a member stores. The member promises to refuse new tags up to floor.
func (j *Job) Query(ctx context.Context, member int, floor rfs.Tag) (rep wire.QueryReply, vs []stripe.Version, err error) {
	hdr := wire.AppendTagRequest(nil, &wire.TagRequest{Common: j.Common(member), Tag: floor})
	err = j.host.CallForList(ctx, j.Slot.Map, j.Targets[member], wire.OpQuery, hdr, queryBytes, func(header, list []byte) (err error) {
		rep, vs, err = peer.DecodeQuery(header, list)
		return err
	})
	return rep, vs, err
}

// Highest returns the highest tag that any member stores or has promised as its floor. It ignores members that do not
// answer.
func (j *Job) Highest(ctx context.Context) rfs.Tag {
	tag, _ := j.highestOf(func(i int) (rfs.Tag, error) {
		rep, _, err := j.Query(ctx, i, rfs.Tag{})
		return peer.MaxTag(rep.Highest, rep.Floor), err
	})
	return tag
}

// HighestFull returns the highest tag of a Full version that any member stores. All members must answer.
func (j *Job) HighestFull(ctx context.Context) (rfs.Tag, error) {
	tag, err := j.highestOf(func(i int) (rfs.Tag, error) {
		_, vs, err := j.Query(ctx, i, rfs.Tag{})
		return stripe.Highest(slices.DeleteFunc(vs, func(v stripe.Version) bool { return v.Kind != wire.Full })), err
	})
	j.host.RefreshIfStale(err, j.Slot.Map)
	return tag, err
}

// highestOf asks all members at once, and returns the highest of their tags.
func (j *Job) highestOf(ask func(i int) (rfs.Tag, error)) (rfs.Tag, error) {
	n := len(j.Targets)
	tags := make([]rfs.Tag, max(n, 1))
	err := parallel.For(n, n, func(i int) (err error) {
		tags[i], err = ask(i)
		return err
	})
	return slices.MaxFunc(tags, rfs.Tag.Compare), err
}
