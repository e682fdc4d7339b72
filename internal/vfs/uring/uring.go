// Package uring reads files through Linux's io_uring, without cgo.
//
//	Read --> submission queue --> io_uring_enter --> completion queue --> Op.Result
//	                              (submits all, and waits for all)
//
// A Ring is empty between two calls of Read. The kernel finishes a read on the thread that submitted it. If that thread
// went on to other goroutines, it could block in an fsync or on a hung disk, and hold up the reads of a healthy one.
// So the submitting thread waits for its reads. For the same reason no buffer is in flight when Read has returned.
package uring

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Entries is the number of reads that one system call can submit.
const Entries = 256

// An Op is one read.
type Op struct {
	FD  int
	Buf []byte
	Off int64
	// Result is the number of bytes read, or a negated errno. It is -ECANCELED if the kernel did not accept the read.
	Result int
}

// A Ring is an io_uring. Only one goroutine at a time may use it.
type Ring struct {
	fd                             int
	mappings                       [][]byte
	sqHead, sqTail, cqHead, cqTail *atomic.Uint32
	sqes                           []sqe
	cqes                           []cqe
	regions                        [][]byte // the registered memory
	inFlight                       []*Op    // keeps the buffers on the heap, because a stack may move
}

var enters atomic.Int64

// Enters returns how often this process has called io_uring_enter.
func Enters() int64 { return enters.Load() }

// New returns a ring. The error matches errors.ErrUnsupported before Linux 5.12, and fs.ErrPermission where the sysctl
// kernel.io_uring_disabled or a security policy forbids rings.
func New() (*Ring, error) {
	fd, p, err := setup(setupCoopTaskrun)
	if errors.Is(err, unix.EINVAL) {
		fd, p, err = setup(0)
	}
	if err != nil {
		return nil, err
	}
	r := &Ring{fd: fd}
	if err := r.mapQueues(&p); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

func setup(flags uint32) (int, params, error) {
	p := params{flags: flags}
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, Entries, uintptr(unsafe.Pointer(&p)), 0)
	if errno != 0 {
		return 0, p, os.NewSyscallError("io_uring_setup", errno)
	}
	return int(fd), p, nil
}

func (r *Ring) mapQueues(p *params) error {
	if p.features&featNativeWorkers == 0 {
		return fmt.Errorf("io_uring before Linux 5.12: %w", errors.ErrUnsupported)
	}
	rings, err := r.mmap(offsetRings, max(p.sq.array+4*p.sqEntries, p.cq.cqes+uint32(unsafe.Sizeof(cqe{}))*p.cqEntries))
	if err != nil {
		return err
	}
	sqes, err := r.mmap(offsetSQEs, uint32(unsafe.Sizeof(sqe{}))*p.sqEntries)
	if err != nil {
		return err
	}
	word := func(off uint32) *atomic.Uint32 { return (*atomic.Uint32)(unsafe.Add(rings, off)) }
	r.sqHead, r.sqTail, r.cqHead, r.cqTail = word(p.sq.head), word(p.sq.tail), word(p.cq.head), word(p.cq.tail)
	r.sqes = unsafe.Slice((*sqe)(sqes), p.sqEntries)
	r.cqes = unsafe.Slice((*cqe)(unsafe.Add(rings, p.cq.cqes)), p.cqEntries)
	for i := range p.sqEntries { // entries are used in order
		word(p.sq.array + 4*i).Store(i)
	}
	return nil
}

func (r *Ring) mmap(off int64, n uint32) (unsafe.Pointer, error) {
	mem, err := unix.Mmap(r.fd, off, int(n), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
	if err != nil {
		return nil, os.NewSyscallError("mmap of an io_uring", err)
	}
	r.mappings = append(r.mappings, mem)
	return unsafe.Pointer(&mem[0]), nil
}

// Read runs the reads concurrently, and returns when all have their results.
func (r *Ring) Read(ops []*Op) {
	runtime.LockOSThread() // a signal interrupts the wait
	defer runtime.UnlockOSThread()
	for r.inFlight = range slices.Chunk(ops, Entries) {
		for pending := r.submit(); ; r.enter(0, pending) {
			if pending -= r.reap(); pending == 0 {
				break
			}
		}
	}
	r.inFlight = nil
}

// submit passes r.inFlight to the kernel, and returns how many reads it has accepted. They have usually ended by then.
func (r *Ring) submit() uint32 {
	first, n := r.sqTail.Load(), uint32(len(r.inFlight))
	for i, op := range r.inFlight {
		e := &r.sqes[(first+uint32(i))%Entries]
		*e = sqe{
			opcode: opRead, fd: int32(op.FD), off: uint64(op.Off),
			addr: address(op.Buf), length: uint32(len(op.Buf)), userData: uint64(i),
		}
		if at := r.regionOf(op.Buf); at >= 0 {
			e.opcode, e.bufIndex = opReadFixed, uint16(at)
		}
		op.Result = -int(unix.ECANCELED)
	}
	r.sqTail.Store(first + n)
	r.enter(n, n) // it does not wait unless it accepts all
	accepted := r.sqHead.Load() - first
	r.sqTail.Store(first + accepted)
	return accepted
}

// enter ignores the result of the system call, because the queues show what it has done.
func (r *Ring) enter(submit, await uint32) {
	enters.Add(1)
	_, _, _ = unix.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(r.fd), uintptr(submit), uintptr(await), enterGetEvents, 0, 0)
}

// reap stores the results of the reads that have ended, and returns their number.
func (r *Ring) reap() uint32 {
	head, tail := r.cqHead.Load(), r.cqTail.Load()
	for at := head; at != tail; at++ {
		e := &r.cqes[at&uint32(len(r.cqes)-1)]
		r.inFlight[e.userData].Result = int(e.result)
	}
	r.cqHead.Store(tail)
	return tail - head
}

// Register replaces the ring's registered memory, whose pages the kernel pins once instead of for each read. The
// regions count against RLIMIT_MEMLOCK, and must stay mapped. After an error no memory is registered.
func (r *Ring) Register(regions [][]byte) error {
	if r.regions != nil {
		r.regions = nil
		if err := r.register(unregisterBuffers, nil); err != nil {
			return err
		}
	}
	vecs := make([]unix.Iovec, len(regions))
	for i, mem := range regions {
		vecs[i].Base = &mem[0]
		vecs[i].SetLen(len(mem))
	}
	err := r.register(registerBuffers, vecs)
	if err == nil {
		r.regions = regions
	}
	return err
}

func (r *Ring) register(opcode uintptr, vecs []unix.Iovec) error {
	_, _, errno := unix.Syscall6(unix.SYS_IO_URING_REGISTER, uintptr(r.fd), opcode,
		uintptr(unsafe.Pointer(unsafe.SliceData(vecs))), uintptr(len(vecs)), 0, 0)
	if errno != 0 {
		return os.NewSyscallError("io_uring_register", errno)
	}
	return nil
}

// Registered reports whether p lies in registered memory.
func (r *Ring) Registered(p []byte) bool { return r.regionOf(p) >= 0 }

func (r *Ring) regionOf(p []byte) int {
	return slices.IndexFunc(r.regions, func(mem []byte) bool {
		return address(mem) <= address(p) && address(p)+uint64(len(p)) <= address(mem)+uint64(len(mem))
	})
}

func address(p []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(p)))) }

// Close frees the ring.
func (r *Ring) Close() (err error) {
	for _, mem := range r.mappings {
		err = errors.Join(err, unix.Munmap(mem))
	}
	return errors.Join(err, unix.Close(r.fd))
}
