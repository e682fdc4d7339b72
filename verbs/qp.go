package verbs

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"rfs/cgo/ibverbs"
)

// QPConfig has the settings of a new queue pair.
type QPConfig struct {
	// Send and Recv are the completion queues; they may be the same. Each needs an entry
	// for every request of all its queue pairs, because a flush completes unsignalled
	// requests too.
	Send, Recv *CQ
	// SendWR and RecvWR are how many requests may be under way, SendSGE and RecvSGE how
	// many elements each may have (default 1). Inline is how many bytes a request itself
	// may carry.
	SendWR, RecvWR, SendSGE, RecvSGE, Inline int
	// SRQ, if set, has the receives. Recv must then be its completion queue, and RecvWR 0.
	SRQ *SRQ
}

// QP is an RC queue pair. PostSend and PostRecv may be called from any goroutine.
type QP struct {
	pd         *PD
	send, recv *CQ
	srq        *SRQ // or nil
	cap        QPCap
	num        uint32
	maxMsg     atomic.Uint64 // the port's maximum message size, once connected

	mu     sync.RWMutex // held for writing by state changes and Close
	qp     QPProvider
	state  QPState // the state that was set last; the device may have gone to ERR since
	failed atomic.Bool
	closed bool
}

// CreateQP makes a queue pair in state RESET.
func (p *PD) CreateQP(cfg QPConfig) (*QP, error) {
	c := p.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := p.checkQP(&cfg); err != nil {
		return nil, err
	}
	got := QPCap{MaxSendWR: uint32(cfg.SendWR), MaxRecvWR: uint32(cfg.RecvWR), MaxSendSGE: uint32(max(cfg.SendSGE, 1)),
		MaxRecvSGE: uint32(max(cfg.RecvSGE, 1)), MaxInline: uint32(cfg.Inline)}
	create := p.pd.CreateQP
	if cfg.SRQ != nil {
		create, got.MaxRecvSGE = cfg.SRQ.srq.CreateQP, 0
	}
	asked := got
	qp, err := create(cfg.Send.cq, cfg.Recv.cq, &got)
	if err != nil {
		return nil, fmt.Errorf("verbs: create a queue pair on %s (%+v): %w", c.name, asked, err)
	}
	// The device may allow more requests than were asked for, but the completion queues are not sized for them.
	got.MaxSendWR, got.MaxRecvWR = asked.MaxSendWR, asked.MaxRecvWR
	q := &QP{pd: p, send: cfg.Send, recv: cfg.Recv, srq: cfg.SRQ, cap: got, num: qp.Num(), qp: qp}
	q.reserve(1)
	c.qps[q.num] = q
	return q, nil
}

func (p *PD) checkQP(cfg *QPConfig) error {
	a := &p.c.attr
	switch {
	case p.closed:
		return ErrClosed
	case cfg.Send == nil || cfg.Recv == nil || cfg.Send.c != p.c || cfg.Recv.c != p.c:
		return errors.New("verbs: a queue pair needs completion queues of its own device")
	case cfg.Send.closed || cfg.Recv.closed:
		return fmt.Errorf("%w: completion queue", ErrClosed)
	case cfg.SRQ != nil && cfg.SRQ.closed:
		return fmt.Errorf("%w: shared receive queue", ErrClosed)
	case cfg.SRQ != nil && (cfg.SRQ.pd != p || cfg.SRQ.cq != cfg.Recv || cfg.RecvWR != 0):
		return errors.New("verbs: a queue pair needs the domain and the completion queue of its shared receive queue, " +
			"and no receives of its own")
	case cfg.SendWR < 1 || cfg.SendWR > a.MaxQPWR || cfg.RecvWR < 1 && cfg.SRQ == nil || cfg.RecvWR > a.MaxQPWR:
		return fmt.Errorf("verbs: a queue pair of %d send and %d receive requests: %s has 1 to %d", cfg.SendWR, cfg.RecvWR, p.c.name, a.MaxQPWR)
	case cfg.SendSGE > a.MaxSGE || cfg.RecvSGE > a.MaxSGE:
		return fmt.Errorf("verbs: %d and %d elements a request: %s has %d", cfg.SendSGE, cfg.RecvSGE, p.c.name, a.MaxSGE)
	}
	need := map[*CQ]int{}
	need[cfg.Send] += cfg.SendWR
	need[cfg.Recv] += cfg.RecvWR
	for cq, n := range need {
		if err := cq.holds(n); err != nil {
			return err
		}
	}
	return nil
}

// reserve adds the queue pair to the counts of its domain and its completion queues (sign 1),
// or removes it (-1). c.mu is held.
func (q *QP) reserve(sign int) {
	if q.srq != nil {
		q.srq.qps += sign
	}
	q.pd.qps += sign
	q.send.qps += sign
	q.recv.qps += sign
	q.send.reserved += sign * int(q.cap.MaxSendWR)
	q.recv.reserved += sign * int(q.cap.MaxRecvWR)
}

// Num returns the queue pair's number, Cap its limits.
func (q *QP) Num() uint32 { return q.num }
func (q *QP) Cap() QPCap  { return q.cap }

// State asks the device for the state.
func (q *QP) State() (QPState, error) {
	q.mu.RLock()
	defer q.mu.RUnlock()
	if q.closed {
		return 0, ErrClosed
	}
	return q.qp.State()
}

// Connection has the settings with which a queue pair reaches its peer.
type Connection struct {
	Port     int // local port, numbered from 1
	PathMTU  MTU // the smaller active MTU of the two ports
	LocalPSN uint32
	// The peer's queue pair number and initial PSN.
	RemoteQPN, RemotePSN uint32
	// The address on RoCE, and on InfiniBand across subnets, is a GID.
	Global       bool
	GIDIndex     int
	RemoteGID    GID
	HopLimit     uint8
	TrafficClass uint8
	FlowLabel    uint32
	// The address on InfiniBand is a LID.
	RemoteLID    uint16
	ServiceLevel uint8

	Timers
	// MaxReads limits the READs that this side has in flight, and MaxReadsServed those that it serves concurrently.
	// Neither may exceed what the device allows or what was agreed with the peer.
	MaxReads, MaxReadsServed int
	// AwaitReceives overrides RNRRetry: a message is repeated until the peer has a receive for it. That suits a peer
	// with a shared receive queue, which others may empty. The caller must itself notice a peer that has stopped.
	AwaitReceives bool
}

// Timers are the retry settings of a connection.
type Timers struct {
	Timeout     uint8 // retransmission timeout of 4.096 us x 2^Timeout; 0 means infinite
	RetryCount  uint8 // number of retransmissions, 1 to 7
	MinRNRTimer uint8 // code for how long the peer waits if this side has no receive posted; 0 means 655 ms
	RNRRetry    uint8 // retries when the peer has no receive posted, 1 to 6; 7 means infinite
}

// DefaultTimers retransmit after one second, since a lossless fabric may pause for long, and give up after about
// eight.
var DefaultTimers = Timers{Timeout: 18, RetryCount: 7, MinRNRTimer: 12, RNRRetry: 3}

// TimeoutCode returns the code of the shortest Timeout that is at least d.
func TimeoutCode(d time.Duration) uint8 {
	code := uint8(1)
	for code < 31 && 4096*time.Nanosecond<<code < d {
		code++
	}
	return code
}

// Validate reports all values that are out of range, or with which a failure would be noticed late or never.
func (t Timers) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf("verbs: "+format, args...)) }
	if t.Timeout < 1 || t.Timeout > 31 {
		bad("timeout %d: want 1 to 31 (15 is 134 ms); 0 means to wait for ever", t.Timeout)
	}
	if t.RetryCount < 1 || t.RetryCount > 7 {
		bad("retry_cnt %d: want 1 to 7", t.RetryCount)
	}
	if t.MinRNRTimer < 1 || t.MinRNRTimer > 31 {
		bad("min_rnr_timer %d: want 1 to 31 (12 is 0.64 ms); 0 means 655 ms", t.MinRNRTimer)
	}
	if t.RNRRetry < 1 || t.RNRRetry > 6 {
		bad("rnr_retry %d: want 1 to 6; 7 means to try for ever", t.RNRRetry)
	}
	return errors.Join(errs...)
}

// Validate reports all invalid settings.
func (x *Connection) Validate() error {
	errs := []error{x.Timers.Validate()}
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf("verbs: "+format, args...)) }
	if x.Port < 1 || x.Port > 255 {
		bad("port %d: want 1 or more", x.Port)
	}
	if x.PathMTU.Bytes() == 0 {
		bad("path MTU code %d: want 1 (256) to 5 (4096)", uint32(x.PathMTU))
	}
	if x.LocalPSN >= 1<<24 || x.RemotePSN >= 1<<24 || x.RemoteQPN >= 1<<24 {
		bad("PSN or queue pair number beyond 24 bits")
	}
	if x.Global && x.HopLimit == 0 {
		bad("hop limit 0: want 64; 0 does not leave the host")
	}
	if !x.Global && x.RemoteLID == 0 {
		bad("neither a GID nor a LID of the peer")
	}
	if x.MaxReads < 0 || x.MaxReads > 255 || x.MaxReadsServed < 0 || x.MaxReadsServed > 255 {
		bad("%d and %d READs at once: want 0 to 255", x.MaxReads, x.MaxReadsServed)
	}
	return errors.Join(errs...)
}

// Init takes the queue pair from RESET to INIT, where it accepts receives. access says what
// the peer may do; the access of each region must allow it too.
func (q *QP) Init(port int, access Access) error { return q.InitIn(port, 0, access) }

// InitIn is like Init, in the partition of pkey. For the meaning of 0, see Context.PKeyIndex.
func (q *QP) InitIn(port int, pkey uint16, access Access) error {
	index, err := q.pd.c.PKeyIndex(port, pkey)
	if err != nil {
		return err
	}
	a := QPAttr{State: uint32(QPInit), Port: uint8(port), PKeyIndex: uint16(index), Access: uint32(access)}
	return q.modify(QPReset, &a, ibverbs.QPState|ibverbs.QPPKeyIndex|ibverbs.QPPort|ibverbs.QPAccessFlags)
}

// ECE returns the enhancements that the queue pair offers, or those accepted since SetECE; zeros if it has none.
func (q *QP) ECE() ECE {
	q.mu.RLock()
	defer q.mu.RUnlock()
	if e, ok := q.qp.(Enhancer); ok && !q.closed {
		if x, err := e.QueryECE(); err == nil {
			return x
		}
	}
	return ECE{}
}

// SetECE gives a queue pair in state INIT the ECE options of its peer. Unknown options are ignored.
func (q *QP) SetECE(x ECE) {
	q.mu.RLock()
	defer q.mu.RUnlock()
	if e, ok := q.qp.(Enhancer); ok && !q.closed && x.Vendor != 0 {
		_ = e.SetECE(x) // fails for another vendor's options
	}
}

// ReadyToReceive takes the queue pair from INIT to RTR, where it receives.
func (q *QP) ReadyToReceive(x *Connection) error {
	if err := x.Validate(); err != nil {
		return err
	}
	p, err := q.pd.c.Port(x.Port)
	if err != nil {
		return err
	}
	q.maxMsg.Store(uint64(p.MaxMsg))
	a := QPAttr{
		State: uint32(QPRTR), Port: uint8(x.Port), PathMTU: uint32(x.PathMTU), DestQPN: x.RemoteQPN, RQPSN: x.RemotePSN,
		MaxDestRd: uint8(x.MaxReadsServed), MinRNRTimer: x.MinRNRTimer, Global: x.Global, DGID: x.RemoteGID,
		SGIDIndex: uint8(x.GIDIndex), HopLimit: x.HopLimit, TrafficClass: x.TrafficClass, FlowLabel: x.FlowLabel,
		DLID: x.RemoteLID, SL: x.ServiceLevel,
	}
	return q.modify(QPInit, &a, ibverbs.QPState|ibverbs.QPAV|ibverbs.QPPathMTU|ibverbs.QPDestQPN|ibverbs.QPRQPSN|
		ibverbs.QPMaxDestRd|ibverbs.QPMinRNRTimer)
}

// ReadyToSend takes the queue pair from RTR to RTS, where it sends too.
func (q *QP) ReadyToSend(x *Connection) error {
	if err := x.Validate(); err != nil {
		return err
	}
	a := QPAttr{State: uint32(QPRTS), SQPSN: x.LocalPSN, Timeout: x.Timeout, RetryCount: x.RetryCount, RNRRetry: x.RNRRetry,
		MaxRdAtomic: uint8(x.MaxReads)}
	if x.AwaitReceives {
		a.RNRRetry = 7
	}
	return q.modify(QPRTR, &a, ibverbs.QPState|ibverbs.QPTimeout|ibverbs.QPRetryCnt|ibverbs.QPRNRRetry|ibverbs.QPSQPSN|
		ibverbs.QPMaxRdAtomic)
}

// Fail takes the queue pair to ERR. All its requests then complete as flushed, and the peer can
// no longer reach this side's memory.
func (q *QP) Fail() error {
	return q.modify(anyState, &QPAttr{State: uint32(QPError)}, ibverbs.QPState)
}

// Reset takes the queue pair to RESET. Its outstanding requests never complete.
func (q *QP) Reset() error {
	return q.modify(anyState, &QPAttr{State: uint32(QPReset)}, ibverbs.QPState)
}

const anyState = QPState(^uint32(0))

func (q *QP) modify(from QPState, a *QPAttr, mask uint32) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return ErrClosed
	}
	if from != anyState && (q.state != from || q.failed.Load()) {
		return fmt.Errorf("%w: queue pair %d is in %v and cannot go to %v", ErrState, q.num, q.state, QPState(a.State))
	}
	if err := q.qp.Modify(a, mask); err != nil {
		return fmt.Errorf("verbs: take queue pair %d of %s from %v to %v: %w", q.num, q.pd.c.name, q.state, QPState(a.State), err)
	}
	q.state = QPState(a.State)
	q.failed.Store(q.state == QPError)
	return nil
}

// PostSend posts requests in order. The first request uses the first NumSGE elements of sge,
// the next one those that follow, and so on. PostSend returns how many requests were posted.
// On an error the next one was refused; it and all after it never complete.
func (q *QP) PostSend(wr []SendWR, sge []SGE) (int, error) {
	q.mu.RLock()
	defer q.mu.RUnlock()
	switch {
	case q.closed:
		return 0, ErrClosed
	case q.state != QPRTS && q.state != QPError:
		return 0, fmt.Errorf("%w: queue pair %d is in %v: it sends in RTS", ErrState, q.num, q.state)
	}
	fit, n := q.fit(wr, sge)
	posted, err := q.qp.PostSend(wr[:fit], sge)
	switch {
	case err != nil:
		return posted, fmt.Errorf("verbs: post to queue pair %d: %w", q.num, err)
	case fit < len(wr):
		return posted, fmt.Errorf("%w: %d bytes to queue pair %d, whose port carries %d", ErrTooLong, n, q.num, q.maxMsg.Load())
	}
	return posted, nil
}

// fit returns the index and the length of the first request in wr that is longer than the port allows. If there is
// none, it returns len(wr) and 0.
func (q *QP) fit(wr []SendWR, sge []SGE) (int, uint64) {
	limit := q.maxMsg.Load()
	for i := range wr {
		var n uint64
		k := min(int(wr[i].NumSGE), len(sge))
		for _, s := range sge[:k] {
			n += uint64(s.Length)
		}
		if n > limit {
			return i, n
		}
		sge = sge[k:]
	}
	return len(wr), 0
}

// PostRecv posts receives in order, like PostSend.
func (q *QP) PostRecv(wr []RecvWR, sge []SGE) (int, error) {
	q.mu.RLock()
	defer q.mu.RUnlock()
	switch {
	case q.closed:
		return 0, ErrClosed
	case q.srq != nil:
		return 0, fmt.Errorf("verbs: queue pair %d has a shared receive queue: post receives there", q.num)
	case q.state == QPReset:
		return 0, fmt.Errorf("%w: queue pair %d is in RESET: it takes receives from INIT on", ErrState, q.num)
	}
	posted, err := q.qp.PostRecv(wr, sge)
	if err != nil {
		return posted, fmt.Errorf("verbs: post receives to queue pair %d: %w", q.num, err)
	}
	return posted, nil
}

// Close destroys the queue pair. Its completions may remain in the completion queues, and the device may reuse its
// number for the next queue pair. So work request ids must tell the two apart.
func (q *QP) Close() error {
	c := q.pd.c
	c.mu.Lock()
	defer c.mu.Unlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return nil
	}
	if err := q.qp.Destroy(); err != nil {
		return fmt.Errorf("verbs: destroy queue pair %d of %s: %w", q.num, c.name, err)
	}
	q.closed = true
	delete(c.qps, q.num)
	q.reserve(-1)
	return nil
}
