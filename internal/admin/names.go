package admin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"sync"

	"rfs"
	"rfs/internal/door"
	"rfs/raftmeta/attr"
	"rfs/transfer"
)

// MakeDir makes a directory, and with parents those above it. pool, unless empty, stores the files below it.
func MakeDir(ctx context.Context, fs *Files, p string, parents bool, pool string) error {
	mp := fs.Map().PoolByName(pool)
	if mp == nil && pool != "" {
		return fmt.Errorf("pool %s: %w: `rfs pool ls` lists them", pool, rfs.ErrNotFound)
	}
	p = path.Clean("/" + p)
	dir, name := path.Split(p)
	if name == "" {
		if parents {
			return nil
		}
		return rfs.ErrExist
	}
	if parents {
		if a, err := fs.Walk(ctx, p); err == nil && a.IsDir() && pool == "" {
			return nil
		}
		if err := MakeDir(ctx, fs, path.Clean(dir), true, ""); err != nil {
			return err
		}
	}
	parent, err := fs.Walk(ctx, dir)
	if err != nil {
		return err
	}
	a, err := fs.Mkdir(ctx, parent.Inode, name, 0o755, uint32(os.Getuid()), uint32(os.Getgid()))
	if errors.Is(err, rfs.ErrExist) && parents {
		a, err = fs.Walk(ctx, p)
	}
	if err != nil || pool == "" {
		return err
	}
	return fs.Cluster.Meta.SetPool(ctx, a.Inode, mp.ID)
}

// Remove removes a file, or with recursive a directory and all below it.
func Remove(ctx context.Context, fs *Files, p string, recursive bool) error {
	dir, name := path.Split(path.Clean("/" + p))
	if name == "" {
		return fmt.Errorf("%w: it is the root directory", rfs.ErrPermission)
	}
	parent, err := fs.Walk(ctx, dir)
	if err != nil {
		return err
	}
	a, err := fs.Lookup(ctx, parent.Inode, name)
	if err != nil {
		return err
	}
	if !a.IsDir() {
		_, err = fs.Unlink(ctx, parent.Inode, name)
		return err
	}
	if !recursive {
		return fmt.Errorf("%w: give -r to remove it and everything below it", rfs.ErrIsDir)
	}
	return removeTree(ctx, fs, parent.Inode, name, a.Inode)
}

// removeTree removes a directory and everything below it, up to 16 files at once.
func removeTree(ctx context.Context, fs *Files, parent rfs.InodeID, name string, dir rfs.InodeID) error {
	var wg sync.WaitGroup
	var mu sync.Mutex
	var errs []error
	slots := make(chan struct{}, 16)
	err := transfer.ForEachEntry(ctx, fs.FS, dir, func(e attr.DirEntry) error {
		if e.Type == attr.TypeDir {
			return removeTree(ctx, fs, dir, e.Name, e.Inode)
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			if _, err := fs.Unlink(ctx, dir, e.Name); err != nil && !errors.Is(err, rfs.ErrNotFound) {
				mu.Lock()
				errs = append(errs, err)
				mu.Unlock()
			}
		})
		return nil
	})
	wg.Wait()
	if err = errors.Join(err, errors.Join(errs...)); err != nil {
		return err
	}
	_, err = fs.Rmdir(ctx, parent, name)
	return err
}

// pathsOf returns the paths of inodes in the cluster.
func pathsOf(ctx context.Context, meta door.Names, inodes map[rfs.InodeID]bool) map[rfs.InodeID]string {
	return door.Paths(ctx, meta, rfs.RootInode, inodes)
}
