package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs/transport/wire"
)

// security says how TCP streams are encrypted.
type security struct {
	conf     *tls.Config // nil: streams are not encrypted
	optional bool        // peers without TLS are accepted too
}

// SetTLS sets the TLS configuration for new streams. If optional is set, connections to and from peers without TLS are
// still allowed, so that a running cluster can change over. Once optional is false again, a server closes its plain
// links within Config.Keepalive.
func (t *Transport) SetTLS(c *tls.Config, optional bool) error {
	have := t.security.Load()
	if (c == nil) != (have.conf == nil) && !have.optional && !optional {
		return errors.New("cannot switch TLS on or off in one step: set transport.tls_optional = true on all machines first, or machines that have changed and machines that have not cannot connect")
	}
	t.security.Store(&security{c, c != nil && optional})
	return nil
}

// secure sets up TLS on a new stream, if it is configured. A server answers a client
// without TLS in plain frames, so that the client can read the reason.
func (t *Transport) secure(ctx context.Context, nc net.Conn, server bool, host string) (net.Conn, error) {
	sec := t.security.Load()
	conf := sec.conf
	if conf == nil || isUnix(nc) && len(*t.keys.Load()) > 0 {
		return nc, nil
	}
	if server && sec.optional {
		if encrypted, err := speaksTLS(nc); !encrypted || err != nil {
			return nc, err
		}
	}
	var tc *tls.Conn
	if server {
		tc = tls.Server(nc, conf)
	} else {
		cfg := conf.Clone()
		cfg.ServerName = cmp.Or(cfg.ServerName, host)
		tc = tls.Client(nc, cfg)
	}
	if err := tc.HandshakeContext(ctx); err != nil {
		if plain, ok := errors.AsType[tls.RecordHeaderError](err); server && ok && plain.Conn != nil {
			return nc, refuse(wire.ReasonAuth, "this server requires TLS: set transport.tls_cert, tls_key and tls_ca")
		}
		return nil, tlsError(err)
	}
	return tc, nil
}

// outdated reports whether a server's link uses a key that is no longer valid, or lacks TLS although TLS is now
// required. Only servers check this, because a client that closed its own last link would be taken for dead.
func (l *link) outdated() bool {
	if l.server == nil {
		return false
	}
	if s := l.t.security.Load(); s.conf != nil && !s.optional && !l.unix {
		if _, encrypted := l.nc.(*tls.Conn); !encrypted {
			return true
		}
	}
	if l.key == (wire.KeyID{}) {
		return false
	}
	_, ok := l.t.keys.Load().find(l.key)
	return !ok || l.t.bars(l.label)
}

// binding returns a secret that only the two ends of a TLS connection know (tls-exporter,
// RFC 9266), or nil without TLS. A proof that covers it cannot be relayed to another
// connection by somebody between the two ends.
func binding(nc net.Conn) []byte {
	tc, ok := nc.(*tls.Conn)
	if !ok {
		return nil
	}
	state := tc.ConnectionState()
	b, err := state.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32)
	if err != nil { // before TLS 1.3, without an extended master secret
		return nil
	}
	return b
}

// speaksTLS waits for the first byte of a new stream, and reports whether that begins a TLS
// handshake. The byte stays in the stream.
func speaksTLS(nc net.Conn) (bool, error) {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return true, nil
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return false, err
	}
	var (
		first [1]byte
		n     int
		perr  error
	)
	err = raw.Read(func(fd uintptr) bool {
		n, _, perr = unix.Recvfrom(int(fd), first[:], unix.MSG_PEEK)
		return !errors.Is(perr, unix.EAGAIN)
	})
	if err = errors.Join(err, perr); err == nil && n == 0 {
		err = io.EOF
	}
	const handshake = 22 // the type of a TLS record, RFC 8446, section 5.1
	return first[0] == handshake, err
}
