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
	fd     int // the memfd, for a successor of the mount
	memory []byte
	users  atomic.Int32 // refcount: one for the owning session or ring, and one per request
	keep   bool         // the last release leaves the pages for the program
}

// share makes a new region.
func (s *session) share(name string, size int) (*Region, error) {
	s.mu.Lock()
	id, err := s.number()
	s.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return s.mapRegion(id, size, func() (int, error) { return sealedMemory(name, size) })
}

// mapRegion makes a region within the user's limits, of the memfd that open returns. It touches no page.
func (s *session) mapRegion(id uint32, size int, open func() (int, error)) (_ *Region, err error) {
	if _, err := s.hub.limits.take(s.by.UID, int64(size)); err != nil {
		return nil, err
	}
	r := &Region{of: s, id: id}
	if r.fd, err = open(); err == nil {
		if r.memory, err = unix.Mmap(r.fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
			err = errors.Join(err, unix.Close(r.fd))
		}
	}
	if err != nil {
		s.hub.limits.give(s.user, int64(size))
		return nil, err
	}
	r.users.Store(1)
	r.InPlace.Bytes = r.memory
	return r, nil
}

// sealedMemory returns a new memfd whose size nobody can change.
func sealedMemory(name string, size int) (fd int, err error) {
	if fd, err = unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING); err != nil {
		return -1, err
	}
	if err = unix.Ftruncate(fd, int64(size)); err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL)
	}
	if err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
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
	_ = unix.Close(r.fd)
	r.of.hub.limits.give(r.of.user, int64(len(r.memory)))
}
