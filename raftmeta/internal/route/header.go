package route

import (
	"context"
	"encoding/binary"
	"math"

	"rfs/transport"
	"rfs/transport/wire"
)

// The replicas of all groups on a host share its address. A request to a further group has the group's number before
// its header. No message begins with a zero byte, so requests to the first group stay as they always were:
//
//	header    message, or 0 | group (uvarint) | message

// MaxPrefix bounds the bytes before the message.
const MaxPrefix = 1 + binary.MaxVarintLen32

// To returns a connection whose calls go to a group.
func To(conn transport.Conn, group uint32) transport.Conn {
	if group == 0 {
		return conn
	}
	return groupConn{conn, group}
}

type groupConn struct {
	transport.Conn
	group uint32
}

func (c groupConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	prefix := binary.AppendUvarint(make([]byte, 1, MaxPrefix+len(hdr)), uint64(c.group))
	return c.Conn.Call(ctx, op, append(prefix, hdr...), src, dst)
}

// Split returns the group that a request is for, and the request without that number.
func Split(req transport.Request) (uint32, transport.Request) {
	hdr := req.Header()
	if len(hdr) == 0 || hdr[0] != 0 {
		return 0, req
	}
	group, n := binary.Uvarint(hdr[1:])
	if n <= 0 || group == 0 || group > math.MaxUint32 {
		return 0, req // its message does not decode
	}
	return uint32(group), groupRequest{req, hdr[1+n:]}
}

type groupRequest struct {
	transport.Request
	header []byte
}

func (r groupRequest) Header() []byte { return r.header }
