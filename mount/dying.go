package mount

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
	"rfs/internal/host"
)

// An unmount waits for the notifications that are under way, and later ones wait for the unmount. That can deadlock,
// because read-ahead outlasts the close of its file:
//
//	umount(2) -> a drop of pages -> the READ that has them locked -> a notification of that READ -> umount(2)
//
// Without the last step the unmount still waits for slow targets. So a mount whose notifications stand still finds out
// whether an unmount blocks them, and then aborts the connection. The kernel would do that next, and no program can be
// using the mount any more.

// notifications counts the notifications that are under way.
type notifications struct {
	stalled  func() // is called every stallTime while there are any
	underWay atomic.Int32
	watched  atomic.Bool // the timer is running
}

const stallTime, stallLooks = time.Second, 10

func (n *notifications) begin() {
	n.underWay.Add(1)
	n.watch()
}

func (n *notifications) end() { n.underWay.Add(-1) }

func (n *notifications) watch() {
	if n.watched.Load() || n.watched.Swap(true) {
		return
	}
	time.AfterFunc(stallTime, func() {
		if n.underWay.Load() > 0 {
			n.stalled()
		}
		if n.watched.Store(false); n.underWay.Load() > 0 {
			n.watch()
		}
	})
}

// abortIfDying sends a notification about no inode, which can wait for nothing but an unmount.
func (s *Server) abortIfDying() {
	thread, done := make(chan int), make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		s.dev.invalidate(0, -1, 0)
	}()
	tid := uint32(<-thread)
	for range stallLooks {
		if pause.Until(context.Background(), stallTime/stallLooks, done); pause.IsOver(done) || !isBlocked(tid) {
			return
		}
	}
	if !s.isDetached() {
		return
	}
	abort, err := openControl(s.conn, "abort")
	if pause.IsOver(done) { // the number may belong to another mount by now
		_ = abort.Close()
		return
	}
	if err == nil {
		err = abortThrough(abort)
	}
	if err != nil {
		s.cfg.Log.Warn("the unmount waits for read-ahead, and may hang: mount fusectl on /sys/fs/fuse/connections", "point", s.point, "err", err)
	}
}

// isDetached reports whether the mount is known to have left the tree.
func (s *Server) isDetached() bool {
	view, err := host.ViewOf(host.MountTable, s.number)
	return err == nil && s.number != 0 && view.Type == ""
}
