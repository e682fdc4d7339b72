package transfer

import (
	"cmp"
	"context"
	"errors"
	"path"

	"golang.org/x/sys/unix"

	"rfs/internal/tree/access"
	"rfs/transfer/internal/plan"
)

// has reports whether an earlier copy is there, and was not changed since.
func (c *stageCopy) has(ctx context.Context, e *Entry) bool {
	if c.up != nil {
		return c.up.has(ctx, e)
	}
	old, err := c.to.Lstat(ctx, e.name())
	return err == nil && old.IsFile() && old.Size == e.Size && isTimeOf(old.Mtime, e.Mtime.UnixNano())
}

// file copies one file and verifies the copy.
func (c *stageCopy) file(ctx context.Context, s *plan.Step) (e Entry, r Result, err error) {
	if !s.Want.IsFile() {
		e, err = c.uploadName(ctx, s)
		return e, r, err
	}
	in, err := c.openFile(ctx, s)
	if err != nil {
		return e, r, err
	}
	defer in.close()
	switch e = c.entryOf(s, in); {
	case c.up != nil:
		e.Mode = octal(s.From.ModeWithoutACL(ctx, s.Src(), in.Mode))
		r, err = c.up.upload(ctx, in, &e, func(n int64) { c.copier.moved(0, n) })
	case e.Type == "link":
		err = c.downloadLink(ctx, s, in, &e)
	default:
		r, err = c.store(ctx, s, in, &e)
	}
	if err != nil {
		return e, r, err
	}
	return e, r, in.unchanged(ctx)
}

// openFile opens a file or an object of the source.
func (c *stageCopy) openFile(ctx context.Context, s *plan.Step) (*original, error) {
	if c.download != nil {
		return c.download.open(ctx, s.Src())
	}
	return c.copier.open(ctx, s.From, s.Src(), &s.Want)
}

// entryOf returns the journal's entry of an open source, without its sum.
func (c *stageCopy) entryOf(s *plan.Step, in *original) Entry {
	e := newEntry(s.Dst(), &in.Facts)
	e.Changed = timeOf(in.Ctime)
	if c.download != nil && in.Mtime != s.Want.Mtime {
		e.Listed = timeOf(s.Want.Mtime)
	}
	return e
}

// unchanged returns an error if the source's size or mtime has changed. An S3 object needs no check, because each GET
// requires the same ETag.
func (in *original) unchanged(ctx context.Context) error {
	if in.file == nil {
		return nil
	}
	if now, err := in.file.Stat(ctx); err != nil || now.Size != in.Size || now.Mtime != in.Mtime {
		return cmp.Or(err, errors.New("it was changed while it was copied"))
	}
	return nil
}

// partOf returns the name of the part file for a source with the size and the mtime in read.
func (c *stageCopy) partOf(s *plan.Step, read *access.Facts) string {
	return partName(c.key+path.Base(s.Dst()), read.Size, read.Mtime)
}

// store makes the local copy of a file, and sets the entry's sum.
func (c *stageCopy) store(ctx context.Context, s *plan.Step, in *original, e *Entry) (r Result, err error) {
	if s.Have, _ = c.to.Lstat(ctx, s.Dst()); s.Have.IsDir() { // an error here recurs when the part is opened
		return r, plan.ErrDirInTheWay
	} else if e.SHA256 = c.keepOld(ctx, s, in); e.SHA256 != "" {
		c.copier.moved(0, e.Size)
		return Result{Same: 1}, nil
	}
	part := s.Beside(c.partOf(s, &in.Facts))
	out, err := openPart(ctx, c.plan, s, part)
	if err != nil {
		return r, err
	}
	defer func() { err = cmp.Or(err, out.Close(ctx)) }()
	e.SHA256, r.Resumed, err = c.copyTo(ctx, in, out)
	// A resumed part file may have lost bytes in a crash, so after a mismatch copy the file again from the start.
	if errors.Is(err, ErrMismatch) && r.Resumed > 0 && out.Truncate(ctx, 0) == nil {
		c.copier.moved(0, -e.Size)
		e.SHA256, r.Resumed, err = c.copyTo(ctx, in, out)
	}
	if err == nil {
		err = c.plan.Publish(ctx, s, &in.Facts, part)
	}
	if errors.Is(err, ErrMismatch) || isFull(err) {
		s.Discard(ctx, part)
	}
	return r, err
}

// keepOld reuses an existing copy that has the source's size, mtime and content: it updates the copy's attributes,
// and returns its sum. It returns "" if there is no such copy, or if it belongs to another user.
func (c *stageCopy) keepOld(ctx context.Context, s *plan.Step, in *original) string {
	if !s.Have.IsFile() || s.Have.Size != in.Size || !isTimeOf(s.Have.Mtime, in.Mtime) || s.IsOtherwiseLinked() {
		return ""
	}
	old, err := c.copier.open(ctx, c.to, s.Dst(), &s.Have)
	if err != nil {
		return ""
	}
	defer old.close()
	want := in.sum
	sum, err := sumOf(ctx, old, in.Size)
	if err == nil && want == "" {
		want, err = sumOf(ctx, in, in.Size)
	}
	if err != nil || sum != want || c.plan.SetAttrs(ctx, s, &in.Facts, s.Dst()) != nil || old.file.Sync(ctx) != nil {
		return ""
	}
	return sum
}

// copyTo copies a file into its part file, syncs it, and reads it back to verify it.
func (c *stageCopy) copyTo(ctx context.Context, in *original, out access.File) (sum string, resumed int64, err error) {
	part := bound{ctx: ctx, f: out}
	s := newStream(&c.copier, part, in)
	defer s.free()
	if resumed, err = s.fill(ctx, out); err == nil {
		err = out.Sync(ctx)
	}
	if err != nil {
		return "", resumed, err
	}
	// Drop the cached pages if the system allows it, so that the verification reads from the disk.
	_ = unix.Fadvise(int(out.(access.MountedFile).F.Fd()), 0, 0, unix.FADV_DONTNEED)
	if sum, err = sumOf(ctx, part, in.Size); err == nil {
		err = cmp.Or(compareSums(sum, s.hex()), compareSums(sum, cmp.Or(in.sum, sum)))
	}
	return sum, resumed, err
}
