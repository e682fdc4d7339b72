package connect

import (
	"errors"
	"fmt"
	"net/netip"

	"rfs/internal/config"
	"rfs/rdma"
	"rfs/verbs"
	"rfs/verbs/discover"
	"rfs/verbs/roce"
	"rfs/verbs/roce/dpdk"
	"rfs/verbs/roce/udp"
)

// Transports describes the transports that this process can use, for logs and reports.
func Transports() string {
	if _, err := verbs.Library(); err != nil {
		return fmt.Sprintf("tcp, unix; not rdma: %v", err)
	}
	return "rdma, tcp, unix"
}

// Devices lists the RDMA devices that a process with this configuration could use. In mode "roce" they are addresses
// of this machine. DPDK ports are listed as configured, and are not opened.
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
	addrs, err := roceAddrs(cfg.Devices)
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

// FoundRails returns the addresses of the ports that links use beside the route's, if the peer has a port in the same
// subnet.
func FoundRails(cfg *config.Transport, r discover.Route, ports []discover.Port) []netip.Prefix {
	fc := rdma.Config{Devices: cfg.Devices, Settings: func(device string) rdma.Settings { return settings(cfg, device) }}
	found := fc.FindRails(r, ports)
	return found[min(1, len(found)):]
}

// settings returns the traffic class, service level, GID and partition that are configured for an RDMA device.
func settings(cfg *config.Transport, device string) rdma.Settings {
	var entry config.Device
	for _, d := range cfg.Device {
		if d.Name == device {
			entry = d
		}
	}
	class, level, gid := entry.Settings(cfg)
	return rdma.Settings{TrafficClass: uint8(class), ServiceLevel: uint8(level), GIDIndex: gid, PKey: uint16(cfg.PKey)}
}

// roceAddrs parses the devices of mode "roce", which are addresses of this machine. A nil result means all addresses.
func roceAddrs(devices []string) (addrs []netip.Addr, err error) {
	for _, d := range devices {
		a, err := netip.ParseAddr(d)
		if err != nil {
			return nil, fmt.Errorf(`transport.devices: %q is no address of this machine, which transport.mode "roce" wants: %w`, d, err)
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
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
