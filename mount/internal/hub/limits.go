package hub

import (
	"sync"

	"golang.org/x/sys/unix"
)

// limits counts what the sessions of each user hold. The total for all users is capped at four times the per-user
// limit, because one person with subordinate ids can act as many users.
type limits struct {
	each, all amount

	mu    sync.Mutex
	used  amount
	users map[uint32]*user
	// refused counts the refused objects, by the limit that they exceeded.
	refused struct{ bytes, objects int }
}

// An amount is a number of objects (sessions, rings and regions) and their total size.
type amount struct {
	bytes   int64
	objects int
}

// A user tracks the usage of one user id that has at least one session.
type user struct {
	uid   uint32
	used  amount        // guarded by limits.mu
	tasks chan struct{} // semaphore that limits the goroutines started by queue.spawn
}

const (
	maxTasks = 4096
	// maxObjects leaves the mount half of the 65 530 mappings that Linux allows a process by default.
	maxObjects = 32 << 10
)

func (l *limits) init(each amount) {
	var files unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files) // it fails for bad arguments only
	l.each, l.users = each, map[uint32]*user{}
	// A ring takes two descriptors, and the mount keeps half of them.
	l.all = amount{4 * min(each.bytes, 1<<60), min(4*each.objects, maxObjects, int(min(files.Cur/4, maxObjects)))}
}

// take charges one object of the given size to a user, or fails with EDQUOT.
func (l *limits) take(uid uint32, bytes int64) (*user, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.users[uid]
	if u == nil {
		u = &user{uid: uid, tasks: make(chan struct{}, maxTasks)}
	}
	if !u.used.fits(bytes, l.each) || !l.used.fits(bytes, l.all) {
		if u.used.fits(0, l.each) && l.used.fits(0, l.all) {
			l.refused.bytes++
		} else {
			l.refused.objects++
		}
		return nil, unix.EDQUOT
	}
	l.users[uid] = u
	u.used.add(bytes, 1)
	l.used.add(bytes, 1)
	return u, nil
}

// give undoes take.
func (l *limits) give(u *user, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used.add(-bytes, -1)
	if u.used.add(-bytes, -1); u.used.objects == 0 {
		delete(l.users, u.uid)
	}
}

func (a *amount) fits(bytes int64, limit amount) bool {
	return a.objects < limit.objects && bytes <= limit.bytes-a.bytes
}

func (a *amount) add(bytes int64, objects int) { a.bytes, a.objects = a.bytes+bytes, a.objects+objects }
