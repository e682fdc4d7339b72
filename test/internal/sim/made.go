package sim

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"rfs"
	"rfs/client"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// In a separate directory, all clients create and remove files under the same few names. The directory may be
// delegated to one client, which reports its changes later. If that client dies, changes that no other client can have
// seen may be undone. Some files contain their own inode number, and clients that find such a file check it.
const madeNames = 3

func madeName(i int) string { return fmt.Sprint("m", i) }

// dirOf returns the directory that has a name, and the user who owns its files.
func (w *worker) dirOf(name int) (rfs.InodeID, uint32) {
	if name < madeNames {
		return w.c.dirs[1], 0
	}
	return w.c.dirs[3], crowdUser
}

// isSeenBy reports whether p, a later call of another client, must have seen the change o. In the crowd's directory
// that is only true if p uses the same name.
func (o *madeOp) isSeenBy(p *madeOp) bool { return p.name == o.name || max(o.name, p.name) < madeNames }

type madeVerb string

const (
	doMake   madeVerb = "make"
	doRemove madeVerb = "remove"
	doLook   madeVerb = "look up"
	undo     madeVerb = "undo" // rolls back changes of a client that died
)

// A madeOp is a call that changed or looked up one of the names.
type madeOp struct {
	client    string
	verb      madeVerb
	name      int
	inode     rfs.InodeID   // the inode made, removed or found; 0 after ErrExist or ErrNotFound
	before    []rfs.InodeID // undo: inodes that the name may have again
	call, ret int64         // when it began and returned, as numbers of history.seq; ret 0: its client died
	at        time.Duration
	synced    bool
	written   bool // the file holds its inode's number
	unread    bool // the client does not open the file that it finds
}

func (o *madeOp) String() string {
	return fmt.Sprintf("%v..%v at %v %s: %s %s: %v %v", o.call, o.ret, o.at, o.client, o.verb, madeName(o.name), o.inode, o.before)
}

// unknown stands for the inode of a file whose creator died before it learnt the inode's number.
const unknown = ^rfs.InodeID(0)

var made = (&porcupine.NondeterministicModel{
	Init: func() []any { return []any{rfs.InodeID(0)} },
	Step: func(state, input, _ any) (next []any) {
		is, o := state.(rfs.InodeID), input.(*madeOp)
		there := is != 0 && (is == o.inode || is == unknown)
		switch {
		case o.verb == undo:
			next = []any{is}
			for _, ino := range o.before {
				next = append(next, ino)
			}
		case o.ret == 0 && o.verb == doMake && is == 0:
			next = []any{is, unknown}
		case o.ret == 0 && o.verb == doRemove:
			next = []any{is, rfs.InodeID(0)}
		case o.ret == 0:
			next = []any{is}
		case o.verb == doMake && o.inode != 0 && is == 0, o.verb == doLook && there:
			next = []any{o.inode}
		case o.verb == doMake && o.inode == 0 && is != 0, o.verb != doMake && o.inode == 0 && is == 0:
			next = []any{is}
		case o.verb == doRemove && there:
			next = []any{rfs.InodeID(0)}
		}
		return next
	},
}).ToModel()

// checkMade returns an error if one of the names was not linearizable.
func (h *history) checkMade() error {
	for name := range allNames {
		var ops []porcupine.Operation
		var s strings.Builder
		for _, o := range h.made {
			if o.name != name || o.ret == 0 && o.verb == doLook {
				continue
			}
			fmt.Fprintln(&s, " ", o)
			ops = append(ops, porcupine.Operation{Input: o, Call: o.call, Return: cmp.Or(o.ret, h.seq+1)})
		}
		if porcupine.CheckOperationsTimeout(made, ops, 10*time.Second) != porcupine.Ok {
			return fmt.Errorf("no order of these explains %s:\n%s", madeName(name), &s)
		}
	}
	return nil
}

// noteDeath notes that a client is killed now. Its worker may hear of that later.
func (h *history) noteDeath(client string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deaths[client], _ = h.tick()
}

// undone records that a client is gone, and that its unsynced changes may be rolled back. If the client was killed, a
// change must survive if another client can have seen it, by making a call between the change and the death.
func (h *history) undone(client string, died bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.seq++
	last, death := int64(0), h.deaths[client]
	told := func(o *madeOp) bool {
		return o.synced || died && slices.ContainsFunc(h.made, func(p *madeOp) bool {
			return p.client != client && o.isSeenBy(p) && p.call > o.ret && p.ret > 0 && p.ret < death
		})
	}
	before := [allNames][]rfs.InodeID{}
	for _, o := range h.made {
		if o.client != client || o.ret == 0 {
			continue
		}
		last = o.ret
		if o.verb == doLook || o.inode == 0 || told(o) {
			continue
		}
		was := o.inode
		if o.verb == doMake {
			was = 0
		}
		before[o.name] = append(before[o.name], was)
		o.synced = true // so that a later client with the same name does not undo it again
	}
	for name, was := range before {
		if len(was) > 0 {
			h.made = append(h.made, &madeOp{client: client, verb: undo, name: name, before: was, call: last, at: time.Since(h.began)})
		}
	}
}

// makeSome creates, removes, looks up or rewrites a file under one of the names, or syncs their directory.
// Occasionally it works on the checkpoints instead.
func (w *worker) makeSome(ctx context.Context) error {
	if w.rng.IntN(10) == 0 {
		err := w.m.SyncDir(ctx, w.c.dirs[1])
		if err == nil {
			w.h.syncMade(w.name)
		}
		return err
	}
	if w.rng.IntN(10) == 0 {
		return w.useCheckpoints(ctx)
	}
	if w.rng.IntN(30) == 0 {
		return w.watchMade(ctx)
	}
	if w.rng.IntN(8) == 0 {
		return w.rewriteMade(ctx, madeName(w.rng.IntN(madeNames)))
	}
	return w.madeStep(ctx, &madeOp{name: w.rng.IntN(madeNames), verb: []madeVerb{doMake, doRemove, doLook}[w.rng.IntN(3)]})
}

func (h *history) syncMade(client string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, o := range h.made {
		o.synced = o.synced || o.client == client && o.name < madeNames && o.ret > 0
	}
}

func (w *worker) madeStep(ctx context.Context, o *madeOp) error {
	h := w.h
	h.mu.Lock()
	o.client = w.name
	o.call, o.at = h.tick()
	h.made = append(h.made, o)
	h.mu.Unlock()
	var a attr.Attr
	var err error
	dir, user := w.dirOf(o.name)
	if o.verb != doLook {
		w.m.kept[o.name] = keptName{} // a kernel knows of its own changes
	}
	isDir := w.c.isGrouped() && o.name == borderName
	switch {
	case o.verb == doMake && isDir:
		a, err = w.c.mkdir(ctx, w.m, dir, madeName(o.name), user, w.rng.Int())
	case o.verb == doRemove && isDir:
		a, err = w.m.Rmdir(ctx, dir, madeName(o.name))
	case o.verb == doMake:
		if o.written = w.rng.IntN(2) == 0; o.written {
			later := w.rng.Int64N(slots) * stripeSize
			if user == crowdUser { // its files go into packs
				later = 0
			}
			a, o.written, err = w.makeFull(ctx, dir, madeName(o.name), user, 8, later)
		} else {
			a, err = w.m.Mknod(ctx, dir, madeName(o.name), attr.MknodSpec{Mode: attr.TypeFile | 0o644, UID: user})
		}
	case o.verb == doRemove:
		a, err = w.m.Unlink(ctx, dir, madeName(o.name))
	default:
		if a, err = w.lookThrough(ctx, o.name); err == nil && !o.unread && !isDir {
			err = w.readMade(ctx, o.call, a.Inode)
		}
	}
	if errors.Is(err, rfs.ErrQuota) { // nothing was made
		h.mu.Lock()
		defer h.mu.Unlock()
		h.made = slices.DeleteFunc(h.made, func(x *madeOp) bool { return x == o })
		return nil
	}
	if err != nil && !errors.Is(err, rfs.ErrExist) && !errors.Is(err, rfs.ErrNotFound) {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	o.ret, _ = h.tick()
	if err == nil {
		o.inode = a.Inode
	}
	return nil
}

// readMade reads a file if it still exists. If the file was written earlier than the time before, it must contain its
// inode number.
func (w *worker) readMade(ctx context.Context, before int64, ino rfs.InodeID) error {
	f, err := w.m.Open(ctx, ino, client.OpenRead)
	if errors.Is(err, rfs.ErrStale) {
		return nil
	}
	if err != nil {
		return err
	}
	var p [8]byte
	n, err := f.ReadAt(ctx, p[:], 0)
	// An open file must stay readable while its session lasts. But replicas of release 0.1 keep answering a session
	// that has ended, and return ErrStale if the file has been deleted since. Today's code cannot change their answer.
	// So that error is tolerated only in clusters that began with that release, and only if the next call shows that
	// the session is lost.
	if errors.Is(err, rfs.ErrStale) && w.c.born == placement.Version1 {
		if _, err := w.m.Open(ctx, ino, client.OpenRead); errors.Is(err, rfs.ErrSessionLost) {
			return err
		}
	}
	w.h.mu.Lock()
	written := slices.ContainsFunc(w.h.made, func(o *madeOp) bool { return o.written && o.inode == ino && o.ret > 0 && o.ret < before })
	w.h.mu.Unlock()
	// A stat by another client makes a writer report its size before it has sent the bytes. If the writer then dies,
	// ErrCorrupt is the right answer (docs/user/crashes.md), since zeros would hide the loss. A file that was written
	// and closed before the lookup began has no such excuse.
	unsent := !written && errors.Is(err, rfs.ErrCorrupt)
	if err != nil && !errors.Is(err, io.EOF) && !unsent {
		return errors.Join(err, f.Close(ctx))
	}
	if written && binary.BigEndian.Uint64(p[:]) != uint64(ino) {
		// The client may not know yet that its session has ended, and the file and its bytes may have been deleted
		// since.
		if _, err := w.m.Open(ctx, ino, client.OpenRead); errors.Is(err, rfs.ErrSessionLost) {
			return err
		}
		return fmt.Errorf("file %v has %x in it", ino, p[:n])
	}
	return f.Close(ctx)
}

// rewriteMade rewrites the inode number in a file, or truncates the file to a size that keeps the number. That moves a
// small file out of its pack.
func (w *worker) rewriteMade(ctx context.Context, name string) error {
	a, err := w.m.Lookup(ctx, w.c.dirs[1], name)
	if errors.Is(err, rfs.ErrNotFound) || a.IsDir() {
		return nil
	}
	if err != nil {
		return err
	}
	f, err := w.m.Open(ctx, a.Inode, client.OpenWrite)
	if errors.Is(err, rfs.ErrStale) {
		return nil
	}
	if err != nil {
		return err
	}
	err = retryOnNoSpace(ctx, func() error {
		if w.c.released == nil && w.rng.IntN(2) == 0 { // targets of release 0.1 keep zeros of files that are removed meanwhile
			return errors.Join(f.Truncate(ctx, int64(8+w.rng.IntN(grain))), f.Flush(ctx))
		}
		_, err := f.WriteAt(ctx, binary.BigEndian.AppendUint64(nil, uint64(a.Inode)), 0)
		return errors.Join(err, f.Flush(ctx))
	})
	if errors.Is(err, rfs.ErrQuota) {
		err = nil
	}
	return errors.Join(err, f.Close(ctx))
}
