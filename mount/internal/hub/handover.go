package hub

import (
	"context"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
	"rfs/internal/handover"
)

// A hub that is held leaves new connections, orders and requests where they are: in the sockets and the rings. A
// successor of the mount gets these descriptors, and finds them there. The exported methods in this file accept a nil Hub.

// Hold keeps the hub from beginning any work until Resume. If it is closed before that, its programs notice nothing.
func (h *Hub) Hold() {
	if h != nil {
		h.held.Store(new(make(chan struct{})))
		_ = h.listener.SetDeadline(time.Unix(1, 0)) // it fails only after Close
	}
}

// Resume undoes Hold.
func (h *Hub) Resume() {
	if h == nil {
		return
	}
	_ = h.listener.SetDeadline(time.Time{})
	if resumed := h.held.Swap(nil); resumed != nil {
		close(*resumed)
	}
}

// isPassed reports whether another process serves the programs from now on.
func (h *Hub) isPassed() bool { return h.ctx.Err() != nil && h.held.Load() != nil }

// beginWork waits while the hub is held, and then adds 1 to busy. It returns false if ctx ends first.
func (h *Hub) beginWork(ctx context.Context, busy *atomic.Int32) bool {
	for {
		busy.Add(1)
		resumed := h.held.Load()
		if resumed == nil {
			return true
		}
		if busy.Add(-1); pause.Await(ctx, *resumed) != nil {
			return false
		}
	}
}

// IsIdle reports whether the work that began before Hold has ended.
func (h *Hub) IsIdle() bool {
	if h == nil {
		return true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	idle := h.busy.Load() == 0
	for _, s := range h.sessions {
		idle = idle && s.busy.Load() == 0
	}
	return idle
}

// Export describes a hub that is held and idle. handles has the kernel's number of each open file.
func (h *Hub) Export(fds *handover.Descriptors, handles map[File]uint64) *handover.Rings {
	if h == nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	x := &handover.Rings{Listener: fds.AddConn(h.listener)}
	for _, s := range h.sessions {
		x.Programs = append(x.Programs, s.export(fds, handles))
	}
	return x
}

func (s *session) export(fds *handover.Descriptors, handles map[File]uint64) handover.Program {
	s.mu.RLock()
	defer s.mu.RUnlock()
	x := handover.Program{Conn: fds.AddConn(s.conn), UID: s.by.UID, PID: s.by.PID, Token: s.token[:], LastID: s.last, Files: map[uint32]uint64{}}
	for id, r := range s.regions {
		x.Regions = append(x.Regions, handover.Region{ID: id, Memory: fds.Add(r.fd), Size: len(r.memory)})
	}
	for id, q := range s.queues {
		r := q.memory
		x.Regions = append(x.Regions, handover.Region{
			ID: id, Memory: fds.Add(r.fd), Size: len(r.memory), Bell: fds.AddConn(q.bell), Entries: len(q.Requests), Done: q.taken,
		})
	}
	for id, b := range s.files {
		if !b.ended {
			x.Files[id] = handles[b.file]
		}
	}
	return x
}

// Import is Start for the hub of a predecessor. The result is held, and must be closed after an error, too, unless it
// is nil.
func Import(ctx context.Context, cfg Config, x *handover.Rings, fds handover.Descriptors, files map[uint64]File) (*Hub, error) {
	l, err := handover.Listener(fds.Get(x.Listener))
	if err != nil {
		return nil, err
	}
	h := newHub(ctx, cfg, l)
	h.Hold()
	h.serves.Go(func() { h.accept(h.ctx) })
	for i := range x.Programs {
		s, err := h.importSession(&x.Programs[i], fds, files)
		if err != nil {
			return h, err
		}
		h.add(s)
		h.serves.Go(func() { s.run(h.ctx) })
	}
	return h, nil
}

func (h *Hub) importSession(x *handover.Program, fds handover.Descriptors, files map[uint64]File) (*session, error) {
	conn, err := handover.Conn(fds.Get(x.Conn))
	if err != nil {
		return nil, err
	}
	s := h.newSession(conn)
	s.by, s.last = Program{UID: x.UID, PID: x.PID}, x.LastID
	copy(s.token[:], x.Token)
	if s.user, err = h.limits.take(x.UID, 0); err != nil {
		return nil, err
	}
	for _, region := range x.Regions {
		r, err := s.mapRegion(region.ID, region.Size, func() (int, error) { return fds.Get(region.Memory), nil })
		if err != nil {
			return nil, err
		}
		if region.Entries == 0 {
			s.regions[r.id] = r
			continue
		}
		bell := fds.Get(region.Bell)
		if err := unix.SetNonblock(bell, true); err != nil { // the program may have changed that
			return nil, err
		}
		q := newQueue(s, r, region.Entries, bell)
		s.queues[r.id], q.taken, q.completed = q, region.Done, region.Done
	}
	for id, handle := range x.Files {
		if f := files[handle]; f != nil {
			f.bindings().add(s, id, f)
		}
	}
	return s, nil
}

// awaitOrder returns when a read of the socket would not wait.
func awaitOrder(conn syscall.Conn) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Read(func(fd uintptr) bool { // the read fails for the same reason
			_, _, err := unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_PEEK|unix.MSG_DONTWAIT)
			return err != unix.EAGAIN
		})
	}
}
