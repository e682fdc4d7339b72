package client

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"rfs/client/internal/work"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The lease of a file says what this client may cache of it. grant.Holder has the rules, and this file sends the messages:
//
//	recall    another client opens the file and one of the two writes: this client writes its dirty bytes and caches none any more
//	giveUp    this client has not used the shared file for some time, and gives it up: the others may cache it again
//	claim     the next use asks the service first, which recalls the leases of the others
//	regain    the others have closed the file, or given it up: the service says so when it answers the next report of a
//	          size, or question for one, and this client claims the file
//
// A claim is one more Open of the file, which the service grants like any other, followed by its Release.

// idleCheck is how often the client looks for shared files that it does not use: a little more often than it can give one up.
const idleCheck = 25 * time.Millisecond

// setCache takes over the cache mode of a grant or recall, unless that is older than the one in force. It reports whether the client has
// lost the right to keep written bytes. A grant never lowers the mode: the service sends recalls for that, before it answers an open. mu is held.
func (ino *inode) setCache(m attr.CacheMode, number uint64) (lost bool) {
	was, mode, now := ino.lease.Mode, grant.Mode(m), time.Now()
	if ino.fs.cfg.NoCache && !attr.IsSnapshot(ino.id) { // that never changes
		mode = grant.None
	}
	if !ino.lease.Set(mode, number, now) {
		return false
	}
	ino.syncs.foreign = ino.syncs.foreign || m == attr.CacheNone
	if m == attr.CacheNone && !ino.watched {
		ino.watched = true
		ino.lease.Touch(now)
		ino.fs.shared.add(ino)
	}
	if mode < was {
		ino.buffers.Invalidate()
		ino.disk.version = nil
		if lost = was == grant.Write; lost {
			ino.size.leasedEdits = ino.size.edits
		}
	}
	if mode == grant.Write && was != mode {
		// Other clients may have written up to the size, which is exact now, and beyond it before they truncated the file.
		ino.blank.zerosFrom, ino.blank.emptyFrom = max(ino.blank.zerosFrom, ino.size.now), math.MaxInt64
	}
	if mode != grant.None {
		ino.dropRanges()
	}
	return lost
}

// cached reports whether this client has a lease of the whole file, so that no other one writes it. mu is held.
func (ino *inode) cached() bool { return ino.lease.Mode != grant.None }

// recall lowers the lease of a file that another client opens.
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
	buffered := ino.lease.Mode == grant.Write
	ino.mu.Unlock()
	dropPages := fs.onRecall.Load()
	if dropPages != nil && buffered { // a kernel writes dirty pages one by one, and without the lease each would wait for the targets
		(*dropPages)(r.Inode)
	}
	dropped := make(chan struct{})
	ino.dropped.Store(&dropped)
	ino.mu.Lock()
	if ino.shares.Bytes > 0 { // under the lease they need no locks of their stripes
		ino.buffers.LaunchAll()
	}
	lost := ino.setCache(r.Mode, r.At)
	if lost {
		fs.counts.Recalls.Inc()
	}
	ino.buffers.Recalled(lost)
	ino.mu.Unlock()
	if dropPages != nil {
		(*dropPages)(r.Inode)
	}
	close(dropped)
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
	ask := ino.lease.BeginUse()
	ino.mu.Unlock()
	if !ask {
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
	ino.lease.EndUse(time.Now)
}

// claim asks the service for a new grant of the file.
func (ino *inode) claim(ctx context.Context) error {
	fs := ino.fs
	ctx, done := fs.work.Call(ctx)
	defer done()
	defer fs.beginOpen(ino.id)()
	ino.mu.Lock()
	ino.lease.BeginRequest()
	ino.mu.Unlock()
	res, err := fs.meta.Open(ctx, ino.id, attr.OpenRead)
	if err == nil {
		defer fs.meta.Release(ino.id, attr.OpenRead)
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.lease.EndRequest(res.Grant, time.Now())
	if err == nil {
		ino.adopt(&res.Attr)
		ino.setCache(res.Cache, res.Grant) // also puts the inode back into sharedFiles
		ino.learnVersion(&res)
	}
	return err
}

// regain claims the file in the background, since the service would grant a better lease.
func (ino *inode) regain() {
	fs := ino.fs
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if fs.cfg.NoCache || ino.opens == 0 || ino.buffers.Err() != nil || fs.ctx.Err() != nil || !ino.lease.MayRegain(time.Now()) {
		return
	}
	ino.lease.BeginRequest()
	fs.work.Go(func() {
		err := ino.claim(fs.ctx)
		fs.log.Debug("claimed a file that no other client uses any more", "inode", ino.id, "err", err)
		ino.mu.Lock()
		ino.lease.EndRequest(0, time.Now())
		ino.mu.Unlock()
	})
}

// reportUnused writes the dirty bytes of an unused file, and reports the mtime of writes that did not change its size.
func (ino *inode) reportUnused() {
	ino.mu.Lock()
	unused := ino.lease.Unused(time.Now())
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

// giveUp lets other clients cache the file if this one does not use it. It returns true if the file must be looked at again.
func (ino *inode) giveUp() bool {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.opens == 0 || ino.buffers.Err() != nil || ino.lease.GivenUp || ino.cached() || !ino.fs.Map().Has(placement.Version2) {
		ino.watched = false
		return false
	}
	if !ino.lease.Unused(time.Now()) || !ino.isClean() {
		return true
	}
	// mu is held, so that this message reaches the service before any later claim.
	ino.fs.meta.Release(ino.id, attr.Idle)
	ino.watched = false
	ino.lease.GiveUp(time.Now())
	ino.dropRanges()
	return false
}

// isClean reports whether the targets and the service have all changes of the file. mu is held.
func (ino *inode) isClean() bool {
	return ino.buffers.Clean() && !ino.size.edited() && ino.stripes().UnreportedClock() == 0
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
	pause.Signal(s.kick)
}

// giveUpIdle gives up shared files that this client does not use.
func (fs *FS) giveUpIdle() {
	s := &fs.shared
	for pause.Await(fs.ctx, s.kick) == nil && work.Pause(fs.ctx, idleCheck, nil) == nil {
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
