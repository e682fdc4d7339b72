package sim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// From cluster version 5 on, the clients also publish files as gateways do, and read, list and remove them with
// ordinary calls. publishedPaths are relative to the top directory. d0 and d2 are the directories of made.go and
// crowd.go, which get delegated to clients. The other directories are created and removed during the run.
var publishedPaths = []string{"d0/p", "d0/q", "d2/p", "d0/s/p", "s/t/p"}

// A version identifies the file at a published path. Its number is stored in an extended attribute, and determines the
// file's bytes. The zero value means that no file has the name.
type version struct {
	number uint32
	size   int64
}

const versionXattr = "user.version"

func (v version) bytes() []byte { return numbers(rfs.InodeID(v.number), int(v.size/8)) }

func isAny(version) bool     { return true }
func isFree(v version) bool  { return v.number == 0 }
func isTaken(v version) bool { return v.number != 0 }

// A publishedOp records a call on one of the paths, for the linearizability check.
type publishedOp struct {
	client, path, text string
	needs              func(version) bool // tests the version before the call; nil: the check ignores the call
	makes              *version           // the version after the call; nil if the call only reads
	call, ret          int64              // start and end, counted by history.seq; ret is 0 if the client died
	at                 time.Duration
}

var published = (&porcupine.NondeterministicModel{
	Init: func() []any { return []any{version{}} },
	Step: func(state, input, _ any) (next []any) {
		is, o := state.(version), input.(*publishedOp)
		if o.ret == 0 {
			next = []any{is}
		}
		if o.needs(is) {
			next = append(next, *cmp.Or(o.makes, &is))
		}
		return next
	},
}).ToModel()

// checkPublished returns an error if one of the paths was not linearizable.
func (h *history) checkPublished() error {
	for _, p := range publishedPaths {
		var ops []porcupine.Operation
		var s strings.Builder
		for _, o := range h.published {
			if o.path == p && o.needs != nil && (o.ret > 0 || o.makes != nil) {
				fmt.Fprintf(&s, "  %v..%v at %v %s: %s\n", o.call, o.ret, o.at, o.client, o.text)
				ops = append(ops, porcupine.Operation{Input: o, Call: o.call, Return: cmp.Or(o.ret, h.seq+1)})
			}
		}
		if porcupine.CheckOperationsTimeout(published, ops, 10*time.Second) != porcupine.Ok {
			return fmt.Errorf("no order of these explains %s:\n%s", p, &s)
		}
	}
	return nil
}

func (w *worker) beginPublished(path string) *publishedOp {
	w.h.mu.Lock()
	defer w.h.mu.Unlock()
	o := &publishedOp{client: w.name, path: path}
	o.call, o.at = w.h.tick()
	w.h.published = append(w.h.published, o)
	return o
}

// saw records the end of a call that changed nothing, and what the call observed.
func (h *history) saw(o *publishedOp, needs func(version) bool, text ...any) {
	o.needs, o.makes, o.text = needs, nil, fmt.Sprint(text...)
	o.ret, _ = h.moment()
}

// gateway returns the worker's client if that can publish, or nil.
func (w *worker) gateway() *client.FS {
	if fs, ok := w.m.fileSystem.(todays); ok && fs.Map().Has(placement.Version5) {
		return fs.FS
	}
	return nil
}

// usePublished publishes, reads, lists or removes files.
func (w *worker) usePublished(ctx context.Context) error {
	p := publishedPaths[w.rng.IntN(len(publishedPaths))]
	switch w.rng.IntN(8) {
	case 0:
		return w.listPublished(ctx, p)
	case 1, 2:
		return w.removePublished(ctx, p)
	case 3: // read often enough that the client gets a read delegation of the directory
		for range 10 {
			if _, _, err := w.readPublished(ctx, p); err != nil {
				return err
			}
			pause.For(ctx, millis(w.rng, 6))
		}
		return nil
	}
	err := w.publishSome(ctx, p)
	if err == nil {
		_, _, err = w.readPublished(ctx, p)
	}
	return err
}

// A publication says which version to publish at which path, and how.
type publication struct {
	version
	path  string
	small bool       // try PublishBytes first
	blind bool       // the first try begins in the top directory, without a look-up
	free  bool       // the name must be free
	over  *attr.Attr // the only file that may be replaced; nil: any
	was   version    // the version of over
}

// publishSome publishes up to four versions at once, so that they share a pack. The argument first is the path of the
// first version.
func (w *worker) publishSome(ctx context.Context, first string) error {
	all := make([]publication, 1+w.rng.IntN(4))
	for i := range all {
		x := publication{path: first, small: w.rng.IntN(4) > 0, blind: w.rng.IntN(3) == 0, free: w.rng.IntN(4) == 0}
		x.version = version{w.h.write(), 8 * w.rng.Int64N(cell/8+1)}
		if w.rng.IntN(2) == 0 && i > 0 {
			x.path = publishedPaths[w.rng.IntN(len(publishedPaths))]
		}
		if w.rng.IntN(8) == 0 {
			x.size *= 5 * w.rng.Int64N(2) // empty, or up to more than a stripe
		}
		if !x.free && w.rng.IntN(4) == 0 {
			var err error
			if x.over, x.was, err = w.readPublished(ctx, x.path); err != nil {
				return err
			}
		}
		all[i] = x
	}
	return w.publishAll(ctx, all...)
}

// publishAll publishes concurrently. It returns as soon as ctx ends, and may leave calls of PublishBytes behind, which
// run until their client stops.
func (w *worker) publishAll(ctx context.Context, all ...publication) error {
	errs, fs := make(chan error, len(all)), w.gateway()
	for _, x := range all {
		w.c.zombies.Go(func() { errs <- w.publish(ctx, fs, x) })
	}
	for range all {
		select {
		case err := <-errs:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// publish tries until the service has accepted or refused a version.
func (w *worker) publish(ctx context.Context, fs *client.FS, x publication) error {
	o := w.beginPublished(x.path)
	o.needs, o.makes, o.text = isAny, &x.version, fmt.Sprint("publish ", x.version)
	if x.free {
		o.needs, o.text = isFree, o.text+" if free"
	} else if x.over != nil {
		o.needs, o.text = func(v version) bool { return v == x.was }, fmt.Sprint(o.text, " over ", x.was)
	}
	for again := false; ; again = true {
		err := retryOnNoSpace(ctx, func() error { return w.tryToPublish(ctx, fs, x, again) })
		w.c.log.Info("sim: "+o.text, "at", w.name, "path", x.path, "small", x.small, "err", err)
		switch {
		case err == nil:
			o.ret, _ = w.h.moment()
		case errors.Is(err, rfs.ErrExist) && x.free:
			w.h.saw(o, isTaken, o.text, " (refused)")
		case errors.Is(err, rfs.ErrQuota), errors.Is(err, rfs.ErrStale) && x.over != nil && again:
			o.needs = nil
		case errors.Is(err, rfs.ErrStale):
			continue
		default:
			return fmt.Errorf("%s at %s: %w", o.text, x.path, err)
		}
		return nil
	}
}

func (w *worker) tryToPublish(ctx context.Context, fs *client.FS, x publication, again bool) error {
	f := &metapb.Published{Path: []byte(x.path), Caller: &metapb.Caller{Uid: crowdUser, Caps: ^uint64(0)},
		Xattrs: []*metapb.Xattr{{Name: []byte(versionXattr), Value: fmt.Append(nil, x.number)}}}
	dir, old := w.c.dirs[4], x.over
	if again || !x.blind {
		at, err := w.follow(ctx, fs, x.path)
		if err != nil {
			return err
		}
		if dir, f.Path = at.dir, []byte(at.rest); again && old == nil {
			old = at.file
		}
	}
	if x.free {
		f.Replaces = new(uint64(0))
	} else if old != nil {
		f.Replaces, f.Content = new(uint64(old.Inode)), old.Content
	}
	a, err := fs.Getattr(ctx, dir)
	if err != nil {
		return err
	}
	if x.small {
		if _, err := fs.PublishBytes(ctx, &a, x.bytes(), f); !errors.Is(err, rfs.ErrUnsupported) {
			return err
		}
	}
	file, _, err := fs.Create(ctx, dir, "", attr.CreateSpec{Mode: 0o666, UID: crowdUser}, client.OpenWrite)
	if errors.Is(err, rfs.ErrNotFound) { // another client has removed the directory
		return rfs.ErrStale
	} else if err != nil {
		return err
	}
	if _, err = file.WriteAt(ctx, x.bytes(), 0); err == nil {
		err = file.Sync(ctx)
	}
	if f.Inode, f.Size, f.Offset = uint64(file.Inode()), 0, 0; err == nil {
		_, err = fs.Publish(ctx, &a, f)
	}
	return cmp.Or(err, file.Close(ctx))
}

// An end is the result of resolving a path as far as it exists.
type end struct {
	dir  rfs.InodeID // the deepest directory of the path that exists
	rest string      // the rest of the path, relative to dir
	file *attr.Attr  // the file at the full path, or nil
}

func (w *worker) follow(ctx context.Context, fs *client.FS, path string) (end, error) {
	for at := (end{dir: w.c.dirs[4], rest: path}); ; {
		name, rest, more := strings.Cut(at.rest, "/")
		a, err := fs.Lookup(ctx, at.dir, name)
		switch {
		case isGone(err):
			return at, nil
		case err != nil || !more:
			return end{at.dir, at.rest, &a}, err
		}
		at = end{dir: a.Inode, rest: rest}
	}
}

// isGone reports whether err means that the name does not exist, or that its directory was removed.
func isGone(err error) bool { return errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) }

// readPublished fails unless the file at a path is one whole version. It returns nil if there is none.
func (w *worker) readPublished(ctx context.Context, path string) (_ *attr.Attr, v version, err error) {
	o, fs := w.beginPublished(path), w.gateway()
	at, err := w.follow(ctx, fs, path)
	if err != nil {
		return nil, v, err
	}
	if at.file == nil {
		w.h.saw(o, isFree, "find nothing")
		return nil, v, nil
	}
	p, err := w.readWhole(ctx, at.file.Inode)
	var all attr.Xattrs
	if err == nil {
		all, err = fs.Xattrs(ctx, at.file.Inode)
	}
	if errors.Is(err, rfs.ErrStale) { // it was removed or replaced after the look-up
		w.h.saw(o, hasSize(at.file.Size), "find ", at.file.Size, " bytes")
		return nil, v, nil
	} else if err != nil {
		return nil, v, fmt.Errorf("%s: %w", path, err)
	}
	number, _ := strconv.Atoi(string(all[versionXattr])) // an error gives 0, which fails the check below
	if v = (version{uint32(number), at.file.Size}); number == 0 || !bytes.Equal(p, v.bytes()) {
		return nil, v, fmt.Errorf("%s is %v, version %v, and has %d bytes: %.32x", path, at.file.Inode, v, len(p), p)
	}
	w.h.saw(o, func(is version) bool { return is == v }, "read ", v)
	return at.file, v, nil
}

func hasSize(size int64) func(version) bool {
	return func(v version) bool { return isTaken(v) && v.size == size }
}

// listPublished looks for a file in the listing of its directory.
func (w *worker) listPublished(ctx context.Context, p string) error {
	o := w.beginPublished(p)
	at, err := w.follow(ctx, w.gateway(), p)
	if err != nil || at.rest != path.Base(p) {
		return err
	}
	all, _, err := w.m.ReadDir(ctx, at.dir, 0, 0, true)
	if err != nil && !isGone(err) {
		return err
	}
	for _, e := range all {
		if e.Name == at.rest && e.Attr != nil {
			w.h.saw(o, hasSize(e.Attr.Size), "list ", e.Attr.Size, " bytes")
			return nil
		} else if e.Name == at.rest {
			w.h.saw(o, isTaken, "list the name")
			return nil
		}
	}
	w.h.saw(o, isFree, "list nothing")
	return nil
}

// removePublished removes a file, and the directories that this leaves empty. Sometimes the client publishes to the
// same path again before it has reported the removal.
func (w *worker) removePublished(ctx context.Context, p string) error {
	o, fs := w.beginPublished(p), w.gateway()
	at, err := w.follow(ctx, fs, p)
	if err != nil || at.file == nil {
		return err
	}
	o.needs, o.makes, o.text = isTaken, new(version), "remove"
	if _, err := fs.Unlink(ctx, at.dir, at.rest); isGone(err) {
		w.h.saw(o, isFree, "remove nothing")
		return nil
	} else if err != nil {
		return err
	}
	returned, _ := w.h.moment()
	for dir := path.Dir(p); path.Base(dir) >= "s"; dir = path.Dir(dir) {
		above, err := w.follow(ctx, fs, dir)
		if err == nil && above.file != nil {
			_, err = fs.Rmdir(ctx, above.dir, above.rest)
		}
		if err != nil && !isGone(err) && !errors.Is(err, rfs.ErrNotEmpty) {
			return err
		}
	}
	if w.rng.IntN(2) == 0 {
		err = w.publishAll(ctx, publication{version: version{w.h.write(), 8}, path: p, small: true, blind: w.rng.IntN(2) == 0, free: true})
	}
	if err = cmp.Or(err, fs.SyncDir(ctx, at.dir)); err != nil && !isGone(err) { // else the removal may be undone when the client dies
		return err
	}
	o.ret = returned
	return nil
}

// readAllPublished reads each path.
func (w *worker) readAllPublished(ctx context.Context) error {
	for _, p := range publishedPaths {
		if _, _, err := w.readPublished(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

// publishAndDie publishes when the power is about to fail.
func (w *worker) publishAndDie(ctx context.Context) error {
	defer w.abandonMount()
	return w.step(ctx, func(ctx context.Context) error { return w.publishSome(ctx, publishedPaths[0]) })
}
