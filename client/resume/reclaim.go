package resume

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/locks"
)

// A new session reclaims each file in these steps:
//
//	AwaitEnd    of the old sessions in the file's group, which would take the new one for another client
//	reopen      each handle. Other clients drop their caches, as for any open
//	relock      each lock, without waiting
//	Untouched   ask the service whether others may have written or locked the file since the session expired.
//	            From here on they cannot do so unnoticed
//	rewrite     the unwritten bytes, if nobody else could write the file

// An openFile is a file with handles or locks. FS.mu guards the lists.
type openFile struct {
	id      rfs.InodeID
	handles []*File
	locks   []locks.Lock

	oldPages atomic.Bool // the kernel may have pages that others have overwritten
	claim    *claim      // nil once the file is reclaimed; set under FS.mu
}

// A claim holds what a lost session left unfinished in a file. It is kept until a later session has reclaimed the
// file.
type claim struct {
	sessions []rfs.SessionID // that one, and those that were lost while they reclaimed
	client.Remains
	done   chan struct{} // closed when the file is reclaimed
	passed atomic.Bool   // a recall has stopped waiting for that
}

// file returns the entry of a file, and creates it if necessary. mu is held.
func (fs *FS) file(id rfs.InodeID) *openFile {
	if fs.files[id] == nil {
		fs.files[id] = &openFile{id: id}
	}
	return fs.files[id]
}

// forget drops an entry without handles and locks. mu is held.
func (fs *FS) forget(of *openFile) {
	if len(of.handles)+len(of.locks) == 0 {
		delete(fs.files, of.id)
	}
}

func (fs *FS) remove(f *File) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if i := slices.Index(f.of.handles, f); i >= 0 {
		f.of.handles = slices.Delete(f.of.handles, i, i+1)
		fs.forget(f.of)
	}
}

func (fs *FS) openFiles() []*openFile {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return slices.Collect(maps.Values(fs.files))
}

// collect saves the unwritten data of a client whose session is lost, as claims, and retires the client. No calls run
// until the next term, so the set of handles cannot change.
func (fs *FS) collect(old *client.FS) {
	for _, of := range fs.openFiles() {
		cl := &claim{done: make(chan struct{})}
		for _, f := range of.handles {
			left := peek(f, (*client.File).Remains)
			if left.Lost != nil && f.writes() {
				f.fail(lost("%v", left.Lost))
			}
			cl.Unwritten, cl.End = append(cl.Unwritten, left.Unwritten...), max(cl.End, left.End)
		}
		for _, f := range of.handles {
			// This frees memory. The error only says that the session is lost.
			_ = peek(f, func(h *client.File) error { return h.Close(old.Context()) })
		}
		fs.mu.Lock()
		of.claim = cmp.Or(of.claim, cl)
		of.claim.sessions = append(of.claim.sessions, old.Session())
		fs.mu.Unlock()
	}
	unreported := old.Retire()
	if len(unreported) > 0 {
		fs.losses.Add(1)
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, id := range unreported {
		fs.unreported[id] = struct{}{}
	}
}

// reclaims is how many files are reclaimed concurrently.
const reclaims = 16

// reclaimAll reclaims all open files. It fails only if ctx has ended or the new session is lost, too.
func (fs *FS) reclaimAll(ctx context.Context, c *client.FS) error {
	call := &pause.Either{First: ctx, Second: c.Context()}
	defer call.End()
	return parallel.Each(fs.openFiles(), reclaims, func(of *openFile) error {
		if err := fs.reclaim(call, c, of); err != nil {
			return err
		}
		fs.mu.Lock()
		defer fs.mu.Unlock()
		close(of.claim.done)
		of.claim = nil
		return nil
	})
}

// cutShort reports whether err comes from a cancellation or another lost session, rather than from the file.
func cutShort(ctx context.Context, err error) bool {
	return err != nil && (ctx.Err() != nil || errors.Is(err, rfs.ErrSessionLost))
}

// stakes returns the locks of a file, and whether it has locks or writers.
func (fs *FS) stakes(of *openFile) (held []locks.Lock, has bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return slices.Clone(of.locks), len(of.locks) > 0 || slices.ContainsFunc(of.handles, (*File).writes)
}

// awaitEnds returns when no lost session has the file. After any other error the reclaim finds out what is left.
func (of *openFile) awaitEnds(ctx context.Context, c *client.FS) error {
	meta, ok := c.Meta().(passing)
	if !ok {
		return nil
	}
	for _, id := range of.claim.sessions {
		if err := persist(ctx, func() error { return meta.AwaitEnd(ctx, of.id, id) }); cutShort(ctx, err) {
			return err
		}
	}
	return nil
}

func (fs *FS) reclaim(ctx context.Context, c *client.FS, of *openFile) error {
	if _, has := fs.stakes(of); has {
		if err := of.awaitEnds(ctx, c); err != nil {
			return err
		}
	}
	if err := of.reopen(ctx, c); err != nil {
		return err
	}
	held, has := fs.stakes(of) // a program may have unlocked meanwhile
	if !has {
		return nil
	}
	refused := map[owner]bool{}
	for i := range held {
		err := persist(ctx, func() error { return c.Lock(ctx, of.id, held[i].Spec(), false) })
		if cutShort(ctx, err) {
			return err
		} else if err != nil {
			refused[ownerOf(&held[i])] = true
		}
	}
	var spared attr.Uses
	if err := persist(ctx, func() (err error) {
		spared, err = c.Untouched(ctx, of.id, of.claim.sessions[0])
		return err
	}); cutShort(ctx, err) {
		return err
	}
	for i := range held {
		if l := &held[i]; spared&attr.UseWriteLock == 0 || l.Type == attr.WriteLock && spared&attr.UseReadLock == 0 {
			refused[ownerOf(l)] = true
		}
	}
	for who := range refused {
		fs.loseLocks(of, who)
		all := attr.LockSpec{Owner: who.number, Flock: who.flock, Type: attr.Unlock, End: ^uint64(0)}
		if err := persist(ctx, func() error { return c.Lock(ctx, of.id, all, false) }); cutShort(ctx, err) {
			return err
		}
	}
	// Unwritten bytes may depend on a lock, so they are discarded if any lock was lost.
	return of.restore(ctx, c, spared&attr.UseWrite != 0 && len(refused) == 0)
}

// reopen opens all handles in the new session. That includes those that have failed: the kernel keeps pages of a file
// while it is open, and relies on recalls for them.
func (of *openFile) reopen(ctx context.Context, c *client.FS) error {
	for _, f := range of.handles {
		var h *client.File
		err := persist(ctx, func() (err error) {
			h, err = c.Open(ctx, of.id, f.reopenFlags())
			return err
		})
		switch {
		case err == nil:
			f.handle.Store(h)
		case cutShort(ctx, err):
			return err
		default:
			f.fail(lost("%v was removed, or cannot be opened again: %v", of.id, err))
		}
	}
	return nil
}

// reopenFlags returns the flags with which another session opens the handle's file.
func (f *File) reopenFlags() client.OpenFlags {
	if peek(f, (*client.File).IsWriter) { // others must not cache the file before its unwritten bytes and pages are back
		return f.flags &^ client.OpenReadFirst
	}
	return f.flags
}

// restore writes the unwritten bytes, if the file is untouched. The handles that are open for writing fail if bytes
// are lost.
func (of *openFile) restore(ctx context.Context, c *client.FS, untouched bool) error {
	of.oldPages.Store(!untouched)
	var err error
	switch cl := of.claim; {
	case untouched && (len(cl.Unwritten) > 0 || cl.End > 0):
		err = of.rewrite(ctx, c)
	case len(cl.Unwritten) > 0:
		err = errTouched
	}
	if err == nil || cutShort(ctx, err) {
		return err
	}
	for _, f := range of.handles {
		if f.writes() {
			f.fail(lost("unwritten bytes of %v are lost: %v", of.id, err))
		}
	}
	return nil
}

// rewrite puts the unwritten bytes into the new client's buffers. It does not wait for the targets, because one
// unreachable target would hold up all files.
func (of *openFile) rewrite(ctx context.Context, c *client.FS) error {
	i := slices.IndexFunc(of.handles, func(f *File) bool { return f.writes() && f.err() == nil })
	if i < 0 {
		return nil
	}
	h := of.handles[i].handle.Load()
	for _, p := range of.claim.Unwritten {
		if err := persist(ctx, func() error {
			if err := of.checkUntouched(ctx, c); err != nil {
				return err
			}
			return h.Rewrite(ctx, p)
		}); err != nil {
			return err
		}
	}
	if h.Size() < of.claim.End { // the open has waited up to 10 s for the targets to report the size
		return errors.New("the targets lack the end of the file")
	}
	return nil
}

var errTouched = errors.New("another client may have written the file")

// checkUntouched asks the service again, once a recall has let another client pass.
func (of *openFile) checkUntouched(ctx context.Context, c *client.FS) error {
	if !of.claim.passed.Load() {
		return nil
	}
	spared, err := c.Untouched(ctx, of.id, of.claim.sessions[0])
	if err == nil && spared&attr.UseWrite == 0 {
		of.oldPages.Store(true)
		return errTouched
	}
	return err
}

// recallTime limits how long a recall waits for a file to be reclaimed, because reclaiming may in turn be waiting for
// the recall.
const recallTime = 2 * time.Second

// recalled handles a recall. It first waits for the file to be reclaimed, so that its unwritten bytes cannot overwrite
// the newer ones of the other client.
func (fs *FS) recalled(id rfs.InodeID) {
	fs.mu.Lock()
	var cl *claim
	if of := fs.files[id]; of != nil {
		cl = of.claim
	}
	fs.mu.Unlock()
	if cl != nil {
		pause.Until(context.Background(), recallTime, cl.done)
		cl.passed.Store(true)
	}
	fs.recall(id)
}

// dropPages makes the kernel write back and drop the pages that it read in earlier sessions.
func (fs *FS) dropPages(files []*openFile) {
	_ = parallel.Each(files, reclaims, func(of *openFile) error {
		fs.recall(of.id)
		of.oldPages.Store(false)
		return nil
	})
}
