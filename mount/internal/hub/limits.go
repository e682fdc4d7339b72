package hub

import (
	"sync"

	"golang.org/x/sys/unix"
)

// limits counts what the sessions of each user hold. All users together may have four times as much as one, since a
// user with subordinate ids is many.
type limits struct {
	each, all amount

	mu    sync.Mutex
	used  amount
	users map[uint32]*user
	// refused counts the objects that did not fit, by the limit that they met.
	refused struct{ bytes, objects int }
}

// An amount has the bytes of some objects: sessions, rings and regions.
type amount struct {
	bytes   int64
	objects int
}

// A user has at least one session.
type user struct {
	uid   uint32
	used  amount        // guarded by limits.mu
	tasks chan struct{} // has a value for each goroutine that carries out requests beside those of the rings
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
	l.all = amount{4 * min(each.bytes, 1<<60), min(4*each.objects, maxObjects, int(min(files.Cur/2, maxObjects)))}
}

// take counts one more object of a user.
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
