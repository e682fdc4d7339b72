package hub

import (
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"math/bits"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/mountapi/ring"
)

// A session is one connection of a program.
type session struct {
	hub    *Hub
	conn   *net.UnixConn
	by     Program
	user   *user
	token  ring.Token
	end    context.CancelFunc
	queues map[uint32]*queue // only run changes it, while it is busy
	busy   atomic.Int32      // orders and tasks under way; it stays above 0 while the session ends

	mu      sync.RWMutex // lock order: after Bindings.mu
	last    uint32       // the last id given to a ring, region or file; ids are never reused
	regions map[uint32]*Region
	files   map[uint32]*binding // nil when the session has ended
}

// run answers orders until the program closes the socket or ctx ends. Then it ends the session's requests, and frees
// its memory.
func (s *session) run(outer context.Context) {
	defer s.hub.remove(s)
	ctx, end := context.WithCancel(outer)
	s.end = end
	context.AfterFunc(ctx, func() { _ = s.conn.SetDeadline(time.Unix(1, 0)) })
	for _, q := range s.queues { // those of a predecessor
		q.start(ctx)
	}
	for awaitOrder(s.conn); s.hub.beginWork(ctx, &s.busy) && s.obey(ctx) == nil; awaitOrder(s.conn) {
		s.busy.Add(-1)
	}
	end()
	for _, q := range s.queues {
		<-q.ended
	}
	s.mu.Lock()
	files := s.files
	s.files = nil
	s.mu.Unlock()
	for _, b := range files {
		b.end()
	}
	for _, r := range s.regions {
		r.keep = outer.Err() != nil // if the mount is ending, the program keeps the data that it has read
		r.release()
	}
}

// obey carries out one order. An error ends the session.
func (s *session) obey(ctx context.Context) error {
	var o ring.Order
	n, err := s.conn.Read(ring.Bytes(&o))
	if err != nil || n != len(ring.Bytes(&o)) {
		return errors.Join(err, io.ErrUnexpectedEOF)
	}
	switch o.Kind {
	case ring.NewRing:
		return s.newRing(ctx, o.Size)
	case ring.NewRegion:
		return s.newRegion(o.Size)
	case ring.Free:
		return s.answer(0, s.free(o.ID))
	}
	return s.answer(0, unix.EOPNOTSUPP)
}

func (s *session) answer(id uint32, refusal error, fds ...int) error {
	a := ring.Answer{ID: id, Token: s.token}
	if errno := unix.EIO; refusal != nil {
		errors.As(refusal, &errno)
		a.Errno = uint32(errno)
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	raw, err := s.conn.SyscallConn()
	if err != nil {
		return err
	}
	// A program that lets its answers pile up loses its session. A wait for it could hold up a handover for ever.
	closed := raw.Control(func(fd uintptr) {
		err = unix.Sendmsg(int(fd), ring.Bytes(&a), rights, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	})
	return errors.Join(closed, err)
}

func (s *session) newRegion(size uint64) error {
	if size == 0 || size > math.MaxInt64 || size%uint64(unix.Getpagesize()) != 0 {
		return s.answer(0, unix.EINVAL)
	}
	r, err := s.share("rfs-region", int(size))
	if err != nil {
		return s.answer(0, err)
	}
	s.mu.Lock()
	s.regions[r.id] = r
	s.mu.Unlock()
	return s.answer(r.id, nil, r.fd)
}

func (s *session) newRing(ctx context.Context, entries uint64) error {
	if bits.OnesCount64(entries) != 1 || entries > ring.MaxEntries {
		return s.answer(0, unix.EINVAL)
	}
	r, err := s.share("rfs-ring", ring.Size(int(entries)))
	if err != nil {
		return s.answer(0, err)
	}
	bell, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		r.release()
		return s.answer(0, err)
	}
	q := newQueue(s, r, int(entries), bell)
	s.queues[r.id] = q
	defer q.start(ctx) // after the answer, because a queue that stops closes the eventfd
	return s.answer(r.id, nil, r.fd, bell)
}

func (s *session) free(id uint32) error {
	if q := s.queues[id]; q != nil {
		delete(s.queues, id)
		q.stop()
		<-q.ended
		return nil
	}
	s.mu.Lock()
	r := s.regions[id]
	delete(s.regions, id)
	s.mu.Unlock()
	if r == nil {
		return unix.ENOENT
	}
	r.release()
	return nil
}

// number allocates an id that is small enough to be the result of an ioctl. mu is held.
func (s *session) number() (uint32, error) {
	if s.last == math.MaxInt32 {
		return 0, unix.EOVERFLOW
	}
	s.last++
	return s.last, nil
}

func (s *session) bindings() []*binding {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Collect(maps.Values(s.files))
}

// admit validates the private copy of a request. On success it fills in op, takes references to its file and region,
// and returns 0. Otherwise it returns the result with which to refuse the request. mu is held for reading.
func (s *session) admit(q *ring.Request, op *Op) (refusal int64) {
	r, b := s.regions[q.Region], s.files[q.File]
	switch {
	case q.Op != ring.Read && q.Op != ring.Write, q.Flags&^(ring.Last|ring.Hurry) != 0, q.Unused != [len(q.Unused)]byte{}:
		return -int64(unix.EOPNOTSUPP)
	case q.Length > ring.MaxLength, q.Offset > math.MaxInt64-uint64(q.Length):
		return -int64(unix.EINVAL)
	case r == nil || q.At > uint64(len(r.memory)) || uint64(q.Length) > uint64(len(r.memory))-q.At:
		return -int64(unix.EFAULT)
	case b == nil || b.ended:
		return ring.Unbound
	}
	r.users.Add(1)
	b.users.Add(1)
	end := q.At + uint64(q.Length)
	*op = Op{File: b.file, Offset: int64(q.Offset), Bytes: r.memory[q.At:end:end], Region: r, Hurry: q.Flags&ring.Hurry != 0, tag: q.Tag, at: int(q.At), binding: b}
	return 0
}
