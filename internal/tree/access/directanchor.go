package access

import (
	"context"
	"errors"
	"path"
	"slices"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/recorder"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// directAnchor is an Anchor in a Cluster.
type directAnchor struct {
	*Cluster
	inode   rfs.InodeID
	dir     rfs.InodeID // the directory to which requests are addressed
	below   [][]byte
	hashes  *recorder.Recorder
	records bool // false in a snapshot or an older cluster, where no hashes are recorded
}

// DirAnchor returns the anchor of a directory.
func DirAnchor(c *Cluster, dir rfs.InodeID) Anchor { return c.anchor(dir) }

func (c *Cluster) anchor(ino rfs.InodeID) *directAnchor {
	return &directAnchor{Cluster: c, inode: ino, dir: ino, hashes: recorder.New(c.Files, c.Meta), records: true}
}

func (l Location) openDirect(ctx context.Context, reader *merkle.Reader) (_ Anchor, records bool, _ error) {
	files := l.Cluster.Files
	top, err := files.Walk(ctx, l.Path)
	if err != nil {
		return nil, false, err
	}
	p := l.Cluster.anchor(top.Inode)
	p.hashes.Reader, p.records = reader, !attr.IsSnapshot(top.Inode) && files.Map().Has(placement.Version6)
	if top.IsDir() || !p.records {
		return p, p.records, nil
	}
	above, name := path.Split(l.Path) // requests must start at a directory
	dir, err := files.Walk(ctx, above)
	if err != nil {
		return nil, false, err
	}
	named, err := files.Lookup(ctx, dir.Inode, name)
	// The inodes differ if the name is a symbolic link.
	p.dir, p.below, p.records = dir.Inode, [][]byte{[]byte(name)}, named.Inode == top.Inode
	return p, p.records, err
}

func (p *directAnchor) AskSubtree(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	q.Dir = uint64(p.dir)
	return p.Meta.AskSubtree(ctx, q)
}

func (p *directAnchor) ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	cmd.Dir = uint64(p.dir)
	service, ok := p.Meta.(Service)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return service.ChangeSubtree(ctx, cmd)
}

func (p *directAnchor) HashLeaves(ctx context.Context, dir []string, files []ToHash, span int) (leaves []control.Leaves, read int64, _ error) {
	all, err := p.spans(ctx, dir, files)
	if err != nil {
		return nil, 0, err
	}
	if !p.records {
		read = p.hashes.Read(ctx, all, span)
	} else if read, err = p.hashes.Leaves(ctx, all, span); err != nil {
		return nil, read, err
	}
	all, err = untilError(all)
	for _, x := range all {
		leaves = append(leaves, control.Leaves{Size: x.Size, Sums: x.Sums})
	}
	return leaves, read, err
}

func (p *directAnchor) Stamp(ctx context.Context, dir []string, files []ToHash) error {
	all, err := p.spans(ctx, dir, files)
	if err == nil {
		err = p.hashes.Stamp(ctx, all)
	}
	for i := 0; i < len(all) && err == nil; i++ {
		files[i].Inode, files[i].Seen.Stamp = all[i].Inode, all[i].Seen.Stamp
	}
	return err
}

func (p *directAnchor) SealHash(ctx context.Context, at []string) error {
	a, err := p.walk(ctx, at)
	if err != nil {
		return err
	}
	return p.hashes.Seal(ctx, a.Inode)
}

func (p *directAnchor) AwaitClosed(context.Context, []string) error { return nil } // no kernel delays a close
func (p *directAnchor) Below() [][]byte                             { return p.below }
func (p *directAnchor) Close()                                      {}

func (p *directAnchor) walk(ctx context.Context, at []string) (a attr.Attr, err error) {
	if a.Inode = p.inode; len(at) == 0 {
		return p.Files.Getattr(ctx, p.inode)
	}
	for i := 0; i < len(at) && err == nil; i++ {
		a, err = p.Files.Lookup(ctx, a.Inode, at[i])
	}
	return a, err
}

// spans returns a span for each of the files in a directory. It stops before the first file that it cannot use.
func (p *directAnchor) spans(ctx context.Context, dir []string, files []ToHash) ([]recorder.Span, error) {
	d, err := p.walk(ctx, dir)
	if err != nil {
		return nil, err
	}
	all := make([]recorder.Span, min(len(files), attr.MaxHashed))
	_ = parallel.For(len(all), len(all), func(i int) (err error) { // errors are stored per file
		a := d
		if files[i].Name != "" {
			a, err = p.Files.Lookup(ctx, d.Inode, files[i].Name)
		}
		if err == nil && a.Writers { // only the writers know the current size
			a, err = p.Files.Getattr(ctx, a.Inode)
		}
		if err == nil && !a.IsRegular() {
			err = merkle.ErrChanged
		}
		all[i] = recorder.Span{Inode: a.Inode, Size: a.Size, Like: files[i].Like, Err: err}
		if a.Inode == files[i].Inode { // a stamp alone is not enough: the files of one command share it
			all[i].Seen = files[i].Seen
		}
		return nil
	})
	return untilError(all)
}

// untilError returns the spans before the first failed one. If the very first has failed, it returns that error.
func untilError(all []recorder.Span) ([]recorder.Span, error) {
	switch i := slices.IndexFunc(all, func(x recorder.Span) bool { return x.Err != nil }); i {
	case -1:
		return all, nil
	case 0:
		return nil, all[0].Err
	default:
		return all[:i], nil
	}
}
