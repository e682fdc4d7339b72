package stock

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/recorder"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Meta is the metadata service, as session.Client has it.
type Meta interface {
	recorder.Meta
	ChangeSubtree(context.Context, *metapb.SubtreeCommand) (*metapb.SubtreeReply, error)
}

// A Key reaches directories as a mount does, for a program that has a cluster key.
type Key struct {
	files  *resume.FS
	meta   Meta
	hashes *recorder.Recorder
}

// NewKey returns the Key of a client. The caller stops it.
func NewKey(fs *client.FS, meta Meta) *Key {
	files := resume.New(fs, false, func(rfs.InodeID) {}, slog.New(slog.DiscardHandler))
	return &Key{files, meta, recorder.New(files, meta)}
}

// Stop ends the use of the Key. The client stays open.
func (k *Key) Stop() { k.files.Stop() }

// Dir returns a directory, whose calls end with ctx. The caller is nil for an admin.
func (k *Key) Dir(ctx context.Context, dir rfs.InodeID, caller *metapb.Caller, staging uint64) *Dir {
	return &Dir{place: keyed{k, ctx, dir, caller}, staging: staging}
}

// Announced counts the files below a public directory. Empty ones count for nothing.
type Announced struct {
	Files int64 `json:"files"` // that all users' stagings can clone
	Bytes int64 `json:"bytes"`
	// Left is how many files and directories are not for everybody to read, or were being changed.
	Left int64 `json:"left_out"`
}

// Announce has the files below a public directory hashed, as far as they lack a hash, and enters them in the stock. It calls progress with the count so far.
func (k *Key) Announce(ctx context.Context, top rfs.InodeID, progress func(Announced)) (sum Announced, _ error) {
	for dirs := []rfs.InodeID{top}; len(dirs) > 0; {
		d := k.Dir(ctx, dirs[len(dirs)-1], nil, 0)
		dirs = dirs[:len(dirs)-1]
		for op, more := new(metapb.ListHashes), true; more; {
			page, err := d.AskSubtree(&metapb.SubtreeQuery{Bytes: 256 << 10, Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
			if err != nil && !isGone(err) {
				return sum, err
			}
			var files []*metapb.Hashed
			for _, x := range page.GetHashed() {
				switch kind := x.GetMode() & attr.TypeMask; {
				case kind == attr.TypeDir && x.GetMode()&0o555 == 0o555:
					dirs = append(dirs, rfs.InodeID(x.GetInode()))
				case kind == attr.TypeDir, kind == attr.TypeFile && (x.GetReaders() != nil || x.GetWriters()):
					sum.Left++
				case kind == attr.TypeFile && x.GetSize() > 0:
					files = append(files, x)
				}
				op.Cookie = x.GetCookie()
			}
			slices.SortFunc(files, byInode) // neighbours share packs
			for some := range slices.Chunk(files, attr.MaxWanted) {
				if err := d.announce(ctx, some, &sum); err != nil {
					return sum, err
				}
				progress(sum)
			}
			more = page.GetMore()
		}
	}
	return sum, nil
}

func byInode(a, b *metapb.Hashed) int { return cmp.Compare(a.GetInode(), b.GetInode()) }

// isGone reports whether an error is that of a file or directory which has been removed since its listing.
func isGone(err error) bool { return errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) }

func (d *Dir) announce(ctx context.Context, listed []*metapb.Hashed, sum *Announced) error {
	var all, unhashed []*File
	for _, x := range listed {
		f := &File{Name: string(x.GetName()), Size: x.GetSize(), inode: x.GetInode()}
		if all = append(all, f); len(x.GetSum()) == 0 {
			unhashed = append(unhashed, f)
		}
	}
	if err := d.record(ctx, unhashed, func() {}); err != nil {
		return err
	}
	if err := d.add(all, false); err != nil && !isGone(err) {
		return err
	}
	for _, f := range all {
		if f.Outcome == wire.StatusOK {
			sum.Files, sum.Bytes = sum.Files+1, sum.Bytes+f.Size
		} else {
			sum.Left++
		}
	}
	return nil
}

// keyed is a directory that a Key reaches.
type keyed struct {
	*Key
	ctx    context.Context
	dir    rfs.InodeID
	caller *metapb.Caller
}

func (k keyed) AskSubtree(q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	q.Dir, q.Caller = uint64(k.dir), k.caller
	return k.meta.AskSubtree(k.ctx, q)
}

func (k keyed) ChangeSubtree(cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	cmd.Dir, cmd.Caller = uint64(k.dir), k.caller
	return k.meta.ChangeSubtree(k.ctx, cmd)
}

// hash passes over files that cannot be read: they get no hash.
func (k keyed) hash(files []*File, span int) (int, error) {
	spans := make([]recorder.Span, len(files))
	for i, f := range files {
		if f.inode == 0 {
			a, err := k.files.Lookup(k.ctx, k.dir, f.Name)
			if f.inode = uint64(a.Inode); err != nil {
				return 0, err
			}
		}
		spans[i] = recorder.Span{Inode: rfs.InodeID(f.inode), Size: f.Size}
	}
	_, err := k.hashes.Leaves(k.ctx, spans, span)
	return len(files), err
}

func (k keyed) seal(f *File) error { return k.hashes.Seal(k.ctx, rfs.InodeID(f.inode)) }
