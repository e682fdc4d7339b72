package hub

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
	"rfs/internal/base/syscalls"
	"rfs/internal/mountapi/ring"
	"rfs/internal/observe/metrics"
)

// Files carries out requests. Its methods are called from many goroutines, and call Done of each Op before they return.
// The program may change the bytes of an Op at any time.
type Files interface {
	// Read carries out a batch of short reads, or long reads that follow each other in a file and in memory (Joined).
	Read(ctx context.Context, by Program, ops []Op)
	Write(ctx context.Context, by Program, op *Op)
}

// A Program identifies the process behind a session, by the peer credentials of its socket.
type Program struct{ UID, PID uint32 }

// Config is what a Hub needs.
type Config struct {
	Files Files
	// AllowOther lets any user connect, and not only the user who runs this process.
	AllowOther bool
	// Memory limits the total bytes of one user's rings and regions. Objects limits the total number of that user's
	// rings, regions and sessions.
	Memory  int64
	Objects int
	// Poll is how long a ring is watched for another request before its goroutine sleeps.
	Poll time.Duration
	Log  *slog.Logger
}

// A Hub serves the rings of a mount. Its methods may be called from any goroutine.
type Hub struct {
	cfg    Config
	hello  ring.Hello
	limits limits
	ctx    context.Context // ends with the hub
	stop   context.CancelFunc
	serves sync.WaitGroup
	counts counts

	listener *net.UnixListener
	held     atomic.Pointer[chan struct{}] // nil, or the channel that Resume closes
	busy     atomic.Int32                  // 1 while a connection may be accepted

	lingering atomic.Int32 // number of rings that are spinning in linger

	mu       sync.Mutex
	sessions map[ring.Token]*session
}

// Start listens on a new socket. Requests end with ctx.
func Start(ctx context.Context, cfg Config) (*Hub, error) {
	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: "@rfs-ring-" + rand.Text()})
	if err != nil {
		return nil, err
	}
	h := newHub(ctx, cfg, l)
	h.serves.Go(func() { h.accept(h.ctx) })
	return h, nil
}

func newHub(ctx context.Context, cfg Config, l *net.UnixListener) *Hub {
	h := &Hub{cfg: cfg, listener: l, sessions: map[ring.Token]*session{}}
	h.limits.init(amount{cfg.Memory, cfg.Objects})
	h.hello.Version, h.hello.NameLen = ring.Version, uint32(copy(h.hello.Name[:], l.Addr().String()[1:]))
	h.ctx, h.stop = context.WithCancel(ctx)
	context.AfterFunc(h.ctx, func() { _ = l.Close() })
	context.AfterFunc(h.ctx, metrics.AddSource(h.measure))
	return h
}

// Close ends all sessions, and waits for their requests.
func (h *Hub) Close() {
	h.stop()
	h.serves.Wait()
}

// Hello returns the answer to ring.HelloCommand.
func (h *Hub) Hello() *ring.Hello { return &h.hello }

func (h *Hub) accept(ctx context.Context) {
	for h.beginWork(ctx, &h.busy) {
		conn, err := h.listener.AcceptUnix()
		if err == nil {
			h.greet(ctx, conn)
		}
		h.busy.Add(-1)
		// Back off, unless Hold has ended the wait: the process may be out of descriptors.
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) && !pause.For(ctx, 100*time.Millisecond) {
			return
		}
	}
}

// greet starts a session, or refuses it. It does not wait, since the first answer fits into any socket.
func (h *Hub) greet(ctx context.Context, conn *net.UnixConn) {
	s := h.newSession(conn)
	peer, err := syscalls.Peer(conn)
	if err == nil && !h.cfg.AllowOther && int(peer.Uid) != os.Geteuid() {
		err = unix.EACCES
	}
	if err == nil {
		s.by = Program{UID: peer.Uid, PID: uint32(peer.Pid)}
		s.user, err = h.limits.take(s.by.UID, 0)
	}
	if err != nil {
		_ = s.answer(0, err)
		_ = conn.Close()
		return
	}
	_, _ = rand.Read(s.token[:]) // it never fails
	h.add(s)
	_ = s.answer(0, nil) // the first read fails for the same reason
	h.serves.Go(func() { s.run(ctx) })
}

func (h *Hub) newSession(conn *net.UnixConn) *session {
	return &session{hub: h, conn: conn, queues: map[uint32]*queue{}, regions: map[uint32]*Region{}, files: map[uint32]*binding{}}
}

func (h *Hub) add(s *session) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sessions[s.token] = s
}

func (h *Hub) remove(s *session) {
	h.mu.Lock()
	delete(h.sessions, s.token)
	h.mu.Unlock()
	h.limits.give(s.user, 0)
	_ = s.conn.Close() // last, since it tells the program that no request is under way
}

// hasThread reports whether a thread belongs to the program. It returns false if either is outside the mount's pid
// namespace.
func (p Program) hasThread(tid uint32) bool {
	err := unix.Tgkill(int(p.PID), int(tid), 0)
	return err == nil || errors.Is(err, unix.EPERM)
}

// Bind answers ring.BindCommand: it returns the number of the open file f in the session that has this token.
//
// The calling thread must belong to the process that opened the session. Without that check, another user could listen
// on the socket's name in the program's network namespace, and pass on the token of their own session. The program
// would then bind its files for that user.
func (h *Hub) Bind(token ring.Token, tid uint32, f File) (uint32, error) {
	h.mu.Lock()
	s := h.sessions[token]
	h.mu.Unlock()
	switch {
	case s == nil:
		return 0, unix.ENOKEY
	case !s.by.hasThread(tid):
		return 0, unix.EPERM
	}
	return f.bindings().bind(s, f)
}

// Fence ends all bindings of a thread's process, and waits for their requests. A process that dies loses its locks
// while it closes its files. A late write from that process could overwrite what the next holder of the lock wrote.
func (h *Hub) Fence(ctx context.Context, tid uint32) error {
	h.mu.Lock()
	sessions := slices.Collect(maps.Values(h.sessions))
	h.mu.Unlock()
	var all []*binding
	for _, s := range sessions {
		if s.by.hasThread(tid) {
			all = append(all, s.bindings()...)
		}
	}
	return unbind(ctx, all)
}
