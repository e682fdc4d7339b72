package node

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/internal/config"
	"rfs/internal/observe/metrics"
	"rfs/rdma"
	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/transport/wire"
	"rfs/verbs"
	"rfs/verbs/discover"
	"rfs/verbs/roce"
	"rfs/verbs/roce/dpdk"
	"rfs/verbs/roce/udp"
)

// A Network holds a process's memory for payload and the transport that moves it.
type Network struct {
	Arena     *arena.Arena
	Transport *tcp.Transport
	streams   int64 // bytes of the arena beyond transport.arena
	cluster   rfs.UUID
	reloading sync.Mutex // held while the secrets are read again
	secrets   atomic.Pointer[secrets]
	fabric    *rdma.Fabric   // gives links queue pairs; nil if there is no RDMA
	why       error          // reason why fabric is nil
	ports     *dpdk.Carriers // of the fabric; nil if it has none

	fabricConfig *rdma.Config // a pointer, so that a Network stays comparable
	roce         *roceMetrics // nil if there is no RoCE in software
}

// roceMetrics shows RoCE in software in /metrics until remove is called.
type roceMetrics struct {
	stats  func() map[string]roce.Stats
	remove func()
}

// Transports returns the transports that this process can use, for people.
func Transports() string {
	if _, err := verbs.Library(); err != nil {
		return fmt.Sprintf("tcp, unix; not rdma: %v", err)
	}
	return "rdma, tcp, unix"
}

// OpenNetwork returns the network of a process that calls itself name.
func OpenNetwork(cfg config.Transport, id config.Identity, name string, log *slog.Logger) (*Network, error) {
	return openNetwork(cfg, id, name, log, &frameInfo{})
}

func openNetwork(cfg config.Transport, id config.Identity, name string, log *slog.Logger, frames *frameInfo) (*Network, error) {
	tc := tcp.Config{
		Keys: transportKeys(id), Cluster: id.ID, Name: name, Streams: streams(&cfg), Bytes: cfg.Window.Bytes,
		TotalBytes: max(cfg.Arena.Bytes/2, cfg.Window.Bytes), Log: log, OwnCRC: ownCRC, TLSOptional: cfg.TLSOptional,
		Session: frames.Session, MapEpoch: frames.MapEpoch,
	}
	if cfg.Sockets != nil {
		tc.Dial, tc.Streams = cfg.Sockets.Dial, 1 // more are no faster there
	}
	var err error
	if tc.TLS, err = cfg.LoadTLS(); err != nil {
		return nil, err
	}
	more := streamMemory(&cfg)
	a, err := arena.New(arena.Config{Bytes: cfg.Arena.Bytes + more})
	if err != nil {
		return nil, fmt.Errorf("transport.arena of %v: %w", cfg.Arena, err)
	}
	n := &Network{Arena: a, streams: more, cluster: id.ID}
	tc.OnFailedSetUp = func() { _ = n.refresh(log) } // the next check would come after the session's end, and reports an error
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
	case cfg.Mode == config.ModeAuto && cfg.TLSCert != "":
		n.why = errors.New("TLS is on, and an RDMA device does not encrypt")
		return nil
	}
	fc := rdma.Config{Memory: n.Arena, Devices: cfg.Devices, Log: log, Busy: cfg.Poll == config.PollBusy, Timers: verbs.DefaultTimers, Settings: func(device string) rdma.Settings { return settings(&cfg, device) }}
	fc.Timers.Timeout = verbs.TimeoutCode(cfg.AckTimeout.Duration)
	if cfg.Mode == config.ModeRoCE {
		addrs, err := parseAddrs(cfg.Devices)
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

// Copied returns how many bytes of payload were copied into packets so far, because the ports of DPDK could not send them from their place.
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
		emitEach(emit, "rfs_roce_packets_total", map[string]int64{"sent": st.Sent, "resent": st.Again, "received": st.Received, "duplicate": st.Duplicate,
			"marked": st.Marked, "strange": st.Strange, "damaged": st.Damaged, "unsent": st.Unsent, "missed": st.Missed}, node, name)
		emit("rfs_roce_window_bytes", float64(st.Window), node, name)
		emitEach(emit, "rfs_roce_payload_bytes_total", map[string]int64{"in place": st.Lent, "copied": st.Copied}, node, name)
	}
}

// settings returns how the packets of an RDMA device are sent.
func settings(cfg *config.Transport, device string) rdma.Settings {
	var own config.Device
	for _, d := range cfg.Device {
		if d.Name == device {
			own = d
		}
	}
	class, level, gid := own.Settings(cfg)
	return rdma.Settings{TrafficClass: uint8(class), ServiceLevel: uint8(level), GIDIndex: gid, PKey: uint16(cfg.PKey)}
}

// streams returns the number of links to each peer: at least two for each rail.
func streams(cfg *config.Transport) int {
	if cfg.Streams != 0 {
		return cfg.Streams
	}
	rails := len(cfg.Devices)
	if cfg.DPDK != nil {
		rails = len(cfg.DPDK.Devices)
	}
	return min(max(4, 2*rails), 16)
}

// parseAddrs returns the devices of mode "roce", which are addresses of this machine; nil: all of them.
func parseAddrs(devices []string) (addrs []netip.Addr, err error) {
	for _, d := range devices {
		a, err := netip.ParseAddr(d)
		if err != nil {
			return nil, fmt.Errorf(`transport.devices: %q is no address of this machine, which transport.mode "roce" wants: %w`, d, err)
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
}

// Devices returns the RDMA devices that a process with this configuration could use, to ask what they are. With mode "roce" they are
// addresses of this machine. Ports of DPDK are shown as they are configured.
func Devices(cfg *config.Transport) (verbs.Provider, error) {
	if cfg.DPDK != nil {
		c, err := portsOf(cfg.DPDK)
		return roce.New(dpdk.Listing(c)), err
	}
	if cfg.Mode != config.ModeRoCE {
		lib, err := verbs.Library()
		if err != nil {
			return nil, err
		}
		return lib, nil
	}
	addrs, err := parseAddrs(cfg.Devices)
	if err != nil {
		return nil, err
	}
	return roce.New(udp.Listing{Carriers: udp.Carriers{Addrs: addrs}}), nil
}

// Paths returns the port and the GID by which each rail of a process with this configuration reaches a peer.
func Paths(cfg *config.Transport, r discover.Route, ports []discover.Port) (paths []discover.Path, err error) {
	fc := rdma.Config{Devices: cfg.Devices, Settings: func(device string) rdma.Settings { return settings(cfg, device) }}
	if cfg.DPDK != nil {
		fc.Devices = nil
		for _, p := range ports {
			fc.Devices = append(fc.Devices, p.Device)
		}
	}
	for rail := range max(1, len(fc.Devices)) {
		p, e := fc.Path(r, rail, ports)
		if e != nil {
			err = errors.Join(err, e)
			continue
		}
		paths = append(paths, p)
	}
	return paths, err
}

// anyDevice returns an error if this machine has no RDMA device.
func anyDevice() error {
	lib, err := verbs.Library()
	if err != nil {
		return err
	}
	names, err := lib.Devices()
	if err == nil && len(names) == 0 {
		err = fmt.Errorf("%w: `rfs net devices` lists them; use \"auto\" or \"tcp\"", verbs.ErrNoDevice)
	}
	return err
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
	return errors.Join(err, n.Arena.Close())
}

// Links counts the links that are up by carrier, but for those within the host, and says why one of them uses TCP.
func (n *Network) Links() (rdma, tcp int64, whyTCP string) {
	st := n.Transport.Stats()
	return st.LinksRDMA, st.LinksTCP, n.reason(n.Transport, "tcp")
}

// reason returns the reason why a connection, or the transport, has this carrier.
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

// ownCRC reports whether an operation brings its own checksums of the payload, so that
// the transport computes none. PREPARE and the reply of READ have one for each block,
// which the target and the client check. PROBE and OpTest belong to rfs-bench, whose payload must
// cost the same as theirs.
func ownCRC(op wire.Op) bool {
	return op == wire.OpPrepare || op == wire.OpRead || op == wire.OpProbe || op == wire.OpTest
}
