package hashtree

import (
	"context"
	"path"
	"slices"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/door"
	"rfs/internal/merkle"
	"rfs/internal/parallel"
	"rfs/internal/recorder"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A Cluster is one of which this process is a client. With its key the process is trusted as a mount is, and records hashes by itself.
type Cluster struct {
	Name  string // as in NAME:/path
	Files *resume.FS
	Meta  recorder.Meta
}

// plainRemote is a tree in a cluster of which no hash is recorded: it is in a snapshot, or the cluster is older.
type plainRemote struct {
	files *resume.FS
	top   rfs.InodeID
	rec   *recorder.Recorder
}

// remote is any other tree in a cluster.
type remote struct {
	plainRemote
	hashes recorded
}

func openRemote(ctx context.Context, at Location, o Options) (_ source, records bool, _ error) {
	c := at.Cluster
	top, err := c.Files.Walk(ctx, at.Path)
	if err != nil {
		return nil, false, err
	}
	p := plainRemote{c.Files, top.Inode, recorder.New(c.Files, c.Meta)}
	p.rec.Reader = merkle.NewReader(o.Jobs)
	p.rec.Reader.Pace = o.Pace
	if attr.IsSnapshot(top.Inode) || !c.Files.Map().Has(placement.Version6) {
		return p, false, nil
	}
	dir, way := top.Inode, Path(nil)
	if !top.IsDir() { // the service takes only a directory for the start
		above, name := path.Split(at.Path)
		if a, err := c.Files.Walk(ctx, above); err != nil {
			return nil, false, err
		} else if named, err := c.Files.Lookup(ctx, a.Inode, name); err != nil || named.Inode != top.Inode { // a symbolic link
			return p, false, err
		} else {
			dir, way = a.Inode, Path{name}
		}
	}
	return remote{p, func(ctx context.Context, at Path, op *metapb.ListHashes) (*metapb.SubtreeReply, error) {
		op.Below = nil
		for _, name := range slices.Concat(way, at) {
			op.Below = append(op.Below, []byte(name))
		}
		return c.Meta.AskSubtree(ctx, &metapb.SubtreeQuery{Dir: uint64(dir), Bytes: 256 << 10, Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
	}}, true, nil
}

func (r plainRemote) walk(ctx context.Context, at Path) (a attr.Attr, err error) {
	if a.Inode = r.top; len(at) == 0 {
		return r.files.Getattr(ctx, r.top)
	}
	for i := 0; i < len(at) && err == nil; i++ {
		a, err = r.files.Lookup(ctx, a.Inode, at[i])
	}
	return a, err
}

func (r plainRemote) entry(ctx context.Context, name string, a *attr.Attr) (Entry, error) {
	x := &metapb.Hashed{Name: []byte(name), Inode: uint64(a.Inode), Mode: a.Mode, Size: a.Size, Writers: a.Writers, Uid: a.UID, Gid: a.GID, Mtime: a.Mtime, Ctime: a.Ctime}
	if a.Type() != attr.TypeLink {
		return recordedEntry(x), nil
	}
	target, err := r.files.Readlink(ctx, a.Inode)
	x.Target = []byte(target)
	return recordedEntry(x), err
}

func (r plainRemote) stat(ctx context.Context, at Path) (Entry, error) {
	a, err := r.walk(ctx, at)
	if err != nil {
		return Entry{}, err
	}
	return r.entry(ctx, "", &a)
}

func (r plainRemote) list(ctx context.Context, dir Path) (all []Entry, _ error) {
	d, err := r.walk(ctx, dir)
	for cookie, last := uint64(0), false; !last && err == nil; {
		var page []attr.DirEntry
		page, last, err = r.files.ReadDir(ctx, d.Inode, cookie, 0, true)
		for i := 0; i < len(page) && err == nil; i++ {
			var e Entry
			e, err = r.entry(ctx, page[i].Name, page[i].Attr)
			all, cookie = append(all, e), page[i].Cookie
		}
	}
	return all, err
}

// spans returns the spans of some files in a directory, up to the first that is none.
func (r plainRemote) spans(ctx context.Context, dir Path, files []*Entry) ([]recorder.Span, error) {
	d, err := r.walk(ctx, dir)
	if err != nil {
		return nil, err
	}
	all := make([]recorder.Span, min(len(files), attr.MaxHashed))
	_ = parallel.For(len(all), len(all), func(i int) (err error) { // each file keeps its error
		a := d
		if files[i].Name != "" {
			a, err = r.files.Lookup(ctx, d.Inode, files[i].Name)
		}
		if err == nil && a.Writers { // they know the size
			a, err = r.files.Getattr(ctx, a.Inode)
		}
		if err == nil && !a.IsRegular() {
			err = merkle.ErrChanged
		}
		all[i] = recorder.Span{Inode: a.Inode, Size: a.Size, Like: rfs.InodeID(files[i].hints().Like), Err: err}
		if uint64(a.Inode) == files[i].Inode { // all files of one command have the same stamp
			all[i].Seen = files[i].hints().Seen
		}
		return nil
	})
	return untilError(all)
}

// untilError returns the spans before the first that has failed, or else the error of the first.
func untilError(all []recorder.Span) ([]recorder.Span, error) {
	if i := slices.IndexFunc(all, func(x recorder.Span) bool { return x.Err != nil }); i > 0 {
		return all[:i], nil
	}
	return all, all[0].Err
}

func leavesOf(all []recorder.Span, read int64) (leaves []door.Leaves, _ int64, err error) {
	if all, err = untilError(all); err != nil {
		return nil, read, err
	}
	for _, x := range all {
		leaves = append(leaves, door.Leaves{Size: x.Size, Sums: x.Sums})
	}
	return leaves, read, nil
}

func (r plainRemote) leaves(ctx context.Context, dir Path, files []*Entry, span int) ([]door.Leaves, int64, error) {
	all, err := r.spans(ctx, dir, files)
	if err != nil {
		return nil, 0, err
	}
	return leavesOf(all, r.rec.Read(ctx, all, span))
}

func (plainRemote) seal(context.Context, Path) error { return nil }
func (plainRemote) close()                           {}

func (r remote) stat(ctx context.Context, at Path) (Entry, error)    { return r.hashes.stat(ctx, at) }
func (r remote) list(ctx context.Context, dir Path) ([]Entry, error) { return r.hashes.list(ctx, dir) }

func (r remote) leaves(ctx context.Context, dir Path, files []*Entry, span int) ([]door.Leaves, int64, error) {
	all, err := r.spans(ctx, dir, files)
	if err != nil {
		return nil, 0, err
	}
	read, err := r.rec.Leaves(ctx, all, span)
	if err != nil {
		return nil, read, err
	}
	return leavesOf(all, read)
}

// Stamp precedes the reading of files of a directory, or follows the writing of files that nobody else knows. If their hints then get the leaves, they
// are hashed without a read. It does nothing for a tree whose hashes this process does not record, and a failure only costs these reads.
func (t *Tree) Stamp(ctx context.Context, dir Path, files []*Entry) {
	s := t.source
	if shows, ok := s.(shown); ok {
		s = shows.source
	}
	r, ok := s.(remote)
	if !ok {
		return
	}
	_ = parallel.Each(slices.Collect(slices.Chunk(files, attr.MaxHashed)), len(files)+1, func(some []*Entry) error {
		all, err := r.spans(ctx, dir, some)
		if err == nil {
			err = r.rec.Stamp(ctx, all)
		}
		for i := 0; i < len(all) && err == nil; i++ {
			some[i].Inode, some[i].Hints.Seen.Stamp = uint64(all[i].Inode), all[i].Seen.Stamp
		}
		return err
	})
}

func (r remote) seal(ctx context.Context, at Path) error {
	a, err := r.walk(ctx, at)
	if err != nil {
		return err
	}
	return r.rec.Seal(ctx, a.Inode)
}
