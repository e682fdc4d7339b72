package connect

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/carrier"
	"rfs/internal/base/zerocopy"
	"rfs/internal/observe/metrics"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

// observed returns t with its calls measured, by operation and by the target or
// peer that answers.
func observed(t transport.Transport) transport.Transport { return &observedTransport{t: t} }

type observedTransport struct {
	t transport.Transport
	// retryRefused, if set, reports whether a refused connection should be retried. A client with a session waits for
	// a new key, just as it waits for a server that is down.
	retryRefused func(refusal error) bool
}

func (o *observedTransport) asTransient(err error) error {
	if errors.Is(err, transport.ErrRefused) && o.retryRefused != nil && o.retryRefused(err) {
		return fmt.Errorf("%w: %v", transport.ErrBroken, err) //nolint:errorlint // callers must not see ErrRefused here, which is final
	}
	return err
}

func (o *observedTransport) Dial(ctx context.Context, addr transport.Addr) (transport.Conn, error) {
	c, err := o.t.Dial(ctx, addr)
	if err != nil {
		return nil, o.asTransient(err)
	}
	return &observedConn{c, o}, nil
}

func (o *observedTransport) Serve(ctx context.Context, l net.Listener, h transport.Handler) error {
	return o.t.Serve(ctx, l, observedHandler{h})
}

type observedConn struct {
	transport.Conn
	by *observedTransport
}

func (o *observedConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	return o.CallInto(ctx, op, hdr, src, dst, nil)
}

// CallInto makes an observed Conn a transport.IntoCaller.
func (o *observedConn) CallInto(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, into []byte) (transport.Reply, error) {
	target := label(op, hdr)
	depth := metrics.Begin(metrics.Client, target)
	start := time.Now()
	rep, err := transport.CallInto(ctx, o.Conn, op, hdr, src, dst, into)
	status, moved := "broken", rep.Pushed
	if err == nil {
		status = rep.Status.String()
	}
	if src != nil {
		moved += len(src.Bytes())
	}
	depth.Dec()
	metrics.Observe(metrics.Client, op.String(), target, status, start, moved)
	return rep, o.by.asTransient(err)
}

// Carrier tells transport.Line whether the peer has hung up.
func (o *observedConn) Carrier() string { return carrier.Of(o.Conn) }

var _ zerocopy.Conn = (*observedConn)(nil) // without Expose, every read through a ring would be copied

func (o *observedConn) Expose(region *zerocopy.Region) (rdma bool, err error) {
	if conn, ok := o.Conn.(zerocopy.Conn); ok {
		return conn.Expose(region)
	}
	return false, nil
}

func (o *observedConn) Strides() bool { return zerocopy.Strides(o.Conn) }

// ObservedHandler wraps the handler of a daemon. It refuses the operations that the peer's key does not permit, and
// counts and times the metadata requests.
func ObservedHandler(h transport.Handler) transport.Handler { return observedHandler{h} }

type observedHandler struct{ h transport.Handler }

func (o observedHandler) ServeRPC(ctx context.Context, r transport.Request) {
	if attr.PermitOp(r.Peer().Role, r.Op()) != nil {
		_ = r.Reply(wire.StatusPermission, nil, nil, 0)
		return
	}
	if r.Op() < wire.OpMeta { // server.Server measures data requests itself, per target
		o.h.ServeRPC(ctx, r)
		return
	}
	op := r.Op().String()
	depth := metrics.Begin(metrics.Server, metaLabel)
	start := time.Now()
	m := requests.Get().(*observedRequest)
	*m = observedRequest{Request: r, status: wire.StatusInternal, bytes: r.PayloadLen()}
	o.h.ServeRPC(ctx, m)
	depth.Dec()
	metrics.Observe(metrics.Server, op, metaLabel, m.status.String(), start, m.bytes)
	*m = observedRequest{}
	requests.Put(m)
}

// observedRequest records the status and size of its reply.
type observedRequest struct {
	transport.Request
	status wire.Status
	bytes  int
}

var requests = sync.Pool{New: func() any { return new(observedRequest) }}

func (m *observedRequest) Reply(st wire.Status, hdr []byte, push transport.Buf, n int) error {
	m.status = st
	m.bytes += n
	return m.Request.Reply(st, hdr, push, n)
}

const metaLabel = "meta"

// label returns the metrics label for the receiver of a request: the first digits of
// the target's id, which every data request has at a fixed offset (wire.Common), or "meta".
func label(op wire.Op, hdr []byte) string {
	if op >= wire.OpMeta || len(hdr) < wire.CommonSize {
		return metaLabel
	}
	id := rfs.TargetID(hdr[32:48])
	labelMu.RLock()
	l, ok := labels[id]
	labelMu.RUnlock()
	if !ok {
		l = id.String()[:8]
		labelMu.Lock()
		labels[id] = l
		labelMu.Unlock()
	}
	return l
}

var (
	labelMu sync.RWMutex
	labels  = map[rfs.TargetID]string{} // one entry for each target ever seen
)

// HungUp implements transport.Hangup.
func (m *observedRequest) HungUp() <-chan struct{} {
	if h, ok := m.Request.(transport.Hangup); ok {
		return h.HungUp()
	}
	return nil
}
