package mount

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/handover"
	"rfs/mount/internal/pinned"
)

// A mount passes to a successor (takeover.go) while it stands still. Then no request is under way, the servers have all
// that was written, and the kernel has only clean pages of files that nobody writes. What is left fits into tables
// (tables.go). These steps lead there:
//
//  1. The kernel may cache no more names, and forgets those that it has. Most dirty bytes are synced. Programs go on.
//  2. The rings and new calls are held (hold.go), and those under way end. Waits for locks and events are held, too.
//  3. The same follows for the requests that lock pages.
//  4. The kernel writes and drops the pages of files that somebody writes.
//  5. The client syncs.
//
// A held request can still block one that is under way, through a lock of the kernel or through another node. So a step
// that takes too long lets all requests go, and the next attempt has more patience.

const (
	// namesTime is longer than the kernel keeps the names of a delegated directory.
	namesTime = 900 * time.Millisecond
	// The patience with one step doubles at every second attempt.
	firstPatience, attempts = 250 * time.Millisecond, 12
	// flushPatience is how many times longer the steps that write may take.
	flushPatience = 8
	// A successor may take openTime, and fileTime for each open file.
	openTime, fileTime = 20 * time.Second, 2 * time.Millisecond
	// heldPlaces is how many held requests may be asynchronous without keeping write-back out (limitedCalls).
	heldPlaces = maxExtraPlaces / 2
)

var errBusy = errors.New("calls under way or the sync take too long: see `rfs status` and `rfs trace`, and try again")

// HandOver passes the mount to the process at the other end of conn, which calls TakeOver in the given session. Programs
// have waited for as long as the result lies back. The caller then closes Config.FS, and sends an Answer, upon which the
// successor serves.
//
// If it fails, it calls dismiss to end that process and its session, and goes on serving. It is meant for rfs's own
// command, and only one call may be under way.
func (s *Server) HandOver(ctx context.Context, conn *net.UnixConn, to rfs.SessionID, nonce uint64, dismiss func()) (paused time.Time, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.fs.calls.Any(), func() { cancel(errors.New("the mount has ended")) })()
	defer s.fs.records.shareWith(to, nonce)()
	s.fs.hold.near.Store(true)
	defer s.fs.hold.near.Store(false)
	st := &standstill{Server: s, undoVoid: func() {}}
	if err = st.reach(ctx); err == nil {
		err = st.pass(ctx, conn)
	}
	if err != nil {
		dismiss()
		st.undoVoid()
		st.end()
		return st.since, err
	}
	s.Wait()
	return st.since, nil
}

// A standstill is the predecessor's side of a handover.
type standstill struct {
	*Server
	since time.Time
	state *handover.State
	fds   handover.Descriptors

	undoVoid func()
}

// reach makes attempts until the mount stands still.
func (st *standstill) reach(ctx context.Context) error {
	forgotten := time.Now().Add(namesTime)
	for i, waited := 0, time.Duration(0); ; i++ {
		if err := withPatience(ctx, time.Minute, st.syncAhead); err != nil {
			return err
		}
		pause.For(ctx, time.Until(forgotten))
		st.since = time.Now().Add(-waited)
		patience := firstPatience << (i / 2)
		err := st.attempt(ctx, patience)
		if !errors.Is(err, errBusy) || i == attempts-1 {
			return err
		}
		st.cfg.Log.Info("the handover lets programs go on, and tries again", "err", err)
		st.end()
		held := time.Since(st.since) - waited
		waited += held
		pause.For(ctx, pause.Jitter(held))
	}
}

// syncAhead shortens the standstill. Above all, a file whose targets are away stops no other program here.
func (st *standstill) syncAhead(ctx context.Context) error {
	if err := st.fs.dropPages(ctx, st.fs.openFiles(func(f *file) bool { return f.kept.mayBeDirty() })); err != nil {
		return err
	}
	return st.fs.c.SyncAhead(ctx)
}

func (st *standstill) attempt(ctx context.Context, patience time.Duration) error {
	fs, h := st.fs, st.fs.hold
	fs.limited.add(heldPlaces)
	defer fs.limited.add(-heldPlaces)
	fs.rings.hub.Hold()
	h.raise(rankCall)
	err := until(ctx, patience, func() bool {
		if fs.swarms.Busy() {
			return true
		}
		h.postponeWaits()
		return h.isIdle(rankCall) && fs.rings.hub.IsIdle()
	})
	if fs.swarms.Busy() {
		return errors.New("the node takes part in a broadcast: try again when that has ended")
	} else if err != nil {
		return err
	}
	h.raise(rankPages)
	if err := until(ctx, patience, func() bool { return h.isIdle(rankPages) }); err != nil {
		return fmt.Errorf("read pages: %w", err)
	}
	written := fs.openFiles(func(f *file) bool { return f.access != unix.O_RDONLY || f.Shared() || fs.pages.hasReads(f.Inode()) })
	if err := st.emptyKernel(ctx, patience*flushPatience, written); err != nil {
		return fmt.Errorf("write mapped pages: %w", err)
	}
	return withPatience(ctx, patience*flushPatience, func(ctx context.Context) error { return st.export(ctx, written) })
}

// emptyKernel drops the pages of files, and then holds all requests.
func (st *standstill) emptyKernel(ctx context.Context, patience time.Duration, files []rfs.InodeID) error {
	fs := st.fs
	if st.holdsStores() {
		return errBusy
	}
	fs.kept.endLeases()
	if err := withPatience(ctx, patience, func(ctx context.Context) error { return st.fs.dropPages(ctx, files) }); err != nil {
		return err
	}
	fs.hold.raise(rankWriteBack)
	err := until(ctx, patience, func() bool { return fs.hold.isIdle(rankWriteBack) && fs.pins.own.opening.Load() == 0 })
	if err == nil && st.holdsStores() {
		return errBusy
	}
	return err
}

func (fs *fileSystem) dropPages(ctx context.Context, files []rfs.InodeID) error {
	const atOnce = 32
	return parallel.Each(files, atOnce, func(ino rfs.InodeID) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return pause.Await(ctx, fs.pages.startDropWith(ino, recallLull))
	})
}

// holdsStores reports whether a held request has the stores into a mapping, or may keep the kernel from sending them.
// Only this process knows which bytes of these pages have changed.
func (st *standstill) holdsStores() bool {
	return slices.ContainsFunc(st.fs.hold.requests(), func(r []byte) bool {
		if !truncates(r) {
			return isWriteBack(r)
		}
		f, ok := st.fs.files.find(func(f *file) bool { return f.mapped.Load() && f.Inode() == node(header(r).NodeId) })
		return ok && f.kept.mayBeDirty()
	})
}

func isWriteBack(request []byte) bool { return rankOf(request) == rankWriteBack }

// noteHeld implements hold.onHeld. A direct READ may have pinned mapped pages, which do not age meanwhile.
func (fs *fileSystem) noteHeld(request []byte) (leave func()) {
	if !isForget(request) {
		fs.pins.dev.requests.Keep(request)
	}
	if header(request).Opcode != opRead || rankOf(request) != rankCall {
		return fs.pages.avoidHeld(request)
	}
	turn := fs.pins.BeginRead()
	return func() { fs.pins.EndRead(turn) }
}

// avoidHeld makes drops go around the pages that a request has locked.
func (ps *pages) avoidHeld(request []byte) (leave func()) {
	in := asIO(request)
	ino, off := node(in.NodeId), int64(in.Offset)
	switch {
	case rankOf(request) != rankPages:
	case in.Opcode == opRead:
		return ps.upgrades.enter(&pageSpan{ino, off, int64(in.Size)})
	case in.Opcode == opWrite:
		if w, left := newBufferedWrite(ino, off, int(in.Size)), make(chan struct{}); w.last.n > 0 {
			ps.buffered.begin(w)
			go ps.avoidLocked(w, left)
			return func() {
				close(left)
				ps.buffered.end(w)
			}
		}
	}
	return func() {}
}

// pass sends the state and the held requests. If the successor accepts both, this process stops serving.
func (st *standstill) pass(ctx context.Context, conn *net.UnixConn) (err error) {
	limit := openTime + fileTime*time.Duration(len(st.state.Files)+len(st.state.Client.Locks))
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("the new process has not opened the files within %v", limit.Round(time.Second)))
	defer cancel()
	err = st.fs.pins.Export(st.state, &st.fds)
	if err == nil {
		_, err = handover.Ask(ctx, conn, st.state, st.fds)
	}
	if pinned.EndExport(st.state, st.fds); err != nil {
		return err
	}
	end := st.dev.stopReading()
	defer func() { end(err == nil) }()
	err = until(ctx, time.Second, func() bool { return st.fs.hold.isIdle(rankWriteBack) })
	requests := st.fs.hold.requests()
	switch {
	case err != nil:
		return err
	case slices.ContainsFunc(requests, isWriteBack):
		return errors.New("a program has stored into a mapping meanwhile: try again")
	case st.fs.c.Session() != st.state.Client.Session || time.Until(st.cfg.FS.Meta().LeaseUntil()) <= 0:
		return errors.New("the mount has lost contact with the metadata service meanwhile: try again")
	}
	st.undoVoid = st.fs.records.void() // the holder must not start a second successor
	if _, err := handover.Ask(ctx, conn, handover.Requests{All: requests}, nil); err != nil {
		return err
	}
	st.guards().stop() // from now on, the death of this process must not abort the connection
	st.fs.c.Withdraw()
	return nil
}

// end lets programs go on.
func (st *standstill) end() {
	st.dev.replay(st.fs.hold.lift())
	st.fs.rings.hub.Resume()
}

// openFiles returns the inodes for which one of the kernel's handles matches.
func (fs *fileSystem) openFiles(matches func(*file) bool) (inodes []rfs.InodeID) {
	for _, f := range fs.files.list() {
		if f.kept != nil && matches(f) {
			inodes = append(inodes, f.Inode())
		}
	}
	slices.Sort(inodes)
	return slices.Compact(inodes)
}

// isOwn implements hold.exempt.
func (r *ownRequests) isOwn(h *fuse.InHeader) bool { return r.opens(h) != nil }

// withPatience runs a step, and fails with errBusy if that takes too long. It cancels it without a deadline, which
// a sync would take for a failure.
func withPatience(ctx context.Context, patience time.Duration, step func(context.Context) error) error {
	inner, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	defer time.AfterFunc(patience, cancel).Stop()
	switch err := step(inner); {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil && inner.Err() != nil:
		return errBusy
	default:
		return err
	}
}

// until polls a condition. That spares each request the cost of signalling its end.
func until(ctx context.Context, patience time.Duration, met func() bool) error {
	return withPatience(ctx, patience, func(ctx context.Context) error {
		for !met() {
			if !pause.For(ctx, time.Millisecond) {
				return ctx.Err()
			}
		}
		return nil
	})
}
