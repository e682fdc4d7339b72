package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/cli"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// Mounts runs commands through the mounts of this node, for users without a key. Paths are local. If one path fails,
// the methods continue, and return the other paths' results together with the errors.
type Mounts struct {
	Points  []string
	Timeout time.Duration // how long to wait for each answer of a mount
	Notes   io.Writer     // receives warnings about incomplete answers
}

// askAt opens a path on its mount, and returns the result of ask for it. It gives up when ctx ends or the mount stops
// answering.
func askAt[T any](ctx context.Context, m *Mounts, path string, follow bool, ask func(*control.Handle) (T, error)) (T, error) {
	answer, err := access.WhileAnswered(ctx, m.Timeout, func(c *control.Client) (none T, _ error) {
		p, err := c.Open(path, follow)
		if err != nil {
			return none, err
		}
		defer p.Close()
		return ask(p)
	})
	if err != nil {
		err = fmt.Errorf("%s: %w", cli.Name(path), err)
	}
	return answer, err
}

// askEach is askAt for several paths, whose symbolic links it does not follow.
func askEach[T any](ctx context.Context, m *Mounts, command string, paths []string, ask func(*control.Handle) (T, error)) (all []T, err error) {
	var errs []error
	for _, path := range paths {
		one, err := askAt(ctx, m, path, false, ask)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		} else if err != nil {
			errs = append(errs, fmt.Errorf("%s %w", command, err))
		} else {
			all = append(all, one)
		}
	}
	return all, errors.Join(errs...)
}

// askAll calls ask in parallel for every mount that the user may open, and for the working directory if it is on a
// mount. The working directory's results come first. Mounts that fail are reported, but askAll returns an error only
// if all fail.
func askAll[T any](ctx context.Context, m *Mounts, ask func(*control.Handle) ([]T, error)) ([]T, error) {
	paths := slices.Clone(m.Points)
	cwd, _ := unix.Getwd()
	if i := slices.IndexFunc(paths, func(point string) bool { return strings.HasPrefix(cwd+"/", point+"/") }); i > 0 {
		paths[0], paths[i] = paths[i], paths[0]
	}
	paths = append(paths, ".")
	lists, errs := make([][]T, len(paths)), make([]error, len(paths))
	_ = parallel.For(len(paths), len(paths), func(i int) error {
		lists[i], errs[i] = askAt(ctx, m, paths[i], true, ask)
		return nil
	})
	all := slices.Concat(lists...)
	answered := len(all) > 0 || slices.Contains(errs, nil)
	failures := slices.DeleteFunc(errs[:len(m.Points)], func(err error) bool {
		return err == nil || errors.Is(err, unix.EACCES) || errors.Is(err, control.ErrNotMounted) || errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENOTDIR)
	})
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case !answered:
		return nil, append(failures, notFound("this node has no mount of rfs that you may read"))[0]
	}
	for _, err := range failures {
		fmt.Fprintln(m.Notes, "rfs:", err)
	}
	return all, nil
}

func notFound(format string, args ...any) error {
	return cli.WithCode(fmt.Errorf(format, args...), cli.ExitNotFound)
}

// Stat is StatFile for local paths. The attributes come from the kernel, so that owners are mapped into the user's
// namespace.
func (m *Mounts) Stat(ctx context.Context, paths []string, stripes int) ([]FileStatus, error) {
	return askEach(ctx, m, "stat", paths, func(p *control.Handle) (s FileStatus, err error) {
		st := &p.Stat
		s = FileStatus{Path: p.Path, Entry: entryOf(filepath.Base(p.Path), &attr.Attr{Inode: rfs.InodeID(st.Ino), Mode: uint32(st.Mode), Nlink: st.Nlink,
			UID: st.Uid, GID: st.Gid, Size: int64(st.Size), Mtime: time.Unix(st.Mtime.Sec, int64(st.Mtime.Nsec)).UnixNano()})}
		if s.Layout, err = p.Layout(stripes); err == nil && st.Mode&attr.TypeMask == attr.TypeLink {
			s.Link, err = os.Readlink(p.Path)
		}
		return s, err
	})
}

// Sizes is SizeOfTree for local paths, or for the working directory if there is none.
func (m *Mounts) Sizes(ctx context.Context, paths []string) ([]TreeSize, error) {
	if len(paths) == 0 {
		paths = []string{"."}
	}
	sums, err := askEach(ctx, m, "du", paths, func(p *control.Handle) (s TreeSize, err error) {
		s.Path = p.Path
		s.Quota, err = p.Sum(func(dir string) {
			s.Closed++
			fmt.Fprintf(m.Notes, "rfs: du %s: permission denied\n", cli.Name(dir))
		})
		return s, err
	})
	if err == nil && slices.ContainsFunc(sums, func(s TreeSize) bool { return s.Closed > 0 }) {
		err = errors.New("du: the sums lack the files of directories that you may not read")
	}
	return sums, err
}

// Quotas returns the quotas of the given accounts or, if none is given, all quotas that the user can see. If
// accounts[i] is 0, it stands for the quotas that apply at the path names[i].
func (m *Mounts) Quotas(ctx context.Context, names []string, accounts []rfs.InodeID) (lines []QuotaLine, err error) {
	var all []control.Quota
	if len(names) == 0 {
		all, err = askAll(ctx, m, (*control.Handle).Quotas)
	}
	for i, name := range names {
		some, failed := m.quotasOf(ctx, name, accounts[i])
		if failed == nil && len(some) == 0 {
			failed = notFound("%s: it has no quota that you may see", cli.Name(name))
		}
		all, err = append(all, some...), errors.Join(err, failed)
	}
	seen := map[string]bool{} // several mounts may show one quota
	for _, q := range all {
		if key := fmt.Sprint(q.Cluster, " ", q.Dir); !seen[key] {
			l := NewQuotaLine(q.Account, string(q.Local))
			l.Above, seen[key] = q.Above, true
			lines = append(lines, l)
		}
	}
	slices.SortStableFunc(lines, QuotaLine.Compare)
	if err != nil {
		err = fmt.Errorf("quota ls: %w", err)
	}
	return lines, err
}

// quotasOf returns the quotas that apply at a path, or those of a user or group in the clusters that are mounted.
func (m *Mounts) quotasOf(ctx context.Context, name string, account rfs.InodeID) ([]control.Quota, error) {
	if account == 0 {
		return askAt(ctx, m, name, true, (*control.Handle).Limits)
	}
	list, err := askAll(ctx, m, func(p *control.Handle) ([]control.Quota, error) { return p.Quota(account) })
	if err != nil {
		err = fmt.Errorf("%s: %w", name, err)
	}
	return list, err
}

// Jobs returns the spaces of a job that the user may enter.
func (m *Mounts) Jobs(ctx context.Context, name string) (all []control.Job, err error) {
	if name == "" {
		return nil, cli.Usage("job show: name a job")
	}
	found, err := askAll(ctx, m, func(p *control.Handle) ([]control.Job, error) { return p.Jobs(name) })
	for _, j := range found {
		if !slices.ContainsFunc(all, func(k control.Job) bool { return k.Inode == j.Inode && k.Created.Equal(j.Created) }) {
			all = append(all, j)
		}
	}
	if len(all) == 0 {
		err = cmp.Or(err, notFound("job %s has no space that you may enter on a mount of this node", cli.Name(name)))
	}
	return all, err
}
