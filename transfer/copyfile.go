package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/transfer/internal/plan"
)

// Put and Get copy the content of a file like this:
//
//	file --read, SHA-256--> .rfs-part-XXXX --sync, verify--> rename
//
// Put records the SHA-256 in sumAttr, with the file's size and mtime. Get compares its copy with this sum if the file
// still has that size and mtime. An interrupted copy leaves its part file, and resumes it when it is run again.

const (
	// Put copies files of up to smallFile bytes in batches. A batch is made durable together, so that its files share
	// packs, and a flush of the targets' disks.
	smallFile             = 128 << 10
	leastBatch, mostBatch = 32, 256
	// finishing is how many files of a batch are renamed concurrently.
	finishing = 8
)

// copyFiles is the plan.Carrier of Put and Get: it copies the content of regular files.
func (r *copyRun) copyFiles(ctx context.Context, files []*plan.Step) {
	if r.planned(files); r.dst != nil {
		defer r.FS.DelayNames()()
	}
	// Order the files for locality: consecutive inodes share packs, and the files of a directory share its
	// descriptor.
	if !r.isPut {
		dirOf := func(s *plan.Step) uint64 { return cmp.Or(s.Parent, s).Want.ID.Ino }
		slices.SortStableFunc(files, func(a, b *plan.Step) int {
			return cmp.Or(cmp.Compare(dirOf(a), dirOf(b)), cmp.Compare(a.Want.ID.Ino, b.Want.ID.Ino))
		})
	}
	var jobs []job
	add := func(batch ...*plan.Step) {
		j := job{files: len(batch), run: func(ctx context.Context) error { r.copyBatch(ctx, batch, plan.Tries); return nil }}
		for _, s := range batch {
			j.size += s.Want.Size
		}
		jobs = append(jobs, j)
	}
	var batched []*plan.Step
	for _, s := range files {
		if r.isPut && s.Want.Size <= smallFile {
			batched = append(batched, s)
		} else {
			add(s)
		}
	}
	// Aim for one batch for each token.
	for batch := range slices.Chunk(batched, min(max(len(batched)/r.tokens(), leastBatch), mostBatch)) {
		add(batch...)
	}
	_ = r.runJobs(ctx, jobs, bySize) // a job fails only if ctx ends
}

// A fileCopy is the state of one file during a Put or a Get.
type fileCopy struct {
	*copyRun
	*plan.Step
	part     string
	out      access.Facts // the part file's attributes when it was opened
	sum      string       // SHA-256 of the copied bytes, in hex
	recorded string       // the SHA-256 that Put has recorded for the source, if any
	marked   bool         // the part may have partAttr
	counts   Result
	err      error
}

// copyBatch copies files. All their bytes are durable before the first copy gets its name.
func (r *copyRun) copyBatch(ctx context.Context, batch []*plan.Step, tries int) {
	var all, written []*fileCopy
	for _, s := range batch {
		f := &fileCopy{copyRun: r, Step: s}
		if all, f.err = append(all, f), f.write(ctx); f.err == nil && f.counts.Same == 0 {
			written = append(written, f)
		}
	}
	r.finishAll(ctx, written)
	for _, f := range all {
		if plan.IsLost(f.err) && tries > 1 {
			r.moved(0, -f.Want.Size)
			r.copyBatch(ctx, []*plan.Step{f.Step}, tries-1)
			continue
		}
		if f.err == nil {
			r.count(f)
		} else if f.part != "" && (isFull(f.err) || errors.Is(f.err, ErrMismatch)) {
			f.Discard(ctx, f.part)
		}
		r.plan.Done(ctx, f.Step, f.err)
	}
}

// finishAll flushes the files and finishes several concurrently, because in a directory that other clients use, each
// rename is a round trip to the service.
func (r *copyRun) finishAll(ctx context.Context, all []*fileCopy) {
	err := r.flush(ctx, all)
	finishFrom := func(first int) {
		for i := first; i < len(all); i += finishing {
			if all[i].err = err; err == nil {
				all[i].err = all[i].finish(ctx)
			}
		}
	}
	var wg sync.WaitGroup
	for first := 1; first < min(len(all), finishing); first++ {
		wg.Go(func() { finishFrom(first) })
	}
	finishFrom(0)
	wg.Wait()
}

func (r *copyRun) count(f *fileCopy) {
	r.moved(1, 0)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.add(Result{1, f.counts.Same, f.Want.Size, f.counts.Resumed})
}

// flush makes the part files of a Put durable. Those of a Get are durable already.
func (r *copyRun) flush(ctx context.Context, all []*fileCopy) (err error) {
	if !r.isPut || len(all) == 0 {
		return nil
	}
	inodes, names := make([]rfs.InodeID, len(all)), map[string][]string{}
	for i, f := range all {
		dir := path.Dir(f.part)
		inodes[i], names[dir] = rfs.InodeID(f.out.ID.Ino), append(names[dir], path.Base(f.part))
	}
	if r.dst != nil { // the temporary names need not reach the metadata service
		return r.FS.SyncFiles(ctx, inodes)
	}
	for dir, parts := range names {
		err = cmp.Or(err, all[0].To.Flush(ctx, dir, parts))
	}
	return err
}

// write fills the part file, unless the destination already has an up-to-date copy.
func (f *fileCopy) write(ctx context.Context) (err error) {
	if same, err := f.keepOld(ctx); same || err != nil {
		return err
	}
	in, err := f.open(ctx, f.From, f.Src(), &f.Want)
	if err != nil {
		return plan.Unreadable(err)
	}
	defer in.close()
	if f.Want = in.Facts; !f.isPut {
		in.sum = f.recordedSum(ctx, f.From, f.Src(), &f.Want)
	} else if n, err := unix.Flistxattr(int(in.file.(access.MountedFile).F.Fd()), nil); err == nil {
		f.Want.Plain = n == 0 // saves the plan from opening the file again
	}
	f.recorded, f.part = in.sum, f.Beside(partName(path.Base(f.Dst()), in.Size, in.Mtime))
	out, err := openPart(ctx, f.plan, f.Step, f.part)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, closeLate(ctx, out)) }()
	s := newStream(f.Copier, f.bind(ctx, out), in)
	defer s.free()
	if f.isPut {
		err = f.fillMarked(ctx, s, out)
	} else if f.counts.Resumed, err = s.fill(ctx, out); err == nil {
		err = out.Sync(ctx)
	}
	f.sum = s.hex()
	return err
}

// openPart opens the part file of an earlier attempt, or creates it.
func openPart(ctx context.Context, p *plan.Plan, s *plan.Step, part string) (out access.File, err error) {
	err = p.InWritable(ctx, s, func() (err error) {
		out, err = s.To.Edit(ctx, part)
		return err
	})
	return out, err
}

// keepOld reports whether the destination has a copy with the size and the mtime of the source.
func (f *fileCopy) keepOld(ctx context.Context) (_ bool, err error) {
	f.Have, _ = f.To.Lstat(ctx, f.Dst()) // an error here recurs when the part is opened
	switch old := &f.Have; {
	case old.IsDir():
		return false, plan.ErrDirInTheWay
	case !old.IsFile() || old.Size != f.Want.Size || old.Mtime != f.Want.Mtime || f.Archive && f.IsOtherwiseLinked():
		return false, ctx.Err()
	case f.isPut && f.recordedSum(ctx, f.To, f.Dst(), old) == "":
		return false, nil
	}
	f.counts.Same, f.Action = 1, ""
	if f.moved(0, f.Want.Size); f.plan.Owners || f.Archive {
		f.Action, err = f.plan.CompareAttrs(ctx, f.Step)
	}
	return true, err
}

// recordedSum returns the SHA-256 that Put has recorded, or "" if there is none or the file has changed since. If the
// file has no other extended attribute, it sets of.Plain, which saves the plan a request.
func (c *Copier) recordedSum(ctx context.Context, in *plan.Dir, name string, of *access.Facts) string {
	if of.Plain {
		return ""
	}
	var all map[string][]byte
	var err error
	if in.Cluster != nil { // asking by inode number saves a lookup
		all, err = c.FS.Xattrs(ctx, rfs.InodeID(of.ID.Ino))
	}
	if len(all) == 0 { // the file is local, or the service is too old to return the values
		all, err = in.Xattrs(ctx, name)
	}
	record := strings.Fields(string(all[sumAttr]))
	of.Plain = err == nil && (len(all) == 0 || len(all) == 1 && len(record) > 0)
	if len(record) != 3 || record[1] != fmt.Sprint(of.Size) || record[2] != fmt.Sprint(of.Mtime) {
		return ""
	}
	return record[0]
}

// fillMarked writes a part file in rfs. The size of such a file does not show how much of it is durable. So after
// every saveEvery bytes, and after an error, fillMarked syncs the file and records the durable length in partAttr.
func (f *fileCopy) fillMarked(ctx context.Context, s *stream, out access.File) (err error) {
	if f.out, err = out.Stat(ctx); err != nil {
		return err
	}
	if f.marked = f.out.Size > 0; f.marked {
		all, _ := f.To.Xattrs(ctx, f.part) // after an error the copy starts from the beginning
		if off, _ := strconv.ParseInt(string(all[partAttr]), 10, 64); off > 0 && off <= min(f.Want.Size, f.out.Size) {
			f.counts.Resumed = off
		}
		if err := f.dropDoubtful(ctx, out); err != nil {
			return err
		}
	}
	for err = s.resume(ctx, s.in, f.counts.Resumed); err == nil && s.off < f.Want.Size; {
		saved := s.off
		if err = s.copy(ctx, min(saved+saveEvery, f.Want.Size)); s.off < f.Want.Size && s.end > saved {
			err = cmp.Or(err, f.save(ctx, out, s.end))
		}
	}
	if err != nil {
		return err
	}
	return s.trim(ctx, out, f.out.Size)
}

// dropDoubtful empties a part that has bytes in a forfeited slot. Writing them again would not end their doubt.
func (f *fileCopy) dropDoubtful(ctx context.Context, out access.File) error {
	if f.FS == nil || f.FS.Map().LastForfeit() == 0 {
		return nil
	}
	part, err := f.open(ctx, f.To, f.part, &f.out)
	if err != nil {
		return err
	}
	defer part.close()
	if _, err := sumOf(ctx, part, f.out.Size); err == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	f.counts.Resumed, f.out.Size = 0, 0
	if err := f.note(ctx, partAttr, nil); err != nil {
		return err
	}
	return out.Truncate(ctx, 0)
}

// save syncs the part file and records its length. It works even after an interrupt, so that the next attempt can
// resume there.
func (f *fileCopy) save(ctx context.Context, out access.File, off int64) error {
	ctx, cancel := plan.ToCleanUp(ctx, saveTime)
	defer cancel()
	if err := out.Sync(ctx); err != nil {
		return err
	}
	f.marked = true
	return f.note(ctx, partAttr, strconv.AppendInt(nil, off, 10))
}

// note sets an extended attribute of the part file, or removes it if value is nil. It does nothing if the file system
// has no extended attributes.
func (f *fileCopy) note(ctx context.Context, key string, value []byte) error {
	err := f.To.SetXattr(ctx, f.part, key, value)
	if errors.Is(err, rfs.ErrNoAttr) || errors.Is(err, syscall.ENODATA) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// finish verifies the part, which is durable, and gives it its attributes and its name.
func (f *fileCopy) finish(ctx context.Context) error {
	err := f.verify(ctx)
	if err == nil && f.marked {
		err = f.note(ctx, partAttr, nil)
	}
	if err == nil && f.isPut {
		err = f.note(ctx, sumAttr, fmt.Appendf(nil, "%s %d %d", f.sum, f.Want.Size, f.Want.Mtime))
	}
	if err != nil {
		return err
	}
	return f.plan.Publish(ctx, f.Step, &f.Want, f.part)
}

// verify compares the copied bytes with the recorded sum. If there is no such sum and Verify is set, it reads the
// file in rfs a second time instead.
func (f *fileCopy) verify(ctx context.Context) error {
	if f.recorded != "" || !f.Verify {
		return compareSums(f.sum, cmp.Or(f.recorded, f.sum))
	}
	side, name, facts := f.From, f.Src(), &f.Want
	if f.isPut {
		side, name, facts = f.To, f.part, &f.out
	}
	again, err := f.open(ctx, side, name, facts)
	if err != nil {
		return err
	}
	defer again.close()
	sum, err := sumOf(ctx, again, min(again.Size, f.Want.Size))
	return cmp.Or(err, compareSums(sum, f.sum))
}
