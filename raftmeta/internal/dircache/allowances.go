package dircache

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// allowances has what the session may add to accounts before it asks the service again: bytes by which files grow, and files
// that it makes in delegated directories. The service has reserved as much (metapb.Reserve).
type allowances struct {
	// owners is the Raft index of the last change of a quota of a user or group, as the leader told it; 0: there was none, and the session
	// need not ask for them.
	owners atomic.Uint64

	mu sync.Mutex // guards all below
	of map[allowanceKey]*allowance
}

type allowanceKey struct {
	account rfs.InodeID
	files   bool // else bytes
}

type allowance struct {
	asking chan struct{} // capacity 1: full while the session asks the service
	left   int64
	until  time.Time
	owners uint64 // allowances.owners when the session asked: it asks again after a change
	free   bool   // the account has no limit
}

// allowedFor is how long an allowance lasts. For so long a client may go by the old limit after a change.
const allowedFor = 10 * time.Second

// unlimitedFor is longer than any session.
const unlimitedFor = 100 * 365 * 24 * time.Hour

// SetOwnersLimited notes the Raft index of the last change of a quota of a user or group, as the leader tells it.
func (c *Cache) SetOwnersLimited(index uint64) { c.allowances.owners.Store(index) }

// mayBeLimited reports whether an account is one that may have a limit.
func (as *allowances) mayBeLimited(account rfs.InodeID) bool {
	return account != 0 && (as.owners.Load() > 0 || !attr.IsOwner(account))
}

// Limited returns those of some accounts that may have limits, as far as the session knows, and 0 for the others.
func (c *Cache) Limited(of attr.Accounts) attr.Accounts {
	as := &c.allowances
	for i, account := range of {
		if !as.mayBeLimited(account) || attr.IsOwner(account) && as.isFree(account) {
			of[i] = 0
		}
	}
	return of
}

// isFree reports whether the service has said that a user or group has no limit.
func (as *allowances) isFree(account rfs.InodeID) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	a := as.of[allowanceKey{account, true}]
	return a != nil && a.free && as.has(a, 1)
}

// LearnLimits asks whether some accounts have limits. Without them, files can get these owners before the service hears of it.
func (c *Cache) LearnLimits(ctx context.Context, of attr.Accounts) { c.askFiles(ctx, c.Limited(of)) }

// reset is called with each new session.
func (as *allowances) reset() {
	as.mu.Lock()
	defer as.mu.Unlock()
	as.of = map[allowanceKey]*allowance{}
}

func (as *allowances) get(k allowanceKey) *allowance {
	as.mu.Lock()
	defer as.mu.Unlock()
	return as.at(k)
}

// at is get with mu held.
func (as *allowances) at(k allowanceKey) *allowance {
	a := as.of[k]
	if a == nil {
		a = &allowance{asking: make(chan struct{}, 1)}
		as.of[k] = a
	}
	return a
}

// take uses up n of what is left, if that is enough.
func (as *allowances) take(a *allowance, n int64) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	if !as.has(a, n) {
		return false
	}
	a.left -= n
	return true
}

// hasAny reports whether anything is left.
func (as *allowances) hasAny(k allowanceKey) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	return as.has(as.at(k), 1)
}

// has reports whether n are left. mu is held.
func (as *allowances) has(a *allowance, n int64) bool {
	return a.left >= n && a.owners == as.owners.Load() && time.Now().Before(a.until)
}

func (as *allowances) set(a *allowance, to allowance) {
	as.mu.Lock()
	defer as.mu.Unlock()
	a.left, a.until, a.owners, a.free = to.left, to.until, to.owners, to.free
}

// takeFile lets the session make a file in a delegated directory that counts for some accounts.
func (as *allowances) takeFile(of attr.Accounts) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	var taken []*allowance
	for _, account := range of {
		if !as.mayBeLimited(account) {
			continue
		}
		a := as.at(allowanceKey{account, true})
		if !as.has(a, 1) {
			return false
		}
		taken = append(taken, a)
	}
	for _, a := range taken {
		a.left--
	}
	return true
}

// mayFree reports whether the session may empty or replace a file without the service. It needs a reservation in the
// file's accounts, even one that is used up: the leader then asks for its changes before it refuses another session.
func (c *Cache) mayFree(file *attr.Attr) bool {
	as, of, asked := &c.allowances, c.Limited(file.Accounts()), c.service.Has(placement.Version7)
	as.mu.Lock()
	defer as.mu.Unlock()
	reserved := func(k allowanceKey) bool { return asked && as.has(as.at(k), 0) }
	for _, account := range of {
		if account != 0 && !reserved(allowanceKey{account, true}) && !reserved(allowanceKey{account, false}) {
			return false
		}
	}
	return true
}

// prepareFree is mayFree that first asks for the reservations that the session lacks.
func (c *Cache) prepareFree(ctx context.Context, file *attr.Attr) bool {
	if !c.mayFree(file) && c.service.Has(placement.Version7) {
		c.LearnLimits(ctx, file.Accounts())
	}
	return c.mayFree(file)
}

// Grow lets the session add bytes to the files of an account before it reports that. unreported returns how many the session has
// not reported yet, with these. It fails with rfs.ErrQuota if they do not fit the account's limit.
func (c *Cache) Grow(ctx context.Context, account rfs.InodeID, bytes int64, unreported func() int64) error {
	return c.allow(ctx, allowanceKey{account, false}, bytes, unreported)
}

// allowFiles asks whether the session may make a file in a delegated directory without the service, if only that is left to know.
func (c *Cache) allowFiles(ctx context.Context, dir rfs.InodeID, op attr.Creation) bool {
	c.mu.Lock()
	var of attr.Accounts
	if d := c.dirs[dir]; d != nil {
		of = c.Limited(attr.AccountsOfNew(&d.attr, op))
	}
	c.mu.Unlock()
	return c.askFiles(ctx, of)
}

// askFiles asks for the accounts of which the session does not know whether it may add files. It reports whether it asked, and may.
func (c *Cache) askFiles(ctx context.Context, of attr.Accounts) (asked bool) {
	as := &c.allowances
	for _, account := range of {
		k := allowanceKey{account, true}
		if account == 0 || as.hasAny(k) {
			continue
		}
		if c.allow(ctx, k, 1, func() int64 { return 1 }) != nil {
			return false
		}
		asked = true
	}
	return asked
}

// allow takes n from what is left. If there is too little, it asks the service for as much as need says.
func (c *Cache) allow(ctx context.Context, k allowanceKey, n int64, need func() int64) error {
	as := &c.allowances
	a := as.get(k)
	if as.take(a, n) {
		return nil
	}
	select {
	case a.asking <- struct{}{}:
		defer func() { <-a.asking }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if as.take(a, n) { // another caller has asked
		return nil
	}
	c.revoke(a)   // from now on all callers wait for the answer
	all := need() // before the flush: a file that is closed meanwhile counts twice rather than not at all
	if err := c.backlog.Flush(ctx); err != nil {
		return err
	}
	op := &metapb.Reserve{Account: uint64(k.account), Need: &metapb.Amount{Bytes: all}}
	may := allowance{until: time.Now().Add(allowedFor), owners: as.owners.Load()}
	if k.files {
		op.Need = &metapb.Amount{Files: all}
	}
	rep, err := c.Command(ctx, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: op}})
	if err != nil {
		if attr.IsOwner(k.account) {
			return fmt.Errorf("quota of %s: %w", attr.NameAccount(k.account), err)
		}
		return fmt.Errorf("quota of %v: %w", k.account, err)
	}
	got := attr.QuotaFromPB(rep.GetReserved())
	if may.left = got.Bytes - all; k.files {
		may.left = got.Files - all
	}
	if may.free = got == attr.Unlimited; may.free && attr.IsOwner(k.account) { // the leader tells of a change
		may.until = may.until.Add(unlimitedFor)
	}
	as.set(a, may)
	return nil
}

// revoke ends an allowance. All files that were made with it are in the backlog afterwards.
func (c *Cache) revoke(a *allowance) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.allowances.set(a, allowance{})
}

// returnFiles answers the recall of the files that the session has reserved in an account, after it has reported those that it made.
func (c *Cache) returnFiles(ctx context.Context, account rfs.InodeID, answer *metapb.RecallDone) {
	id, a := c.service.Session(), c.allowances.get(allowanceKey{account, true})
	select {
	case a.asking <- struct{}{}: // the answer must not end a later reservation
		defer func() { <-a.asking }()
	case <-ctx.Done():
		return
	}
	if c.revoke(a); c.backlog.Flush(ctx) == nil && id != 0 {
		_, _ = c.service.Retry(ctx, &metapb.Command{Session: uint32(id), Op: &metapb.Command_RecallDone{RecallDone: answer}}) // it fails only with the session
	}
}
