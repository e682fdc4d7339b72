package link

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"rfs"
	"rfs/transport"
	"rfs/transport/wire"
)

// The set-up of a link:
//
//	client                                            server
//	HELLO versions, cluster, nonce, challenge   ----> checks versions and cluster
//	      checks the proof                      <---- ACK challenge, proof
//	READY proof                                 ----> checks the proof
//	      the link is up                        <---- CREDIT window, cookie
//
// A proof is an HMAC-SHA256 with a cluster key. It covers the name of the end that
// proves ("client" or "server"), the HELLO, and the ACK without its proof. So it answers
// both challenges, and nobody between the two ends can change a version or a feature.
// On a TLS connection it also covers a secret that only the two ends of the connection
// know, if both support that (wire.FeatureBound). A peer that fails gets one GOAWAY.
// Until READY the server spends no memory on a peer but its goroutine's stack.
//
// The HELLO lists the client's keys, and the server uses the first that it has too. So
// an old and a new key are both valid while a cluster changes its key.

// refusal is the error for which a server sends GOAWAY, with the reason and the text.
type refusal struct {
	reason wire.Reason
	text   string
}

func (r *refusal) Error() string { return r.text }

func refuse(reason wire.Reason, format string, args ...any) error {
	return &refusal{reason, fmt.Sprintf(format, args...)}
}

// proofs computes the proofs of both ends of one link.
type proofs struct {
	hello, ack []byte // ack without its proof
	bound      []byte // secret of the TLS connection; nil without FeatureBound
}

// prove returns the proof of an end, "client" or "server".
func (p *proofs) prove(end string, key ownKey) []byte {
	m := hmac.New(sha256.New, key.Secret)
	m.Write([]byte("rfs " + end + "\x00"))
	m.Write(p.hello)
	m.Write(p.ack)
	m.Write(p.bound)
	return m.Sum(nil)
}

func newProofs(nc net.Conn, hello []byte, ack wire.Ack) *proofs {
	ack.Proof = [wire.ProofSize]byte{}
	p := &proofs{hello: hello, ack: ack.Append(nil)}
	if ack.Features&wire.FeatureBound != 0 {
		p.bound = binding(nc)
	}
	return p
}

// handshakeClient performs the client's side of the set-up, up to READY. It returns the subset of features that both
// ends support, and the id of the key that they used.
func (t *Transport) handshakeClient(nc net.Conn, nonce rfs.UUID, stream int, features uint64) (uint64, wire.KeyID, error) {
	keys := t.keys.Load().offered()
	hello := wire.Hello{Major: wire.Major, Minor: wire.Minor, Features: features | wire.FeatureBound, Cluster: t.cfg.Cluster,
		Nonce: nonce, Stream: uint16(stream), Name: t.cfg.Name}
	if len(keys) > 0 {
		hello.Features |= wire.FeatureKeys
	}
	for i, k := range keys {
		hello.Keys[i] = k.id
		if k.Node != nil {
			hello.Features |= wire.FeatureNode
			hello.KeyName, hello.KeyExpires = k.Node.Label.Name, k.Node.Label.Expires
		}
	}
	_, _ = rand.Read(hello.Challenge[:])
	helloBody := hello.Append(nil)
	if err := t.writeFrame(nc, wire.TypeHello, helloBody); err != nil {
		return 0, wire.KeyID{}, err
	}
	var ack wire.Ack
	if err := t.expect(nc, wire.TypeAck, ack.Parse); err != nil {
		return 0, wire.KeyID{}, err
	}
	if ack.Cluster != t.cfg.Cluster {
		return 0, wire.KeyID{}, fmt.Errorf("%w: the server belongs to cluster %v, this process to %v: check the address and the cluster id", transport.ErrRefused, ack.Cluster, t.cfg.Cluster)
	}
	if hello.Features&^ack.Features&wire.FeatureNode != 0 {
		return 0, wire.KeyID{}, fmt.Errorf("%w: the server's release knows no node keys: upgrade rfsd there", transport.ErrRefused)
	}
	p := newProofs(nc, helloBody, ack)
	if len(keys) == 0 {
		keys = keyring{ownKey{}}
	}
	for _, k := range keys {
		if hmac.Equal(ack.Proof[:], p.prove("server", k)) {
			return ack.Features & features, k.id, t.writeFrame(nc, wire.TypeReady, p.prove("client", k))
		}
	}
	return 0, wire.KeyID{}, fmt.Errorf("%w: the server does not have this process's cluster key: copy the key file of the cluster to both", transport.ErrRefused)
}

// handshakeServer carries out the server's side of the set-up: it checks the client's
// READY, and connects a queue pair if both ends support that.
func (t *Transport) handshakeServer(nc net.Conn) (hello wire.Hello, key ownKey, qp QPair, err error) {
	h, helloBody, err := t.readFrame(nc)
	if errors.Is(err, wire.ErrMagic) {
		return hello, key, nil, refuse(wire.ReasonProtocol, "this is an rfs server, and it received bytes that are not an rfs frame")
	}
	if err != nil && !errors.Is(err, wire.ErrVersion) {
		return hello, key, nil, err
	}
	switch {
	case h.Version != wire.Major:
		return hello, key, nil, refuse(wire.ReasonVersion, "%s", versions(h.Version))
	case h.Type != wire.TypeHello:
		return hello, key, nil, refuse(wire.ReasonProtocol, "a connection begins with HELLO, not %v", h.Type)
	}
	if err := hello.Parse(helloBody); err != nil {
		return hello, key, nil, refuse(wire.ReasonProtocol, "%v", err)
	}
	switch {
	case hello.Major != wire.Major:
		return hello, key, nil, refuse(wire.ReasonVersion, "%s", versions(uint8(hello.Major)))
	case hello.Cluster != t.cfg.Cluster:
		return hello, key, nil, refuse(wire.ReasonCluster, "this server does not belong to cluster %v: check the address and the cluster id", hello.Cluster)
	}
	key, ok := t.keys.Load().common(&hello)
	if hello.Features&wire.FeatureNode != 0 {
		if key, err = t.nodeKey(&hello); err != nil {
			return hello, key, nil, err
		}
	} else if !ok {
		return hello, key, nil, refuse(wire.ReasonAuth, "the client has none of this server's cluster keys: copy the key file of the cluster to both")
	}
	if t.keys.Load().outdated(key) {
		if _, ok := t.outdatedLog.allow(); ok {
			t.cfg.Log.Info("transport: a peer does not have the newest cluster key yet", "peer", hello.Name, "from", nc.RemoteAddr(), "key", hex.EncodeToString(key.id[:4]))
		}
	}
	ack := wire.Ack{Major: wire.Major, Minor: wire.Minor, Features: (qpFeature(t.qpMode("tcp") != qpNever) | wire.FeatureBound | wire.FeatureNode) & hello.Features,
		Cluster: t.cfg.Cluster, Nonce: t.nonce, Name: t.cfg.Name}
	_, _ = rand.Read(ack.Challenge[:])
	p := newProofs(nc, helloBody, ack)
	copy(ack.Proof[:], p.prove("server", key))
	if err := t.writeFrame(nc, wire.TypeAck, ack.Append(nil)); err != nil {
		return hello, key, nil, err
	}
	h, proof, err := t.readFrame(nc)
	switch {
	case err != nil:
		return hello, key, nil, fmt.Errorf("after ACK (a client that has another cluster key hangs up here): %w", err)
	case h.Type != wire.TypeReady || !hmac.Equal(proof, p.prove("client", key)):
		return hello, key, nil, refuse(wire.ReasonAuth, "the cluster key of the client is not this server's: copy the key file of the cluster to both")
	}
	if ack.Features&wire.FeatureQPair != 0 {
		qp, err = t.acceptQPair(nc, int(hello.Stream))
	}
	return hello, key, qp, err
}

// versions explains that the peer speaks another major version.
func versions(theirs uint8) string {
	return fmt.Sprintf("this end speaks version %d of the rfs wire protocol (%d.%d), the other end version %d: run the same release of rfs on both",
		wire.Major, wire.Major, wire.Minor, theirs)
}

func (t *Transport) writeFrame(nc net.Conn, typ wire.Type, body []byte) error {
	h := t.header(typ, 0)
	h.Length, h.BodyCRC = uint32(len(body)), wire.CRC(0, body)
	b := make([]byte, wire.HeaderSize, wire.HeaderSize+len(body))
	h.Put(b)
	_, err := nc.Write(append(b, body...))
	return err
}

// readFrame reads a frame of the set-up. It reads nothing beyond the frame, and refuses
// bodies longer than wire.MaxHandshake.
func (t *Transport) readFrame(nc net.Conn) (h wire.FrameHeader, body []byte, err error) {
	var head [wire.HeaderSize]byte
	if _, err := io.ReadFull(nc, head[:]); err != nil {
		return h, nil, err
	}
	if err := h.Parse(head[:]); err != nil {
		return h, nil, err
	}
	if h.Length > wire.MaxHandshake {
		return h, nil, fmt.Errorf("%w: %v of %d bytes before authentication", wire.ErrFrame, h.Type, h.Length)
	}
	body = make([]byte, h.Length)
	if _, err := io.ReadFull(nc, body); err != nil {
		return h, nil, err
	}
	return h, body, checkCRC(&h, wire.CRC(0, body))
}

// expect reads a frame of the given type, and passes its body to parse. If the peer sent GOAWAY instead, the error
// contains the peer's reason.
func (t *Transport) expect(nc net.Conn, typ wire.Type, parse func([]byte) error) error {
	h, body, err := t.readFrame(nc)
	switch {
	case errors.Is(err, wire.ErrVersion):
		if h.Type != wire.TypeGoaway {
			return fmt.Errorf("%w: %s", transport.ErrRefused, versions(h.Version))
		}
		body = make([]byte, min(h.Length, wire.MaxHandshake)) // a GOAWAY is the same in all versions
		if _, err := io.ReadFull(nc, body); err != nil {
			return err
		}
	case errors.Is(err, wire.ErrMagic):
		return fmt.Errorf("the server there does not speak rfs: check the address (and TLS, if only one end has it): %w", err)
	case err != nil:
		return err
	case h.Type == typ:
		return parse(body)
	case h.Type != wire.TypeGoaway:
		return fmt.Errorf("%w: %v instead of %v", wire.ErrFrame, h.Type, typ)
	}
	var g wire.Goaway
	if err := g.Parse(body); err != nil {
		return err
	}
	return goawayError(g)
}

func goawayError(g wire.Goaway) error {
	if g.Reason.Final() {
		return fmt.Errorf("%w: %s", transport.ErrRefused, g.Text)
	}
	return fmt.Errorf("the peer closed the connection: %s", g.Text)
}

// sendGoaway tells the peer why it is refused. It ignores errors: the stream is closed next.
func (t *Transport) sendGoaway(nc net.Conn, r *refusal) {
	g := wire.Goaway{Major: wire.Major, Minor: wire.Minor, Reason: r.reason, Text: r.text}
	_ = nc.SetWriteDeadline(time.Now().Add(time.Second))
	_ = t.writeFrame(nc, wire.TypeGoaway, g.Append(nil))
}
