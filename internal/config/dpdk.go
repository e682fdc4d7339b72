package config

import (
	"fmt"
	"net/netip"
	"slices"
)

// ifAny returns a copy of d, or nil if it has no devices.
func (d DPDK) ifAny() *DPDK {
	if len(d.Devices) == 0 {
		return nil
	}
	return &d
}

func (p *problems) dpdk(mode string, d *DPDK) {
	n := len(d.Devices)
	if n == 0 {
		if mode == ModeDPDK {
			p.add("dpdk.devices", `is empty, and transport.mode is "dpdk": list the ports, as ["0000:3b:00.0"], which dpdk-devbind.py --status shows`)
		}
		return
	}
	if mode != ModeDPDK && mode != ModeAuto {
		p.add("dpdk.devices", fmt.Sprintf(`is given, and transport.mode is %q: want "dpdk" or "auto"`, mode))
	}
	for i, name := range d.Devices {
		if name == "" || slices.Index(d.Devices, name) < i {
			p.add(fmt.Sprintf("dpdk.devices[%d]", i), fmt.Sprintf("is %q: want another port", name))
		}
	}
	if len(d.Address) != n {
		p.add("dpdk.address", fmt.Sprintf("has %d addresses for %d devices: want one for each", len(d.Address), n))
	}
	for i, a := range d.Address {
		if x, err := netip.ParsePrefix(a); err != nil || !x.Addr().IsGlobalUnicast() {
			p.add(fmt.Sprintf("dpdk.address[%d]", i), fmt.Sprintf("is %q: want an address with the length of its network's prefix, as 10.1.0.7/24", a))
		}
	}
	if len(d.Gateway) != 0 && len(d.Gateway) != n {
		p.add("dpdk.gateway", fmt.Sprintf("has %d addresses for %d devices: want one for each, or none", len(d.Gateway), n))
	}
	for i, a := range d.Gateway {
		if x, err := netip.ParseAddr(a); err != nil || i < len(d.Address) && !contains(d.Address[i], x) {
			p.add(fmt.Sprintf("dpdk.gateway[%d]", i), fmt.Sprintf("is %q: want an address in the network of dpdk.address[%d]", a, i))
		}
	}
	if len(d.Cores) != 0 && len(d.Cores) != n {
		p.add("dpdk.cores", fmt.Sprintf("has %d processors for %d devices: want one for each, or none", len(d.Cores), n))
	}
	for i, c := range d.Cores {
		if c < 0 || c > 1023 || slices.Index(d.Cores, c) < i {
			p.add(fmt.Sprintf("dpdk.cores[%d]", i), fmt.Sprintf("is %d: want a processor that no other port has", c))
		}
	}
	p.between("dpdk.vlan", d.VLAN, 0, 4094, "1 to 4094, or 0 for none")
	p.between("dpdk.mtu", d.MTU, 1280, 9000, "1280 to 9000")
	if least := int64(n) * 32 << 20; d.Memory.Bytes < least || d.Memory.Bytes > 64<<30 {
		p.add("dpdk.memory", fmt.Sprintf("is %v: want at least %v for %d devices", d.Memory, Size{least}, n))
	}
}

// contains reports whether an address belongs to a network. It returns true for a malformed network, which is reported
// separately.
func contains(network string, a netip.Addr) bool {
	x, err := netip.ParsePrefix(network)
	return err != nil || x.Contains(a)
}
