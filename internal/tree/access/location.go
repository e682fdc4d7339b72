package access

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/tree/recorder"
	"rfs/raftmeta/attr"
)

// Meta is the part of session.Client that this package uses.
type Meta interface {
	Service
	recorder.Meta
}

// A Cluster is this process's connection to an rfs cluster.
type Cluster struct {
	Name  string // as in NAME:/path
	Files *resume.FS
	Meta  recorder.Meta // must also implement this package's Meta if an Anchor is to make changes
}

// NewCluster wraps a client. The Cluster is valid as long as the client's session, and need not be closed.
func NewCluster(of *client.FS, meta Meta) *Cluster {
	return &Cluster{Files: resume.New(of, false, nil, slog.New(slog.DiscardHandler)), Meta: meta}
}

// A Path leads from the top of a tree to a name.
type Path []string

// With returns p extended by name. The empty name, which the top of a tree has, leaves p unchanged.
func (p Path) With(name string) Path {
	if name == "" {
		return p
	}
	return append(slices.Clip(p), name)
}

// String returns the names with slashes between them, or "." for the top.
func (p Path) String() string {
	if len(p) == 0 {
		return "."
	}
	return strings.Join(p, "/")
}

// A Location is a path in a cluster, or a local one if there is no cluster. transfer.Syncing exposes it, so its methods
// and those of Cluster are public API. That is why Stat, List and the like are functions.
type Location struct {
	Cluster *Cluster
	Path    string
}

// String returns the location as users write it.
func (l Location) String() string {
	if l.Cluster == nil {
		return l.Path
	}
	return l.Cluster.Name + ":" + l.Path
}

// Below returns the location to which names lead from l. It does not clean l: a ".." there may follow a symbolic link.
func (l Location) Below(names Path) Location {
	if len(names) > 0 && !strings.HasSuffix(l.Path, "/") {
		l.Path += "/"
	}
	return Location{l.Cluster, l.Path + path.Join(names...)}
}

// Split returns the parent directory of l and the last name of its path. For the root, the name is empty.
func (l Location) Split() (dir Location, name string) {
	above, name := path.Split(strings.TrimRight(l.Path, "/"))
	if name == "" {
		return l, ""
	}
	return Location{l.Cluster, cmp.Or(above, ".")}, name
}

// Stat describes the file at the location. If that is a symbolic link, Stat follows it if follow is true, and
// otherwise returns its target. Unlike a Volume, Stat needs no permission to read the directory.
func Stat(ctx context.Context, l Location, follow bool) (f Facts, target string, err error) {
	if l.Cluster != nil {
		a, err := l.walk(ctx, follow)
		if err == nil && a.Type() == attr.TypeLink {
			target, err = l.Cluster.Files.Readlink(ctx, a.Inode)
		}
		return FactsOfAttr(&a), target, err
	}
	stat := os.Lstat
	if follow {
		stat = os.Stat
	}
	info, err := stat(l.Path)
	if err != nil {
		return f, "", err
	}
	if f = FactsOfInfo(info); f.Kind() == attr.TypeLink {
		target, err = os.Readlink(l.Path)
	}
	return f, target, err
}

// walk looks a location up in its cluster.
func (l Location) walk(ctx context.Context, follow bool) (attr.Attr, error) {
	dir, name := path.Split(l.Path)
	if follow || name == "" || name == "." {
		dir, name = l.Path, ""
	}
	a, err := l.Cluster.Files.Walk(ctx, dir)
	if err == nil && name != "" {
		a, err = l.Cluster.Files.Lookup(ctx, a.Inode, name)
	}
	if err == nil && a.Writers { // only the writers know the current size
		return l.Cluster.Files.Getattr(ctx, a.Inode)
	}
	return a, err
}

// List calls found with each name in the directory at the location, in no order. Only a symbolic link has a target.
func List(ctx context.Context, l Location, found func(name string, f *Facts, target string)) error {
	v, err := OpenVolume(ctx, l, false)
	if err != nil {
		return err
	}
	defer v.Close()
	all, err := v.List(ctx, ".")
	if err != nil {
		return err
	}
	for name, f := range all {
		var target string
		if f.Kind() == attr.TypeLink {
			if target, err = v.Readlink(ctx, name); IsMissing(err) {
				continue
			} else if err != nil {
				return err
			}
		}
		found(name, &f, target)
	}
	return nil
}

// IsMountPoint reports whether a file system, or a part of one, is mounted at the location.
func (l Location) IsMountPoint() bool {
	if l.Cluster != nil {
		return false
	}
	const flags = unix.AT_SYMLINK_NOFOLLOW | unix.AT_STATX_DONT_SYNC
	var st, above unix.Statx_t
	dir, _ := l.Split()
	if unix.Statx(unix.AT_FDCWD, l.Path, flags, 0, &st) != nil || unix.Statx(unix.AT_FDCWD, dir.Path, flags, 0, &above) != nil {
		return false
	}
	// STATX_ATTR_MOUNT_ROOT needs Linux 5.8, so also compare the devices.
	return st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 || st.Dev_major != above.Dev_major || st.Dev_minor != above.Dev_minor
}
