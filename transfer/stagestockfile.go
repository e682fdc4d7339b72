package transfer

import (
	"cmp"
	"context"
	"errors"
	"hash"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"rfs/internal/stock"
	"rfs/internal/tree/access"
	"rfs/transport/wire"
)

// The steps of a stocker for each file.

// errPlain sends a file the plain way.
var errPlain = errors.New("the file needs no stock")

func (x *stocked) base() string { return filepath.Base(x.path) }

// part names the part file as the plain way does.
func (s *stocker) part(x *stocked) string {
	return partName(s.key+x.base(), x.e.Size, x.e.Mtime.UnixNano())
}

// isNew returns errPlain for a file of which the destination seems to have a copy.
func (s *stocker) isNew(ctx context.Context, x *stocked) error {
	if !x.in.found().names[x.base()] || x.Sum.Known() {
		return nil
	}
	s.mu.Lock()
	had, known := s.journal.done[x.path]
	s.mu.Unlock()
	old, err := s.to.Lstat(x.path)
	switch {
	case known && had.isOf(x.info) || err == nil && old.IsDir():
		return errPlain
	case s.Fresh || err != nil || old.Size() != x.Size:
		return nil
	}
	in, err := s.source(ctx, x.path) // S3 lists another mtime
	if err != nil {
		return err
	}
	defer in.Close()
	if isTimeOf(old.ModTime(), in.info.ModTime()) {
		return errPlain
	}
	return nil
}

// sums computes the hash of a file, and its SHA-256 if somebody needs that.
type sums struct {
	hash.Hash
	whole bool
	tree  stock.Tree
}

func (h *sums) Write(p []byte) (int, error) {
	if h.whole {
		h.Hash.Write(p)
	}
	return h.tree.Write(p)
}

// open opens the source of a file, and notes what it is like now.
func (s *stocker) open(ctx context.Context, x *stocked) (*original, error) {
	in, err := s.source(ctx, x.path)
	if err != nil {
		return nil, err
	}
	if sizeOf(in.info) == 0 { // such as a link in S3
		return nil, errors.Join(errPlain, in.Close())
	}
	x.e, x.read = s.entryOf(x.staged, in), in.info
	x.Size, x.Mtime = x.e.Size, x.e.Mtime.UnixNano()
	s.show(x, -x.shown)
	return in, nil
}

// pass has move take all of a source through a stream, and notes the sums.
func (s *stocker) pass(x *stocked, in *original, out io.WriterAt, move func(*stream) error) error {
	st := newStream(&Copier{Moved: func(_ int, n int64) { s.show(x, n) }}, out, complete{in}, x.Size)
	defer st.free()
	h := &sums{Hash: st.sum, whole: s.Manifest != "" || in.sum != ""}
	st.sum = h
	if err := cmp.Or(move(st), in.unchanged()); err != nil {
		return err
	}
	if x.Sum = h.tree.Root(); h.whole {
		x.e.SHA256 = st.hex()
	}
	return compareSums(x.e.SHA256, cmp.Or(in.sum, x.e.SHA256))
}

// nowhere takes the bytes of a source that is only hashed.
type nowhere struct{}

func (nowhere) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

// hash reads a source.
func (s *stocker) hash(ctx context.Context, x *stocked) error {
	in, err := s.open(ctx, x)
	if err != nil {
		return err
	}
	defer in.Close()
	x.onlyMode = hasOnlyMode(in)
	return s.pass(x, in, nowhere{}, func(st *stream) error { return copyData(ctx, st, in) })
}

// cloneAll makes clones. Most get their names and all their attributes with that one command, and the others begin as part files.
func (s *stocker) cloneAll(ctx context.Context, dir *stock.Dir, files []*stocked) error {
	for _, x := range files {
		found := x.in.found()
		if x.Name, x.Mode, x.GID = s.part(x), 0o600, access.StatOf(x.read).Gid; s.group >= 0 {
			x.GID = uint32(s.group)
		}
		if found.names[x.Name] {
			_ = s.to.Remove(filepath.Join(x.in.path, x.Name)) // if it stays, the plain way goes on with it
		}
		if x.onlyMode && found.givesNothing && !found.names[x.base()] {
			x.Name, x.Mode = x.base(), modeBits(x.read)
		}
	}
	_ = dir.Take(wanted(files)) // the outcomes tell
	var made []*stocked
	for _, x := range files {
		switch x.Outcome {
		case wire.StatusOK:
			made = append(made, x)
		case wire.StatusNotFound: // it has just gone
			x.tries++
			s.leave(&s.waiting, x)
		case wire.StatusQuota:
			s.fail(x.path, syscall.EDQUOT)
		default:
			s.leave(&s.plain, x)
		}
	}
	return s.finishAll(ctx, made, true)
}

// writeAll writes part files, and has them verified.
func (s *stocker) writeAll(ctx context.Context, dir *stock.Dir, files []*stocked) error {
	files = s.each(ctx, files, s.write)
	err := dir.Add(ctx, wanted(files), func() { s.steps.Add(1) })
	dir.Release()
	var verified []*stocked
	for _, x := range files {
		if err == nil && x.Outcome == wire.StatusOK {
			verified = append(verified, x)
		} else {
			s.leave(&s.plain, x)
		}
	}
	return s.finishAll(ctx, verified, false)
}

func (s *stocker) write(ctx context.Context, x *stocked) error {
	in, err := s.open(ctx, x)
	if err != nil {
		return err
	}
	defer in.Close()
	to, _, err := s.to.Enter(x.path)
	if err != nil {
		return err
	}
	defer s.to.Leave(to)
	x.Name = s.part(x)
	out, err := to.OpenPart(x.Name)
	if err != nil {
		return err
	}
	err = s.pass(x, in, out, func(st *stream) (err error) {
		x.resumed, err = fill(ctx, st, in, out)
		return err
	})
	if info, statErr := out.Stat(); err == nil && (statErr != nil || info.Size() != x.Size) { // the last bytes may be a hole, and an old part may be longer
		err = out.Truncate(x.Size)
	}
	if err = cmp.Or(err, out.Close()); isFull(err) { // smaller files may still fit
		return errors.Join(err, to.Remove(x.Name))
	}
	return err
}

// finishAll gives files that have their bytes the rest, and notes them.
func (s *stocker) finishAll(ctx context.Context, files []*stocked, cloned bool) error {
	files = s.each(ctx, files, func(ctx context.Context, x *stocked) error {
		if x.Name == x.base() {
			return nil
		}
		if x.failure = s.finishFile(ctx, x); errors.Is(x.failure, syscall.EACCES) { // another staging has sealed the directory meanwhile
			return errPlain
		}
		return nil
	})
	for _, x := range files {
		if x.failure != nil {
			s.fail(x.path, x.failure)
			continue
		}
		// Only other shares need a clone's line: a later try finds the file itself. So a staging of clones writes nothing, and works in a full pool.
		if err := s.count(x.staged, x.e, Result{Resumed: x.resumed}, cloned, !cloned || s.Shares > 1); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// finishFile gives a part file its attributes and its name. It does not open it for writing, which would void its hash.
func (s *stocker) finishFile(ctx context.Context, x *stocked) error {
	to, name, err := s.to.Enter(x.path)
	if err != nil {
		return err
	}
	defer s.to.Leave(to)
	out, err := to.OpenFile(x.Name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer out.Close()
	in := &original{info: x.read}
	if s.from != nil { // an object in S3 has no extended attributes
		again, err := s.source(ctx, x.path)
		if err != nil {
			return errors.Join(err, to.Remove(x.Name))
		}
		defer again.Close()
		in.content = again.content
	}
	// The bytes arrive even if an attribute does not.
	if err = errors.Join(s.copyAttrs(x.path, in.content, in.info, out), to.Rename(x.Name, name)); err == nil && s.from != nil {
		err = in.unchanged()
	}
	return err
}
