package host

import (
	"context"
	"errors"
	"fmt"
	"path"
	"syscall"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/permit"
	"rfs/internal/swarm"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
)

// A lister makes the plan of a broadcast from the files that its caller may read. It follows no symbolic link.
type lister struct {
	files  *resume.FS
	caller *permit.Caller
	plan   *swarm.Plan
	room   int64                // of the leader's cache, which so bounds the plan's memory
	linked map[rfs.InodeID]bool // the files with several names that the plan has
}

// list adds a file, or all below a directory.
func (l *lister) list(ctx context.Context, top *attr.Attr) error {
	if !top.IsDir() && !top.IsRegular() {
		return errors.New("it is neither a file nor a directory")
	}
	return l.add(ctx, top, ".")
}

func (l *lister) add(ctx context.Context, a *attr.Attr, name string) error {
	want := uint32(permit.Read)
	if a.IsDir() {
		want |= permit.Search
	} else if !a.IsRegular() || l.linked[a.Inode] {
		return nil
	}
	switch err := l.caller.May(ctx, l.files, a, want); {
	case errors.Is(err, rfs.ErrAccess):
		if l.plan.Unreadable++; l.plan.Unreadable == 1 {
			l.plan.Example = name[:min(len(name), syscall.NAME_MAX)]
		}
		return nil
	case err != nil:
		return unlessRemoved(name, err)
	case a.IsDir():
		return l.addEntries(ctx, a.Inode, name)
	case a.Size > l.room-l.plan.Cost:
		return swarm.ErrNoRoom
	case a.Nlink > 1:
		l.linked[a.Inode] = true
	}
	if l.plan.Add(a.Inode, a.Size); l.plan.Cost > l.room {
		return swarm.ErrNoRoom
	}
	return nil
}

func (l *lister) addEntries(ctx context.Context, dir rfs.InodeID, name string) error {
	for e, err := range paging.Dir(ctx, l.files.ReadDir, dir, true).All() {
		if err != nil {
			return unlessRemoved(name, err)
		}
		a := e.Attr
		if a == nil || a.Writers {
			fresh, err := l.files.Getattr(ctx, e.Inode)
			if a = &fresh; unlessRemoved(name, err) != nil {
				return unlessRemoved(path.Join(name, e.Name), err)
			}
		}
		if err := l.add(ctx, a, path.Join(name, e.Name)); err != nil {
			return err
		}
	}
	return nil
}

func unlessRemoved(name string, err error) error {
	if err == nil || errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) {
		return nil
	}
	return fmt.Errorf("list %.255s: %w", name, err)
}
