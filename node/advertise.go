package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/config"
	"rfs/transport"
	"rfs/transport/wire"
)

// advertiseEvery is the interval at which a daemon dials its own address.
const advertiseEvery = time.Minute

// CheckAdvertise returns an error if the advertised address is a loopback address such as "localhost", although a
// metadata replica is on another machine.
func CheckAdvertise(cfg config.Daemon) error {
	if !isLoopback(cfg.Node.Advertise) {
		return nil
	}
	for _, m := range cfg.Cluster.Meta {
		if network, _ := config.SplitAddress(m); network == "tcp" && !isLoopback(m) && !isOwnAddress(m) {
			return fmt.Errorf("node.advertise is %q, which leads every other machine to itself: give the name or address by which other machines reach this one", cfg.Node.Advertise)
		}
	}
	return nil
}

// isLoopback reports whether host:port is "localhost" or a loopback IP address. It does not resolve names, because a
// host's name may resolve to loopback on that host and still work from others.
func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	ip := net.ParseIP(host)
	return err == nil && (host == "localhost" || ip != nil && ip.IsLoopback())
}

// isOwnAddress reports whether host:port is an address of this machine.
func isOwnAddress(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	ips, err := net.LookupIP(host)
	own, oerr := net.InterfaceAddrs()
	return errors.Join(err, oerr) == nil && !slices.ContainsFunc(ips, func(ip net.IP) bool {
		return !ip.IsLoopback() && !slices.ContainsFunc(own, func(a net.Addr) bool {
			n, ok := a.(*net.IPNet)
			return ok && n.IP.Equal(ip)
		})
	})
}

// watchAdvertise periodically checks that this daemon is reachable at its advertised address, until ctx ends.
func (d *Daemon) watchAdvertise(ctx context.Context) {
	if network, _ := config.SplitAddress(d.cfg.Node.Advertise); network != "tcp" || d.cfg.Transport.Mode == config.ModeRDMA {
		return
	}
	for ctx.Err() == nil {
		err := CheckAdvertise(d.cfg)
		if err == nil {
			err = d.dialAdvertised(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		was := d.advertiseErr.Swap(&err)
		if err != nil && (was == nil || *was == nil || (*was).Error() != err.Error()) {
			d.log.Error("other machines may not reach this daemon", "err", err)
		}
		pause.For(ctx, advertiseEvery)
	}
}

// dialAdvertised dials the advertised address as other machines do, and checks that this daemon answers.
func (d *Daemon) dialAdvertised(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	wrong := func(err error) error {
		return fmt.Errorf("node.advertise is %q, which does not lead here: %w: correct it, or open the firewall", d.cfg.Node.Advertise, err)
	}
	conn, err := d.network.Transport.Dial(ctx, transport.Addr{Network: "tcp", Address: d.cfg.Node.Advertise})
	if err != nil {
		return wrong(err)
	}
	defer conn.Close()
	for _, b := range d.bays {
		id := b.id.Load()
		if id == nil {
			continue
		}
		rep, err := conn.Call(ctx, wire.OpTargetStat, wire.AppendCommon(nil, &wire.Common{Target: *id}), nil, nil)
		if err != nil {
			return wrong(err)
		}
		if rep.Status == wire.StatusNotFound || rep.Status == wire.StatusUnknownOp {
			return wrong(errors.New("another daemon answers there"))
		}
		return nil
	}
	return nil
}
