package server

import (
	"context"
	"fmt"

	"rfs"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

func (s *Server) send(ctx context.Context, m *placement.Map, t rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if err := context.Cause(ctx); err != nil { // a call to a local target might not notice the cancellation
		return transport.Reply{}, err
	}
	if s.targets[t] != nil {
		r := &localRequest{op: op, hdr: hdr, src: src, dst: dst}
		s.ServeRPC(ctx, r)
		return r.rep, nil
	}
	n := m.NodeOf(t)
	if n == nil {
		return transport.Reply{}, fmt.Errorf("not in the map of epoch %d: %w", m.Epoch, rfs.ErrUnavailable)
	}
	var rep transport.Reply
	due := dueOf(op, hdr)
	s.paths.begin(n.ID, t, due)
	c, err := s.peers.Conn(ctx, n.Addr)
	if err == nil {
		rep, err = c.Call(ctx, op, hdr, src, dst)
	}
	s.paths.end(n.ID, due, err)
	return rep, err
}

// A localRequest is a request from this server to one of its own targets.
type localRequest struct {
	op       wire.Op
	hdr      []byte
	src, dst transport.Buf
	rep      transport.Reply
}

func (r *localRequest) Op() wire.Op          { return r.op }
func (r *localRequest) Header() []byte       { return r.hdr }
func (r *localRequest) Peer() transport.Peer { return transport.Peer{Node: "self", Carrier: "local"} }
func (r *localRequest) PayloadLen() int      { return bufLen(r.src) }
func (r *localRequest) CapLen() int          { return bufLen(r.dst) }

func (r *localRequest) Pull(_ context.Context, dst transport.Buf, off, n int) error {
	copy(dst.Bytes()[:n], r.src.Bytes()[off:off+n])
	return nil
}

func (r *localRequest) Reply(st wire.Status, hdr []byte, push transport.Buf, n int) error {
	r.rep = transport.Reply{Status: st, Header: append([]byte(nil), hdr...), Pushed: n}
	if n > 0 {
		copy(r.dst.Bytes()[:n], push.Bytes()[:n])
	}
	return nil
}

func bufLen(b transport.Buf) int {
	if b == nil {
		return 0
	}
	return len(b.Bytes())
}
