package ring

import (
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs/internal/base/ioc"
)

// Version is the protocol version. Mounts with a later version still support this one.
const Version = 1

// The numbers of the ioctls.
const (
	HelloCommand = ioc.Read | uint32(unsafe.Sizeof(Hello{}))<<16 | 0xf7<<8 | 'h'
	BindCommand  = ioc.Write | uint32(unsafe.Sizeof(Token{}))<<16 | 0xf7<<8 | 'b'
)

// Limits of a ring's entries, and of a request's bytes.
const (
	MaxEntries = 1024
	MaxLength  = 16 << 20
)

// ShortRead is the length up to which reads that are submitted together also travel to the targets together.
const ShortRead = 64 << 10

// Hello is the answer to HelloCommand.
type Hello struct {
	Version, NameLen uint32
	Name             [56]byte
}

// A Token is the secret of a session.
type Token [16]byte

// An Order is a message from the program to the mount's socket.
type Order struct {
	Kind, ID uint32
	Size     uint64
}

// The kinds of orders.
const (
	NewRing = 1 + iota
	NewRegion
	Free
)

// An Answer is a message from the mount's socket.
type Answer struct {
	Errno, ID uint32
	Token     Token
}

// A Request moves Length bytes between Offset of a file and At of a region.
type Request struct {
	Tag, Offset, At      uint64
	Length, File, Region uint32
	Op, Flags            uint8
	Unused               [10]byte
}

// The values of Request.Op, and its flags.
const (
	Read, Write = 1, 2
	Last, Hurry = 1, 2
)

// A Completion ends the request with the same tag.
type Completion struct {
	Tag    uint64
	Result int64
}

// These results tell the program to use the system call instead.
const (
	Unbound    = -4096 - iota // a descriptor of the file was closed since Bind; the file may be bound again
	Mapped                    // the kernel may have changed pages of the file
	Privileged                // only the kernel knows whether this write clears set-ID bits or capabilities
	Cached                    // only with Hurry: the kernel's page cache would serve this open file faster
)

// SentBack reports whether the result tells the program to use the system call.
func (c Completion) SentBack() bool { return c.Result <= Unbound }

// Header is the first part of a ring. Each side writes only to its own cache line, except for the wake-up flags.
type Header struct {
	Submitted, WakeAt, Waiting atomic.Uint32
	_                          [52]byte
	Completed, Asleep, Ended   atomic.Uint32
	_                          [52]byte
}

// Shared is a ring's memory. The other side may change all of it at any time.
type Shared struct {
	*Header
	Requests    []Request
	Completions []Completion
}

// Size returns the bytes of a ring's memory.
func Size(entries int) int {
	page := unix.Getpagesize()
	return (int(unsafe.Sizeof(Header{})) + entries*int(unsafe.Sizeof(Request{})+unsafe.Sizeof(Completion{})) + page - 1) / page * page
}

// Lay returns the parts of a ring within a mapping of Size(entries) bytes.
func Lay(memory []byte, entries int) Shared {
	head := unsafe.Pointer(&memory[:Size(entries)][0])
	requests := unsafe.Add(head, unsafe.Sizeof(Header{}))
	completions := unsafe.Add(requests, entries*int(unsafe.Sizeof(Request{})))
	return Shared{(*Header)(head), unsafe.Slice((*Request)(requests), entries), unsafe.Slice((*Completion)(completions), entries)}
}

// Bytes returns the memory of a message.
func Bytes[T Hello | Token | Order | Answer | Request](m *T) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(m)), unsafe.Sizeof(*m))
}

// The operations of futex(2).
const futexWait, futexWake = 0, 1

// Wake wakes the program, if it sleeps.
func (h *Header) Wake() {
	_, _, _ = unix.RawSyscall(unix.SYS_FUTEX, uintptr(unsafe.Pointer(&h.Completed)), futexWake, 1)
}

// sleep blocks for up to 250 ms while Completed equals seen. It reports whether it timed out or was interrupted.
func (h *Header) sleep(seen uint32) (late bool) {
	timeout := unix.NsecToTimespec(250e6)
	_, _, errno := unix.Syscall6(unix.SYS_FUTEX, uintptr(unsafe.Pointer(&h.Completed)), futexWait, uintptr(seen), uintptr(unsafe.Pointer(&timeout)), 0, 0)
	// EINTR counts too, because frequent timer signals could prevent the timeout from ever expiring.
	return errno != 0 && errno != unix.EAGAIN
}
