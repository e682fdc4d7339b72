package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A quarter of the runs have a trash and a stream of changes. In half of those runs the trash keeps files for only a
// few seconds, so that they expire during the storm.

// A retention holds a scan of the tree from before the storm, and a watcher for the changes since then.
type retention struct {
	root    *subtree.Scope
	watcher *subtree.Watcher
	tree    map[string]rfs.InodeID
}

// beginRetention returns nil for a run without a trash.
func (c *cluster) beginRetention(ctx context.Context) (p *retention, err error) {
	if c.seed%4 != 1 || c.version() < placement.Version4 {
		return nil, nil
	}
	p = &retention{root: &subtree.Scope{Service: c.admin, Dir: rfs.RootInode, IsDir: true}}
	keep := time.Hour
	if c.seed%8 == 5 {
		keep = 3 * time.Second
	}
	if err := p.root.SetTrash(ctx, keep); err != nil {
		return nil, err
	}
	if p.watcher, err = p.root.Watch(ctx, true, ""); err != nil {
		return nil, err
	}
	p.tree, err = p.scan(ctx)
	return p, err
}

func (p *retention) hits(ctx context.Context, scan *metapb.Scan) (all []subtree.Hit, err error) {
	err = p.root.Scan(ctx, scan, func(rep *metapb.SubtreeReply) error {
		for path, f := range rep.Paths() {
			all = append(all, subtree.Hit{Path: path, Found: f})
		}
		return nil
	})
	return all, err
}

func (p *retention) scan(ctx context.Context) (map[string]rfs.InodeID, error) {
	all, err := p.hits(ctx, &metapb.Scan{Attrs: true})
	tree := map[string]rfs.InodeID{}
	for _, h := range all {
		tree[h.Path] = rfs.InodeID(h.GetFacts().GetInode())
	}
	return tree, err
}

func (p *retention) ghosts(ctx context.Context) ([]subtree.Hit, error) {
	all, err := p.hits(ctx, &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}})
	subtree.SortGhosts(all)
	return all, err
}

// endRetention checks the stream and the trash when no client is left, and empties the trash.
func (c *cluster) endRetention(ctx context.Context, p *retention, w *worker) error {
	if p == nil {
		return nil
	}
	if err := p.checkStream(ctx, c.space); err != nil {
		return err
	}
	if err := c.checkTrash(ctx, p, w); err != nil {
		return err
	}
	all, err := p.ghosts(ctx)
	return errors.Join(err, p.root.Forget(ctx, all, func(subtree.Hit, wire.Status) {}))
}

// checkStream checks that applying the stream's changes to the initial scan yields the current tree. It need not
// handle renamed directories, because no run renames one.
func (p *retention) checkStream(ctx context.Context, space rfs.InodeID) error {
	for {
		quiet, cancel := context.WithTimeout(ctx, 10*time.Second)
		changes, err := p.watcher.Next(quiet)
		over := quiet.Err() != nil
		if cancel(); over {
			break
		} else if err != nil {
			return err
		}
		for _, x := range changes {
			switch had := p.tree[x.Path]; {
			case x.Kind&unix.IN_CREATE != 0 && had == 0, x.Kind&unix.IN_MOVED_TO != 0:
				p.tree[x.Path] = x.Inode
			case x.Inode != had:
				return fmt.Errorf("the stream has %+v, and that name stands for %v", x, had)
			case x.Kind&(unix.IN_DELETE|unix.IN_MOVED_FROM) != 0:
				maps.DeleteFunc(p.tree, func(name string, _ rfs.InodeID) bool { // the end of a space is one change
					return name == x.Path || x.Inode == space && strings.HasPrefix(name, x.Path+"/")
				})
			}
		}
	}
	tree, err := p.scan(ctx)
	if err == nil && !maps.Equal(tree, p.tree) {
		err = fmt.Errorf("the stream gives the tree\n%v, and it is\n%v", p.tree, tree)
	}
	return err
}

// checkTrash restores the small files that were whole when they were removed, reads them, and removes them again. Their packs may have been rewritten.
func (c *cluster) checkTrash(ctx context.Context, p *retention, w *worker) error {
	all, err := p.ghosts(ctx)
	for _, q := range quotas {
		err = errors.Join(err, c.admin.SetQuota(ctx, q.Dir, attr.Quota{}))
	}
	if err != nil {
		return err
	}
	err = w.step(ctx, func(ctx context.Context) error {
		for _, g := range all {
			if ino := rfs.InodeID(g.GetFacts().GetInode()); w.h.removedSmall[ino] {
				if err := w.readRestored(ctx, p, g, ino); err != nil {
					return fmt.Errorf("%s from the trash: %w", g.Path, err)
				}
			}
		}
		return nil
	})
	return errors.Join(err, w.unmount(ctx), c.setQuotas(ctx))
}

func (w *worker) readRestored(ctx context.Context, p *retention, g subtree.Hit, ino rfs.InodeID) error {
	var outcome wire.Status
	if err := p.root.Restore(ctx, []subtree.Hit{g}, func(_ subtree.Hit, st wire.Status) { outcome = st }); err != nil || outcome != wire.StatusOK {
		return errors.Join(err, outcome.Err())
	}
	f, err := w.m.Open(ctx, ino, client.OpenRead)
	if err != nil {
		return err
	}
	size, _ := w.h.sizes.Load(ino)
	content := make([]byte, size.(int)+1)
	n, err := f.ReadAt(ctx, content, 0)
	if err == nil || errors.Is(err, io.EOF) {
		if err = nil; n != size.(int) || !bytes.Equal(content[:n], numbers(ino, n/8)) {
			err = fmt.Errorf("it has %d of %d bytes: %x", n, size, content[:min(n, 32)])
		}
	}
	_, failed := w.m.Unlink(ctx, w.c.dirs[2], path.Base(g.Path))
	return errors.Join(err, failed, f.Close(ctx))
}
