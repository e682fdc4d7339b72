package connect

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"

	"rfs/internal/config"
	"rfs/rdma"
	"rfs/verbs/roce"
	"rfs/verbs/roce/dpdk"
)

// usePorts opens the configured DPDK ports, and makes them the devices of fc.
func (n *Network) usePorts(fc *rdma.Config, cfg *config.Transport, log *slog.Logger) error {
	if cfg.DPDK == nil {
		return errors.New("only daemons, mounts and copies use the ports of DPDK")
	}
	c, err := portsOf(cfg.DPDK)
	if err != nil {
		return err
	}
	c.Log = log
	if n.ports, err = dpdk.Open(c); err != nil {
		return err
	}
	fc.Provider, fc.Changed = roce.New(n.ports), n.ports.Changed()
	fc.Devices, err = n.ports.Names()
	return err
}

func portsOf(cfg *config.DPDK) (c dpdk.Config, err error) {
	c = dpdk.Config{MTU: cfg.MTU, Memory: cfg.Memory.Bytes, NoHuge: cfg.NoHuge}
	for i, d := range cfg.Devices {
		p := dpdk.Port{Device: d, VLAN: cfg.VLAN, Core: -1}
		if p.Addr, err = netip.ParsePrefix(cfg.Address[i]); err != nil {
			return c, fmt.Errorf("dpdk.address: %w", err)
		}
		if len(cfg.Gateway) > 0 {
			if p.Gateway, err = netip.ParseAddr(cfg.Gateway[i]); err != nil {
				return c, fmt.Errorf("dpdk.gateway: %w", err)
			}
		}
		if len(cfg.Cores) > 0 {
			p.Core = cfg.Cores[i]
		}
		c.Ports = append(c.Ports, p)
	}
	return c, nil
}
