package mount

import (
	"context"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/raftmeta/attr"
)

// The kernel applies the reply to a SETATTR or LINK whatever has come in between. A larger size in it would expose the
// padding of the last page (tails.go). A smaller one would undo what a concurrent stat(2) has reported, and cut mappings.
// So while a shared file is open for reading, the mount raises the kernel's size by a store, and puts the kernel's own size
// into the reply. It holds that size until the reply is applied: stores wait, and the kernel ignores all other replies.
//
// FUSE does not report when that is. So the reply's atime differs from the kernel's, by 1 ns if need be. The kernel
// may not cache the reply, so only statx(2) with AT_STATX_DONT_SYNC shows that time.

// isHeld reports whether the kernel must ignore a reply with a.
func (s *sizes) isHeld(a *attr.Attr) bool {
	return a.IsRegular() && s.entry(a.Inode).holds.Load() > 0
}

// lastTold returns the size in the last reply about a file, or 0.
func (s *sizes) lastTold(ino rfs.InodeID) int64 {
	t := s.find(ino)
	defer t.mu.Unlock()
	if t.ino != ino {
		return 0
	}
	return max(t.size, 0)
}

// holdSize puts the kernel's own size into a, unless the file is shorter. It reports whether it did. The kernel must then
// not cache a.
func (fs *fileSystem) holdSize(ctx context.Context, a *attr.Attr) bool {
	kept := fs.kept.find(a.Inode)
	if kept == nil || kept.readable.Load() == 0 {
		return false
	}
	f, ok := fs.files.find(func(h *file) bool { return h.kept == kept })
	if !ok || !f.Shared() {
		return false
	}
	t := fs.sizes.entry(a.Inode)
	t.holds.Add(1)
	k := fs.openKernelSize(ctx, f, a.Inode, a.Size) // this voids the replies that were made before the hold
	if k == nil {
		t.holds.Add(-1)
		return false
	}
	defer k.close()
	if newest := max(a.Size, fs.sizes.lastTold(a.Inode)); k.isAtMost(newest - 1) {
		fs.sizes.endCut(a.Inode)
		fs.raiseGuarded(ctx, k, newest)
	}
	t.storing.Lock()
	st, err := k.stat()
	if err == nil {
		a.Size = min(int64(st.Size), max(a.Size, f.Size()))
		a.Holes = min(a.Holes, a.Size)
		if a.Atime == atimeIn(&st) {
			a.Atime ^= 1
		}
	}
	k.calls.Go(func() {
		defer t.holds.Add(-1)
		defer t.storing.Unlock()
		// The next SETATTR or LINK may have put the atime back already, but brings a new ctime.
		k.awaitApplied(func(now *unix.Statx_t) bool { return now.Atime != st.Atime || now.Ctime != st.Ctime })
	})
	return err == nil
}

func atimeIn(st *unix.Statx_t) int64 { return st.Atime.Sec*1e9 + int64(st.Atime.Nsec) }
