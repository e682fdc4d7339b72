package wire

import (
	"fmt"

	"rfs"
)

// Sizes of the handshake in bytes.
const (
	ChallengeSize = 32
	ProofSize     = 32
	MaxPeerName   = 255
	helloFixed    = 82
	ackFixed      = 110
	goawayFixed   = 8
	maxReason     = 1024
	// MaxKeys is how many keys a HELLO offers at most.
	MaxKeys = 8
	// MaxHandshake is the longest body before both ends are authenticated.
	MaxHandshake = goawayFixed + maxReason
)

// Feature bits. A HELLO lists the features that the client supports, and an ACK those that both ends support.
const (
	FeatureQPair = 1 << 0 // the link can have a queue pair
	FeatureBound = 1 << 1 // proofs cover a secret of the TLS connection
	FeatureKeys  = 1 << 2 // the HELLO lists the client's keys
	FeatureNode  = 1 << 3 // the client has a node key, and the HELLO lists its parents; only with FeatureKeys
)

// KeyID names a cluster key without revealing it.
type KeyID [8]byte

// Hello is the body of a HELLO, in which the client names itself and challenges the server.
type Hello struct {
	Major, Minor uint16
	Features     uint64
	Cluster      rfs.UUID
	Nonce        rfs.UUID // identifies the client's connection; the same on all its links
	Challenge    [ChallengeSize]byte
	Stream       uint16 // index of this link within the connection
	Name         string
	Keys         [MaxKeys]KeyID // with FeatureKeys: the client's keys, the preferred one first, then zeros
	KeyExpires   int64          // with FeatureNode: seconds since 1970, or 0
	KeyName      string         // with FeatureNode
}

// Append appends the encoded h to b.
func (h *Hello) Append(b []byte) []byte {
	b = le.AppendUint16(b, h.Major)
	b = le.AppendUint16(b, h.Minor)
	b = le.AppendUint64(b, h.Features)
	b = append(b, h.Cluster[:]...)
	b = append(b, h.Nonce[:]...)
	b = append(b, h.Challenge[:]...)
	b = le.AppendUint16(b, h.Stream)
	b = le.AppendUint16(b, 0)
	b = appendName(b, h.Name)
	if h.Features&FeatureKeys != 0 {
		for _, k := range h.Keys {
			b = append(b, k[:]...)
		}
		if h.Features&FeatureNode != 0 {
			b = appendName(le.AppendUint64(b, uint64(h.KeyExpires)), h.KeyName)
		}
	}
	return b
}

// Parse reads the body of a HELLO.
func (h *Hello) Parse(b []byte) (err error) {
	if len(b) < helloFixed {
		return fmt.Errorf("%w: HELLO of %d bytes", ErrFrame, len(b))
	}
	*h = Hello{Major: le.Uint16(b), Minor: le.Uint16(b[2:]), Features: le.Uint64(b[4:]), Stream: le.Uint16(b[76:])}
	copy(h.Cluster[:], b[12:])
	copy(h.Nonce[:], b[28:])
	copy(h.Challenge[:], b[44:])
	if h.Name, err = parseName(b[80:]); err != nil || h.Features&FeatureKeys == 0 {
		return err
	}
	rest := b[helloFixed+len(h.Name):]
	if len(rest) < len(h.Keys)*len(KeyID{}) {
		return fmt.Errorf("%w: HELLO with %d bytes of key ids", ErrFrame, len(rest))
	}
	for i := range h.Keys {
		h.Keys[i] = KeyID(rest[i*len(KeyID{}):])
	}
	if h.Features&FeatureNode == 0 {
		return nil
	}
	if rest = rest[len(h.Keys)*len(KeyID{}):]; len(rest) < 10 {
		return fmt.Errorf("%w: HELLO with %d bytes of a node key", ErrFrame, len(rest))
	}
	h.KeyExpires = int64(le.Uint64(rest))
	h.KeyName, err = parseName(rest[8:])
	return err
}

// Ack is the body of an ACK, in which the server proves that it has the key and challenges the client.
type Ack struct {
	Major, Minor uint16
	Features     uint64 // supported by both ends
	Cluster      rfs.UUID
	Nonce        rfs.UUID // identifies the server's process
	Challenge    [ChallengeSize]byte
	Proof        [ProofSize]byte
	Name         string
}

// Append appends the encoded a to b.
func (a *Ack) Append(b []byte) []byte {
	b = le.AppendUint16(b, a.Major)
	b = le.AppendUint16(b, a.Minor)
	b = le.AppendUint64(b, a.Features)
	b = append(b, a.Cluster[:]...)
	b = append(b, a.Nonce[:]...)
	b = append(b, a.Challenge[:]...)
	b = append(b, a.Proof[:]...)
	return appendName(b, a.Name)
}

// Parse reads the body of an ACK.
func (a *Ack) Parse(b []byte) (err error) {
	if len(b) < ackFixed {
		return fmt.Errorf("%w: ACK of %d bytes", ErrFrame, len(b))
	}
	*a = Ack{Major: le.Uint16(b), Minor: le.Uint16(b[2:]), Features: le.Uint64(b[4:])}
	copy(a.Cluster[:], b[12:])
	copy(a.Nonce[:], b[28:])
	copy(a.Challenge[:], b[44:])
	copy(a.Proof[:], b[76:])
	a.Name, err = parseName(b[108:])
	return err
}

func appendName(b []byte, name string) []byte {
	name = name[:min(len(name), MaxPeerName)]
	b = le.AppendUint16(b, uint16(len(name)))
	return append(b, name...)
}

func parseName(b []byte) (string, error) {
	n := int(le.Uint16(b))
	// A higher minor version may have appended fields after the name.
	if n > MaxPeerName || n > len(b)-2 {
		return "", fmt.Errorf("%w: a name of %d bytes in %d", ErrFrame, n, len(b)-2)
	}
	return string(b[2 : 2+n]), nil
}

// Reason says why a peer sends GOAWAY.
type Reason uint16

// Reasons of a GOAWAY.
const (
	ReasonClosing  Reason = 1 + iota // the process stops, or the connection was closed; dial again
	ReasonProtocol                   // the peer sent a malformed or unexpected frame
	ReasonVersion                    // another major version
	ReasonCluster                    // another cluster
	ReasonAuth                       // the proof does not match
	ReasonBusy                       // too many handshakes; dial again later
	ReasonBye                        // the client is done, so the server can drop its cached replies
)

// Final reports whether the peer would refuse the next dial too.
func (r Reason) Final() bool { return r == ReasonVersion || r == ReasonCluster || r == ReasonAuth }

// Goaway is the body of a GOAWAY.
type Goaway struct {
	Major, Minor uint16
	Reason       Reason
	Text         string
}

// Append appends the encoded g to b.
func (g *Goaway) Append(b []byte) []byte {
	text := g.Text[:min(len(g.Text), maxReason)]
	b = le.AppendUint16(b, g.Major)
	b = le.AppendUint16(b, g.Minor)
	b = le.AppendUint16(b, uint16(g.Reason))
	b = le.AppendUint16(b, uint16(len(text)))
	return append(b, text...)
}

// Parse reads the body of a GOAWAY.
func (g *Goaway) Parse(b []byte) error {
	if len(b) < goawayFixed {
		return fmt.Errorf("%w: GOAWAY of %d bytes", ErrFrame, len(b))
	}
	*g = Goaway{Major: le.Uint16(b), Minor: le.Uint16(b[2:]), Reason: Reason(le.Uint16(b[4:]))}
	n := int(le.Uint16(b[6:]))
	if n > maxReason || n > len(b)-goawayFixed {
		return fmt.Errorf("%w: GOAWAY with a text of %d bytes in %d", ErrFrame, n, len(b)-goawayFixed)
	}
	g.Text = string(b[goawayFixed : goawayFixed+n])
	return nil
}

// QPair is the body of a QPAIR.
type QPair struct {
	Offer []byte // describes this end of the queue pair, encoded by package rdma
	Text  string // why there is no queue pair
}

// Append appends the encoded q to b.
func (q *QPair) Append(b []byte) []byte {
	text := q.Text[:min(len(q.Text), maxReason/2)]
	b = le.AppendUint16(b, uint16(len(q.Offer)))
	b = le.AppendUint16(b, uint16(len(text)))
	b = append(b, q.Offer...)
	return append(b, text...)
}

// Parse reads the body of a QPAIR. The offer is a part of b.
func (q *QPair) Parse(b []byte) error {
	if len(b) < 4 {
		return fmt.Errorf("%w: QPAIR of %d bytes", ErrFrame, len(b))
	}
	n, m := int(le.Uint16(b)), int(le.Uint16(b[2:]))
	if len(b)-4 < n+m {
		return fmt.Errorf("%w: QPAIR of %d bytes with an offer of %d, a text of %d", ErrFrame, len(b), n, m)
	}
	*q = QPair{Offer: b[4 : 4+n], Text: string(b[4+n : 4+n+m])}
	return nil
}
