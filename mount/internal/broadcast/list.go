package broadcast

import (
	"context"
	"errors"
	"fmt"
	"path"
	"syscall"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/tree/paging"
	"rfs/internal/tree/permit"
	"rfs/mount/internal/broadcast/member"
	"rfs/raftmeta/attr"
)

// A lister makes the plan of a broadcast from the files that its caller may read. It follows no symbolic link.
type lister struct {
	files    *resume.FS
	caller   *permit.Caller
	plan     *member.Plan
	capacity int64                // usable size of the leader's cache; also bounds the plan's memory
	seen     map[rfs.InodeID]bool // links can lead to the same file or directory twice
}

// additions are the targets of symbolic links, which the user's process has resolved and opened.
type additions struct {
	next  chan addition
	ended chan struct{} // closed when the lister stops accepting additions
}

type addition struct {
	caller *permit.Caller
	top    *attr.Attr // nil: the list is complete
}

// list adds a file or a directory tree to the plan. If more is not nil, it then adds everything that arrives there.
func (l *lister) list(ctx context.Context, top *attr.Attr, more *additions) error {
	if more != nil {
		defer close(more.ended)
	}
	if !top.IsDir() && !top.IsRegular() {
		return errors.New("it is neither a file nor a directory")
	}
	err := l.add(ctx, top, ".")
	for err == nil && more != nil {
		select {
		case next := <-more.next:
			if l.caller = next.caller; next.top == nil {
				return nil
			}
			err = l.add(ctx, next.top, "...")
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return err
}

func (l *lister) add(ctx context.Context, a *attr.Attr, name string) error {
	if l.seen[a.Inode] || !a.IsDir() && !a.IsRegular() {
		return nil
	}
	l.seen[a.Inode] = true
	want := uint32(permit.Read)
	if a.IsDir() {
		want |= permit.Search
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
	case a.Size > l.capacity-l.plan.Cost:
		return member.ErrNoRoom
	}
	if l.plan.Add(a.Inode, a.Size); l.plan.Cost > l.capacity {
		return member.ErrNoRoom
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
