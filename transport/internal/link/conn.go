package link

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/transport"
	"rfs/transport/wire"
)

// Conn is the client's end of a connection. It implements transport.Conn.
type Conn struct {
	t     *Transport
	addr  transport.Addr
	nonce rfs.UUID // names the Conn to the server

	ctx    context.Context // ends with the Conn
	cancel context.CancelFunc
	wg     sync.WaitGroup // its goroutines

	window window
	spread spread
	lanes  lanes
	links  [maxStreams]atomic.Pointer[link]
	calls  [maxMessages]atomic.Pointer[call] // by channel

	localOnce sync.Once             // to log once that the Unix socket did not work
	noQPair   atomic.Pointer[error] // why the newest link has no queue pair; nil if it has one
	hungUp    atomic.Uint32         // bit i: the peer hung up during the last MTU probe of stream i
	onlyRail  atomic.Pointer[int]   // see UseRail

	rails    atomic.Pointer[[]rail] // by stream; see learnRails
	railOnce sync.Once              // to log once that a rail did not work

	mu     sync.Mutex
	err    error // why the Conn is closed
	closed chan struct{}
}

var (
	_ transport.Conn       = (*Conn)(nil)
	_ transport.IntoCaller = (*Conn)(nil)
)

// Dial connects to a peer. See transport.Transport.
func (t *Transport) Dial(ctx context.Context, addr transport.Addr) (transport.Conn, error) {
	c := &Conn{t: t, addr: addr, nonce: rfs.NewUUID(), closed: make(chan struct{})}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	l, err := c.connect(ctx, 0)
	if err != nil {
		c.cancel()
		return nil, fmt.Errorf("dial %v: %w", addr, err)
	}
	level := slog.LevelInfo
	if was, _ := t.carriers.Swap(addr, l.carrier()); was == l.carrier() { // probes dial again and again
		level = slog.LevelDebug
	}
	t.cfg.Log.Log(ctx, level, "transport: connected", "peer", addr, "carrier", l.carrier())
	c.publish(l)
	c.wg.Go(func() { c.maintain(0, l) })
	for i := 1; i < t.cfg.Streams; i++ {
		c.wg.Go(func() { c.maintain(i, nil) })
	}
	return c, nil
}

// Call makes a call. See transport.Conn.
func (c *Conn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	return c.CallInto(ctx, op, hdr, src, dst, nil)
}

// CallInto is Call with memory for the reply's header. See transport.IntoCaller.
func (c *Conn) CallInto(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, into []byte) (transport.Reply, error) {
	from, to := bytesOf(src), roomOf(dst)
	if len(hdr) > transport.MaxHeader || len(from) > transport.MaxPayload || to.n > transport.MaxPayload {
		return transport.Reply{}, fmt.Errorf("%v to %v: header of %d bytes (at most %d), src %d, dst %d (at most %d): %w",
			op, c.addr, len(hdr), transport.MaxHeader, len(from), to.n, transport.MaxPayload, rfs.ErrInvalid)
	}
	if err := ctx.Err(); err != nil {
		return transport.Reply{}, fmt.Errorf("%v to %v: %w", op, c.addr, err)
	}
	cost := uint64(costOf(op, len(from)+to.n))
	key, watch := fair.Of(ctx), c.watch(ctx)
	ch, waited, ok := c.window.acquire(ctx, key, cost, c.closed)
	if waited {
		c.t.stats.creditWaits.Add(1)
		watch.waited()
	}
	if !ok {
		return transport.Reply{}, fmt.Errorf("%v to %v: wait for credits: %w", op, c.addr, c.closeReason(ctx))
	}
	c.t.stats.calls.Add(1)
	c.spread.count(cost)
	k := c.callOn(ch)
	k.begin(ctx, key, op, hdr, from, to, into)
	if op == wire.OpEvents {
		if l := c.links[0].Load(); l != nil {
			defer l.afterPoll(l.rd.reads.Load(), time.Until(k.deadline))
		}
	}
	k.dispatch(tryWrite)
	r, err := k.wait(ctx)
	if k.lane != nil {
		c.judge(k.lane, time.Since(k.bound), err == nil && r.Status == wire.StatusOK && len(from)+r.Pushed >= longPayload)
	}
	id := k.id
	c.window.release(ch)
	watch.ended(id, op, hdr, err)
	if err != nil {
		err = fmt.Errorf("%v to %v: %w", op, c.addr, err)
	}
	return r, err
}

func bytesOf(b transport.Buf) []byte {
	if b == nil {
		return nil
	}
	return b.Bytes()
}

// callOn returns the call of a channel, which the caller has acquired.
func (c *Conn) callOn(ch uint16) *call {
	k := c.calls[ch].Load()
	if k == nil {
		k = newCall(c, ch)
		c.calls[ch].Store(k)
	}
	return k
}

// closeReason returns why the Conn was closed, or why ctx ended.
func (c *Conn) closeReason(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return cmp.Or(c.err, ctx.Err())
}

// longPayload is the payload in bytes from which a call counts as long.
const longPayload = 64 << 10

// pickLink returns a link for a call, or nil if none is up. A link whose server is stopping gets no new calls. Short
// calls share the first stream, so that one read from the socket can receive several of them and no long payload
// delays them. Long calls use the other streams. With RDMA, calls are spread over all queue pairs, which may be on
// different networks.
func (c *Conn) pickLink(ch uint16, payload int) *link {
	n, first, base := c.t.cfg.Streams, 0, 0
	if rail := c.onlyRail.Load(); rail != nil {
		n, first, base = 2, int(ch), 2**rail
	} else if l := c.links[0].Load(); l != nil && l.qp != nil {
		first = int(ch)
	} else if payload >= longPayload && n > 1 {
		first = 1 + int(ch)%(n-1)
	}
	return firstLink(c.links[base:base+n], first, (*link).takesCalls)
}

// firstLink returns the first link that suits, or nil. It begins at an index, and wraps around.
func firstLink(links []atomic.Pointer[link], first int, suits func(*link) bool) *link {
	for i := range links {
		if l := links[(first+i)%len(links)].Load(); suits(l) {
			return l
		}
	}
	return nil
}

func (l *link) takesCalls() bool { return l != nil && !l.dead.Load() && !l.draining.Load() }

// UseRail restricts all later calls to the two links of a rail, to measure it. It reports false if the connection has
// no links for that rail.
func (c *Conn) UseRail(rail int) bool {
	if rail < 0 || 2*rail+2 > c.t.cfg.Streams {
		return false
	}
	c.onlyRail.Store(&rail)
	c.spread.wake()
	return true
}

// publish makes a link available to calls, and sends the calls that were waiting for a link.
func (c *Conn) publish(l *link) {
	l.lane = c.lanes.of(l.qp)
	c.links[l.stream].Store(l)
	c.t.cfg.Log.Debug("transport: link up", "peer", l.peer, "stream", l.stream, "carrier", l.carrier())
	if c.ctx.Err() != nil {
		l.fail(errHangup) // the Conn was closed in the meantime
	}
	for _, k := range c.allCalls() {
		k.dispatch(queueOnly)
	}
}

// linkGone sends the calls of a link that broke over the other links.
func (c *Conn) linkGone(l *link) {
	c.links[l.stream].CompareAndSwap(l, nil)
	c.spread.wake()
	c.wakeLinks()
	for _, k := range c.allCalls() {
		if k.detach(l) {
			c.t.stats.resent.Add(1)
			k.dispatch(queueOnly)
		}
	}
}

// allCalls returns the calls of all channels that were ever used.
func (c *Conn) allCalls() []*call {
	var ks []*call
	for i := range c.calls {
		if k := c.calls[i].Load(); k != nil {
			ks = append(ks, k)
		}
	}
	return ks
}

// Carrier returns what carries new calls now: "unix", "tcp", "rdma", or "" while no link is up.
func (c *Conn) Carrier() string {
	if l := c.pickLink(0, 0); l != nil {
		return l.carrier()
	}
	return ""
}

// Why returns the reason why the connection does not use RDMA. It returns "" if RDMA is in use or was not requested.
func (c *Conn) Why() string {
	if why := c.noQPair.Load(); why != nil && *why != nil {
		return (*why).Error()
	}
	return ""
}

func (c *Conn) Done() <-chan struct{} { return c.closed }

// Close closes all links and waits for the Conn's goroutines. Calls under way return ErrClosed.
func (c *Conn) Close() error {
	c.close(transport.ErrClosed)
	c.wg.Wait()
	return nil
}

// close shuts the Conn down and fails all its calls with err. Only the first close has an effect.
func (c *Conn) close(err error) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}
	c.err = err
	close(c.closed)
	c.mu.Unlock()
	c.cancel()
	c.forgetLanes()
	for _, k := range c.allCalls() {
		k.fail(err)
	}
	for i := range c.links {
		if l := c.links[i].Load(); l != nil {
			l.sendGoaway(wire.ReasonBye, "connection closed")
			l.fail(errHangup)
		}
	}
}

// goaway stops new calls on l. If the server refuses the client for good, the Conn ends.
func (c *Conn) goaway(l *link, g wire.Goaway) {
	l.draining.Store(true)
	if g.Reason.Final() {
		c.close(fmt.Errorf("%v: %w", c.addr, goawayError(g)))
	}
}

// receive handles a frame from the server.
func (c *Conn) receive(l *link, h *wire.FrameHeader) error {
	switch h.Type {
	case wire.TypeResp:
		return c.onResp(l, h)
	case wire.TypePull:
		return c.onPull(l, h)
	case wire.TypeCancelAck:
		if _, err := l.body(h); err != nil {
			return err
		}
		if k := c.find(h.ID); k != nil {
			k.cancelAcked(h.ID, l)
		}
		return nil
	case wire.TypeCredit:
		var g wire.Grant
		if err := l.parseBody(h, g.Parse); err != nil {
			return err
		}
		c.window.update(g)
		if l.confirmed != nil && l.cookie == 0 { // first CREDIT on a queue pair: start the MTU probe
			l.cookie, l.probing = g.Cookie, true
			l.sendPadded(wire.TypePing, fullPacket)
		}
		return nil
	}
	return fmt.Errorf("%w: %v from a server", wire.ErrFrame, h.Type)
}

// find returns the call on the channel that id names. The call may have moved on to a newer request.
func (c *Conn) find(id wire.RequestID) *call {
	if id.Channel() >= maxMessages {
		return nil
	}
	return c.calls[id.Channel()].Load()
}

// onResp reads a reply: its header into the caller's memory, its payload into dst.
func (c *Conn) onResp(l *link, h *wire.FrameHeader) error {
	var rh wire.RespHeader
	b, err := l.rd.message(wire.RespHeaderSize)
	if err != nil {
		return err
	}
	if err := rh.Parse(b, int(h.Length)); err != nil {
		return err
	}
	crc := wire.CRC(0, b)
	if b, err = l.rd.message(int(rh.HeaderLen)); err != nil {
		return err
	}
	crc = wire.CRC(crc, b)
	k := c.find(h.ID)
	if k == nil {
		return l.discard(h, crc, int(rh.PushedLen))
	}
	dst, ok := k.beginReply(h.ID, l, b)
	if !ok {
		return l.discard(h, crc, int(rh.PushedLen))
	}
	if h.Flags&wire.FlagTake != 0 {
		return k.copyPayload(l, h, crc, dst.firstRun())
	}
	n := int(rh.PushedLen + rh.PlacedLen)
	if first := dst.firstRun(); n > dst.n || int(rh.PushedLen) > len(first) || rh.PlacedLen > 0 && l.qp == nil {
		err = fmt.Errorf("%w: %d bytes pushed into %d", wire.ErrFrame, n, dst.n)
	} else {
		err = l.payload(h, crc, first[:rh.PushedLen])
	}
	if err == nil && rh.PlacedLen > 0 && h.Flags&wire.FlagOwnCRC == 0 && dst.crc(n) != rh.PlacedCRC {
		err = fmt.Errorf("payload that %s wrote: %w", l.peer, wire.ErrCRC)
	}
	k.endReply(h.Status, n, err)
	return err
}

// onPull queues the range of src that the server asks for.
func (c *Conn) onPull(l *link, h *wire.FrameHeader) error {
	if l.qp != nil {
		return fmt.Errorf("%w: PULL on a queue pair, where the server reads for itself", wire.ErrFrame)
	}
	var r wire.Range
	if err := l.parseBody(h, r.Parse); err != nil {
		return err
	}
	if k := c.find(h.ID); k != nil {
		return k.sendData(h.ID, l, r)
	}
	return nil
}
