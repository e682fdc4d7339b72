package dircache

import (
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// allowances records how much the session may add to each account before it has to ask the service again: bytes by
// which files grow, and files that it makes locally. The service has reserved these amounts (metapb.Reserve).
//
// Invariants: no more is spent than was reserved. An allowance is void after it has expired, and after any quota of a
// user or group has changed.
type allowances struct {
	// owners is the Raft index of the last change to a quota of a user or group. While it is 0 there are no such
	// quotas, and the session need not ask for them.
	owners atomic.Uint64

	mu sync.Mutex // guards the map and its values
	of map[allowanceKey]*allowance
}

type allowanceKey struct {
	account rfs.InodeID
	files   bool // the allowance counts files, not bytes
}

type allowance struct {
	asking chan struct{} // a semaphore of capacity 1, which is held while the session asks the service
	left   int64
	until  time.Time
	owners uint64 // the value of allowances.owners when the session asked
	free   bool   // the account has no limit
	spent  int64  // since the session asked

	// asking guards these.
	unreported func() int64 // the argument of the last Quota.Grow that asked the service
	claimed    int64        // the bytes that the service keeps reserved because the session has called them unreported
}

// allowedFor is how long an allowance lasts. So a client may follow an old limit for this long after a change.
const allowedFor = 10 * time.Second

// unlimitedFor is longer than any session.
const unlimitedFor = 100 * 365 * 24 * time.Hour

// reset is called with each new session.
func (as *allowances) reset() {
	as.mu.Lock()
	defer as.mu.Unlock()
	as.of = map[allowanceKey]*allowance{}
}

func (as *allowances) setOwners(index uint64) { as.owners.Store(index) }

// fresh returns an empty allowance whose lifetime begins now.
func (as *allowances) fresh() allowance {
	return allowance{until: time.Now().Add(allowedFor), owners: as.owners.Load()}
}

// mayBeLimited reports whether an account may have a limit.
func (as *allowances) mayBeLimited(account rfs.InodeID) bool {
	return account != 0 && (as.owners.Load() > 0 || !attr.IsOwner(account))
}

// isFree reports whether the service has said that a user or group has no limit.
func (as *allowances) isFree(account rfs.InodeID) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	a := as.of[allowanceKey{account, true}]
	return a != nil && a.free && as.has(a, 1)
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

// spend subtracts n from an allowance. It returns false, and does nothing, if less than n is left.
func (as *allowances) spend(a *allowance, n int64) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	if !as.has(a, n) {
		return false
	}
	a.left, a.spent = a.left-n, a.spent+n
	return true
}

// hasAny reports whether anything is left.
func (as *allowances) hasAny(k allowanceKey) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	return as.has(as.at(k), 1)
}

// has reports whether an allowance is valid and has at least n left. as.mu is held.
func (as *allowances) has(a *allowance, n int64) bool {
	return a.left >= n && a.owners == as.owners.Load() && time.Now().Before(a.until)
}

// set replaces an allowance, and returns how much of the old one was spent, and how much was left.
func (as *allowances) set(a *allowance, to allowance) (spent, left int64) {
	as.mu.Lock()
	defer as.mu.Unlock()
	spent, left, a.spent = a.spent, a.left, 0
	a.left, a.until, a.owners, a.free = to.left, to.until, to.owners, to.free
	return spent, left
}

// spendFile charges a new file to all of its accounts. It returns false, and charges none, if one has no file left.
func (as *allowances) spendFile(of attr.Accounts) bool {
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

// areReserved reports whether each of the accounts has a valid allowance of files or bytes, even a used-up one.
func (as *allowances) areReserved(of attr.Accounts) bool {
	as.mu.Lock()
	defer as.mu.Unlock()
	reserved := func(k allowanceKey) bool { return as.has(as.at(k), 0) }
	for _, account := range of {
		if account != 0 && !reserved(allowanceKey{account, true}) && !reserved(allowanceKey{account, false}) {
			return false
		}
	}
	return true
}
