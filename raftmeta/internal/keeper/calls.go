package keeper

import (
	"context"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file sends requests to targets.

const (
	// callTime is how long a target may take for one request.
	callTime = 5 * time.Second
	// eachParallel is how many targets the method each calls at a time.
	eachParallel = 64
)

// call sends a data request to a target.
func (t *term) call(m *placement.Map, id rfs.TargetID, op wire.Op, hdr []byte) ([]byte, error) {
	limit := callTime
	switch op {
	case wire.OpSync, wire.OpRelay, wire.OpPurge, wire.OpResolve, wire.OpExtents:
		limit *= 4 // a flush may have much to write, and a stripe to rebuild
	case wire.OpRepack, wire.OpFree:
		limit = repackTime
	}
	ctx, cancel := context.WithTimeout(t.ctx, limit)
	defer cancel()
	n := m.NodeOf(id)
	if n == nil {
		return nil, fmt.Errorf("target %v is on no node", id)
	}
	conn, err := t.lines.Conn(ctx, n.Addr)
	if err != nil {
		return nil, err
	}
	rep, err := conn.Call(ctx, op, hdr, nil, nil)
	if err != nil {
		return nil, err
	}
	if rep.Status != wire.StatusOK {
		// NOT-FOUND is an error, too: a daemon that has just started may not have opened the target yet.
		return nil, &transport.StatusError{Op: op, Status: rep.Status}
	}
	return rep.Header, nil
}

// sync makes everything that a target has acknowledged durable.
func (t *term) sync(m *placement.Map, id rfs.TargetID) error {
	_, err := t.call(m, id, wire.OpSync, wire.AppendCommon(nil, &wire.Common{Target: id}))
	return err
}

// askInodes sends a request about a list of inodes, and repeats it until the target has reached the end of the list.
// It passes each reply to heard.
func (t *term) askInodes(m *placement.Map, id rfs.TargetID, op wire.Op, r wire.InodeRequest, heard func(*wire.InodeReply)) error {
	r.Target = id
	for {
		b, err := t.call(m, id, op, wire.AppendInodeRequest(nil, &r))
		if err != nil {
			return err
		}
		rep, err := wire.DecodeInodeReply(b)
		if err != nil {
			return err
		}
		heard(&rep)
		if rep.Next == 0 {
			return nil
		}
		r.Key.Inode = rep.Next
	}
}

func allSlots(p *placement.Pool) []placement.Slot { return p.Slots }

// each calls f for every live target in the selected slots of a pool, a few at a time. It includes targets that come
// up meanwhile, because they may have synced from peers that had not been called yet. A target that has restarted is
// called again, because it may have lost the call's effect.
func (t *term) each(pool rfs.PoolID, slots selection, f targetCall) error {
	return t.eachUntil(pool, slots, knowsAll, f)
}

// knowsAll reports whether the live targets of the slots are enough, and none that is down may bring further bytes along.
func knowsAll(m *placement.Map, p *placement.Pool, slots []placement.Slot) bool {
	return m.ReachesSlots(p, slots) && !slices.ContainsFunc(slots, func(s placement.Slot) bool {
		return !m.CanSync(p, &s) && slices.ContainsFunc(slices.Concat(s.Members, s.Incoming), m.IsSilent)
	})
}

// eachDurably is each for calls that end with a SYNC. It fails unless that makes the slots' changes durable.
func (t *term) eachDurably(pool rfs.PoolID, slots selection, f targetCall) error {
	return t.eachUntil(pool, slots, (*placement.Map).CanSyncAll, f)
}

type (
	selection  func(*placement.Pool) []placement.Slot
	targetCall func(*placement.Map, rfs.TargetID) error
	quorum     func(*placement.Map, *placement.Pool, []placement.Slot) bool
)

func (t *term) eachUntil(pool rfs.PoolID, slots selection, enough quorum, f targetCall) error {
	type run struct {
		id    rfs.TargetID
		since rfs.Epoch
	}
	done := map[run]bool{}
	for {
		m := t.newestMap()
		if m.IsRemoved(pool) {
			return nil
		}
		p := m.Pool(pool)
		some := slots(p)
		var todo []rfs.TargetID
		for id := range placement.MembersOf(some) {
			if m.IsUp(id) && !done[run{id, m.Target(id).Since}] {
				todo = append(todo, id)
				done[run{id, m.Target(id).Since}] = true
			}
		}
		if err := parallel.Each(todo, eachParallel, func(id rfs.TargetID) error { return f(m, id) }); err != nil {
			return err
		}
		switch {
		case !enough(m, p, some):
			return fmt.Errorf("pool %d has slots with too few live targets: %w", pool, rfs.ErrUnavailable)
		case len(todo) == 0:
			return nil
		}
	}
}

// toLeader returns the common header for a request about a stripe, addressed to the leader of the stripe's slot.
func toLeader(m *placement.Map, p *placement.Pool, sl *placement.Slot, ino rfs.InodeID, stripe uint32, flags uint8) (wire.Common, error) {
	lead := m.Leader(p, sl)
	if lead < 0 {
		return wire.Common{}, fmt.Errorf("slot %d of pool %d has no leader: %w", sl.ID, p.ID, rfs.ErrUnavailable)
	}
	return wire.Common{
		Target: sl.Members[lead], Pool: p.ID, Slot: sl.ID, Epoch: sl.Epoch, Flags: flags,
		Key: rfs.ShardKey{Inode: ino, Stripe: stripe, Shard: uint8(lead)},
	}, nil
}

// packInodes encodes inodes in lists of at most maxBytes each.
func packInodes(inodes []rfs.InodeID, maxBytes int) []wire.Inodes {
	var rs []rfs.InodeRange
	for _, ino := range inodes {
		if n := len(rs); n > 0 && rs[n-1].End == ino { // a restore removes a million neighbours, which need no sorting
			rs[n-1].End++
		} else {
			rs = append(rs, rfs.InodeRange{First: ino, End: ino + 1})
		}
	}
	return wire.PackInodes(rfs.JoinInodes(rs), maxBytes)
}
