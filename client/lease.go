package client

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"rfs/client/internal/work"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The lease of a file says what this client may cache of it. It is inode.cache, and changes so:
//
//	recall    another client opens the file and one of the two writes: this client writes its dirty bytes and caches none any more
//	giveUp    this client has not used the shared file for some time, and gives it up: the others may cache it again
//	claim     the next use asks the service first, which recalls the leases of the others
//	regain    the others have closed the file, or given it up: the service says so when it answers the next report of a
//	          size, or question for one, and this client claims the file
//
// A claim is one more Open of the file, which the service grants like any other, followed by its Release.

// idleCheck is how often the client looks for shared files that it does not use: half the shortest time of grant.ForIdle.
const idleCheck = 125 * time.Millisecond

// lease is guarded by the inode's mu.
type lease struct {
	cache     attr.CacheMode
	grant     uint64      // the number of the grant or recall that set cache
	givenUp   bool        // the client has given the file up
	users     int         // operations on the file's bytes under way
	claims    int         // claims under way
	regaining grant.Pause // begins with a recall
	idle      grant.Pause // begins when the client gives the file up. Its length is the time without use that leads to that
	lastUse   time.Time   // the last use, while the file was shared
	watched   bool        // it is in sharedFiles
}

func newLease() lease {
	return lease{regaining: grant.NewPause(grant.ForFile), idle: grant.NewPause(grant.ForIdle)}
}

// setCache takes over the cache mode of a grant or recall unless that is older than the one in
// force. It says whether the client has lost the right to keep written bytes. (A grant never
// lowers the mode: the service sends recalls for that, before it answers an open.)
func (ino *inode) setCache(m attr.CacheMode, order uint64) (lost bool) {
	if order < ino.grant {
		return false
	}
	ino.grant, ino.syncs.foreign = order, ino.syncs.foreign || m == attr.CacheNone
	if m == attr.CacheNone && !ino.watched {
		ino.watched, ino.lastUse = true, time.Now()
		ino.fs.shared.add(ino)
	}
	if ino.fs.cfg.NoCache {
		m = attr.CacheNone
	}
	if m < ino.cache {
		ino.buffers.Invalidate()
		ino.regaining.Begin(time.Now())
		if lost = ino.cache == attr.CacheReadWrite; lost {
			ino.size.leasedEdits = ino.size.edits
		}
	}
	if m == attr.CacheReadWrite && ino.cache != m {
		// Other clients may have written up to the size, which is exact now, and beyond it before they truncated the file.
		ino.blank.zerosFrom, ino.blank.emptyFrom = max(ino.blank.zerosFrom, ino.size.now), math.MaxInt64
	}
	if ino.cache = m; m != attr.CacheNone {
		ino.dropRanges()
	}
	return lost
}

// recall is called for the metadata service, when another client opens the file.
func (fs *FS) recall(r attr.Recall) {
	fs.mu.Lock()
	ino := fs.inodes[r.Inode]
	if len(fs.opening) > 0 && fs.earlyRecalls[r.Inode].At <= r.At {
		fs.earlyRecalls[r.Inode] = r
	}
	fs.mu.Unlock()
	if ino == nil {
		return
	}
	ino.mu.Lock()
	lost := ino.setCache(r.Mode, r.At)
	if lost {
		fs.counts.Recalls.Inc()
	}
	ino.buffers.Recalled(lost)
	ino.mu.Unlock()
	if f := fs.onRecall.Load(); f != nil {
		(*f)(r.Inode)
	}
	// The client also writes if it lost the lease before: a new leader recalls it again, and its answer means that all bytes are written.
	ino.tellAll()
}

// tellAll writes and reports all that only this client knows of the file, since another one is about to use it.
func (ino *inode) tellAll() {
	fs := ino.fs
	if err := errors.Join(ino.awaitPlaced(fs.ctx), ino.precede(fs.ctx), ino.buffers.GiveAway(fs.ctx), ino.commitAttr(fs.ctx)); err != nil {
		fs.log.Error("could not write dirty bytes for a recall", "inode", ino.id, "err", err)
	}
	fs.targets.PushCommits(fs.ctx)
}

// beginUse starts an operation on the file's bytes, which endUse ends. It first claims a file that the client had given up.
func (ino *inode) beginUse(ctx context.Context) error {
	ino.mu.Lock()
	ino.users++
	idle := ino.givenUp
	ino.mu.Unlock()
	if !idle {
		return nil
	}
	err := ino.claim(ctx)
	if err != nil {
		ino.endUse()
	}
	return err
}

func (ino *inode) endUse() {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.users--; ino.cache == attr.CacheNone {
		ino.lastUse = time.Now()
	}
}

// claim asks the service for a new grant of the file.
func (ino *inode) claim(ctx context.Context) error {
	fs := ino.fs
	ctx, done := fs.work.Call(ctx)
	defer done()
	defer fs.beginOpen(ino.id)()
	ino.mu.Lock()
	ino.claims++
	ino.mu.Unlock()
	res, err := fs.meta.Open(ctx, ino.id, attr.OpenRead)
	if err == nil {
		defer fs.meta.Release(ino.id, attr.OpenRead)
	}
	ino.mu.Lock()
	ino.claims--
	if err == nil {
		ino.adopt(&res.Attr)
		ino.setCache(res.Cache, res.Grant) // also puts the inode back into sharedFiles
		if ino.givenUp {
			ino.givenUp = false
			ino.idle.Adapt(time.Now())
		}
	}
	ino.mu.Unlock()
	return err
}

// regain claims the file in the background, since the service would grant a better lease.
func (ino *inode) regain() {
	fs := ino.fs
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if fs.cfg.NoCache || ino.givenUp || ino.claims > 0 || ino.opens == 0 || ino.buffers.Err() != nil || fs.ctx.Err() != nil || !ino.regaining.Over(time.Now()) {
		return
	}
	ino.claims++
	fs.work.Go(func() {
		err := ino.claim(fs.ctx)
		fs.log.Debug("claimed a file that no other client uses any more", "inode", ino.id, "err", err)
		ino.mu.Lock()
		ino.claims--
		ino.mu.Unlock()
	})
}

// unused reports whether no operation has used the shared file for some time. mu is held.
func (ino *inode) unused() bool {
	return ino.users+ino.claims == 0 && time.Since(ino.lastUse) >= ino.idle.Length()
}

// reportUnused reports what writes within the size of an unused file have left unreported.
func (ino *inode) reportUnused() {
	ino.mu.Lock()
	unused := ino.unused()
	if unused {
		ino.buffers.LaunchAll()
	}
	ino.mu.Unlock()
	if unused {
		if err := ino.commitAttr(ino.fs.ctx); err != nil {
			ino.fs.log.Debug("could not report the time of a write", "inode", ino.id, "err", err)
		}
	}
}

// giveUp lets other clients cache the file if this one does not use it. It returns false when it need not be called again.
func (ino *inode) giveUp() bool {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.opens == 0 || ino.buffers.Err() != nil || ino.givenUp || ino.cache != attr.CacheNone || !ino.fs.Map().Has(placement.Version2) {
		ino.watched = false
		return false
	}
	clean := ino.buffers.Clean() && !ino.size.edited() && ino.stripes.UnreportedClock() == 0
	if !ino.unused() || !clean {
		return true
	}
	// mu is held, so that this message reaches the service before any later claim.
	ino.fs.meta.Release(ino.id, attr.Idle)
	ino.givenUp, ino.watched = true, false
	ino.idle.Begin(time.Now())
	ino.dropRanges()
	return false
}

// sharedFiles are the files that this client uses without a cache, because other clients have them open.
type sharedFiles struct {
	kick chan struct{} // capacity 1: there is a file
	mu   sync.Mutex    // may be taken inside an inode's mu
	list []*inode
}

func (s *sharedFiles) add(ino *inode) {
	s.mu.Lock()
	s.list = append(s.list, ino)
	s.mu.Unlock()
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

// giveUpIdle gives up shared files that this client does not use.
func (fs *FS) giveUpIdle() {
	s := &fs.shared
	for {
		select {
		case <-s.kick:
		case <-fs.ctx.Done():
			return
		}
		if work.Pause(fs.ctx, idleCheck, nil) != nil {
			return
		}
		s.mu.Lock()
		list := s.list
		s.list = nil
		s.mu.Unlock()
		for _, ino := range list {
			ino.reportUnused()
			ino.askAlone()
			if ino.giveUp() {
				s.add(ino)
			}
		}
	}
}
