package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/carrier"
	"rfs/internal/base/parallel"
	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
	"rfs/transport"
	"rfs/verbs/discover"
)

// callLimit is the time for which a worker waits for a server.
const callLimit = 20 * time.Second

var quiet = slog.New(slog.DiscardHandler)

// A cluster is a worker's own connection to the rfs cluster, beside that of the node's mount.
type cluster struct {
	dir, name string // the run's first directory, and the node's directory in it

	conn     *node.Cluster
	run, own rfs.InodeID // the inodes of dir and name
	pool     rfs.PoolID
	session  *client.FS
	tcp      *node.Network // without RDMA

	Cluster
	addrs    []transport.Addr // by server
	carriers []string         // by server, as the node is configured
	network  *node.Network    // the network on which lines were dialed
	lines    []transport.Conn // by server
	disks    []DiskSample     // samples of the current phase
}

// open connects to the cluster in the node's configuration, and checks that the run's directory is in that cluster.
func (c *cluster) open(ctx context.Context, path string) error {
	if c.conn != nil {
		return nil
	}
	cfg, err := config.LoadClient(path)
	if err != nil {
		return err
	}
	cfg.DirSync, cfg.Transport.Streams = true, max(cfg.Transport.Streams, 2*len(cfg.Transport.Devices), 4)
	cfg.Transport.Arena.Bytes = max(cfg.Transport.Arena.Bytes, 2*allDepth*probeLen)
	if cfg.Transport.DPDK != nil { // its ports belong to the mount
		cfg.Transport.DPDK, cfg.Transport.Mode = nil, config.ModeTCP
	}
	run, err1 := stat(c.dir)
	own, err2 := stat(filepath.Join(c.dir, c.name))
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if c.conn, err = node.Connect(cfg, quiet); err != nil {
		return err
	}
	a, err := c.conn.Meta.Lookup(ctx, rfs.InodeID(run.Ino), c.name)
	if err == nil && uint64(a.Inode) != own.Ino || errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrNotDir) || errors.Is(err, rfs.ErrStale) {
		return fmt.Errorf("%s is not in the cluster of the configuration: name that of its mount with --config", filepath.Dir(c.dir))
	}
	c.run, c.own, c.pool = rfs.InodeID(run.Ino), a.Inode, a.Layout.Pool
	return err
}

// describe returns the servers and targets of the pool that has the run's files.
func (c *cluster) describe(ctx context.Context, path string) (out Cluster, err error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	if err := c.open(ctx, path); err != nil {
		return out, err
	}
	m, err := c.conn.Meta.RefreshMap(ctx)
	if err != nil {
		return out, err
	}
	if len(m.Pools) == 0 {
		return out, errors.New("the cluster has no pool")
	}
	p := cmp.Or(m.Pool(c.pool), &m.Pools[0])
	out = Cluster{Pool: p.Name + " (" + p.Scheme.String() + ")", K: int(p.Scheme.K), M: int(p.Scheme.M)}
	names, member := m.TargetNames(), map[rfs.TargetID]bool{}
	for i := range p.Slots {
		for _, id := range p.Slots[i].Members {
			member[id] = true
		}
	}
	targets := slices.SortedFunc(slices.Values(m.Targets), func(a, b placement.Target) int { return cmp.Compare(names[a.ID], names[b.ID]) })
	servers := map[rfs.NodeID]int{}
	for _, t := range targets {
		if t.State != placement.Up {
			out.Down = append(out.Down, names[t.ID])
		}
		if !member[t.ID] || t.State != placement.Up {
			continue
		}
		if _, ok := servers[t.Node]; !ok {
			servers[t.Node], out.Servers = len(out.Servers), append(out.Servers, m.Node(t.Node).Name)
		}
		out.Targets = append(out.Targets, Target{t.ID, names[t.ID], servers[t.Node], t.Since})
	}
	if len(out.Targets) == 0 {
		return out, fmt.Errorf("no target of pool %s is up", p.Name)
	}
	return out, nil
}

// connect reaches all servers as the node's configuration says.
func (c *cluster) connect(ctx context.Context, path string, to Cluster) (l Links, err error) {
	limited, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	if err := c.open(limited, path); err != nil {
		return l, err
	}
	m, err := c.conn.Meta.RefreshMap(limited)
	if err != nil {
		return l, err
	}
	c.Cluster, c.addrs = to, make([]transport.Addr, len(to.Servers))
	for _, t := range to.Targets {
		if n := m.NodeOf(t.ID); n != nil {
			c.addrs[t.Server] = n.Addr
		}
	}
	if err := c.dial(ctx, Way{}); err != nil {
		return l, err
	}
	c.carriers = make([]string, len(c.lines))
	l = Links{Carriers: c.carriers, WhyTCP: make([]string, len(c.lines))}
	if d := c.conn.Config.Transport.Devices; len(d) > 1 {
		l.Rails = d
	}
	_ = parallel.For(len(c.lines), 32, func(i int) error {
		if l.Carriers[i] = carrier.Of(c.lines[i]); l.Carriers[i] == "tcp" {
			_, l.WhyTCP[i] = c.conn.Probe(ctx, c.addrs[i])
		}
		return nil
	})
	if !slices.Contains(l.Carriers, "unix") {
		l.Speed = linkSpeed(c.addrs[0])
	}
	return l, nil
}

// linkSpeed returns the speed, in bytes a second, of the interface that leads to an address. It returns 0 if that is
// unknown, and for virtual interfaces, whose stated speed means nothing.
func linkSpeed(to transport.Addr) float64 {
	peer, err := net.ResolveTCPAddr(to.Network, to.Address)
	if err != nil {
		return 0
	}
	route, err := discover.RouteTo(peer.AddrPort().Addr().Unmap())
	if err != nil {
		return 0
	}
	dir := "/sys/class/net/" + route.Netdev
	_, noDevice := os.Stat(dir + "/device")
	_, noBond := os.Stat(dir + "/bonding")
	b, _ := os.ReadFile(dir + "/speed")
	mbit, _ := strconv.Atoi(strings.TrimSpace(string(b)))
	if noDevice != nil && noBond != nil {
		return 0
	}
	return float64(max(mbit, 0)) * 1e6 / 8
}

// dial replaces the connections to the servers.
func (c *cluster) dial(ctx context.Context, way Way) (err error) {
	c.hangUp()
	if c.network = c.conn.Network; way.TCP {
		if c.tcp == nil {
			cfg := c.conn.Config.Transport
			cfg.Mode, cfg.Devices = config.ModeTCP, nil
			if c.tcp, err = node.OpenNetwork(cfg, c.conn.Identity, "rfs-bench", quiet); err != nil {
				return err
			}
		}
		c.network = c.tcp
	}
	c.lines = make([]transport.Conn, len(c.addrs))
	errs := make([]error, len(c.addrs))
	_ = parallel.For(len(c.addrs), 32, func(i int) error {
		errs[i] = c.dialServer(ctx, i, way)
		return nil
	})
	return cmp.Or(errs...)
}

func (c *cluster) dialServer(ctx context.Context, server int, way Way) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	conn, err := c.network.Transport.Dial(ctx, c.addrs[server])
	if err != nil {
		return fmt.Errorf("server %s: %w", c.Servers[server], err)
	}
	c.lines[server] = conn
	if r, ok := conn.(interface{ UseRail(int) bool }); way.Rail != nil && (!ok || !r.UseRail(*way.Rail)) {
		return fmt.Errorf("its configuration has no rail %d", *way.Rail)
	}
	_, err = c.probe(ctx, slices.IndexFunc(c.Targets, func(t Target) bool { return t.Server == server }), 0, nil, nil)
	if err == nil && way.Rail != nil && carrier.Of(conn) == "tcp" && c.carriers[server] == "rdma" {
		err = fmt.Errorf("this rail does not reach server %s: see `rfs net route %[1]s`", c.Servers[server])
	}
	return err
}

func (c *cluster) hangUp() {
	for _, l := range c.lines {
		if l != nil {
			_ = l.Close()
		}
	}
	c.lines = nil
}

func (c *cluster) close() error {
	c.hangUp()
	var errs []error
	if c.session != nil {
		ctx, cancel := context.WithTimeout(context.Background(), callLimit)
		defer cancel()
		errs = append(errs, c.session.Close(ctx))
	}
	if c.tcp != nil {
		errs = append(errs, c.tcp.Close())
	}
	if c.conn != nil {
		errs = append(errs, c.conn.Close())
	}
	return errors.Join(errs...)
}
