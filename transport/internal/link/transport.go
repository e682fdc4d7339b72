package link

import (
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/internal/base/nodekey"
	"rfs/transport"
	"rfs/transport/wire"
)

// Transport is a transport.Transport over TCP, Unix sockets and RDMA.
type Transport struct {
	cfg   Config
	nonce rfs.UUID // names this process as a server
	epoch atomic.Uint32
	keys  atomic.Pointer[keyring]

	checkNode func(nodekey.Label) error // nil: node keys are refused
	security  atomic.Pointer[security]
	stats     counters
	credits   credits
	slowRails sync.Map // the *Conn of each *lane that has failed a trial
	carriers  sync.Map // by Addr: that of the last connection

	// Peers that are not yet authenticated. Those on this host have a gate of their
	// own, so that peers on the network cannot keep them out.
	remote, local gate
	refusing      atomic.Int32 // peers that are being told why they were refused
	refusalLog    logLimit
	outdatedLog   logLimit // limits log lines about peers with an old key

	mu       sync.Mutex
	sessions map[clientKey]*session
}

var _ transport.Transport = (*Transport)(nil)

// New returns a Transport. It does nothing until Dial or Serve.
func New(cfg Config) (*Transport, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.setDefaults()
	if len(cfg.Keys) == 0 && len(cfg.Key) > 0 {
		cfg.Keys = []Key{{Secret: cfg.Key, Role: rfs.KeyMember}}
	}
	ring, err := newKeyring(cfg.Keys)
	if err != nil {
		return nil, err
	}
	t := &Transport{cfg: cfg, nonce: rfs.NewUUID(), sessions: map[clientKey]*session{}}
	t.keys.Store(&ring)
	t.security.Store(&security{cfg.TLS, cfg.TLSOptional && cfg.TLS != nil})
	t.remote.limit, t.local.limit = cfg.MaxHandshakes, cfg.MaxHandshakes
	t.credits.cfg = &t.cfg
	return t, nil
}

// header returns a frame header of the type, with the session and the map epoch that all frames carry.
func (t *Transport) header(typ wire.Type, id wire.RequestID) wire.FrameHeader {
	return wire.FrameHeader{Version: wire.Major, Type: typ, ID: id, Session: t.cfg.Session(), MapEpoch: t.cfg.MapEpoch()}
}

// sawEpoch reports a peer's map epoch to OnMapEpoch if it is higher than any before.
func (t *Transport) sawEpoch(e rfs.Epoch) {
	for seen := t.epoch.Load(); uint32(e) > seen; seen = t.epoch.Load() {
		if t.epoch.CompareAndSwap(seen, uint32(e)) {
			t.cfg.OnMapEpoch(e)
			return
		}
	}
}
