package ring

import (
	"errors"
	"fmt"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs/internal/base/syscalls"
)

var (
	// ErrNoRing is the error of a file whose file system offers no rings.
	ErrNoRing = errors.New("the file is not on a mount of rfs that has rings")
	// ErrEnded means that the mount has ended the session.
	ErrEnded = errors.New("the mount has ended the ring")
)

// A Session is a process's connection to one mount. Its methods may be called from any goroutine, but not after Close.
type Session struct {
	Token Token

	mu   sync.Mutex // one order at a time
	sock int
}

// Connect begins a session with the mount of an open file or directory.
func Connect(fd int) (*Session, error) {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(fd, &fs); err != nil {
		return nil, err
	}
	if fs.Type != unix.FUSE_SUPER_MAGIC {
		return nil, ErrNoRing
	}
	var h Hello
	if _, err := ioctl(fd, HelloCommand, unsafe.Pointer(&h)); err != nil || h.Version < Version || int(h.NameLen) > len(h.Name) {
		return nil, ErrNoRing
	}
	return Dial(&h)
}

// Dial begins a session with the mount whose socket h names.
func Dial(h *Hello) (*Session, error) {
	sock, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	s := &Session{sock: sock}
	var a Answer
	if err = syscalls.Again(func() error { return unix.Connect(sock, &unix.SockaddrUnix{Name: "@" + string(h.Name[:h.NameLen])}) }); err == nil {
		a, _, err = s.answer()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("connect to the mount: %w", err), s.Close())
	}
	s.Token = a.Token
	return s, nil
}

// Close ends the session. The mount discards the pages of its regions.
func (s *Session) Close() error { return unix.Close(s.sock) }

// Bind returns the number by which requests name an open file of the session's mount.
func (s *Session) Bind(fd int) (uint32, error) {
	n, err := ioctl(fd, BindCommand, unsafe.Pointer(&s.Token))
	return uint32(n), err
}

// A Region is memory that the mount reads into and writes from.
type Region struct {
	ID    uint32
	Bytes []byte
	of    *Session
}

// NewRegion returns a region of at least size bytes.
func (s *Session) NewRegion(size int) (*Region, error) {
	page := unix.Getpagesize()
	size = (size + page - 1) / page * page
	id, memory, _, err := s.share(Order{Kind: NewRegion, Size: uint64(size)}, size, 1)
	if err != nil {
		return nil, fmt.Errorf("share %d bytes with the mount: %w", size, err)
	}
	return &Region{ID: id, Bytes: memory, of: s}, nil
}

// Close unmaps the region.
func (r *Region) Close() error { return r.of.free(r.ID, r.Bytes) }

// share requests shared memory and maps it. The answer must carry the given number of descriptors. The first is the
// memfd, and share returns the rest.
func (s *Session) share(o Order, size, descriptors int) (id uint32, memory []byte, rest []int, err error) {
	a, fds, err := s.Order(o)
	if err == nil && len(fds) != descriptors {
		err = unix.EMFILE // the kernel has dropped descriptors
	}
	// Populate the pages here, so that they are charged to the program's cgroup and placed on its NUMA node.
	if err == nil {
		memory, err = unix.Mmap(fds[0], 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_POPULATE)
	}
	if err == nil {
		fds, rest = fds[:1], fds[1:]
	} else if a.ID != 0 {
		_, _, _ = s.Order(Order{Kind: Free, ID: a.ID}) // if this fails, the memory is freed with the session
	}
	for _, fd := range fds {
		_ = unix.Close(fd)
	}
	return a.ID, memory, rest, err
}

func (s *Session) free(id uint32, memory []byte) error {
	_, _, err := s.Order(Order{Kind: Free, ID: id})
	if errors.Is(err, ErrEnded) {
		err = nil
	}
	return errors.Join(err, unix.Munmap(memory))
}

// Order sends an order, and returns its answer with the descriptors that it carries.
func (s *Session) Order(o Order) (Answer, []int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if syscalls.Again(func() error { return unix.Send(s.sock, Bytes(&o), unix.MSG_NOSIGNAL) }) != nil {
		return Answer{}, nil, ErrEnded
	}
	return s.answer()
}

func (s *Session) answer() (a Answer, fds []int, err error) {
	var n, controls int
	control := make([]byte, unix.CmsgSpace(8))
	err = syscalls.Again(func() (err error) {
		n, controls, _, _, err = unix.Recvmsg(s.sock, Bytes(&a), control, unix.MSG_CMSG_CLOEXEC)
		return err
	})
	if err != nil || n != len(Bytes(&a)) {
		return Answer{}, nil, ErrEnded
	}
	if msgs, _ := unix.ParseSocketControlMessage(control[:controls]); len(msgs) > 0 {
		fds, _ = unix.ParseUnixRights(&msgs[0]) // the caller counts them
	}
	if a.Errno != 0 {
		err = unix.Errno(a.Errno)
	}
	return a, fds, err
}

// hungUp reports whether the mount has closed the socket.
func (s *Session) hungUp() bool {
	n, _ := unix.Poll([]unix.PollFd{{Fd: int32(s.sock)}}, 0)
	return n > 0
}

func ioctl(fd int, command uint32, arg unsafe.Pointer) (n uintptr, err error) {
	err = syscalls.Again(func() error {
		var errno unix.Errno
		if n, _, errno = unix.Syscall(unix.SYS_IOCTL, uintptr(fd), uintptr(command), uintptr(arg)); errno != 0 {
			return errno
		}
		return nil
	})
	return n, err
}
