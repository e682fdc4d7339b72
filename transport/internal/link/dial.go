package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"rfs/internal/base/pause"
	"rfs/transport"
	"rfs/transport/wire"
)

// maintain keeps a stream's link up while it is needed: whenever it breaks, maintain dials again.
func (c *Conn) maintain(stream int, l *link) {
	backoff := pause.Growing{First: c.t.cfg.BackoffMin, Last: c.t.cfg.BackoffMax}
	for {
		if l != nil {
			if l = c.upgrade(l); l != nil {
				continue
			}
			backoff.Reset()
			if !pause.For(c.ctx, pause.Jitter(backoff.Next())) {
				return
			}
		}
		if !c.awaitNeed(stream) {
			return
		}
		ctx, cancel := context.WithTimeout(c.ctx, 2*c.t.cfg.Handshake)
		next, err := c.connect(ctx, stream)
		cancel()
		switch {
		case err == nil:
			l = next
			c.publish(l)
		case errors.Is(err, transport.ErrRefused):
			c.close(fmt.Errorf("%v: %w", c.addr, err))
			return
		default:
			after := pause.Jitter(backoff.Next())
			c.t.cfg.Log.Debug("transport: dial failed, will try again", "peer", c.addr, "stream", stream, "after", after, "err", err)
			if !pause.For(c.ctx, after) {
				return
			}
		}
	}
}

// upgrade tries to replace a plain TCP link by one with a queue pair, periodically while it is in use, and whenever
// Fabric.Added fires. On success it moves the calls over, closes l and returns the new link. It returns nil when l
// breaks. If l cannot be upgraded, it only waits for that.
// In the same way it moves a queue pair from the route to the stream's rail.
func (c *Conn) upgrade(l *link) *link {
	if l.qp != nil && l.rail == c.railOf(l.stream) || l.unix || c.t.qpMode(c.addr.Network) == qpNever {
		<-l.gone
		return nil
	}
	added := l.added
	for wait := c.t.cfg.BackoffMax; ; wait = min(2*wait, 12*c.t.cfg.BackoffMax) {
		select {
		case <-l.gone:
			return nil
		case <-added:
			wait = c.t.cfg.BackoffMax / 2
		case <-time.After(wait):
			if !l.awaitUse() {
				return nil
			}
		}
		added = c.t.cfg.Fabric.Added()
		better, err := c.dial(c.ctx, c.addr.Network, c.addr.Address, l.stream, qpRail)
		if err != nil && l.qp == nil && c.railOf(l.stream) != (rail{}) {
			better, err = c.dial(c.ctx, c.addr.Network, c.addr.Address, l.stream, qpMust)
		}
		if err != nil {
			c.t.cfg.Log.Debug("transport: still without a queue pair", "peer", c.addr, "stream", l.stream, "err", err)
			continue
		}
		c.publish(better)
		l.fail(errHangup)
		<-l.gone
		return better
	}
}

// connect sets up one link, over the Unix socket if the peer is on this host.
func (c *Conn) connect(ctx context.Context, stream int) (*link, error) {
	if !c.t.cfg.FabricOnly && c.addr.Local != "" && c.addr.HostID != "" && c.addr.HostID == c.t.cfg.HostID {
		l, err := c.connectTo(ctx, "unix", c.addr.Local, stream)
		if err == nil || c.addr.Network == "" {
			return l, err
		}
		c.localOnce.Do(func() {
			c.t.cfg.Log.Info("transport: could not use the Unix socket of a peer on this host", "peer", c.addr, "socket", c.addr.Local, "err", err)
		})
	}
	return c.connectTo(ctx, c.addr.Network, c.addr.Address, stream)
}

// connectTo sets up one link to an address, with a queue pair if one works.
func (c *Conn) connectTo(ctx context.Context, network, address string, stream int) (*link, error) {
	switch network {
	case "tcp", "tcp4", "tcp6", "unix":
	default:
		return nil, fmt.Errorf("network %q: want tcp or unix", network)
	}
	if l := c.dialRail(ctx, network, address, stream); l != nil {
		return l, nil
	}
	mode := c.t.qpMode(network)
	l, err := c.dial(ctx, network, address, stream, mode)
	for errors.Is(err, errAgain) && ctx.Err() == nil {
		l, err = c.dial(ctx, network, address, stream, mode)
	}
	if mode == qpMay && errors.Is(err, errNoQPair) { // includes a queue pair that connected but carried no traffic
		l, err = c.dial(ctx, network, address, stream, qpNever)
	}
	return l, err
}

// dial opens a stream, and sets up and starts its link. A queue pair must first carry the server's CREDIT, and then a
// full-size PING and PONG, because a network with a wrong MTU loses only long packets. The error wraps errAgain if
// another queue pair or key may work.
func (c *Conn) dial(ctx context.Context, network, address string, stream int, mode qpMode) (*link, error) {
	ctx, cancel := context.WithTimeout(ctx, c.t.cfg.Handshake)
	defer cancel()
	nc, err := c.t.cfg.Dial(ctx, network, address)
	if err != nil {
		return nil, dialError(err)
	}
	keys := c.t.keys.Load()
	l, err := c.setUp(ctx, nc, stream, mode, false)
	if _, peerIsPlain := errors.AsType[tls.RecordHeaderError](err); peerIsPlain && c.t.security.Load().optional {
		_ = nc.Close()
		if nc, err = c.t.cfg.Dial(ctx, network, address); err != nil {
			return nil, dialError(err)
		}
		l, err = c.setUp(ctx, nc, stream, mode, true)
	}
	if err != nil {
		_ = nc.Close()
		if c.t.cfg.OnFailedSetUp != nil {
			c.t.cfg.OnFailedSetUp()
		}
		if errors.Is(err, transport.ErrRefused) && c.t.keys.Load() != keys {
			err = fmt.Errorf("the keys changed during the set-up: %w", errAgain)
		}
		if ctx.Err() != nil {
			err = fmt.Errorf("%w (%w)", err, ctx.Err())
		}
		return nil, err
	}
	l.peer = network + "://" + address
	confirmed := l.confirmed
	c.wg.Go(l.run)
	if confirmed == nil {
		return l, nil
	}
	select {
	case <-confirmed:
		_ = c.setNoQPair(nil)
		c.hungUp.And(^(uint32(1) << stream))
		return l, nil
	case <-l.gone:
		err = l.err
	case <-ctx.Done():
		err = fmt.Errorf("nothing comes through the queue pair: does the network carry RoCE (UDP port 4791)? %w", ctx.Err())
		l.fail(err)
		<-l.gone
	}
	if q, ok := l.qp.(interface{ Narrow() error }); ok && l.probing && c.ctx.Err() == nil {
		again := c.firstHangup(l)
		if !again {
			err = fmt.Errorf("the network loses long packets: is the MTU the same on the whole path? %w", err)
			again = q.Narrow() == nil
		}
		if again {
			err = fmt.Errorf("%w: %w", errAgain, err)
		}
	}
	return nil, c.setNoQPair(err)
}

// firstHangup reports whether the peer hung up during the MTU probe, and did not do so the time before. One hangup
// probably means that the peer exited. Two in a row mean that its full-size PONG gets lost, which fails its queue
// pair.
func (c *Conn) firstHangup(l *link) bool {
	bit := uint32(1) << l.stream
	return l.closedByPeer() && c.hungUp.Or(bit)&bit == 0
}

// setNoQPair notes why there is no queue pair (nil: there is one), and returns the
// reason wrapped in errNoQPair.
func (c *Conn) setNoQPair(why error) error {
	if why != nil {
		why = fmt.Errorf("%w: %w", errNoQPair, why)
		c.t.stats.noQPair.Store(&why)
	}
	c.noQPair.Store(&why)
	return why
}

// setUp authenticates both ends of a new stream, and adds a queue pair if mode and the peer allow it. If bare is set,
// it skips TLS.
func (c *Conn) setUp(ctx context.Context, plain net.Conn, stream int, mode qpMode, bare bool) (l *link, err error) {
	defer context.AfterFunc(ctx, func() { _ = plain.SetDeadline(time.Unix(1, 0)) })()
	host, _, _ := net.SplitHostPort(c.addr.Address)
	nc := plain
	if !bare {
		if nc, err = c.t.secure(ctx, plain, false, host); err != nil {
			return nil, err
		}
	}
	var (
		qp    QPair
		added <-chan struct{}
		on    rail
	)
	if mode == qpRail {
		on, mode = c.railOf(stream), qpMust
	}
	if c.t.cfg.Fabric != nil {
		added = c.t.cfg.Fabric.Added()
	}
	if mode != qpNever {
		local, remote := on.ends(nc)
		qp, err = c.t.cfg.Fabric.Open(local, remote, stream, true)
		if err = c.setNoQPair(err); err != nil && mode == qpMust {
			return nil, err
		}
	}
	connected, key, err := c.authenticate(nc, stream, qp, on)
	if remote := (*net.OpError)(nil); errors.As(err, &remote) && remote.Op == "remote error" {
		err = tlsError(err) // with TLS 1.3 the server checks the client's certificate last
	}
	if qp != nil && !connected {
		err = errors.Join(err, qp.Close())
		qp = nil
	}
	if err != nil {
		return nil, err
	}
	if mode == qpMust && !connected {
		return nil, cmp.Or(*c.noQPair.Load(), errNoQPair) // another stream may have cleared the reason
	}
	l = c.t.newLink(nc, qp, c)
	l.unix, l.stream, l.added, l.key = isUnix(plain), stream, added, key
	if connected {
		l.confirmed, l.rail = make(chan struct{}), on
		return l, nil
	}
	var grant wire.Grant // the server's CREDIT completes the set-up
	if err = c.t.expect(nc, wire.TypeCredit, grant.Parse); err == nil {
		l.cookie = grant.Cookie
		c.window.update(grant)
	}
	return l, err
}

// authenticate authenticates both ends and connects their queue pairs. It returns the
// cluster key that both have, and reports whether the queue pairs are connected.
func (c *Conn) authenticate(nc net.Conn, stream int, qp QPair, on rail) (bool, wire.KeyID, error) {
	features, key, err := c.t.handshakeClient(nc, c.nonce, stream, qpFeature(qp != nil))
	switch {
	case err != nil || qp == nil:
		return false, key, err
	case features&wire.FeatureQPair == 0:
		_ = c.setNoQPair(errors.New("the peer has no RDMA device, or is configured without RDMA"))
		return false, key, nil
	}
	why, err := c.offerQPair(nc, qp, c.railRequest(stream, on))
	return c.setNoQPair(why) == nil && err == nil, key, err
}
