package transfer

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/internal/hashtree"
	"rfs/internal/merkle"
	"rfs/internal/random"
	"rfs/internal/reconcile"
	"rfs/internal/tree/access"
)

const (
	// leastPatched is the size above which a file is made from its old copy or an unfinished one. Smaller files have no recorded leaves.
	leastPatched = 8 * merkle.LeafSize
	// The files of a batch share their flush and their hashing. It ends at one of these bounds. While one is read again, others are written.
	mostParts, mostPartBytes = 1024, 16 << 20
)

// A part is a new name of the destination, until it is complete.
type part struct {
	*mirror
	*difference
	dir, from hashtree.Path
	name      string // of the part
	path      string
	earlier   *hashtree.Entry // the part of an earlier run, or nil
	source    access.Facts    // as the copy found it
	leaves    []merkle.Sum    // that the part must have
	like      uint64          // the inode that it is a clone of
	whole     bool            // all its bytes were read from the source, and written to a new file
}

// partsOf begins the names of the parts for a name. Each ends with a number of its own, so that no two runs write to one.
func partsOf(name string) string {
	return fmt.Sprintf("%s%.8x-", reconcile.PartPrefix, sha256.Sum256([]byte(name)))
}

func (m *mirror) newPart(dir hashtree.Path, d *difference) *part {
	name := fmt.Sprintf("%s%.8x", partsOf(cmp.Or(m.as, d.A.Name)), uint32(random.Uint64()))
	return &part{mirror: m, difference: d, dir: dir, from: dir.With(d.A.Name), name: name, path: dir.With(name).String()}
}

func small(int) int64 { return 1 }

// each calls do for the numbers below n, each with its part of a place, until ctx ends.
func (r *syncRun) each(ctx context.Context, n int, weight func(i int) int64, do func(i int)) {
	var wg sync.WaitGroup
	for i := 0; i < n && r.places.Acquire(ctx, weight(i)) == nil; i++ {
		wg.Go(func() {
			defer r.places.Release(weight(i))
			do(i)
		})
	}
	wg.Wait()
}

// eachDir is each for work on whole directories or batches, which may call it again.
func (r *syncRun) eachDir(ctx context.Context, n int, do func(i int)) {
	_ = r.dirs.For(ctx, n, func(_ context.Context, i int) error { do(i); return nil }) // only ctx ends it
}

// copyFiles copies regular files of a directory. A file that fails keeps its error in its difference. earlier has the parts of earlier runs, by partsOf.
func (m *mirror) copyFiles(ctx context.Context, dir hashtree.Path, all []*difference, earlier map[string]*hashtree.Entry) {
	slices.SortStableFunc(all, func(a, b *difference) int { return cmp.Compare(a.A.Inode, b.A.Inode) }) // neighbours share packs
	all = m.moveFiles(ctx, dir, all)
	var batches [][]*part
	var size int64
	for i, d := range all {
		if size += d.A.Size; i == 0 || len(batches[len(batches)-1]) == mostParts || size > mostPartBytes {
			batches, size = append(batches, nil), d.A.Size
		}
		p := m.newPart(dir, d)
		p.earlier, batches[len(batches)-1] = earlier[partsOf(cmp.Or(m.as, d.A.Name))], append(batches[len(batches)-1], p)
	}
	m.eachDir(ctx, len(batches), func(i int) {
		batch := batches[i]
		if !m.DryRun {
			m.copyBatch(ctx, dir, batch)
		}
		for _, p := range batch {
			if m.DryRun {
				m.copied(p.A.Size)
			}
			m.note(ctx, dir, p.A, actionOf(p.difference), p.Err)
		}
		m.Copier.moved(len(batch), 0)
	})
}

// copyBatch gives no file its name before its bytes are durable and verified.
func (m *mirror) copyBatch(ctx context.Context, dir hashtree.Path, batch []*part) {
	left := slices.Clone(batch)
	step := func(weight func(int) int64, do func(*part, context.Context) error) {
		m.each(ctx, len(left), weight, func(i int) { left[i].Err = do(left[i], ctx) })
		left = slices.DeleteFunc(left, func(p *part) bool { return p.Err != nil })
	}
	recordSources := m.watchSources(ctx, dir, batch)
	step(func(i int) int64 { return bySize(job{size: left[i].A.Size}) }, (*part).write)
	var recording sync.WaitGroup
	recording.Go(recordSources)
	defer recording.Wait()
	err := m.verify(ctx, dir, left)
	named := false
	if left = slices.DeleteFunc(left, func(p *part) bool { return p.Err != nil }); err == nil {
		step(small, (*part).publish)
		named = ctx.Err() == nil
	}
	for _, p := range left {
		if !named {
			p.Err = cmp.Or(err, ctx.Err())
		}
	}
	for _, p := range batch { // smaller files may still fit
		if p.Err != nil && ctx.Err() == nil && (p.A.Size <= leastPatched || isFull(p.Err) || errors.Is(p.Err, rfs.ErrNoSpace) || errors.Is(p.Err, rfs.ErrQuota) || errors.Is(p.Err, ErrMismatch)) {
			_ = m.Dst.Remove(ctx, p.path, false) // it may not exist
		}
	}
}

// verify makes parts durable, and compares their hashes with those of the bytes that were read for them. Where this process records the hashes itself, it
// takes those of whole parts: the targets have checked each block against a checksum of the same memory.
func (m *mirror) verify(ctx context.Context, dir hashtree.Path, all []*part) error {
	if len(all) == 0 {
		return nil
	}
	names, copies, whole := make([]string, len(all)), make([]hashtree.Entry, len(all)), []*hashtree.Entry(nil)
	for i, p := range all {
		e := &copies[i]
		names[i], e.Name, e.Mode, e.Size, e.Hints = p.name, p.name, p.source.Mode, p.source.Size, &hashtree.Hints{Like: p.like}
		if p.whole && !m.Copier.Verify {
			e.Hints.Seen.Leaves, whole = p.leaves, append(whole, e)
		}
	}
	if err := m.Dst.Flush(ctx, dir.String(), names); err != nil {
		return err
	}
	m.dst.Stamp(ctx, dir, whole)
	if err := m.dst.HashFiles(ctx, dir, hashtree.Pointers(copies)); err != nil {
		return err
	}
	for i, p := range all {
		p.Err = cmp.Or(plainError(copies[i].Err), compareSums(copies[i].Sum.String(), merkle.Root(p.leaves).String()))
	}
	return nil
}

// watchSources returns a function that has the hashes of a batch's sources recorded, from the bytes that were copied meanwhile.
func (m *mirror) watchSources(ctx context.Context, dir hashtree.Path, batch []*part) (record func()) {
	batch = slices.DeleteFunc(slices.Clone(batch), func(p *part) bool { return !m.byHash() || p.A.Sum.Known() })
	sources := make([]*hashtree.Entry, len(batch))
	for i, p := range batch {
		sources[i] = new(*p.A)
		sources[i].Hints = new(hashtree.Hints)
	}
	m.src.Stamp(ctx, dir, sources)
	return func() {
		for i, p := range batch {
			if sources[i].Hints.Seen.Leaves = p.leaves; !p.whole || p.source.ID.Ino != sources[i].Inode {
				sources[i] = nil
			}
		}
		_ = m.src.HashFiles(ctx, dir, sources) // the next comparison reads what is not recorded
	}
}

// lookAtSource notes the attributes that the part is to get.
func (p *part) lookAtSource(ctx context.Context) (err error) {
	if p.source, err = p.Pair.Src.Lstat(ctx, p.from.String()); err != nil || p.source.Kind() != p.A.Kind() {
		return p.unreadable(p.from, cmp.Or(err, errChangedThere))
	}
	if p.BothWays {
		p.source.Mode = p.source.Mode&^0o777 | p.A.Mode&0o777
	}
	return nil
}

// publish gives the part its attributes, and then its name.
func (p *part) publish(ctx context.Context) error {
	name := p.target(p.dir, p.A)
	err := p.CopyAttrs(ctx, p.from.String(), &p.source, p.path, false)
	if err == nil {
		err = p.checkUnchanged(ctx, name, p.B)
	}
	if err == nil {
		err = p.Dst.Rename(ctx, p.path, name.String())
	}
	if err != nil && !p.A.IsFile() {
		_ = p.Dst.Remove(ctx, p.path, p.A.IsDir()) // else the next run does
	}
	return err
}

// write makes the part of a regular file, and sets the hash that it must have.
func (p *part) write(ctx context.Context) (err error) {
	if err := p.lookAtSource(ctx); err != nil {
		return err
	}
	in, err := p.Pair.Src.Open(ctx, p.from.String())
	if err != nil {
		return p.unreadable(p.from, err)
	}
	defer in.Close(ctx)
	out, had, size, err := p.begin(ctx)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, out.Close(ctx)) }()
	leaves := make([]merkle.Sum, (p.source.Size+merkle.LeafSize-1)/merkle.LeafSize)
	if len(had) > 0 {
		now := *p.A
		now.Size = p.source.Size
		if leaves, err = p.src.Leaves(ctx, p.dir, &now); err != nil {
			return err
		}
	}
	if err := p.copyChunks(ctx, in, out, leaves, had, size); err != nil {
		return err
	}
	if size > p.source.Size || p.source.Sparse { // the last bytes may be a hole
		if err := out.Truncate(ctx, p.source.Size); err != nil {
			return err
		}
	}
	after, err := p.Pair.Src.Lstat(ctx, p.from.String())
	if err != nil || after.ID != p.source.ID || after.Size != p.source.Size || after.Mtime != p.source.Mtime || p.BothWays && merkle.Root(leaves) != p.A.Sum {
		return p.unreadable(p.from, cmp.Or(err, errChangedThere))
	}
	p.leaves, p.whole = leaves, len(had) == 0
	return nil
}

// begin opens the part, and returns the leaves and the size that it has. A large file goes on with an earlier part, or begins as a clone of its old copy.
func (p *part) begin(ctx context.Context) (out access.File, had []merkle.Sum, size int64, err error) {
	var basis *spare
	if p.source.Size > leastPatched {
		if out, had, size = p.resume(ctx); out != nil {
			return out, had, size, nil
		}
		if basis = p.spares.with(p.A.Sum); basis == nil && p.B.IsFile() && p.B.Size > leastPatched {
			basis = &spare{dir: p.dir, Entry: *p.B}
		}
	}
	if out, err = p.Dst.Create(ctx, p.path); err != nil || basis == nil {
		return out, nil, 0, err
	}
	if had, err = p.cloneFrom(ctx, basis, out); err == nil {
		p.like = basis.Inode
		return out, had, basis.Size, nil
	}
	_, _ = out.Close(ctx), p.Dst.Remove(ctx, p.path, false) // the source has all bytes
	out, err = p.Dst.Create(ctx, p.path)
	return out, nil, 0, err
}

// resume is begin for the part of an earlier run, if that can be used. It takes the part's name away, since that run may not have ended.
func (p *part) resume(ctx context.Context) (access.File, []merkle.Sum, int64) {
	if p.earlier == nil || p.Dst.Rename(ctx, p.dir.With(p.earlier.Name).String(), p.path) != nil {
		return nil, nil, 0
	}
	if old, err := p.Dst.Lstat(ctx, p.path); err == nil && old.Kind() == p.source.Kind() && old.Nlink == 1 && old.Size > 0 && int(old.UID) == os.Geteuid() {
		e := hashtree.Entry{Size: old.Size}
		e.Name = p.name
		if had, err := p.dst.Leaves(ctx, p.dir, &e); err == nil {
			if out, err := p.Dst.Edit(ctx, p.path); err == nil {
				return out, had, old.Size
			}
		}
	}
	if ctx.Err() == nil {
		_ = p.Dst.Remove(ctx, p.path, false) // else the new part fails, and says so
	}
	return nil, nil, 0
}

// cloneFrom gives the part the bytes of a file of the destination, and returns their leaves.
func (p *part) cloneFrom(ctx context.Context, basis *spare, out access.File) ([]merkle.Sum, error) {
	leaves, err := p.dst.Leaves(ctx, basis.dir, &basis.Entry)
	if err != nil {
		return nil, err
	}
	name := basis.dir.With(basis.Name).String()
	old, err := p.Dst.Lstat(ctx, name)
	if err != nil || old.Size != basis.Size {
		return nil, cmp.Or(err, errChangedHere)
	}
	in, err := p.Dst.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer in.Close(ctx)
	end, err := cloneBytes(ctx, in, out, &old, &Copier{})
	if err == nil && end < old.Size {
		err = out.Truncate(ctx, old.Size)
	}
	return leaves, err
}

var chunks = sync.Pool{New: func() any { return new([chunk]byte) }}

// copyChunks copies the chunks whose leaves the part, which has size bytes, lacks. It sets these leaves to those of the bytes that it has read.
// Chunks are read side by side, which fills a long link, and written in their order.
func (p *part) copyChunks(ctx context.Context, in, out access.File, leaves, had []merkle.Sum, size int64) error {
	const perChunk = chunk / merkle.LeafSize
	g, ctx := errgroup.WithContext(ctx)
	turn := make(chan struct{})
	close(turn)
	for first, data := 0, int64(0); first < len(leaves); first += perChunk {
		mine, off := leaves[first:min(first+perChunk, len(leaves))], int64(first)*merkle.LeafSize
		n := min(p.source.Size-off, chunk)
		if first+len(mine) <= len(had) && slices.Equal(mine, had[first:first+len(mine)]) {
			p.Copier.moved(0, n)
			continue
		}
		if p.source.Sparse && data <= off {
			data = nextData(ctx, in, off, p.source.Size)
		}
		if err := p.memory.Acquire(ctx, n); err != nil {
			g.Go(func() error { return err }) // the first error stays
			break
		}
		before, next, isHole := turn, make(chan struct{}), data >= off+n
		turn = next
		g.Go(func() error {
			defer p.memory.Release(n)
			defer close(next)
			b, free := bufferOf(n)
			defer free()
			err := p.readChunk(ctx, in, b, off, mine, isHole)
			if <-before; err == nil {
				err = writeChunk(ctx, out, b, off, p.source.Sparse && off >= size)
			}
			p.Copier.moved(0, n)
			return err
		})
	}
	return g.Wait()
}

func bufferOf(n int64) (_ []byte, free func()) {
	if n <= smallFile {
		b := smallBuffers.Get().(*[smallFile + 1]byte)
		return b[:n], func() { smallBuffers.Put(b) }
	} else if n < chunk/4 {
		return make([]byte, n), func() {}
	}
	b := chunks.Get().(*[chunk]byte)
	return b[:n], func() { chunks.Put(b) }
}

func (p *part) readChunk(ctx context.Context, in access.File, b []byte, off int64, leaves []merkle.Sum, isHole bool) error {
	if isHole {
		clear(b)
	} else {
		p.pace(ctx, int64(len(b)))
		if n, err := in.ReadAt(ctx, b, off); n < len(b) && (err == nil || errors.Is(err, io.EOF)) {
			return p.unreadable(p.from, errChangedThere)
		} else if n < len(b) {
			return p.unreadable(p.from, err)
		}
		p.copied(int64(len(b)))
	}
	for i := range leaves {
		leaves[i] = merkle.Leaf(b[i*merkle.LeafSize : min((i+1)*merkle.LeafSize, len(b))])
	}
	return ctx.Err()
}

// writeChunk writes b. With holes it leaves out each 64 KiB that are zeros.
func writeChunk(ctx context.Context, out access.File, b []byte, off int64, holes bool) error {
	isHole := func(at int) bool {
		block := b[at:min(at+len(zeroChunk), len(b))]
		return holes && bytes.Equal(block, zeroChunk[:len(block)])
	}
	for from := 0; from < len(b); from += len(zeroChunk) {
		to := from
		for to < len(b) && !isHole(to) {
			to = min(to+len(zeroChunk), len(b))
		}
		if to == from {
			continue
		}
		if _, err := out.WriteAt(ctx, b[from:to], off+int64(from)); err != nil {
			return fmt.Errorf("write: %w", plainError(err))
		}
		from = to
	}
	return nil
}
