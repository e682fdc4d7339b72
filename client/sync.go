package client

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"sync"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

// sync makes all that was written to the file durable: it writes what is dirty,
// has each target that took bytes since the last SYNC make them durable, and
// commits size and mtime meanwhile.
//
// A target that is lost, or restarts, before its SYNC may have lost writes that it
// acknowledged. The other members of the slot have them, and it compares its shards with theirs before
// it serves again. So SYNC need succeed only on the live members, as long as k
// of them have every write. If fewer had a write when another member was
// compared with them, its bytes may be gone: the map says so (Slot.Lost), and sync fails.
//
// With whole, sync also covers what other clients have written to the file.
func (ino *inode) sync(ctx context.Context, whole bool) error {
	ctx, done := ino.fs.callContext(ctx)
	defer done()
	if err := ino.precede(ctx); err != nil {
		return err
	}
	hidden := ino.hiddenWrites()
	if err := ino.flush(ctx); err != nil {
		return err
	}
	told := make(chan error, 1)
	go func() { told <- ino.tellAttr(ctx) }() // the metadata's disks and those of the targets need not wait for each other
	err := ino.syncTouched(ctx, whole, hidden)
	return cmp.Or(err, <-told)
}

// syncTouched has the targets make durable what they have taken of the file, which includes so many hidden writes.
func (ino *inode) syncTouched(ctx context.Context, whole bool, hidden uint64) error {
	select { // a second sync must not return before the first, which took the touched slots over, is done
	case ino.syncing <- struct{}{}:
		defer func() { <-ino.syncing }()
	case <-ctx.Done():
		return ended(ctx)
	}
	ino.mu.Lock()
	touched, foreign := maps.Clone(ino.touched), ino.foreign || ino.cache == attr.CacheNone
	clear(ino.touched)
	ino.foreign = ino.cache == attr.CacheNone || foreign && !whole
	ino.mu.Unlock()
	ino.fs.commits.push(ctx)
	var err error
	if foreign && whole {
		err = ino.touchForeign(ctx, touched)
	}
	if err == nil {
		err = ino.syncSlots(ctx, touched)
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if err != nil {
		maps.Copy(ino.touched, touched)
		ino.foreign = ino.foreign || foreign
		return fmt.Errorf("sync %v: %w", ino.id, err)
	}
	ino.hidden.synced = max(ino.hidden.synced, hidden)
	return nil
}

// touchForeign has other clients write what they keep of the file, and adds all slots with bytes of it to touched.
func (ino *inode) touchForeign(ctx context.Context, touched map[change]bool) error {
	if err := ino.beginUse(ctx); err != nil {
		return err
	}
	defer ino.endUse()
	size, err := ino.sizeNow(ctx, 0, math.MaxInt64)
	if err != nil {
		return err
	}
	l, m := ino.layout, ino.fs.Map()
	if at := ino.placeNow(); at.Pack != 0 {
		l = at.Layout(l)
	}
	if pool := m.Pool(l.Pool); pool != nil && size > 0 {
		for _, s := range pool.SlotsOf(l, 0, size) {
			touched[changeNow(&s)] = true
		}
	}
	return nil
}

// precede waits until the metadata service knows this client's earlier changes of names, if the file has bytes to write. Else these bytes could outlive
// the client while a file that it closed before does not.
func (ino *inode) precede(ctx context.Context) error {
	ino.mu.Lock()
	dirty := len(ino.dirty) > 0
	ino.mu.Unlock()
	if dirty {
		return ino.fs.meta.Precede(ctx, ino.id)
	}
	return nil
}

// tellAttr returns when the metadata service has durably stored size and mtime, and the file's names.
func (ino *inode) tellAttr(ctx context.Context) error {
	if err := ino.commitAttr(ctx); err != nil {
		return err
	}
	return ino.fs.meta.Settle(ctx, ino.id)
}

// A change says that writes of this client to a slot were completed in one of the epochs.
type change struct {
	slot rfs.SlotID
	in   placement.Epochs
}

// changeNow returns the change of a slot in its current epoch.
func changeNow(s *placement.Slot) change {
	return change{s.ID, placement.Epochs{First: s.Epoch, End: s.Epoch + 1}}
}

// unsynced are the changes of a file whose last handle was closed without a sync. A sync through the next handle covers them.
type unsynced struct {
	layout  rfs.Layout
	touched map[change]bool
	lost    error // inode.unsyncedLoss: why bytes were lost
	since   time.Time
}

// unsyncedFor is how long the client remembers them. Targets sync by themselves every few seconds.
const unsyncedFor = time.Minute

// dropSynced forgets changes that the targets have synced by themselves.
func (fs *FS) dropSynced() {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	maps.DeleteFunc(fs.unsynced, func(_ rfs.InodeID, u unsynced) bool { return time.Since(u.since) > unsyncedFor })
}

// syncSlots sends SYNC to all live members of the slots.
func (ino *inode) syncSlots(ctx context.Context, touched map[change]bool) error {
	if len(touched) == 0 {
		return nil
	}
	fs := ino.fs
	back := retryPause
	synced := map[rfs.TargetID]bool{}
	newest := rfs.Epoch(0) // of the maps by which the targets answered
	for {
		news := fs.nextMap()
		m := fs.Map()
		pool := m.Pool(ino.layout.Pool)
		if pool == nil {
			return fmt.Errorf("pool %d: not in the cluster map: %w", ino.layout.Pool, rfs.ErrStale)
		}
		if err := ino.lostBytes(pool, touched); err != nil {
			return err
		}
		want, enough := ino.mustSync(m, pool, touched)
		all, epoch := fs.syncTargets(ctx, pool.ID, want, synced)
		newest = max(newest, epoch)
		if all && enough && newest <= m.Epoch { // a newer map may say that one of the targets had restarted
			return nil
		}
		if fs.ctx.Err() != nil {
			return ended(fs.ctx)
		}
		if newest <= m.Epoch {
			if err := fs.pause(ctx, back.Next(), news); err != nil {
				return err
			}
		}
		if err := fs.refresh(ctx); err != nil {
			return err
		}
	}
}

// lostBytes returns an error if the targets may have lost bytes, and removes their slots from
// touched. Each handle reports the loss once: a program that writes the bytes again can then sync them.
func (ino *inode) lostBytes(pool *placement.Pool, touched map[change]bool) (err error) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	for c := range touched {
		if pool.Slots[c.slot].Lost.Meet(c.in) {
			delete(touched, c)
			err = fmt.Errorf("more targets of slot %d than its %d parity shards cover were away, or lost what was not synced, since the write: bytes may be lost, write them again: %w",
				c.slot, ino.layout.M, rfs.ErrUnavailable)
			ino.lastLoss = err
		}
	}
	if err != nil {
		ino.losses++
	}
	return err
}

// mustSync returns the live targets of the touched slots, and whether they are enough.
func (ino *inode) mustSync(m *placement.Map, pool *placement.Pool, touched map[change]bool) (want map[rfs.TargetID]bool, enough bool) {
	want, enough = map[rfs.TargetID]bool{}, true
	for c := range touched {
		s := &pool.Slots[c.slot]
		whole := 0
		for i := range s.Members {
			if m.IsUp(s.Members[i]) {
				want[s.Members[i]] = true
			}
			if in := s.IncomingAt(i); m.IsUp(in) {
				want[in] = true
			}
			if m.Whole(s, i) {
				whole++
			}
		}
		enough = enough && whole >= int(ino.layout.K)
	}
	return want, enough
}

// syncTargets sends SYNC to the targets that have not answered one yet, and says
// whether all have now, and the newest map by which one answered.
func (fs *FS) syncTargets(ctx context.Context, pool rfs.PoolID, want, synced map[rfs.TargetID]bool) (all bool, newest rfs.Epoch) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	all = true
	mu.Lock() // the first answers wait until all are asked
	for t := range want {
		if synced[t] {
			continue
		}
		wg.Go(func() {
			rep, err := fs.syncTarget(ctx, t)
			st, bad := wire.DecodeTargetStat(rep.Header)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && rep.Status == wire.StatusOK && bad == nil {
				synced[t] = true
				newest = max(newest, st.MapEpoch)
				if st.Capacity-min(st.Used, st.Capacity) < st.Capacity/nearlyFull {
					fs.refusals.expect(pool)
				}
			} else {
				all = false
			}
		})
	}
	mu.Unlock()
	wg.Wait()
	return all, newest
}

// A flush is a SYNC to one target. The syncs of all files that begin before it is sent share it, so that a disk that hangs holds one request of
// each client, and not one of each file.
type flush struct {
	done chan struct{} // closed when rep and err are set
	rep  transport.Reply
	err  error
}

// syncTarget has a target make durable what it has taken so far.
func (fs *FS) syncTarget(ctx context.Context, t rfs.TargetID) (transport.Reply, error) {
	f := fs.targets.nextFlush(t)
	for {
		news := fs.nextMap()
		if !fs.Map().IsUp(t) {
			return transport.Reply{}, targetError(t, rfs.ErrUnavailable)
		}
		select {
		case <-f.done:
			return f.rep, f.err
		case <-news:
		case <-ctx.Done():
			return transport.Reply{}, ended(ctx)
		}
	}
}

// nextFlush returns the next flush of the target that is not sent yet.
func (t *targets) nextFlush(id rfs.TargetID) *flush {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.seen(id)
	if s.next == nil {
		s.next = &flush{done: make(chan struct{})}
		if !s.flushing {
			s.flushing = true
			go t.flush(id, s)
		}
	}
	return s.next
}

// flush sends one flush after the other, until none is wanted.
func (t *targets) flush(id rfs.TargetID, s *targetStats) {
	for {
		t.mu.Lock()
		f := s.next
		s.next, s.flushing = nil, f != nil
		t.mu.Unlock()
		if f == nil {
			return
		}
		f.rep, f.err = t.fs.sendSync(t.fs.ctx, id)
		close(f.done)
	}
}

// sendSync sends SYNC to one target. A slow disk may need longer than CallTimeout to flush what all clients wrote, and a SYNC that was given up
// would wait for the next flush. So the client waits as long as the target answers other requests.
func (fs *FS) sendSync(ctx context.Context, t rfs.TargetID) (transport.Reply, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	head := wire.Common{Target: t, Session: fs.Session()}
	watch := time.AfterFunc(fs.cfg.CallTimeout, func() {
		defer cancel()
		for fs.Map().IsUp(t) {
			attempt, done := context.WithTimeout(ctx, fs.cfg.CallTimeout)
			_, err := fs.targets.call(attempt, t, wire.OpTargetStat, wire.AppendCommon(nil, &head), nil, nil)
			done()
			if err != nil {
				fs.targets.report(t, err)
				return
			}
			if fs.pause(ctx, fs.cfg.CallTimeout, nil) != nil {
				return
			}
		}
	})
	defer watch.Stop()
	rep, err := fs.targets.call(ctx, t, wire.OpSync, wire.AppendCommon(nil, &head), nil, nil)
	if err != nil {
		fs.targets.report(t, err)
	}
	return rep, err
}
