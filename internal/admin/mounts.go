package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/door"
	"rfs/raftmeta/attr"
)

// Mounts answers the commands of a user without a key, through the mounts of this node. Paths are local.
type Mounts struct {
	client door.Client
	points []string
	notes  io.Writer // for what is missing from an answer
}

// AskMounts returns what ask does. It gives up when ctx ends, or when no mount has answered for timeout. ask is left
// behind then, since only the end of the process ends its system call.
func AskMounts[T any](ctx context.Context, points []string, timeout time.Duration, notes io.Writer, ask func(*Mounts) ([]T, error)) ([]T, error) {
	silence := time.NewTimer(timeout)
	defer silence.Stop()
	m := &Mounts{door.Client{Answered: func() { silence.Reset(timeout) }}, points, notes}
	var all []T
	done := make(chan error, 1)
	go func() {
		var err error
		all, err = ask(m)
		done <- err
	}()
	select {
	case err := <-done:
		return all, err
	case <-silence.C:
		return nil, fmt.Errorf("the mount has not answered for %v: %w; --timeout waits longer", timeout, rfs.ErrUnavailable)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// at runs do with the place of a path.
func (m *Mounts) at(path string, follow bool, do func(*door.Place) error) error {
	p, err := m.client.Open(path, follow)
	if err == nil {
		defer p.Close()
		err = do(p)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", cli.Name(path), err)
	}
	return nil
}

// everywhere runs do with each mount that the user may open, and then with the working directory if that is on one. A mount that fails
// is named, and left out. It is an error if none answers.
func (m *Mounts) everywhere(do func(*door.Place) error) error {
	answered := false
	var failures []error
	for i, path := range append(slices.Clone(m.points), ".") {
		switch err := m.at(path, true, do); {
		case err == nil:
			answered = true
		case i < len(m.points) && !errors.Is(err, unix.EACCES) && !errors.Is(err, door.ErrNotMounted) && !errors.Is(err, os.ErrNotExist):
			failures = append(failures, err)
		}
	}
	if !answered && len(failures) == 0 {
		return fmt.Errorf("this node has no mount of rfs that you may read: %w", rfs.ErrNotFound)
	}
	if !answered {
		return failures[0]
	}
	for _, err := range failures {
		fmt.Fprintln(m.notes, "rfs:", err)
	}
	return nil
}

// Stat is StatFile for local paths. The kernel gives the attributes, so that owners are those of the user's namespace.
func (m *Mounts) Stat(paths []string, stripes int) (all []FileStatus, err error) {
	for _, path := range paths {
		err := m.at(path, false, func(p *door.Place) (err error) {
			st := &p.Stat
			s := FileStatus{Path: path, Entry: entryOf(filepath.Base(path), &attr.Attr{Inode: rfs.InodeID(st.Ino), Mode: uint32(st.Mode), Nlink: st.Nlink,
				UID: st.Uid, GID: st.Gid, Size: int64(st.Size), Mtime: time.Unix(st.Mtime.Sec, int64(st.Mtime.Nsec)).UnixNano()})}
			if s.Layout, err = p.Layout(stripes); err == nil && st.Mode&attr.TypeMask == attr.TypeLink {
				s.Link, err = os.Readlink(path)
			}
			all = append(all, s)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("stat %w", err)
		}
	}
	return all, nil
}

// Sizes is SizeOfTree for local paths, or for the working directory if there is none.
func (m *Mounts) Sizes(paths []string) (all []TreeSize, err error) {
	if len(paths) == 0 {
		paths = []string{"."}
	}
	for _, path := range paths {
		s := TreeSize{Path: path}
		err := m.at(path, false, func(p *door.Place) (err error) {
			s.Quota, err = p.Sum(func(dir string) {
				s.Closed++
				fmt.Fprintf(m.notes, "rfs: du %s: permission denied\n", cli.Name(dir))
			})
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("du %w", err)
		}
		all = append(all, s)
	}
	return all, nil
}

// Quotas returns the quotas of some accounts, or all that the user sees if there is none. The account 0 is that of the path in names.
func (m *Mounts) Quotas(names []string, accounts []rfs.InodeID) (lines []QuotaLine, err error) {
	var all []door.Quota
	if len(names) == 0 {
		all, err = m.allQuotas()
	}
	for i := 0; i < len(names) && err == nil; i++ {
		var some []door.Quota
		some, err = m.quotasOf(names[i], accounts[i])
		all = append(all, some...)
	}
	if err != nil {
		return nil, fmt.Errorf("quota ls: %w", err)
	}
	for _, q := range all {
		lines = append(lines, NewQuotaLine(q.Account, string(q.Local)))
	}
	slices.SortStableFunc(lines, QuotaLine.Compare)
	return lines, nil
}

// quotasOf returns the quota of a path, or those of a user or group in the clusters that are mounted.
func (m *Mounts) quotasOf(name string, account rfs.InodeID) ([]door.Quota, error) {
	var found quotaSet
	if account == 0 {
		err := m.at(name, true, func(p *door.Place) error { return found.add(p, 0) })
		return found.all, err
	}
	var refusal error
	err := m.everywhere(func(p *door.Place) error {
		err := found.add(p, account)
		if errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrPermission) {
			refusal, err = fmt.Errorf("%s: %w", name, err), nil
		}
		return err
	})
	if err == nil && len(found.all) == 0 {
		err = refusal
	}
	return found.all, err
}

func (m *Mounts) allQuotas() ([]door.Quota, error) {
	var found quotaSet
	err := m.everywhere(func(p *door.Place) error {
		if err := found.add(p, 0); err != nil && !errors.Is(err, rfs.ErrNotFound) {
			return err
		}
		list, err := p.Quotas()
		found.keep(list...)
		if errors.Is(err, door.ErrUnknownCaller) {
			fmt.Fprintf(m.notes, "rfs: %s: %v\n", cli.Name(p.Path), err)
			return nil
		}
		return err
	})
	return found.all, err
}

// Jobs returns the spaces of a job that the user may enter.
func (m *Mounts) Jobs(name string) (all []door.Job, err error) {
	if name == "" {
		return nil, cli.Usage("job show: name a job")
	}
	err = m.everywhere(func(p *door.Place) error {
		found, err := p.Jobs(name)
		for _, j := range found {
			if !slices.ContainsFunc(all, func(k door.Job) bool { return k.Inode == j.Inode && k.Created.Equal(j.Created) }) {
				all = append(all, j)
			}
		}
		return err
	})
	if err == nil && len(all) == 0 {
		err = fmt.Errorf("job %s has no space that you may enter on a mount of this node: %w", cli.Name(name), rfs.ErrNotFound)
	}
	return all, err
}

// A quotaSet has each quota once, though several mounts show it.
type quotaSet struct {
	all  []door.Quota
	seen map[quotaKey]bool
}

type quotaKey struct {
	cluster string
	account rfs.InodeID
}

// add asks a place for a quota.
func (s *quotaSet) add(p *door.Place, account rfs.InodeID) error {
	q, err := p.Quota(account)
	if err == nil {
		s.keep(q)
	}
	return err
}

func (s *quotaSet) keep(list ...door.Quota) {
	if s.seen == nil {
		s.seen = map[quotaKey]bool{}
	}
	for _, q := range list {
		if k := (quotaKey{q.Cluster, q.Dir}); !s.seen[k] {
			s.seen[k], s.all = true, append(s.all, q)
		}
	}
}
