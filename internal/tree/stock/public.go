package stock

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Announced counts the files below a public directory. Empty files are not counted.
type Announced struct {
	Files int64 `json:"files"` // files that any user's stage-in can clone
	Bytes int64 `json:"bytes"`
	// Left counts the files and directories that were left out, because they are not world-readable or were being
	// changed.
	Left int64 `json:"left_out"`
	// Borders counts the directories that were left out because they lie in another Raft group, with another stock.
	Borders int64 `json:"in_other_groups,omitempty"`
}

// Announce adds the files below a public directory to the stock, and first hashes those that have no hash. It calls
// progress with the counts so far.
func Announce(ctx context.Context, c *access.Cluster, top rfs.InodeID, progress func(Announced)) (sum Announced, _ error) {
	for dirs := []rfs.InodeID{top}; len(dirs) > 0; {
		d := In(ctx, access.DirAnchor(c, dirs[len(dirs)-1]), 0)
		dirs = dirs[:len(dirs)-1]
		var files []*metapb.Hashed
		flush := func() error {
			slices.SortFunc(files, byInode) // files with neighbouring inode numbers share packs
			for some := range slices.Chunk(files, attr.MaxWanted) {
				if err := d.announce(ctx, some, &sum); err != nil {
					return err
				}
				progress(sum)
			}
			files = nil
			return nil
		}
		err := access.HashesIn(ctx, d.anchor, nil).Each(func(x *metapb.Hashed) error {
			switch kind := x.GetMode() & attr.TypeMask; {
			case x.GetBorder():
				sum.Borders++
			case kind == attr.TypeDir && x.GetMode()&0o555 == 0o555:
				dirs = append(dirs, rfs.InodeID(x.GetInode()))
			case kind == attr.TypeDir, kind == attr.TypeFile && (x.GetReaders() != nil || x.GetWriters()):
				sum.Left++
			case kind == attr.TypeFile && x.GetSize() > 0:
				if files = append(files, x); len(files) == sortedFiles {
					return flush()
				}
			}
			return nil
		})
		if err == nil {
			err = flush()
		}
		if err != nil && !isGone(err) {
			return sum, err
		}
	}
	return sum, nil
}

// sortedFiles is how many files of a directory Announce holds at once.
const sortedFiles = 4096

func byInode(a, b *metapb.Hashed) int { return cmp.Compare(a.GetInode(), b.GetInode()) }

// isGone reports whether err means that a file or directory was removed after it was listed.
func isGone(err error) bool { return errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) }

func (d *Dir) announce(ctx context.Context, listed []*metapb.Hashed, sum *Announced) error {
	var all, unhashed []*File
	for _, x := range listed {
		f := &File{Name: string(x.GetName()), Size: x.GetSize()}
		if all = append(all, f); len(x.GetSum()) == 0 {
			unhashed = append(unhashed, f)
		}
	}
	// After a failure, retry file by file, so that an unreadable file does not keep the others from being hashed.
	if d.record(ctx, unhashed, func() {}) != nil {
		for _, f := range unhashed {
			if err := d.record(ctx, []*File{f}, func() {}); ctx.Err() != nil || errors.Is(err, rfs.ErrUnavailable) {
				return err
			}
		}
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
