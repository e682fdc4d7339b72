package plan

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"path"
	"strings"
	"sync"

	"rfs"
	"rfs/internal/host"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// A Dir is an open directory at one end of a copy. Its Volume is nil if it is in S3, or a dry run has not made it.
type Dir struct {
	access.Volume
	Cluster *access.Cluster // nil if Path is local
	Path    string
	Prefix  string // shown before Path in messages, as in "far:"
	ID      access.FileID

	once   sync.Once
	mounts map[string]bool
}

// An identity identifies a file uniquely, even across clusters.
type identity struct {
	cluster *access.Cluster
	access.FileID
}

// OpenDir opens a directory. If owners is true, files in a cluster may be given any owner.
func OpenDir(ctx context.Context, at access.Location, owners bool) (*Dir, error) {
	v, err := access.OpenVolume(ctx, at, owners)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: at.String(), Err: Plain(err)}
	}
	top, _ := v.Lstat(ctx, ".") // an error here recurs for each name in the directory
	return &Dir{Volume: v, Cluster: at.Cluster, Path: at.Path, ID: top.ID}, nil
}

// Open opens a directory and caches it until the plan is closed, because thousands of sources may be in one
// directory.
func (p *Plan) Open(ctx context.Context, cluster *access.Cluster, dir string) (*Dir, error) {
	at := access.Location{Cluster: cluster, Path: dir}
	if p.dirs[at] == nil {
		d, err := OpenDir(ctx, at, p.Owners)
		if err != nil {
			return nil, err
		}
		p.dirs[at] = d
	}
	return p.dirs[at], nil
}

// Close closes the directories.
func (p *Plan) Close() {
	for _, d := range p.dirs {
		d.Close()
	}
}

// Show returns the path of a name as the user would write it.
func (d *Dir) Show(name string) string { return d.Prefix + d.join(name) }

// join does not clean the path, since ".." may follow a symbolic link.
func (d *Dir) join(name string) string {
	if name == "." {
		return d.Path
	} else if d.Path == "." {
		return name
	}
	return strings.TrimSuffix(d.Path, "/") + "/" + name
}

// Mounts returns the paths of the mount points below the directory.
func (d *Dir) Mounts() map[string]bool {
	d.once.Do(func() {
		if d.Cluster == nil {
			d.mounts = host.MountPointsBelow(d.Path)
		}
	})
	return d.mounts
}

// Split is access.Location.Split for a plain path. The name of the root is ".".
func Split(p string) (dir, name string) {
	above, name := access.Location{Path: p}.Split()
	return above.Path, cmp.Or(name, ".")
}

// Stat returns the facts of a path in a cluster, or of a local one. It follows symbolic links.
func Stat(ctx context.Context, cluster *access.Cluster, name string) (access.Facts, error) {
	f, _, err := access.Stat(ctx, access.Location{Cluster: cluster, Path: name}, true)
	if err != nil {
		return access.Facts{}, err
	}
	return f, nil
}

// Named returns the top step for a source that the user has named. The caller must still set its destination and
// View. If follow is true, symbolic links are resolved. passed identifies these links and the source itself.
func (p *Plan) Named(ctx context.Context, cluster *access.Cluster, at string, follow bool) (_ *Step, passed []access.FileID, _ error) {
	dir, name := Split(at)
	if follow || name == ".." || strings.HasSuffix(at, "/") {
		f, err := Stat(ctx, cluster, at)
		switch {
		case err != nil:
			return nil, nil, err
		case f.IsDir() || strings.HasSuffix(at, "/"): // its parent may not be accessible
			dir, name = at, "."
		case !f.IsFile() && !p.Exact:
			return nil, nil, fmt.Errorf("it is %s: name a file or a directory: %w", Special(f.Mode), rfs.ErrInvalid)
		}
	}
	const maxLinks = 40
	for range maxLinks {
		from, err := p.Open(ctx, cluster, dir)
		if err != nil {
			return nil, nil, err
		}
		s := &Step{Root: &Root{From: from, Source: name}}
		s.Want, err = from.Lstat(ctx, name)
		if passed = append(passed, s.Want.ID); err != nil || !follow || s.Want.Kind() != attr.TypeLink {
			return s, passed, err
		}
		if err := s.ReadLink(ctx); err != nil {
			return nil, nil, err
		}
		if !path.IsAbs(s.Link) {
			s.Link = from.join(s.Link)
		}
		dir, name = Split(s.Link)
	}
	return nil, nil, fmt.Errorf("too many levels of symbolic links: %w", rfs.ErrInvalid)
}
