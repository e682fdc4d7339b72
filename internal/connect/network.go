package connect

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/internal/observe/metrics"
	"rfs/rdma"
	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/transport/wire"
	"rfs/verbs"
	"rfs/verbs/roce"
	"rfs/verbs/roce/dpdk"
	"rfs/verbs/roce/udp"
)

// A Network holds a process's memory for payload and the transport that moves it.
type Network struct {
	Arena        *arena.Arena
	Transport    *tcp.Transport
	sharesArena  bool  // Arena belongs to the caller
	streamMemory int64 // bytes by which the arena may grow beyond transport.arena
	cluster      rfs.UUID
	reloading    sync.Mutex // held while the key files are read again
	keyFiles     atomic.Pointer[KeyFiles]
	fabric       *rdma.Fabric   // provides queue pairs for links; nil if there is no RDMA
	why          error          // reason why fabric is nil
	ports        *dpdk.Carriers // the fabric's DPDK ports, or nil

	fabricConfig *rdma.Config // a pointer, so that a Network stays comparable
	roce         *roceMetrics // nil if there is no RoCE in software
}

// roceMetrics shows RoCE in software in /metrics until remove is called.
type roceMetrics struct {
	stats  func() map[string]roce.Stats
	remove func()
}

// OpenNetwork returns the network of a process that calls itself name.
func OpenNetwork(cfg config.Transport, id config.Identity, name string, log *slog.Logger) (*Network, error) {
	return openNetwork(cfg, id, name, log, &frameInfo{}, nil)
}

func openNetwork(
	cfg config.Transport, id config.Identity, name string, log *slog.Logger, frames *frameInfo, shared *arena.Arena,
) (*Network, error) {
	tc := tcp.Config{
		Keys: transportKeys(id), Cluster: id.ID, Name: name, Streams: linksPerPeer(&cfg), Bytes: cfg.Window.Bytes,
		TotalBytes: max(cfg.Arena.Bytes/2, cfg.Window.Bytes), Log: log, OwnCRC: ownCRC, TLSOptional: cfg.TLSOptional,
		Session: frames.Session, MapEpoch: frames.MapEpoch,
	}
	if cfg.Sockets != nil {
		tc.Dial, tc.Streams = cfg.Sockets.Dial, 1 // more streams are no faster on simulated sockets
	}
	var err error
	if tc.TLS, err = cfg.LoadTLS(); err != nil {
		return nil, err
	}
	n := &Network{Arena: shared, sharesArena: shared != nil, cluster: id.ID}
	if !n.sharesArena {
		more := streamMemory(&cfg)
		if n.Arena, err = arena.New(arena.Config{Bytes: cfg.Arena.Bytes + more}); err != nil {
			return nil, fmt.Errorf("transport.arena of %v: %w", cfg.Arena, err)
		}
		n.streamMemory = more - n.Arena.SpreadOver(host.NodesWithCPUs(), more/4)
	}
	// A refused connection may mean that the keys have changed, and the session could expire before the next periodic
	// check. That check logs any error.
	tc.OnFailedSetUp = func() { _ = n.refresh(log) }
	if err = n.openFabric(cfg, name, log); err == nil {
		if n.fabric != nil { // a nil *Fabric in the interface would not be nil
			tc.Fabric, tc.FabricOnly = n.fabric, cfg.Mode == config.ModeRDMA
		}
		n.Transport, err = tcp.New(tc)
	}
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

// openFabric opens the RDMA devices, or records the reason why no link will use RDMA.
func (n *Network) openFabric(cfg config.Transport, name string, log *slog.Logger) (err error) {
	switch {
	case cfg.Mode == config.ModeTCP:
		n.why = errors.New(`transport.mode is "tcp"`)
		return nil
	case cfg.Mode == config.ModeAuto && cfg.Sockets != nil && cfg.Verbs == nil:
		n.why = errors.New("the network is simulated")
		return nil
	case cfg.Mode == config.ModeAuto && cfg.TLSCert != "":
		n.why = errors.New("TLS is on, and an RDMA device does not encrypt")
		return nil
	}
	fc := rdma.Config{Memory: n.Arena, Devices: cfg.Devices, Log: log, Busy: cfg.Poll == config.PollBusy, Timers: verbs.DefaultTimers, Settings: func(device string) rdma.Settings { return settings(&cfg, device) }}
	fc.Timers.Timeout = verbs.TimeoutCode(cfg.AckTimeout.Duration)
	fc.Provider, _ = cfg.Verbs.(verbs.Provider)
	if cfg.Mode == config.ModeRoCE {
		addrs, err := roceAddrs(cfg.Devices)
		if err != nil {
			return err
		}
		fc.Provider = roce.New(udp.Carriers{Addrs: addrs})
	}
	if cfg.Mode == config.ModeDPDK || cfg.DPDK != nil {
		if n.why = n.usePorts(&fc, &cfg, log); n.why != nil {
			if cfg.Mode == config.ModeDPDK && cfg.DPDK != nil {
				return fmt.Errorf(`transport.mode is "dpdk": %w`, n.why)
			}
			log.Warn("transport: no DPDK", "why", n.why)
			return nil
		}
	}
	if p, ok := fc.Provider.(*roce.Provider); ok {
		n.roce = &roceMetrics{p.AllStats, metrics.AddSource(func(emit metrics.Emit) { measureRoCE(emit, name, p.AllStats()) })}
	}
	n.fabricConfig = &fc
	n.fabric, err = rdma.Open(fc)
	if cfg.Mode == config.ModeRDMA {
		if err == nil {
			err = anyDevice()
		}
		if err != nil {
			err = fmt.Errorf(`transport.mode is "rdma": %w`, err)
		}
		return err
	}
	if n.why = err; err != nil {
		log.Info("transport: no RDMA", "why", err)
	}
	return nil
}

// Copied returns how many bytes of payload were copied into packets so far, because DPDK could not send them directly
// from their buffers.
func (n *Network) Copied() (bytes int64) {
	if n.roce != nil {
		for _, st := range n.roce.stats() {
			bytes += st.Copied
		}
	}
	return bytes
}

func measureRoCE(emit metrics.Emit, node string, devices map[string]roce.Stats) {
	for name, st := range devices {
		metrics.EmitEach(emit, "rfs_roce_packets_total", map[string]int64{"sent": st.Sent, "resent": st.Again, "received": st.Received, "duplicate": st.Duplicate,
			"marked": st.Marked, "strange": st.Strange, "damaged": st.Damaged, "unsent": st.Unsent, "missed": st.Missed}, node, name)
		emit("rfs_roce_window_bytes", float64(st.Window), node, name)
		metrics.EmitEach(emit, "rfs_roce_payload_bytes_total", map[string]int64{"in place": st.Lent, "copied": st.Copied}, node, name)
	}
}

// linksPerPeer returns the number of links to each peer: at least two for each rail.
func linksPerPeer(cfg *config.Transport) int {
	if cfg.Streams != 0 {
		return cfg.Streams
	}
	rails := len(cfg.Devices)
	if cfg.DPDK != nil {
		rails = len(cfg.DPDK.Devices)
	}
	return min(max(4, 2*rails), 16)
}

// Close frees the memory. All connections must be closed, and all served requests must have ended.
func (n *Network) Close() error {
	if n.roce != nil {
		n.roce.remove()
	}
	var err error
	if n.fabric != nil {
		err = n.fabric.Close()
	}
	if n.ports != nil {
		err = errors.Join(err, n.ports.Close())
	}
	if n.sharesArena {
		return err
	}
	return errors.Join(err, n.Arena.Close())
}

// Links counts the open RDMA and TCP links, without those on Unix sockets, and says why a link uses TCP.
func (n *Network) Links() (rdma, tcp int64, whyTCP string) {
	st := n.Transport.Stats()
	return st.LinksRDMA, st.LinksTCP, n.reason(n.Transport, "tcp")
}

// reason explains why c, a connection or the transport, uses the given carrier.
func (n *Network) reason(c any, carrier string) string {
	switch carrier {
	case "unix":
		return "same host"
	case "rdma":
		if n.ports != nil {
			return "a port of DPDK here, and a device there"
		}
		return "both ends have a device"
	}
	if c, ok := c.(interface{ Why() string }); ok && c.Why() != "" {
		return c.Why()
	}
	if n.why != nil {
		return n.why.Error()
	}
	return ""
}

// ownCRC reports whether an operation carries its own payload checksums, so that the transport need not compute any.
// PREPARE requests and READ replies have a checksum per block, which the target and the client verify. PROBE and
// OpTest are included because rfs-bench uses them, and its payload must cost as much as that of PREPARE and READ.
func ownCRC(op wire.Op) bool {
	return op == wire.OpPrepare || op == wire.OpPrepares || op == wire.OpRead || op == wire.OpProbe || op == wire.OpTest
}
