package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/raftmeta/attr"
)

// quota is what the quotas know of a file.
type quota struct {
	account atomic.Uint64 // of a directory, whose quota counts the file; 0: none
	owner   atomic.Uint64 // its user, and its group in the lower half

	// guarded by the inode's mu
	growing []growth        // of the changes under way
	changes *sync.WaitGroup // those under way that asked for room with the size that this client knows
}

// A growth makes a file reach to an end, or appends bytes wherever that is by then.
type growth struct{ end, appended int64 }

// added returns how many bytes some changes add together to a file of a size.
func added(size int64, changes ...growth) (n int64) {
	end := size
	for _, g := range changes {
		end, n = max(end, g.end), n+g.appended
	}
	return n + end - size
}

func (q *quota) learn(a *attr.Attr) {
	q.account.Store(uint64(a.Account))
	if a.Mode != 0 { // the answer to a close names no owner
		q.owner.Store(uint64(a.UID)<<32 | uint64(a.GID))
	}
}

// accounts returns those that count the file and may have limits.
func (ino *inode) accounts() attr.Accounts {
	owner := ino.quota.owner.Load()
	return ino.fs.meta.Limited(attr.Accounts{rfs.InodeID(ino.quota.account.Load()), attr.UserAccount(uint32(owner >> 32)), attr.GroupAccount(uint32(owner))})
}

// mayGrow asks for room in the file's quotas before a change makes the file reach to end. The caller holds io. It makes that change,
// reports the size if the file is shared, and then calls done. It fails with rfs.ErrQuota if there is too little room, so that nothing is
// refused later that write has taken.
func (ino *inode) mayGrow(ctx context.Context, end int64) (done func(), err error) {
	return ino.mayAdd(ctx, growth{end: end})
}

// mayAdd is mayGrow for any growth.
func (ino *inode) mayAdd(ctx context.Context, g growth) (done func(), err error) {
	of := ino.accounts()
	if of == (attr.Accounts{}) {
		return func() {}, nil
	}
	ino.mu.Lock()
	q := &ino.quota
	more, changes := added(ino.size.now, g), q.changes
	changes.Add(1)
	q.growing = append(q.growing, g)
	ino.mu.Unlock()
	done = func() {
		ino.mu.Lock()
		i := slices.Index(q.growing, g)
		q.growing = slices.Delete(q.growing, i, i+1)
		ino.mu.Unlock()
		changes.Done()
	}
	if more == 0 {
		return done, nil
	}
	ctx, end := ino.fs.work.Call(ctx)
	defer end()
	for _, account := range of {
		if account == 0 {
			continue
		}
		if err := ino.fs.grow(ctx, account, more); err != nil {
			done()
			return func() {}, err
		}
	}
	return done, nil
}

// grow asks for room in an account.
func (fs *FS) grow(ctx context.Context, account rfs.InodeID, more int64) error {
	unreported := func() int64 { return fs.unreportedIn(account, nil) }
	err := fs.meta.Grow(ctx, account, more, unreported)
	if errors.Is(err, rfs.ErrQuota) { // bytes that the service has heard of meanwhile may have counted twice
		fs.unreportedIn(account, func(ino *inode) { _ = ino.commitAttr(ctx) })
		err = fs.meta.Grow(ctx, account, more, unreported)
	}
	return err
}

// learnLimits is called before a file gets another user or group.
func (fs *FS) learnLimits(ctx context.Context, set *attr.SetAttr) {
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
	fs.meta.LearnLimits(ctx, to)
}

// awaitChanges returns when the changes have ended that may have asked for too little room, since they began before this client heard of
// a smaller size. Several clients may finish one truncation, so a later caller also waits for the changes of an earlier one.
func (ino *inode) awaitChanges() {
	next := new(sync.WaitGroup)
	next.Add(1)
	defer next.Done()
	ino.mu.Lock()
	old := ino.quota.changes
	ino.quota.changes = next
	ino.mu.Unlock()
	old.Wait()
}

// unreportedIn returns by how much the files of an account have grown here, or are about to, since the service heard of it. It
// calls each, if that is not nil, with the files that have.
func (fs *FS) unreportedIn(account rfs.InodeID, each func(*inode)) (sum int64) {
	for _, ino := range fs.openInodes() {
		if of := ino.accounts(); !slices.Contains(of[:], account) {
			continue
		}
		ino.mu.Lock()
		grown, growing := ino.size.ownEnd()-ino.size.reported, added(ino.size.now, ino.quota.growing...)
		ino.mu.Unlock()
		if grown > 0 && each != nil {
			each(ino)
		}
		sum += max(grown, 0) + growing
	}
	return sum
}

// StatfsAt is Statfs, with the account that counts an inode, nil if there is none.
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
