package rdma

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"rfs/transport/tcp"
	"rfs/transport/wire"
	"rfs/verbs"
	"rfs/verbs/discover"
)

const (
	// receives is the number of receive buffers that a queue pair posts. Each holds transport.MaxMessage bytes.
	receives    = 64
	maxReceives = 4096 // the most receives that a peer may offer
	// Each message costs one credit, which stands for a receive that the peer has posted. The last reservedCredits are
	// kept for messages that only return credits.
	reservedCredits = 4
	announceAt      = 32 // with this many credits to return, an empty message is sent
	receiveBatch    = 16 // receives are reposted in batches of this size

	// The send work requests in flight, in powers of two. mlx5 pins 512 bytes for each. So a server has few for a
	// client's first link, which stays while the client is idle.
	sendWRs      = 128
	firstSendWRs = 32

	postWRs     = 64      // maximum number of work requests in one PostSend
	signalAfter = 16      // a SEND asks for a completion at least this often
	maxSegment  = 1 << 20 // the longest READ or WRITE
	minSegment  = 128 << 10
	maxLeft     = 8 // with this many queued, Post no longer leaves posting to the poller
	maxReads    = 16
	maxInline   = 256
	hopLimit    = 64
	maxAckDelay = 20 // 4.3 s
)

// qpair is one end of a queue pair, and implements tcp.QPair. The ids of its work requests are
//
//	epoch 32 | 0 | sequence number of the send request 31
//	epoch 32 | 1 | slot of the receive 31
//
// The epoch is unique to the queue pair, or to the pool of its receives. A device may use a queue pair's number again, and
// the epoch shows which completions belong to the earlier one.
type qpair struct {
	role
	d       *device
	path    discover.Path
	peer    netip.Addr
	remote  verbs.GID // of the peer's port, once connected
	mtu     verbs.MTU // of the path, once connected
	strides bool      // the peer has offered them
	epoch   uint32
	psn     uint32
	segment int // the longest READ or WRITE on this port
	qp      *verbs.QP
	seat

	failed           chan struct{} // closed when err is set
	flushed, removed sync.Once     // for going to state ERR, and for leaving the poller

	mu          sync.Mutex
	idle        sync.Cond // signalled when nobody posts any more, or when all posted requests are done
	err         error     // why the queue pair failed
	head, tail  *tcp.Work // the queue: not yet posted
	queued      int
	posting     bool // a goroutine owns wr and sge
	polling     bool // the poller is at work and will post the queue
	draining    bool
	credits     int // receives that the peer has posted for this side's messages
	unannounced int // reposted receives whose credits have not been returned to the peer yet

	// Requests are numbered. Those from done up to next are under way.
	next, done uint32
	inFlight   []sendSlot
	unsignaled int // requests since the last signalled one

	out outbox
	wr  []verbs.SendWR
	sge []verbs.SGE

	// These fields belong to the poller.
	received  func(msg []byte) error
	early     [][]byte // messages that arrived before Run
	in        inbox    // unused if there is a pool
	got       progress
	freed     int  // credits that are not yet in unannounced
	malformed bool // a message was malformed: no more are received
}

// sendSlot is a work request under way.
type sendSlot struct {
	work *tcp.Work // the Work that completes with this request, if any
	ring *ring     // has its message, if any
	end  uint64    // ring is free up to here when this request is done
}

func (q *qpair) slot(request uint32) *sendSlot { return &q.inFlight[request&uint32(len(q.inFlight)-1)] }

const isReceive = 1 << 31

// A role says what a queue pair is for.
type role struct {
	client bool
	first  bool // the only link of an idle client
	share  bool // the peer can send to a pool
}

func newQPair(d *device, path discover.Path, r role) (q *qpair, err error) {
	q = &qpair{d: d, path: path, role: r, epoch: d.f.epoch.Add(1), psn: rand.Uint32N(1 << 24)}
	q.idle.L, q.failed = &q.mu, make(chan struct{})
	if err := q.create(); err != nil {
		return nil, errors.Join(err, q.destroy())
	}
	q.group.add(q)
	d.f.mu.Lock()
	d.qps[q] = struct{}{}
	retired := d.retired
	d.f.mu.Unlock()
	d.f.stats.qpairs.Add(1)
	if retired {
		q.fail(fmt.Errorf("rdma: %s failed", d.c.Name()))
	}
	return q, nil
}

func (q *qpair) create() error {
	port, err := q.d.c.Port(q.path.Port)
	if err != nil {
		return err
	}
	if q.segment = min(maxSegment, int(port.MaxMsg)); q.segment < minSegment {
		return fmt.Errorf("rdma: %s port %d carries messages of %d bytes: want %d or more", q.d.c.Name(), q.path.Port, port.MaxMsg, minSegment)
	}
	// If the device cannot register all memory, the link does without a queue pair.
	if err := q.d.register(); err != nil {
		return err
	}
	if q.out.own.buffer, err = q.d.messageBuffer(ownRing); err != nil {
		return err
	}
	if err := q.createQP(); err != nil {
		return err
	}
	access := verbs.Access(0)
	if q.client {
		access = verbs.RemoteRead | verbs.RemoteWrite
	}
	if err := q.qp.InitIn(q.path.Port, q.d.f.cfg.settings(q.path.Device).PKey, access); err != nil {
		return err
	}
	if q.pool != nil {
		return nil
	}
	return q.in.open(q.d, q.epoch, q.qp, receives)
}

// createQP takes a seat, and makes the device's queue pair.
func (q *qpair) createQP() (err error) {
	sends := sendWRs
	if q.first && q.segment == maxSegment { // the longest payload must fit behind signalAfter requests
		sends = firstSendWRs
	}
	q.inFlight = make([]sendSlot, sends)
	if q.seat, err = q.d.takeSeat(sends, q.share); err != nil {
		return err
	}
	cfg := verbs.QPConfig{Send: q.group.cq, Recv: q.group.cq, SendWR: sends, RecvWR: receives}
	if q.pool != nil {
		cfg.SRQ, cfg.RecvWR = q.pool.srq, 0
	}
	for cfg.Inline = maxInline; ; cfg.Inline /= 2 { // some adapters refuse more than 101 inline bytes
		if q.qp, err = q.d.pd.CreateQP(cfg); !errors.Is(err, syscall.EINVAL) || cfg.Inline < 16 {
			return err
		}
	}
}

func (q *qpair) Offer() []byte {
	a := q.d.c.Attr()
	o := offer{global: q.path.Global, mtu: q.path.MTU, qpn: q.qp.Num(), psn: q.psn, lid: q.path.LID, receives: receives,
		gid: verbs.GIDOf(q.path.GID), reads: uint8(min(maxReads, a.MaxRdAtom)), ackDelay: uint8(a.AckDelay), ece: q.qp.ECE()}
	o.waits, o.shared, o.strides = true, q.pool != nil, true
	return o.encode()
}

// Connect takes the queue pair to state RTS.
func (q *qpair) Connect(peer []byte) error {
	var o offer
	if err := o.parse(peer); err != nil {
		return err
	}
	a := q.d.c.Attr()
	s := q.d.f.cfg.settings(q.path.Device)
	x := &verbs.Connection{
		Port: q.path.Port, PathMTU: min(o.mtu, q.path.MTU), LocalPSN: q.psn, RemoteQPN: o.qpn, RemotePSN: o.psn,
		Global: q.path.Global || o.global || otherSubnet(verbs.GIDOf(q.path.GID), o.gid), GIDIndex: q.path.GIDIndex, RemoteGID: o.gid, HopLimit: hopLimit, RemoteLID: o.lid, Timers: q.d.f.cfg.Timers,
		TrafficClass: s.TrafficClass, ServiceLevel: s.ServiceLevel, AwaitReceives: o.shared,
		MaxReads: min(maxReads, a.MaxRdInit, int(o.reads)), MaxReadsServed: min(maxReads, a.MaxRdAtom),
	}
	// The timeout must cover the peer's ACK delay, and as much again for the packets in transit.
	x.Timeout = max(x.Timeout, min(o.ackDelay+2, maxAckDelay))
	q.mtu, q.strides, q.remote = x.PathMTU, o.strides, o.gid
	q.qp.SetECE(o.ece)
	if err := q.qp.ReadyToReceive(x); err != nil {
		return err
	}
	if err := q.qp.ReadyToSend(x); err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.credits = int(o.receives)
	return nil
}

// Rail names the ports of both ends.
func (q *qpair) Rail() string {
	return fmt.Sprintf("%s:%d (%v) to %v", q.path.Device, q.path.Port, q.path.GID.Unmap(), netip.AddrFrom16(q.remote).Unmap())
}

// otherSubnet reports whether two InfiniBand ports are in different subnets. The first half of a GID is the subnet
// prefix. This does not matter for RoCE, which always addresses by GID.
func otherSubnet(a, b verbs.GID) bool {
	return a != verbs.GID{} && b != verbs.GID{} && [8]byte(a[:8]) != [8]byte(b[:8])
}

// Lend implements tcp.QPair. If the device cannot register any more memory, the queue pair
// fails, so that the call goes on over another link.
func (q *qpair) Lend(b []byte) (wire.Remote, error) {
	r, err := q.d.region(b)
	if err != nil && !errors.Is(err, errNotArena) {
		q.fail(err)
		err = nil
	}
	return wire.Remote{Addr: addrOf(b), Key: r.rkey}, err
}

func (q *qpair) Fail() { q.fail(fmt.Errorf("rdma: %w", verbs.ErrClosed)) }

// fail takes the queue pair to state ERR, once. The device then ends all requests under way,
// and the peer can no longer reach this side's memory.
func (q *qpair) fail(why error) {
	q.abort(why)
	q.flushed.Do(func() {
		if err := q.qp.Fail(); err != nil {
			q.d.f.cfg.Log.Debug("rdma: could not take a queue pair to state ERR", "device", q.d.c.Name(), "err", err)
		}
	})
}

// abort is fail for the poller. It leaves the change of state, which waits for the device, to Run or Close.
func (q *qpair) abort(why error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err != nil {
		return
	}
	q.err = why
	q.idle.Broadcast()
	close(q.failed)
	if !errors.Is(why, verbs.ErrClosed) {
		q.d.f.stats.qpErrors.Add(1)
	}
}

func (q *qpair) Drain(limit time.Duration) {
	over := false
	defer time.AfterFunc(limit, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		over = true
		q.idle.Broadcast()
	}).Stop()
	q.mu.Lock()
	q.draining = true
	q.unlockAndPost(q.err == nil)
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.err == nil && !over && (q.head != nil || q.done != q.next) {
		q.idle.Wait()
	}
}

func (q *qpair) Close() error {
	q.stop()
	q.mu.Lock()
	for q.posting {
		q.idle.Wait()
	}
	q.mu.Unlock()
	err := q.destroy()
	q.d.f.stats.qpairs.Add(-1)
	q.d.release(q)
	for ; q.done != q.next; q.done++ {
		if w := q.slot(q.done).work; w != nil {
			notifyOwners(w, q.err)
		}
	}
	notifyOwners(q.head, q.err)
	return err
}

// destroy closes all that create made.
func (q *qpair) destroy() error {
	if q.qp != nil {
		if err := q.qp.Close(); err != nil {
			return err // the device may still use the buffers, so they are never released
		}
	}
	q.in.release()
	q.mu.Lock()
	q.out.release()
	q.mu.Unlock()
	if q.group == nil {
		return nil
	}
	return q.leave()
}
