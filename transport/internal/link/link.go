package link

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/nodekey"
	"rfs/transport/wire"
)

// link is one stream to a peer, plus an RDMA queue pair if both ends have a device. Its reader goroutine executes run.
// Its writer goroutine writes the frames that senders could not write themselves.
type link struct {
	t      *Transport
	nc     net.Conn
	qp     QPair           // nil if all traffic uses the stream
	raw    syscall.RawConn // nil under TLS
	unix   bool
	peer   string // for logs and errors
	ep     endpoint
	stream int           // number of the link within its Conn
	key    wire.KeyID    // the cluster key of both ends
	label  nodekey.Label // of the client's node key; only at the server's end

	// These fields are used only at the client's end.
	lane      *lane           // nil without a queue pair
	cookie    uint64          // names the session that the server had for this link
	confirmed chan struct{}   // closed once the queue pair has carried CREDIT and a full-size PING and PONG
	probing   bool            // CREDIT has arrived, and the PONG of the MTU probe is outstanding
	added     <-chan struct{} // closed when a device is added after this link was set up

	server *server // nil at the client's end

	process atomic.Pointer[process] // the peer on this host whose memory may be read; or nil

	// These fields belong to the reader goroutine.
	rd     reader
	hdr    wire.FrameHeader // of the frame being received
	copier copier
	rail   rail // of a client's queue pair

	dead       atomic.Bool
	draining   atomic.Bool   // the link will end soon: no new calls
	gone       chan struct{} // closed when the link has shut down completely
	wakeWriter chan struct{} // a send hands the batch over to the writer goroutine

	// These fields belong to the keepalive timer.
	timer       *time.Timer
	lastReads   uint64 // reader.reads at the last tick
	silentTicks int    // ticks without a read
	retiring    bool   // see Conn.retire
	woken       bool   // nothing was read since the link rested

	rest rest

	mu           sync.Mutex
	idle         sync.Cond // signalled when writing becomes false
	head, tail   *frame    // the queue
	queued       int
	writing      bool   // a goroutine owns the batch
	spareControl *frame // free list of control frames
	err          error  // why the link is dead
	closed       bool   // the stream is closed too

	// The batch being written, owned by the goroutine that set writing.
	batch    *frame
	iovs     []unix.Iovec
	next     int // first of iovs that is not wholly written
	blocking bool
	werr     error
	rawFn    func(fd uintptr) bool // l.writev, stored to avoid an allocation for each write
	iovArray [batchIOVs]unix.Iovec
}

// An endpoint handles the frames that a link receives. It is a Conn or a session.
type endpoint interface {
	// receive handles one frame, whose body it reads from l. An error ends the link.
	receive(l *link, h *wire.FrameHeader) error
	goaway(l *link, g wire.Goaway)
	// linkGone is called last, when the link no longer reads from or writes to lent memory.
	linkGone(l *link)
}

const (
	maxQueued  = 8192 // frames; a longer queue means that the peer is not reading its replies
	batchIOVs  = 64
	batchBytes = 1 << 20
	readBuffer = 16 << 10
	// unixBuffer is the send buffer size of a Unix socket. It holds a whole shard, so that the writer is woken less
	// often. That uses a fifth less CPU than the system's default of 208 KiB.
	unixBuffer = 1 << 20
)

var (
	errDead     = errors.New("peer is silent")
	errQueue    = errors.New("peer does not read what it asked for")
	errHangup   = errors.New("this end hung up")
	errOutdated = errors.New("the key of the link was removed or revoked, or has expired, or TLS is required now")
)

func (t *Transport) newLink(nc net.Conn, qp QPair, ep endpoint) *link {
	l := &link{t: t, nc: nc, qp: qp, ep: ep, unix: isUnix(nc), gone: make(chan struct{}), wakeWriter: make(chan struct{}, 1)}
	l.idle.L, l.rest.ended = &l.mu, make(chan struct{}, 1)
	if sc, ok := nc.(syscall.Conn); ok {
		l.raw, _ = sc.SyscallConn()
	}
	l.rawFn = l.writev
	if uc, ok := nc.(*net.UnixConn); ok {
		_ = uc.SetWriteBuffer(unixBuffer) // the system may allow less
		l.process.Store(peerProcess(uc))
	}
	if qp != nil {
		l.rd.nc = endOfMessage{}
	} else {
		l.rd = reader{nc: nc, buf: make([]byte, readBuffer)}
	}
	return l
}

func isUnix(nc net.Conn) bool {
	_, ok := nc.(*net.UnixConn)
	return ok
}

func (l *link) carrier() string {
	switch {
	case l.qp != nil:
		return "rdma"
	case l.unix:
		return "unix"
	}
	return "tcp"
}

// gauge returns the count of links that are up on the same carrier.
func (l *link) gauge() *atomic.Int64 {
	switch {
	case l.qp != nil:
		return &l.t.stats.linksRDMA
	case l.unix:
		return &l.t.stats.linksUnix
	}
	return &l.t.stats.linksTCP
}

// run reads from the link until it breaks, and then notifies the owners of unsent frames and the endpoint.
func (l *link) run() {
	l.gauge().Add(1)
	var beside sync.WaitGroup
	if l.qp != nil {
		beside.Go(l.watchStream)
	} else {
		beside.Go(func() {
			for range l.wakeWriter {
				l.flush(nil, true)
			}
		})
	}
	l.mu.Lock()
	l.timer = time.AfterFunc(l.t.cfg.Keepalive, l.tick)
	l.mu.Unlock()

	if l.qp != nil {
		l.fail(l.qp.Run(l.receiveMessage))
		if err := l.qp.Close(); err != nil {
			l.t.cfg.Log.Error("transport: could not close a queue pair", "peer", l.peer, "err", err)
		}
	} else {
		l.fail(l.read())
	}
	l.timer.Stop()
	left := l.stopWriting()
	close(l.wakeWriter)
	beside.Wait()
	for f := left; f != nil; {
		f = l.notifyOwner(f, l.err)
	}
	l.gauge().Add(-1)
	l.ep.linkGone(l)
	close(l.gone)
}

// stopWriting waits until no goroutine writes, and returns the rest of the queue.
func (l *link) stopWriting() *frame {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.writing {
		l.idle.Wait()
	}
	left := l.head
	l.head, l.tail = nil, nil
	return left
}

// drain waits until the queue is written, but for no longer than limit.
func (l *link) drain(limit time.Duration) {
	if l.qp != nil {
		l.qp.Drain(limit)
		return
	}
	defer time.AfterFunc(limit, func() { l.fail(errHangup) }).Stop()
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.writing {
		l.idle.Wait()
	}
}

// fail ends the link: its reader and its writer return soon.
func (l *link) fail(err error) {
	l.mu.Lock()
	hangUp := !l.closed
	l.closed = true
	l.mu.Unlock()
	l.markDead(err)
	if !hangUp {
		return
	}
	if l.qp != nil && l.server == nil && !errors.Is(err, errHangup) {
		// This may be the client's only link, and its server must not conclude that the process has ended. The write
		// does not block, because the stream carries nothing else.
		l.sendGoaway(wire.ReasonClosing, "the queue pair has failed")
	}
	_ = l.nc.Close()
	if l.qp != nil {
		l.qp.Fail()
	}
}

// closeUnused ends a link that never ran.
func (l *link) closeUnused() {
	_ = l.nc.Close()
	if l.qp != nil {
		_ = l.qp.Close()
	}
}

// writeFailed ends the link after a failed write. The reader continues for up to CancelWait, because the peer may have
// sent replies or a GOAWAY before it disconnected.
func (l *link) writeFailed(err error) {
	l.markDead(err)
	_ = l.nc.SetReadDeadline(time.Now().Add(l.t.cfg.CancelWait))
}

// markDead stops all writing, and records err as the reason unless the link is already dead.
func (l *link) markDead(err error) {
	l.mu.Lock()
	first := l.err == nil
	if first {
		l.err = err
		l.dead.Store(true)
	}
	l.mu.Unlock()
	if !first || errors.Is(err, errHangup) {
		return
	}
	l.t.stats.linkErrors.Add(1)
	if errors.Is(err, wire.ErrCRC) || errors.Is(err, wire.ErrMagic) || errors.Is(err, wire.ErrFrame) || errors.Is(err, wire.ErrVersion) {
		l.t.stats.badFrames.Add(1)
		l.t.cfg.Log.Warn("transport: link dropped: bad frame", "peer", l.peer, "carrier", l.carrier(), "err", err)
		return
	}
	l.t.cfg.Log.Debug("transport: link ended", "peer", l.peer, "carrier", l.carrier(), "err", err)
}

// closedByPeer reports whether the link ended because the peer, or the peer's kernel, closed it.
func (l *link) closedByPeer() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Is(l.err, io.EOF) || errors.Is(l.err, io.ErrUnexpectedEOF) || errors.Is(l.err, syscall.ECONNRESET) || errors.Is(l.err, syscall.EPIPE)
}

// isWorkingTCP reports whether the link uses only TCP, and the peer's kernel acknowledges what it is sent.
func (l *link) isWorkingTCP() (works bool) {
	nc := l.nc
	if encrypted, ok := nc.(*tls.Conn); ok {
		nc = encrypted.NetConn()
	}
	tc, ok := nc.(*net.TCPConn)
	if !ok || l.qp != nil {
		return false
	}
	if raw, err := tc.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails only for a closed socket
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			works = err == nil && info.Retransmits == 0 && info.Probes == 0 && info.Backoff == 0
		})
	}
	return works
}

// tick runs once per Keepalive interval. It pings a silent peer, and fails the link if the peer stays silent.
func (l *link) tick() {
	if l.dead.Load() {
		return
	}
	if l.outdated() {
		l.fail(errOutdated)
		return
	}
	c, isClient := l.ep.(*Conn)
	if isClient && c.retire(l) {
		return
	}
	if n := l.rd.reads.Load(); n != l.lastReads || !isClient && l.rest.agreed.Load() {
		l.lastReads, l.silentTicks, l.woken = n, 0, false
	} else {
		l.silentTicks++
	}
	dead := l.deadAfter()
	if l.woken { // its PING went ahead of all payload
		dead = l.t.cfg.Dead
	}
	if time.Duration(l.silentTicks)*l.t.cfg.Keepalive >= dead {
		l.fail(fmt.Errorf("%w for %v", errDead, dead))
		return
	}
	ask := false
	if isClient {
		if l.silentTicks >= unanswered {
			c.wakeLinks()
		}
		var unused int64
		unused, ask = c.mayRest(l)
		if l.rest.agreed.Swap(false) && ask && l.rest.unused.CompareAndSwap(unused, resting) {
			return
		}
	}
	if l.silentTicks > 0 && ask {
		l.sendRest(wire.TypePing)
	} else if l.silentTicks > 0 {
		l.sendControl(wire.TypePing, 0, queueOnly)
	}
	l.tickLater()
}

func (l *link) tickLater() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.timer.Reset(l.t.cfg.Keepalive)
}

// deadAfter returns for how long the peer may be silent.
func (l *link) deadAfter() time.Duration {
	if l.qp != nil {
		return 6 * l.t.cfg.Dead // a PONG can queue behind payload, and the device itself detects a dead host
	}
	return l.t.cfg.Dead
}
