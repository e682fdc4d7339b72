package admin

import (
	"context"
	"fmt"
	"path"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/cli"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
)

// MakeDir makes a directory. If parents is true, it also makes missing parents, like mkdir -p.
func MakeDir(ctx context.Context, at access.Location, parents bool) error {
	return MakeDirBorn(ctx, at, parents, attr.Birth{})
}

// MakeDirBorn is MakeDir with a birth, which applies to the last name only. A mount takes only Birth.Spread.
func MakeDirBorn(ctx context.Context, at access.Location, parents bool, birth attr.Birth) error {
	if parents && isDir(ctx, at) {
		return nil
	}
	mode := uint32(0o777) // the kernel applies the umask
	if at.Cluster != nil {
		at.Path, mode = path.Clean("/"+at.Path), 0o755
	}
	dir, name := at.Split()
	if name == "" || dir == at {
		return rfs.ErrExist
	}
	if parents {
		if err := MakeDir(ctx, dir, true); err != nil {
			return err
		}
	}
	err := makeIn(ctx, dir, name, attr.MknodSpec{Mode: attr.TypeDir | mode, Birth: birth})
	if parents && isDir(ctx, at) { // another process may have made it first
		return nil
	}
	return err
}

func makeIn(ctx context.Context, dir access.Location, name string, spec attr.MknodSpec) error {
	if dir.Cluster == nil && spec.Birth.Spread {
		h, err := (&control.Client{Answered: func() {}}).Open(dir.Path, true)
		if err != nil {
			return err
		}
		defer h.Close()
		return h.MakeSpread(name)
	}
	v, err := access.OpenVolume(ctx, dir, false)
	if err != nil {
		return err
	}
	defer v.Close()
	return v.Mknod(ctx, name, spec)
}

func isDir(ctx context.Context, at access.Location) bool {
	f, _, err := access.Stat(ctx, at, true)
	return err == nil && f.IsDir()
}

// MakeDirInPool is MakeDirBorn for a directory whose new files go to a pool.
func MakeDirInPool(ctx context.Context, fs *Files, p string, parents bool, birth attr.Birth, pool string) error {
	mp := fs.Map().PoolByName(pool)
	if mp == nil {
		return fmt.Errorf("pool %s: %w: `rfs pool ls` lists them", pool, rfs.ErrNotFound)
	}
	p = path.Clean("/" + p)
	if err := MakeDirBorn(ctx, fs.At(p), parents, birth); err != nil || p == "/" {
		return err
	}
	a, err := fs.Walk(ctx, p)
	if err != nil {
		return err
	}
	return fs.Cluster.Meta.SetPool(ctx, a.Inode, mp.ID)
}

// Remove removes a file or, if recursive is true, a directory tree. It does not cross mount points.
func Remove(ctx context.Context, at access.Location, recursive bool) (err error) {
	if _, name := at.Split(); at.Cluster != nil {
		at.Path = path.Clean("/" + at.Path)
	} else if name == "." || name == ".." {
		there, missing, err := resolveLocal(at.Path)
		if at.Path = path.Join(there, missing); err != nil {
			return err
		}
	}
	dir, name := at.Split()
	if name == "" {
		return fmt.Errorf("%w: it is the root directory", rfs.ErrPermission)
	}
	v, err := access.OpenVolume(ctx, dir, false)
	if err != nil {
		return err
	}
	defer v.Close()
	f, err := v.Lstat(ctx, name)
	switch {
	case err != nil:
		return err
	case !f.IsDir():
		return v.Remove(ctx, name, false)
	case !recursive:
		return fmt.Errorf("%w: give -r to remove it and everything below it", rfs.ErrIsDir)
	}
	return removeTree(ctx, dir, v, name)
}

// removeTree removes a directory of the volume at top and everything below it, up to 16 files at once.
func removeTree(ctx context.Context, top access.Location, v access.Volume, dir string) error {
	if at := top.Below([]string{dir}); at.IsMountPoint() {
		return fmt.Errorf("%s is a mount point: unmount it, or name what is in it: %w", cli.Name(at.Path), rfs.ErrPermission)
	}
	all, err := v.List(ctx, dir)
	if err != nil {
		return err
	}
	var files []string
	for name, f := range all {
		if !f.IsDir() {
			files = append(files, name)
		} else if err := removeTree(ctx, top, v, path.Join(dir, name)); err != nil && !access.IsMissing(err) {
			return err
		}
	}
	err = parallel.Each(files, 16, func(name string) error {
		if err := v.Remove(ctx, path.Join(dir, name), false); !access.IsMissing(err) {
			return err
		}
		return nil
	})
	if err != nil {
		return err
	}
	return v.Remove(ctx, dir, true)
}

// pathsOf returns the paths of inodes in the cluster.
func pathsOf(ctx context.Context, meta paging.Names, inodes map[rfs.InodeID]bool) map[rfs.InodeID]string {
	return paging.Paths(ctx, meta, rfs.RootInode, inodes)
}
