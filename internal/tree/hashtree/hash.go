package hashtree

import (
	"cmp"
	"context"
	"slices"

	"rfs/internal/tree/merkle"
	"rfs/internal/tree/recorder"
	"rfs/raftmeta/attr"
)

// batchBytes limits the total size of the files in one request. A single file may be larger.
const batchBytes = 64 << 20

// Hash returns the hash of the tree.
func (t *Tree) Hash(ctx context.Context) (merkle.Sum, error) {
	err := t.fill(ctx, nil, []*Entry{&t.Top})
	return t.Top.Sum, err
}

// fill computes the hashes of those entries of a directory that lack one.
func (t *Tree) fill(ctx context.Context, dir Path, all []*Entry) error {
	dirs := slices.DeleteFunc(slices.Clone(all), func(e *Entry) bool { return !e.IsDir() || e.Sum.Known() })
	return t.spare.For(ctx, 1+len(dirs), func(ctx context.Context, i int) error {
		if i > 0 {
			return t.hashDir(ctx, dir.With(dirs[i-1].Name), dirs[i-1])
		}
		err := t.HashFiles(ctx, dir, all)
		for _, e := range all {
			err = cmp.Or(err, e.Err)
		}
		return err
	})
}

func (t *Tree) hashDir(ctx context.Context, dir Path, e *Entry) error {
	all, err := t.List(ctx, dir)
	if err == nil {
		err = t.fill(ctx, dir, Pointers(all))
	}
	if err != nil {
		return err
	}
	return t.Seal(ctx, dir, e, all)
}

// Pointers returns a pointer to each entry.
func Pointers(all []Entry) []*Entry {
	each := make([]*Entry, len(all))
	for i := range all {
		each[i] = &all[i]
	}
	return each
}

// Seal computes and records the hash of a directory, provided that all its entries have hashes.
func (t *Tree) Seal(ctx context.Context, dir Path, e *Entry, all []Entry) error {
	if e.Sum.Known() {
		return nil
	}
	if e.Sum, e.Attrs = SumOf(all); !e.Sum.Known() {
		return nil
	}
	return t.failed(dir, t.seal(ctx, dir))
}

// SumOf returns the hash and the attribute digest of a directory with the given entries. Both are zero if any entry
// has no hash.
func SumOf(all []Entry) (merkle.Sum, recorder.Attrs) {
	var d recorder.Directory
	for i := range all {
		if !all[i].Sum.Known() {
			return merkle.Sum{}, recorder.Attrs{}
		}
		d.Add(&all[i].Entry)
	}
	return d.Sums()
}

// HashFiles hashes those regular files of a directory that have no hash yet. It stores a failure in the entry's Err,
// and itself fails only if ctx ends.
func (t *Tree) HashFiles(ctx context.Context, dir Path, all []*Entry) error {
	all = slices.DeleteFunc(slices.Clone(all), func(e *Entry) bool { return !e.IsFile() || e.Sum.Known() || e.Err != nil })
	// Sort by inode, because files with neighbouring numbers share packs.
	slices.SortStableFunc(all, func(a, b *Entry) int { return cmp.Compare(a.Inode, b.Inode) })
	var batches [][]*Entry
	for first, i, bytes := 0, 0, int64(0); i < len(all); i++ {
		if bytes += all[i].Size; i+1 == len(all) || i+1-first == attr.MaxHashed || bytes+all[i+1].Size > batchBytes || all[i].hints().Like != all[i+1].hints().Like {
			batches, first, bytes = append(batches, all[first:i+1]), i+1, 0
		}
	}
	return t.spare.For(ctx, len(batches), func(ctx context.Context, i int) error { t.hashBatch(ctx, dir, batches[i]); return nil })
}

func (t *Tree) hashBatch(ctx context.Context, dir Path, files []*Entry) {
	for len(files) > 0 && ctx.Err() == nil {
		firsts, read, err := t.leaves(ctx, dir, files, 0)
		if t.count(Counts{Read: read}); err != nil {
			files[0].Err = t.failed(dir.With(files[0].Name), err)
		}
		for i, first := range firsts {
			e := files[i]
			e.Size = first.Size
			e.Sum, e.Err = t.hashRest(ctx, dir, e, merkle.Root(first.Sums))
		}
		files = files[max(len(firsts), 1):]
	}
}

// hashRest hashes the remaining spans of a file, and returns the file's hash. first is the hash of the first span.
func (t *Tree) hashRest(ctx context.Context, dir Path, file *Entry, first merkle.Sum) (merkle.Sum, error) {
	if merkle.Spans(file.Size) == 1 {
		return first, nil
	}
	roots := make([]merkle.Sum, merkle.Spans(file.Size))
	roots[0] = first
	err := t.spare.For(ctx, len(roots)-1, func(ctx context.Context, i int) error {
		leaves, err := t.span(ctx, dir, file, i+1)
		roots[i+1] = merkle.Root(leaves)
		return err
	})
	if err == nil {
		err = t.failed(dir.With(file.Name), t.seal(ctx, dir.With(file.Name)))
	}
	if err != nil {
		return merkle.Sum{}, err
	}
	return merkle.Root(roots), nil
}

// Leaves returns all leaves of a file. It fails if the file's size has changed.
func (t *Tree) Leaves(ctx context.Context, dir Path, file *Entry) ([]merkle.Sum, error) {
	spans := make([][]merkle.Sum, merkle.Spans(file.Size))
	err := t.spare.For(ctx, len(spans), func(ctx context.Context, i int) (err error) {
		spans[i], err = t.span(ctx, dir, file, i)
		return err
	})
	return slices.Concat(spans...), err
}

func (t *Tree) span(ctx context.Context, dir Path, file *Entry, span int) ([]merkle.Sum, error) {
	all, read, err := t.leaves(ctx, dir, []*Entry{file}, span)
	if t.count(Counts{Read: read}); err == nil && all[0].Size != file.Size {
		err = merkle.ErrChanged
	}
	if err != nil {
		return nil, t.failed(dir.With(file.Name), err)
	}
	return all[0].Sums, nil
}
