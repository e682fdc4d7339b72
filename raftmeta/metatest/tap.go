package metatest

import (
	"context"

	"rfs/transport"
	"rfs/transport/wire"
)

// A Call is the method Call of a connection.
type Call func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error)

// Tap wraps a transport to intercept calls. For each new connection, change receives the address and the connection's
// own Call, and returns the Call to use instead.
func Tap(t transport.Transport, change func(to transport.Addr, call Call) Call) transport.Transport {
	return tapped{t, change}
}

type tapped struct {
	transport.Transport
	change func(to transport.Addr, call Call) Call
}

type tappedConn struct {
	transport.Conn
	call Call
}

func (t tapped) Dial(ctx context.Context, to transport.Addr) (transport.Conn, error) {
	conn, err := t.Transport.Dial(ctx, to)
	if err != nil {
		return nil, err
	}
	return tappedConn{conn, t.change(to, conn.Call)}, nil
}

func (c tappedConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	return c.call(ctx, op, hdr, src, dst)
}
