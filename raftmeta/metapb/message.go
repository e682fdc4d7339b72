package metapb

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/transport"
	"rfs/transport/wire"
)

// Arena allocates memory that a transport can offer to a peer.
type Arena interface {
	Get(ctx context.Context, n int) (transport.Buf, error)
}

// A message travels in the header of its request or reply if it fits there. A longer request is sent as the payload,
// and a longer reply is pushed into memory that the client offers. In both cases the header is empty. If the client
// offers too little memory, the reply is StatusBadRequest with the size in Response.Need.

// groupBytes of a request's header stay free for the number of a Raft group (raftmeta/internal/route).
const groupBytes = 6

// Exchange sends req and decodes the answer into rep. It offers the peer replyBytes for the answer.
func Exchange(ctx context.Context, conn transport.Conn, arena Arena, op wire.Op, req proto.Message, rep *Response, replyBytes int) (wire.Status, error) {
	body, err := proto.Marshal(req)
	if err != nil {
		return 0, err
	}
	hdr, src := body, transport.Buf(nil)
	if len(body) > transport.MaxHeader-groupBytes {
		if len(body) > transport.MaxPayload {
			return 0, fmt.Errorf("%v: a request of %d bytes: at most %d", op, len(body), transport.MaxPayload)
		}
		if src, err = arena.Get(ctx, len(body)); err != nil {
			return 0, err
		}
		defer src.Release()
		copy(src.Bytes(), body)
		hdr = nil
	}
	var dst transport.Buf
	if replyBytes > 0 {
		if dst, err = arena.Get(ctx, replyBytes); err != nil {
			return 0, err
		}
		defer dst.Release()
	}
	r, err := conn.Call(ctx, op, hdr, src, dst)
	if err != nil {
		return 0, err
	}
	answer := r.Header
	if r.Pushed > 0 {
		answer = dst.Bytes()[:r.Pushed]
	}
	proto.Reset(rep)
	if err := proto.Unmarshal(answer, rep); err != nil {
		return r.Status, fmt.Errorf("%v: the peer's answer does not decode: %w", op, err)
	}
	if n := int(rep.GetNeed()); r.Status == wire.StatusBadRequest && n > replyBytes && n <= transport.MaxPayload {
		return Exchange(ctx, conn, arena, op, req, rep, n)
	}
	return r.Status, nil
}

// Receive decodes the message of a request, which may be in its payload.
func Receive(ctx context.Context, r transport.Request, arena Arena, req proto.Message) error {
	if r.PayloadLen() == 0 || len(r.Header()) > 0 {
		return proto.Unmarshal(r.Header(), req)
	}
	b, err := arena.Get(ctx, r.PayloadLen())
	if err != nil {
		return err
	}
	defer b.Release()
	if err := r.Pull(ctx, b, 0, r.PayloadLen()); err != nil {
		return err
	}
	return proto.Unmarshal(b.Bytes(), req)
}

var errNoRoom = errors.New("the answer is longer than a payload may be")

// Reply sends rep as the answer to a request.
func Reply(ctx context.Context, r transport.Request, arena Arena, st wire.Status, rep *Response) error {
	return ReplyWith(ctx, r, arena, st, rep, nil)
}

// ReplyWith is Reply with the fields of more, which may be nil. It spares the copy of an answer that must not change.
func ReplyWith(ctx context.Context, r transport.Request, arena Arena, st wire.Status, rep, more *Response) error {
	rep.Status = uint32(st)
	body := make([]byte, 0, proto.Size(rep)+proto.Size(more))
	for _, part := range [...]*Response{rep, more} { // a decoder merges them
		var err error
		if body, err = (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend(body, part); err != nil {
			return err
		}
	}
	if len(body) <= transport.MaxHeader {
		return r.Reply(st, body, nil, 0)
	}
	if len(body) > r.CapLen() {
		if len(body) > transport.MaxPayload {
			return errors.Join(errNoRoom, r.Reply(wire.StatusInternal, nil, nil, 0))
		}
		body, _ = proto.Marshal(&Response{Status: uint32(wire.StatusBadRequest), Need: uint64(len(body))})
		return r.Reply(wire.StatusBadRequest, body, nil, 0)
	}
	b, err := arena.Get(ctx, len(body))
	if err != nil {
		return errors.Join(err, r.Reply(wire.StatusUnavailable, nil, nil, 0))
	}
	defer b.Release()
	copy(b.Bytes(), body)
	return r.Reply(st, nil, b, len(body))
}

// Error turns an answer other than OK into an error.
func Error(op wire.Op, st wire.Status, rep *Response) error {
	if st == wire.StatusOK {
		return nil
	}
	return &transport.StatusError{Op: op, Status: st, Detail: rep.GetDetail()}
}

// StatusOf returns the status that stands for err on the wire.
func StatusOf(err error) wire.Status {
	for _, x := range [...]struct {
		err error
		st  wire.Status
	}{
		{nil, wire.StatusOK}, {rfs.ErrNotFound, wire.StatusNotFound}, {rfs.ErrExist, wire.StatusExist},
		{rfs.ErrNotEmpty, wire.StatusNotEmpty}, {rfs.ErrStaleEpoch, wire.StatusStaleEpoch}, {rfs.ErrNoSpace, wire.StatusNoSpace},
		{rfs.ErrUnsupported, wire.StatusUnsupported},
	} {
		if errors.Is(err, x.err) {
			return x.st
		}
	}
	return wire.StatusInvalid
}

// Refuse is the answer of a command that changed nothing.
func Refuse(st wire.Status, format string, args ...any) *Response {
	return &Response{Status: uint32(st), Detail: fmt.Sprintf(format, args...)}
}

// Refused is Refuse without a detail.
func Refused(st wire.Status) *Response { return &Response{Status: uint32(st)} }
