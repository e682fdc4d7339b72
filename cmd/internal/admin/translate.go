package admin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// A file on a mount has two paths: the local one, and the one from the root of its cluster. This file turns each into
// the other. With the space of job 7 mounted on /tmp/space, /tmp/space/out is /jobs/7/out: the kernel resolves the
// local path, the mount names its cluster, and the cluster names the directory at the mount point.

// A mountedPath is a local path, split at its mount point.
type mountedPath struct {
	point, below string
	top          rfs.InodeID // the directory at the mount point
}

// splitAtMount resolves a local path on a mount of rfs. The path's last components need not exist.
func (m *Mounts) splitAtMount(ctx context.Context, local string) (mountedPath, error) {
	return access.LeaveBehind(ctx, m.Timeout, func() (at mountedPath, _ error) {
		there, missing, err := resolveLocal(local)
		if err != nil {
			return at, err
		}
		p, err := (&control.Client{Answered: func() {}}).Open(there, true)
		if err != nil {
			return at, err
		}
		defer p.Close()
		at.point, at.top, err = p.Top()
		at.below = path.Join("/", strings.TrimPrefix(there, at.point), missing)
		return at, err
	})
}

// resolveLocal splits a path into its longest existing prefix and the rest. The prefix is returned as an absolute path
// without symbolic links.
func resolveLocal(local string) (there, missing string, _ error) {
	if local == "" {
		return "", "", unix.ENOENT
	} else if !filepath.IsAbs(local) {
		cwd, err := unix.Getwd()
		if err != nil {
			return "", "", err
		}
		local = cwd + "/" + local // not cleaned: a ".." may follow a symbolic link
	}
	for {
		there, err := filepath.EvalSymlinks(local)
		dir, name := filepath.Split(strings.TrimRight(local, "/"))
		if _, gone := os.Lstat(dir + name); !errors.Is(err, os.ErrNotExist) || name == ".." || gone == nil {
			return there, missing, err
		}
		local, missing = dir, path.Join(name, missing)
	}
}

var errNamesNoCluster = errors.New("is a mount of an older release, which does not name its cluster")

// InCluster translates a local path into a cluster path. It fails unless the local path is on a mount of cl.
func (m *Mounts) InCluster(ctx context.Context, cl *node.Cluster, local string) (string, error) {
	at, err := m.splitAtMount(ctx, local)
	if err != nil {
		return "", err
	}
	mounted, err := askAt(ctx, m, at.point, true, (*control.Handle).Cluster)
	if errors.Is(err, control.ErrOldMount) {
		return "", fmt.Errorf("%s %w: write :/PATH, or mount it anew", cli.Name(at.point), errNamesNoCluster)
	} else if err != nil {
		return "", err
	}
	ours, err := cl.Meta.RefreshMap(ctx)
	switch {
	case err != nil:
		return "", err
	case mounted != ours.ClusterID.String():
		return "", cli.Usage("%s is a mount of another cluster: name that one with --config", cli.Name(at.point))
	case attr.IsSnapshot(at.top):
		return "", cli.Usage("%s is a mount of a snapshot: write :/DIR/.snapshots/NAME/PATH", cli.Name(at.point))
	}
	top, found := pathsOf(ctx, cl.Meta, map[rfs.InodeID]bool{at.top: true})[at.top]
	if !found {
		return "", notFound("the directory that is mounted on %s has no path any more", cli.Name(at.point))
	}
	return withEndOf(local, path.Join(top, at.below)), nil
}

// OnNode translates a cluster path into a local path, using the first mount that contains it.
func (m *Mounts) OnNode(ctx context.Context, cl *node.Cluster, name string) (string, error) {
	var hint string
	for _, point := range m.Points {
		top, err := m.InCluster(ctx, cl, point)
		if rest, ok := cutDir(path.Clean(name), top); err == nil && ok {
			return withEndOf(name, filepath.Join(point, rest)), nil
		} else if errors.Is(err, errNamesNoCluster) {
			hint = fmt.Sprintf(" (%s %v)", cli.Name(point), errNamesNoCluster)
		} else if ctx.Err() != nil {
			return "", fmt.Errorf("%s: %w", cli.Name(point), ctx.Err())
		}
	}
	return "", notFound("no mount of this node shows it%s: mount it, or give a local path", hint)
}

// InSpace translates a local path into a path relative to the top of a job's space. It needs no key.
func (m *Mounts) InSpace(ctx context.Context, job, local string) (string, error) {
	at, err := m.splitAtMount(ctx, local)
	if err != nil {
		return "", err
	}
	spaces, err := askAt(ctx, m, at.point, true, func(p *control.Handle) ([]control.Job, error) { return p.Jobs(job) })
	if err != nil {
		return "", err
	}
	for _, space := range spaces {
		whole := space.Path != at.point || space.Inode == at.top // false if only a subtree is mounted
		if rest, ok := cutDir(path.Join(at.point, at.below), space.Path); ok && whole && space.Name == job {
			return rest, nil
		}
	}
	return "", cli.Usage("it is not in a mounted space of job %s", cli.Name(job))
}

// cutDir returns name relative to dir, and reports whether name is at or below dir.
func cutDir(name, dir string) (string, bool) {
	rest, err := filepath.Rel(dir, name)
	return rest, err == nil && filepath.IsLocal(rest)
}

// withEndOf copies a trailing "/" or "/." from the original path to the translated one, because it changes where a
// copy goes.
func withEndOf(original, translated string) string {
	for _, end := range []string{"/", "/."} {
		if strings.HasSuffix(original, end) {
			return strings.TrimSuffix(translated, "/") + end
		}
	}
	return translated
}
