package hashtree

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"rfs/internal/merkle"
	"rfs/raftmeta/attr"
)

// batchBytes is the size of the files that one request names, unless it names one.
const batchBytes = 64 << 20

// Hash returns the hash of the tree. An error is a *fs.PathError, or that of ctx.
func (t *Tree) Hash(ctx context.Context) (merkle.Sum, error) {
	err := t.fill(ctx, nil, []*entry{&t.top})
	return t.top.Sum, err
}

// fill computes the hashes of those entries of a directory that lack one.
func (t *Tree) fill(ctx context.Context, dir path, all []*entry) error {
	all = slices.DeleteFunc(all, func(e *entry) bool { return e.Sum.Known() })
	slices.SortFunc(all, func(a, b *entry) int { return cmp.Compare(a.inode, b.inode) }) // neighbours share packs
	var parts [][]*entry
	var batch []*entry
	var bytes int64
	for _, e := range all {
		if e.kind() == attr.TypeDir {
			parts = append(parts, []*entry{e})
			continue
		}
		if bytes += e.size; len(batch) == attr.MaxHashed || len(batch) > 0 && bytes > batchBytes {
			parts, batch, bytes = append(parts, batch), nil, e.size
		}
		batch = append(batch, e)
	}
	if len(batch) > 0 {
		parts = append(parts, batch)
	}
	return t.each(ctx, len(parts), func(ctx context.Context, i int) error {
		if e := parts[i][0]; e.kind() == attr.TypeDir {
			return t.hashDir(ctx, dir.with(e.Name), e)
		}
		return t.hashFiles(ctx, dir, parts[i])
	})
}

// entries returns the entries of a directory in the order of their names.
func (t *Tree) entries(dir path) ([]entry, error) {
	all, err := t.list(dir)
	t.count(Counts{Names: int64(len(all))})
	slices.SortFunc(all, func(a, b entry) int { return strings.Compare(a.Name, b.Name) })
	return all, t.failed(dir, err)
}

func (t *Tree) hashDir(ctx context.Context, dir path, e *entry) error {
	all, err := t.entries(dir)
	if err != nil {
		return err
	}
	each := make([]*entry, len(all))
	for i := range all {
		each[i] = &all[i]
	}
	if err := t.fill(ctx, dir, each); err != nil {
		return err
	}
	return t.sealDir(dir, e, all)
}

// sealDir gives a directory its hash. All its entries have theirs.
func (t *Tree) sealDir(dir path, e *entry, all []entry) error {
	if e.Sum.Known() {
		return nil
	}
	sums := make([]merkle.Entry, len(all))
	for i := range all {
		sums[i] = all[i].Entry
	}
	e.Sum = merkle.Dir(sums)
	return t.failed(dir, t.seal(dir))
}

func (t *Tree) hashFiles(ctx context.Context, dir path, files []*entry) error {
	names := make([]string, len(files))
	for i, e := range files {
		names[i] = e.Name
	}
	for len(files) > 0 && ctx.Err() == nil {
		firsts, read, err := t.leaves(ctx, dir, names, 0)
		if t.count(Counts{Read: read}); err != nil {
			return t.failed(dir.with(names[0]), err)
		}
		for i, first := range firsts {
			if files[i].Sum, err = t.hashRest(ctx, dir, names[i], first.Size, merkle.Root(first.Sums)); err != nil {
				return err
			}
		}
		files, names = files[len(firsts):], names[len(firsts):]
	}
	return context.Cause(ctx)
}

// hashRest returns the hash of a file whose first span has a root.
func (t *Tree) hashRest(ctx context.Context, dir path, name string, size int64, first merkle.Sum) (merkle.Sum, error) {
	if merkle.Spans(size) == 1 {
		return first, nil
	}
	roots := make([]merkle.Sum, merkle.Spans(size))
	roots[0] = first
	err := t.each(ctx, len(roots)-1, func(ctx context.Context, i int) error {
		all, read, err := t.leaves(ctx, dir, []string{name}, i+1)
		if t.count(Counts{Read: read}); err == nil && all[0].Size != size {
			err = merkle.ErrChanged
		} else if err == nil {
			roots[i+1] = merkle.Root(all[0].Sums)
		}
		return t.failed(dir.with(name), err)
	})
	if err != nil {
		return merkle.Sum{}, err
	}
	return merkle.Root(roots), t.failed(dir.with(name), t.seal(dir.with(name)))
}
