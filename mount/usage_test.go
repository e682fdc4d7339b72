package mount

import (
	"os"
	"sync"
	"testing"
	"time"
)

func TestUsageHasABound(t *testing.T) {
	s := &Server{fs: new(fileSystem)}
	const users = 2 * maxUsers
	var all sync.WaitGroup
	for range 2 {
		all.Go(func() {
			for uid := range uint32(users) {
				s.fs.usage.Add(uid, "read", 10, time.Second)
			}
		})
	}
	all.Wait()
	calls, bytes, took, known := uint64(0), uint64(0), time.Duration(0), 0
	for _, x := range s.Usage() {
		calls, bytes, took, known = calls+x.Calls, bytes+x.Bytes, took+x.Time, known+1
		if x.UID != otherUsers && x.Calls != 2 && x.Calls != 1 {
			t.Errorf("%+v", x)
		}
	}
	if known < maxUsers || known > maxUsers+2 || calls != 2*users || bytes != 20*users || took != 2*users*time.Second {
		t.Errorf("%d users, %d calls, %d bytes, %v", known, calls, bytes, took)
	}
}

// Calls are counted for their users, with their bytes. Waits for locks count without their time.
func TestCallsAreCounted(t *testing.T) {
	fs := new(fileSystem)
	c := &call{fs: fs, op: "write", uid: 7, bytes: 4096, began: time.Now()}
	lock := &call{fs: fs, op: "setlkw", uid: 7, anySignal: true, began: time.Now()}
	if n := testing.AllocsPerRun(100, func() { c.count(c.began.Add(time.Second)); lock.count(c.began.Add(time.Second)) }); n > 0 {
		t.Errorf("%v allocations for two calls", n)
	}
	all := (&Server{fs: fs}).Usage()
	for _, x := range all {
		want := time.Duration(x.Calls) * time.Second
		if x.Op == "setlkw" {
			want = 0
		}
		if x.UID != 7 || x.Calls != 101 || x.Time != want || (x.Bytes == 101*4096) != (x.Op == "write") {
			t.Errorf("%+v", x)
		}
	}
	if len(all) != 2 {
		t.Errorf("%+v", all)
	}
}

func TestUsersOfThreads(t *testing.T) {
	us, me, now := new(threadUsers), uint32(os.Getuid()), time.Now()
	for range 2 {
		if uid := us.of(otherUsers, uint32(os.Getpid()), now); uid != me {
			t.Errorf("this process belongs to user %d, not %d", uid, me)
		}
	}
	if u := us[os.Getpid()%len(us)].Load(); me == 0 && u.until.Sub(now) != rootTime {
		t.Errorf("a thread counts as root's for %v", u.until.Sub(now))
	}
	if uid := us.of(7, uint32(os.Getpid()), now); uid != 7 {
		t.Errorf("the kernel says 7, the answer is %d", uid)
	}
	if uid := us.of(otherUsers, 0, now); uid != otherUsers {
		t.Errorf("a thread that /proc does not show belongs to %d", uid)
	}
}

func BenchmarkCount(b *testing.B) {
	fs := new(fileSystem)
	c := &call{fs: fs, op: "read", uid: 7, began: time.Now()}
	for b.Loop() {
		c.count(time.Now())
	}
}
