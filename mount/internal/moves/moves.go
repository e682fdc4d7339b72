// Package moves keeps the source of a move until its copy is durable.
//
// A rename across a quota or a metadata group fails with EXDEV. mv(1) then copies the files and removes the source,
// with no fsync between. A power cut could lose both. So the thread's first removal syncs the files that it has made
// since the rename.
package moves

import (
	"context"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/handover"
)

const (
	// unknown stands for all threads outside the mount's PID namespace. The first removal of any ends their move.
	unknown = 0
	// mostCopies bounds the memory of a move. The targets have long flushed the files that it forgets.
	mostCopies = 1 << 17
	// syncsAtOnce is how many files share their flushes.
	syncsAtOnce = 64
	// A move ends idleTime after the rename or a failed removal, and copyTime after the start of its last copy.
	idleTime, copyTime = time.Minute, 24 * time.Hour
)

// A Table has the moves of a mount, by their threads. The zero value is ready.
type Table struct{ threads sync.Map }

type move struct {
	mu     sync.Mutex
	copies []rfs.InodeID
	failed error
	expiry *time.Timer
}

// Begin notes that a rename has failed with EXDEV.
func (t *Table) Begin(thread uint32) {
	if m := t.lock(thread); m != nil {
		defer m.mu.Unlock()
		if m.failed == nil && len(m.copies) > 0 {
			return
		}
	}
	m := new(move)
	m.expiry = time.AfterFunc(idleTime, func() { t.threads.CompareAndDelete(thread, m) })
	t.threads.Store(thread, m)
}

// Made notes a file that is new, or opened for writing.
func (t *Table) Made(thread uint32, file rfs.InodeID) {
	m := t.lock(thread)
	if m == nil {
		return
	}
	defer m.mu.Unlock()
	if m.failed != nil { // the thread has turned to other work
		t.threads.CompareAndDelete(thread, m)
		return
	}
	m.copies = append(m.copies[max(len(m.copies)+1-mostCopies, 0):], file)
	m.expiry.Reset(copyTime)
}

// BeforeRemoval syncs the thread's copies. If that fails, its further removals fail, too: mv goes on after an error.
func (t *Table) BeforeRemoval(ctx context.Context, thread uint32, sync func(context.Context, rfs.InodeID) error) error {
	m := t.lock(thread)
	if m == nil {
		return nil
	}
	defer m.mu.Unlock()
	if len(m.copies) == 0 { // mv first removes the file that it replaces
		if m.failed != nil && thread != unknown {
			m.expiry.Reset(idleTime)
		}
		return m.failed
	}
	err := parallel.Each(m.copies, syncsAtOnce, func(file rfs.InodeID) error { return sync(ctx, file) })
	switch {
	case err == nil:
		m.copies = nil
		m.expiry.Stop()
		t.threads.CompareAndDelete(thread, m)
	case ctx.Err() == nil:
		m.copies, m.failed = nil, err
		m.expiry.Reset(idleTime)
	}
	return err
}

// lock returns the thread's move with its mu held, or nil.
func (t *Table) lock(thread uint32) *move {
	found, ok := t.threads.Load(thread)
	if !ok {
		return nil
	}
	m := found.(*move)
	m.mu.Lock()
	return m
}

// Export describes the moves for a successor of the mount.
func (t *Table) Export() (all []handover.Move) {
	for key := range t.threads.Range {
		thread := key.(uint32)
		if m := t.lock(thread); m != nil {
			all = append(all, handover.Move{Thread: thread, Copies: m.copies, Failed: handover.Text(m.failed)})
			m.mu.Unlock()
		}
	}
	return all
}

// Import is the inverse of Export. The moves' times begin anew.
func (t *Table) Import(all []handover.Move) {
	for _, x := range all {
		t.Begin(x.Thread)
		for _, file := range x.Copies {
			t.Made(x.Thread, file)
		}
		if m := t.lock(x.Thread); m != nil {
			m.failed = handover.Error(x.Failed)
			m.mu.Unlock()
		}
	}
}
