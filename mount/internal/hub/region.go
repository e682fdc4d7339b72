package hub

import (
	"errors"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs/internal/base/zerocopy"
)

// A Region is memory that the mount shares with a program.
type Region struct {
	// InPlace describes the same memory for zero-copy reads and RDMA devices.
	InPlace zerocopy.Region

	of     *session
	id     uint32
	memory []byte
	users  atomic.Int32 // refcount: one for the owning session or ring, and one per request
	keep   bool         // the last release leaves the pages for the program
}

// share makes a region within the user's limits, and returns its memfd.
func (s *session) share(name string, size int) (r *Region, fd int, err error) {
	r = &Region{of: s}
	r.users.Store(1)
	s.mu.Lock()
	r.id, err = s.number()
	s.mu.Unlock()
	if err == nil {
		_, err = s.hub.limits.take(s.by.UID, int64(size))
	}
	if err != nil {
		return nil, -1, err
	}
	if r.memory, fd, err = sealedMemory(name, size); err != nil {
		s.hub.limits.give(s.user, int64(size))
	}
	r.InPlace.Bytes = r.memory
	return r, fd, err
}

// sealedMemory maps a new memfd whose size nobody can change. It touches no page.
func sealedMemory(name string, size int) (memory []byte, fd int, err error) {
	if fd, err = unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING); err != nil {
		return nil, -1, err
	}
	if err = unix.Ftruncate(fd, int64(size)); err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL)
	}
	if err == nil {
		memory, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	}
	if err != nil {
		return nil, -1, errors.Join(err, unix.Close(fd))
	}
	return memory, fd, nil
}

// release drops a reference. The last release also discards the pages, unless keep is set. Pages that the mount
// touched first are charged to the mount's cgroup, and the program could otherwise hold on to more of them than its
// limit allows.
func (r *Region) release() {
	if r.users.Add(-1) > 0 {
		return
	}
	r.InPlace.Close()
	if !r.keep {
		_ = unix.Madvise(r.memory, unix.MADV_REMOVE) // no seal forbids it
	}
	_ = unix.Munmap(r.memory) // it fails for bad arguments only
	r.of.hub.limits.give(r.of.user, int64(len(r.memory)))
}
