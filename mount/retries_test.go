package mount

import (
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
)

// The kernel passes a second ESTALE on to the program, however long the thread has waited between the two.
func TestASlowSecondTryGetsNoESTALE(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := newFileSystem(t.Context(), Config{})
		defer fs.cutOff()
		var blocked atomic.Bool
		fs.retries.isBlocked = func(uint32) bool { return blocked.Load() }
		stale := func(tid uint32, after time.Duration) bool {
			c := fs.begin("rename", nil, &fuse.InHeader{Caller: fuse.Caller{Pid: tid}})
			defer c.end()
			<-time.After(after)
			return c.pathStatus(rfs.ErrStale) == fuse.Status(syscall.ESTALE)
		}
		if !stale(7, 0) || stale(7, time.Minute) {
			t.Error("want ESTALE once")
		}
		<-time.After(2 * retryTime)
		if !stale(7, 0) {
			t.Error("a later system call does not try again")
		}
		blocked.Store(true)
		<-time.After(time.Minute)
		if blocked.Store(false); stale(7, 0) {
			t.Error("ESTALE again after a wait for the lock of a directory")
		}
		stale(0, 0)
		if fs.retries.end(0); stale(0, 0) {
			t.Error("a thread of another pid namespace has ended the second try of its neighbour")
		}
	})
}
