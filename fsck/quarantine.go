package fsck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/quarantine"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

// Targets keep the versions that they give up in a quarantine. The slot's leader judges these against the stripe's live
// versions. The check adds what the leader cannot know: whether a file still has these bytes, and the truncations that
// only former members have seen.

// Quarantined is a file with lost bytes that the targets' quarantines still have.
const Quarantined Kind = "quarantined"

// rescueBatch is how many stripes one worker takes at a time.
const rescueBatch = 64

var errUnordered = errors.New("it has other bytes there, which may be newer: nothing was changed")

// Restorable reports whether a repair may still bring the finding's bytes back.
func (f *Finding) Restorable() bool {
	return f.Kind == Quarantined && !f.Repaired && f.Problem != errUnordered.Error()
}

const quarantineUnchecked = "its quarantine was not checked"

// MayHideRestorable reports whether the check has left the target's quarantine out.
func (u Unchecked) MayHideRestorable() bool { return strings.HasPrefix(u.Reason, quarantineUnchecked) }

// A rescue checks a batch of quarantined stripes.
type rescue struct {
	*checker
	// trimmers are the targets that knew of a truncation of an object when its file had this change counter.
	object   rfs.InodeID
	change   uint64
	trimmers []rfs.TargetID
}

// checkQuarantines reports the stripes that can come back, and restores them if the check repairs.
func (c *checker) checkQuarantines(ctx context.Context) {
	keepers := c.listQuarantines(ctx)
	all := slices.SortedFunc(maps.Keys(keepers), func(a, b quarantine.Stripe) int {
		return cmp.Or(cmp.Compare(a.Inode, b.Inode), cmp.Compare(a.Stripe, b.Stripe))
	})
	var failed sync.Map // the slots that have not answered
	_ = parallel.Each(slices.Collect(slices.Chunk(all, rescueBatch)), lookers, func(batch []quarantine.Stripe) error {
		s := rescue{checker: c}
		for _, x := range batch {
			ref := slotRef{x.Pool, x.Slot}
			if _, is := failed.Load(ref); is {
				continue
			}
			if !c.insist(ctx, keepers[x][0], func() error { return s.check(ctx, x, keepers[x]) }) {
				failed.Store(ref, true)
			}
		}
		return ctx.Err()
	})
}

// insist repeats work on a target's quarantine with ever newer maps, and reports whether it has succeeded.
func (c *checker) insist(ctx context.Context, id rfs.TargetID, work func() error) bool {
	for began := time.Now(); ; {
		err := work()
		if err == nil {
			return true
		}
		if time.Since(began) > silence || !pause.For(ctx, 200*time.Millisecond) {
			c.skip(id, fmt.Sprintf("%s: %v", quarantineUnchecked, err))
			return false
		}
		_ = c.refresh(ctx) // on failure, the retry uses the old map
	}
}

// listQuarantines returns the live targets that keep each of the group's stripes.
func (c *checker) listQuarantines(ctx context.Context) map[quarantine.Stripe][]rfs.TargetID {
	var mu sync.Mutex
	keepers, m := map[quarantine.Stripe][]rfs.TargetID{}, c.newest()
	_ = parallel.Each(m.Targets, maxWorkers, func(t placement.Target) error {
		var r quarantine.Request
		c.insist(ctx, t.ID, func() error {
			for more := c.newest().IsUp(t.ID); more; more = r.Cursor != 0 {
				rep, err := quarantine.Stripe{}.Call(ctx, c.ask(c.newest(), answerTime), t.ID, 0, quarantine.StepList, r)
				if err != nil && !isOldRelease(err) {
					return err
				}
				mu.Lock()
				for _, x := range rep.Stripes {
					if p := m.Pool(x.Pool); p != nil && int(x.Slot) < len(p.Slots) && c.owns(x.Inode) {
						keepers[x] = append(keepers[x], t.ID)
					}
				}
				mu.Unlock()
				r.Cursor = rep.Cursor
			}
			return nil
		})
		return nil
	})
	return keepers
}

func isOldRelease(err error) bool {
	e, ok := errors.AsType[*transport.StatusError](err)
	return ok && e.Status == wire.StatusUnknownOp
}

// check deals with one stripe. After an error it may be repeated.
func (s *rescue) check(ctx context.Context, x quarantine.Stripe, keepers []rfs.TargetID) error {
	m := s.newest()
	pool, sl := slotRef{x.Pool, x.Slot}.find(m)
	size := pool.Layout(0).StripeSize()
	in := attr.Range{From: int64(x.Stripe) * size, To: (int64(x.Stripe) + 1) * size}
	isDown := func(id rfs.TargetID) bool { return !m.IsUp(id) }
	r := quarantine.Request{Keepers: slices.DeleteFunc(slices.Clone(keepers), isDown)}
	a, owned, used, err := s.askUsers(ctx, x.Inode, in)
	switch {
	case err != nil:
		return err
	case !used && s.isDeleted(x.Inode):
		return s.discard(ctx, x, r.Keepers)
	case !used, owned && in.From >= a.Size, m.SpareMembers(pool, sl) < 0, m.Leader(pool, sl) < 0:
		return nil
	case owned && !sl.Forfeited && x.Stripe >= filledStripes(&a): // readers have seen a hole
		return nil
	}
	lead := func(step uint8) (quarantine.Verdict, error) {
		rep, err := x.Call(ctx, s.ask(m, repairTime), sl.Members[m.Leader(pool, sl)], sl.Epoch, step, r)
		return rep.Verdict, err
	}
	verdict, err := lead(quarantine.StepCheck)
	if err == nil && (verdict != quarantine.Hopeless || sl.Forfeited) {
		if r.Trimmed, err = s.trimmed(ctx, m, x, a.Change); err == nil && !r.Trimmed.IsZero() {
			verdict, err = lead(quarantine.StepCheck)
		}
	}
	if isOldRelease(err) || err == nil && verdict == quarantine.Hopeless {
		return nil
	}
	obstacle := obstacleOf(m, &a, owned)
	if err == nil && s.cfg.Repair && obstacle == nil {
		verdict, err = lead(quarantine.StepRestore)
	}
	if err != nil || verdict == quarantine.Hopeless {
		return err
	}
	if verdict == quarantine.Unordered {
		obstacle = errUnordered
	}
	f := Finding{Kind: Quarantined, Stripes: 1, Repaired: s.cfg.Repair && obstacle == nil}
	if s.cfg.Repair && obstacle != nil {
		f.Problem = obstacle.Error()
	}
	if verdict != quarantine.Needless {
		s.found(f, x.Inode, in)
	}
	// In a forfeited slot another target may return with newer versions, whose order these copies prove.
	if obstacle == nil && !sl.Forfeited {
		err = s.discard(ctx, x, r.Keepers)
	}
	return err
}

// askUsers returns what askOwner does, and whether any file or snapshot has bytes in a range of the object.
func (c *checker) askUsers(ctx context.Context, object rfs.InodeID, in attr.Range) (
	a attr.Attr, owned, used bool, err error,
) {
	a, owned, err = c.askOwner(ctx, object)
	if used = owned; !used && err == nil {
		used, err = c.isInUse(ctx, object)
	}
	if !used && err == nil {
		used, err = c.isShared(ctx, object, in)
	}
	return a, owned, used, err
}

// isDeleted reports whether the metadata had no trace of an object when it was read.
func (c *checker) isDeleted(object rfs.InodeID) bool {
	n := c.names
	return n.ownerOf(object) == nil && n.packs[object] == nil && len(n.referencesTo(object)) == 0 &&
		n.missing[object] == nil && !n.lostSharer && !n.mayHaveShards(object)
}

// obstacleOf says why a file may not get bytes back now.
func obstacleOf(m *placement.Map, a *attr.Attr, owned bool) error {
	if owned && (a.Writers || len(a.Trims) > 0) {
		return errors.New("the file is being written or truncated: repeat the repair when it is closed")
	}
	for i := range m.Targets {
		if t := &m.Targets[i]; m.IsSilent(t.ID) {
			return fmt.Errorf("target %v is down, and may know of a truncation: start it, or run `rfs target lost`", t.ID)
		}
	}
	return nil
}

// trimmed returns the tag of the last truncation that has dropped a stripe. It asks all targets, because a slot that
// moves leaves that knowledge behind.
func (s *rescue) trimmed(ctx context.Context, m *placement.Map, x quarantine.Stripe, change uint64) (rfs.Tag, error) {
	if s.object != x.Inode || s.change != change {
		var up []rfs.TargetID
		for i := range m.Targets {
			if m.Targets[i].State == placement.Up {
				up = append(up, m.Targets[i].ID)
			}
		}
		_, knowing, err := s.askFloors(ctx, m, quarantine.Stripe{Inode: x.Inode, Stripe: math.MaxUint32}, up)
		if err != nil {
			return rfs.Tag{}, err
		}
		s.object, s.change, s.trimmers = x.Inode, change, knowing
	}
	highest, _, err := s.askFloors(ctx, m, x, s.trimmers)
	return highest, err
}

func (s *rescue) askFloors(ctx context.Context, m *placement.Map, x quarantine.Stripe, ids []rfs.TargetID) (
	highest rfs.Tag, knowing []rfs.TargetID, err error,
) {
	var mu sync.Mutex
	err = parallel.Each(ids, maxWorkers, func(id rfs.TargetID) error {
		rep, err := x.Call(ctx, s.ask(m, answerTime), id, 0, quarantine.StepFloor, quarantine.Request{})
		mu.Lock()
		defer mu.Unlock()
		if !rep.Trimmed.IsZero() {
			highest, knowing = slices.MaxFunc([]rfs.Tag{highest, rep.Trimmed}, rfs.Tag.Compare), append(knowing, id)
		}
		return err
	})
	return highest, knowing, err
}

// discard removes a stripe from the quarantines, if the check repairs.
func (s *rescue) discard(ctx context.Context, x quarantine.Stripe, keepers []rfs.TargetID) error {
	if !s.cfg.Repair {
		return nil
	}
	return parallel.Each(keepers, maxWorkers, func(id rfs.TargetID) error {
		_, err := x.Call(ctx, s.ask(s.newest(), answerTime), id, 0, quarantine.StepDiscard, quarantine.Request{})
		return err
	})
}
