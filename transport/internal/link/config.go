package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"rfs"
	"rfs/internal/host"
	"rfs/transport/wire"
)

// Config configures a Transport. Only Key (or TLS) and Cluster are required.
type Config struct {
	// Key is the cluster key: at least 16 random bytes, the same on all nodes and clients.
	Key []byte
	// Keys, if set, replaces Key. All of the keys are valid, and a link uses the first one that both ends have.
	Keys []Key
	// Cluster is the id of the cluster. Peers of another cluster are refused.
	Cluster rfs.UUID
	// TLS, if set, encrypts TCP links. Without Key it must require and verify the
	// peer's certificate (mutual TLS), and is used on Unix sockets too.
	TLS *tls.Config
	// TLSOptional also accepts peers without TLS, for use while a cluster switches TLS on or off (see SetTLS).
	TLSOptional bool
	// OnFailedSetUp, if set, is called when a peer that was dialled has not accepted a link. It may call SetKeys and
	// SetTLS.
	OnFailedSetUp func()
	// Name tells the peer who this process is (Peer.Node); at most 255 bytes.
	Name string
	// HostID identifies this host. A peer with the same Addr.HostID is dialled by its Unix socket. Default: host.ID().
	HostID string

	// Session and MapEpoch supply the header fields of those names for every outgoing frame. OnMapEpoch is called, on
	// a reader's goroutine, when a peer sends a higher map epoch than any seen before.
	Session    func() rfs.SessionID
	MapEpoch   func() rfs.Epoch
	OnMapEpoch func(rfs.Epoch)

	// Dial opens a stream. Simulated networks set it. Default: net.Dialer.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	// Fabric, if set, adds an RDMA queue pair to each TCP link whose ends both support that. Other links use the TCP
	// stream, and are upgraded when RDMA becomes possible. FabricOnly forbids links without a queue pair. A Fabric is
	// not used with TLS, because the device does not encrypt.
	Fabric     Fabric
	FabricOnly bool

	// OwnCRC reports whether an operation's own header has checksums of its payload.
	// The handler or the caller checks those, so the transport does not check the
	// payload again. Default: no operation.
	OwnCRC func(wire.Op) bool

	// Streams is the number of links that a Dial opens, at most 16. Default 2, or 2 for each rail of Fabric. Over RDMA
	// an idle Conn keeps only one.
	Streams int
	// Messages and Bytes are the credits that a server grants one client: requests
	// under way (default 256, at most 1024), and their payload (default 64 MiB).
	Messages int
	Bytes    int64
	// TotalBytes is the payload that a server grants all busy clients together. Each
	// client gets at least 4 MiB, even if the sum is then higher. Default 512 MiB.
	TotalBytes int64

	// Keepalive is how long a link may be silent before it is pinged (default 3 s),
	// Dead how long before it is torn down (default 10 s). The kernel watches a link without calls instead.
	Keepalive, Dead time.Duration
	// CancelWait is how long a cancelled call waits for the server to acknowledge
	// that it no longer touches the memory. Then the call tears the link down, unless it goes to a metadata
	// replica over a TCP connection that works. Default 1 s.
	CancelWait time.Duration
	// Linger is how long a server remembers a client that has lost all its links. During that time it keeps the
	// client's replies, and running handlers continue. Default 30 s.
	Linger time.Duration
	// Handshake is the timeout for setting up a connection. Default 5 s.
	Handshake time.Duration
	// BackoffMin and BackoffMax bound the wait before a link is dialled again. Default 50 ms, 5 s.
	BackoffMin, BackoffMax time.Duration
	// MaxHandshakes limits the number of peers that are connected but not yet authenticated. The limit applies
	// separately to TCP and to Unix sockets. Default 256.
	MaxHandshakes int

	Log *slog.Logger // default: slog.Default()
}

const (
	minKey      = 16
	maxMessages = 1024
	maxStreams  = 16
)

// Validate reports everything wrong with c.
func (c *Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf("tcp: "+format, args...)) }
	switch {
	case len(c.Keys) > 0:
		if _, err := newKeyring(c.Keys); err != nil {
			errs = append(errs, err)
		}
	case len(c.Key) == 0 && (c.TLS == nil || c.TLS.ClientAuth != tls.RequireAndVerifyClientCert):
		bad("no cluster key: set one, or TLS that requires and verifies certificates of both ends")
	case len(c.Key) > 0 && len(c.Key) < minKey:
		bad("cluster key of %d bytes: want at least %d random ones", len(c.Key), minKey)
	}
	if c.FabricOnly && c.Fabric == nil {
		bad("RDMA is required, but no fabric was given")
	}
	if c.FabricOnly && c.TLS != nil {
		bad("RDMA and TLS are both required: an RDMA device does not encrypt, choose one")
	}
	if c.Cluster.IsZero() {
		bad("no cluster id")
	}
	if len(c.Name) > wire.MaxPeerName {
		bad("name of %d bytes: at most %d", len(c.Name), wire.MaxPeerName)
	}
	if c.Streams < 0 || c.Streams > maxStreams {
		bad("%d streams: want 1 to %d, or 0 for the default", c.Streams, maxStreams)
	}
	if c.Messages < 0 || c.Messages > maxMessages {
		bad("%d message credits: want 1 to %d, or 0 for the default", c.Messages, maxMessages)
	}
	if c.Bytes < 0 || c.TotalBytes < 0 || c.MaxHandshakes < 0 {
		bad("negative bytes or handshakes")
	}
	for name, d := range map[string]time.Duration{"keepalive": c.Keepalive, "dead": c.Dead, "cancel wait": c.CancelWait,
		"linger": c.Linger, "handshake": c.Handshake, "back-off": c.BackoffMin, "longest back-off": c.BackoffMax} {
		if d < 0 {
			bad("%s of %v: want more than 0, or 0 for the default", name, d)
		}
	}
	return errors.Join(errs...)
}

func (c *Config) setDefaults() {
	c.Keepalive = cmp.Or(c.Keepalive, 3*time.Second)
	c.Dead = cmp.Or(c.Dead, 10*time.Second)
	c.CancelWait = cmp.Or(c.CancelWait, time.Second)
	c.Linger = cmp.Or(c.Linger, 30*time.Second)
	c.Handshake = cmp.Or(c.Handshake, 5*time.Second)
	c.BackoffMin = cmp.Or(c.BackoffMin, 50*time.Millisecond)
	c.BackoffMax = max(cmp.Or(c.BackoffMax, 5*time.Second), c.BackoffMin)
	if c.Streams == 0 {
		c.Streams = 2
		if c.Fabric != nil {
			c.Streams = min(2*c.Fabric.Rails(), maxStreams)
		}
	}
	c.Messages = cmp.Or(c.Messages, 256)
	c.Bytes = cmp.Or(c.Bytes, 64<<20)
	c.TotalBytes = cmp.Or(c.TotalBytes, 512<<20)
	c.MaxHandshakes = cmp.Or(c.MaxHandshakes, 256)
	if c.HostID == "" {
		c.HostID = host.ID()
	}
	if c.Session == nil {
		c.Session = func() rfs.SessionID { return 0 }
	}
	if c.MapEpoch == nil {
		c.MapEpoch = func() rfs.Epoch { return 0 }
	}
	if c.OnMapEpoch == nil {
		c.OnMapEpoch = func(rfs.Epoch) {}
	}
	if c.OwnCRC == nil {
		c.OwnCRC = func(wire.Op) bool { return false }
	}
	if c.Dial == nil {
		c.Dial = new(net.Dialer).DialContext
	}
	c.Log = cmp.Or(c.Log, slog.Default())
}
