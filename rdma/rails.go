package rdma

import (
	"math"
	"net"
	"net/netip"
	"slices"

	"rfs/internal/host"
	"rfs/verbs/discover"
)

// FindRails is Config.FindRails for a connection on which Open has succeeded. Open accepts each result as local.
func (f *Fabric) FindRails(local, remote net.Addr) []netip.Prefix {
	if len(f.cfg.Devices) > 0 {
		return nil
	}
	route, err := routeOf(local, remote)
	if err != nil {
		return nil
	}
	f.mu.Lock()
	ports := f.ports
	f.mu.Unlock()
	if ports == nil {
		ports, _ = discover.Scan(f.cfg.Provider) // without ports there are no rails
	}
	return f.cfg.FindRails(route, ports)
}

// FindRails returns an IP address of each port that can share the load of a route's port, the route's source first. It
// takes only devices that have the same Settings as the route's, and finds nothing if Devices are named. With a limit
// on locked memory it keeps to one device, because each device locks the arena anew.
func (c *Config) FindRails(r discover.Route, ports []discover.Port) []netip.Prefix {
	first, err := discover.Choose(r, ports)
	if err != nil || len(c.Devices) > 0 {
		return nil
	}
	limited := host.LockableMemory() != math.MaxInt64
	return rails(r, slices.DeleteFunc(slices.Clone(ports), func(p discover.Port) bool {
		return p.Device != first.Device && (limited || c.settings(p.Device) != c.settings(first.Device))
	}), rateOf, addressesOf)
}
