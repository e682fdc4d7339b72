package client

import (
	"context"
	"errors"
	"slices"
	"sync"

	"rfs"
	"rfs/client/internal/filestate"
	"rfs/raftmeta/attr"
)

// A quota reserves space in a file's accounts before the file grows.
//
// Invariant: a change is listed in growing from before its request until the file's size includes it. So each request
// for space counts all bytes that the service does not know yet.
type quota struct {
	fs       *FS
	id       rfs.InodeID
	accounts *filestate.Accounts

	mu      *sync.Mutex     // the file's mutex, which guards the fields below
	size    *filestate.Size // read-only here
	growing []growth        // the changes under way
	changes *sync.WaitGroup // counts the changes in growing that began after the last awaitChanges
}

// A growth describes a change that extends a file to end, or that appends a number of bytes.
type growth struct{ end, appended int64 }

// added returns by how many bytes the changes together extend a file of the given size.
func added(size int64, changes ...growth) (n int64) {
	end := size
	for _, g := range changes {
		end, n = max(end, g.end), n+g.appended
	}
	return n + end - size
}

// limited returns those of the file's accounts that may have limits.
func (q *quota) limited() attr.Accounts { return q.fs.groupOf(q.id).Limited(q.accounts.All()) }

// countsIn reports whether the file counts against the limit of an account.
func (q *quota) countsIn(account rfs.InodeID) bool {
	of := q.limited()
	return slices.Contains(of[:], account)
}

// pending returns by how much unreported writes exceed the reported size, and how much the changes under way will add.
func (q *quota) pending() (grown, growing int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.size.UnreportedEnd() - q.size.Reported(), added(q.size.Now(), q.growing...)
}

// reserveUpTo reserves quota before a change extends the file to end. It fails with rfs.ErrQuota if too little is
// left, so that no bytes are refused after write(2) has returned. The caller holds the gate. It makes the change,
// reports the size if the file is shared, and then calls done.
func (q *quota) reserveUpTo(ctx context.Context, end int64) (done func(), err error) {
	return q.reserve(ctx, growth{end: end})
}

// reserve is reserveUpTo for any kind of growth.
func (q *quota) reserve(ctx context.Context, g growth) (done func(), err error) {
	of := q.limited()
	if of == (attr.Accounts{}) {
		return func() {}, nil
	}
	q.mu.Lock()
	more, changes := added(q.size.Now(), g), q.changes
	changes.Add(1)
	q.growing = append(q.growing, g)
	q.mu.Unlock()
	done = func() {
		q.mu.Lock()
		i := slices.Index(q.growing, g)
		q.growing = slices.Delete(q.growing, i, i+1)
		q.mu.Unlock()
		changes.Done()
	}
	if more == 0 {
		return done, nil
	}
	ctx, end := q.fs.work.Call(ctx)
	defer end()
	for _, account := range of {
		if account == 0 {
			continue
		}
		if err := q.grow(ctx, account, more); err != nil {
			done()
			return func() {}, err
		}
	}
	return done, nil
}

// grow reserves more bytes in an account.
func (q *quota) grow(ctx context.Context, account rfs.InodeID, more int64) error {
	fs, id, group := q.fs, q.id, q.fs.groupOf(q.id) // the session keeps unreported, which must not keep the file
	unreported := func() int64 { return fs.unreportedIn(id, account, nil) }
	err := group.Grow(ctx, account, more, unreported)
	if errors.Is(err, rfs.ErrQuota) { // bytes that were reported meanwhile may have been counted twice
		fs.unreportedIn(id, account, func(ino *inode) { _ = ino.attrs.commit(ctx) })
		err = group.Grow(ctx, account, more, unreported)
	}
	return err
}

// learnLimits loads the quota limits of a file's new user or group, before set changes them.
func (fs *FS) learnLimits(ctx context.Context, id rfs.InodeID, set *attr.SetAttr) {
	if set.UID == nil && set.GID == nil {
		return
	}
	var to attr.Accounts
	if set.UID != nil {
		to[1] = attr.UserAccount(*set.UID)
	}
	if set.GID != nil {
		to[2] = attr.GroupAccount(*set.GID)
	}
	fs.groupOf(id).LearnLimits(ctx, to)
}

// awaitChanges waits for the changes under way. They may have reserved too little, because they began before this
// client learned of a truncation. Several clients may finish one truncation, so a later call also waits for the
// changes of an earlier one.
func (q *quota) awaitChanges() {
	next := new(sync.WaitGroup)
	next.Add(1)
	defer next.Done()
	q.mu.Lock()
	old := q.changes
	q.changes = next
	q.mu.Unlock()
	old.Wait()
}

// groupOf returns where a file's room is reserved. The first group's goes through any wrapper of the service.
func (fs *FS) groupOf(id rfs.InodeID) reserver {
	if g := fs.meta.For(id); g != fs.meta.For(rfs.RootInode) {
		return g
	}
	return fs.meta
}

// unreportedIn returns how many bytes this client has added to an account, or is about to add, without a report to the
// Raft group of the file beside. If each is not nil, it is called for every file that has grown.
func (fs *FS) unreportedIn(beside, account rfs.InodeID, each func(*inode)) (sum int64) {
	for _, ino := range fs.openInodes() {
		if !ino.quota.countsIn(account) || fs.meta.For(ino.id) != fs.meta.For(beside) {
			continue
		}
		grown, growing := ino.quota.pending()
		if grown > 0 && each != nil {
			each(ino)
		}
		sum += max(grown, 0) + growing
	}
	return sum
}

// StatfsAt is like Statfs, and also returns the account that counts an inode, or nil if there is none.
func (fs *FS) StatfsAt(ctx context.Context, id rfs.InodeID) (attr.Statfs, *attr.Account, error) {
	s, err := fs.Statfs(ctx)
	if err != nil {
		return s, nil, err
	}
	ctx, done := fs.work.Call(ctx)
	defer done()
	a, err := fs.meta.AccountOf(ctx, id)
	return s, a, err
}
