package harness

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// Daemons describe a cluster of rfsd processes with a pool of ec:4+2.
type Daemons struct {
	Program   string // path of rfsd
	Targets   []int  // for each daemon, its number of targets
	Replicas  int    // so many of the first daemons have a metadata replica; 0 is 1
	Capacity  int64  // of each target in bytes; 0 is the default of rfsd
	Slots     int    // of the pool; 0 is the default of rfsd
	Unit      uint32 // of the pool in bytes; 0 is the default of rfsd
	Netns     Netns  // in which the daemons run
	Host      string // their IP address in Netns; if it is empty, they use free ports on loopback
	TCPOnly   bool   // daemons and clients have the transport mode "tcp"
	Transport string // more lines for the section [transport] of rfsd.toml

	Data *DataNetwork // optional
}

// daemons are the processes of a cluster.
type daemons struct {
	Daemons
	dir     string
	running []*Server
}

// path returns the path of a file of daemon i.
func (d *daemons) path(i int, name string) string {
	return filepath.Join(d.dir, fmt.Sprint("d", i), name)
}

// create starts a new cluster, and returns the configuration of its clients.
func (d *daemons) create(ctx context.Context) (client config.Client, err error) {
	addresses, err := d.addresses()
	if err != nil {
		return client, err
	}
	client = config.DefaultClient()
	client.Meta, client.KeyFile = addresses[:max(d.Replicas, 1)], filepath.Join(d.dir, "key")
	if d.TCPOnly {
		client.Transport.Mode = config.ModeTCP
	}
	if d.Netns != Here {
		client.Transport.Sockets = d.Netns
	}
	err = config.NewIdentity().Write(client.KeyFile)
	for i, address := range addresses {
		err = errors.Join(err, d.configure(i, address, client))
	}
	if err != nil {
		return client, err
	}
	if err := d.start(); err != nil {
		return client, err
	}
	return client, d.initialize(ctx, client)
}

// addresses returns a different address for each daemon.
func (d *daemons) addresses() (list []string, err error) {
	for len(list) < len(d.Targets) && err == nil {
		address := net.JoinHostPort(d.Host, fmt.Sprint(7440+len(list)))
		if d.Host == "" {
			address, err = FreeAddress()
		}
		if !slices.Contains(list, address) {
			list = append(list, address)
		}
	}
	return list, err
}

const daemonConfig = `[cluster]
key_file = %q
meta = ["%s"]
[node]
roles = [%s]
failure_domain = "host%d"
listen = %q
advertise = %q
socket = %q
state_dir = %q
[meta]
dir = %q
[http]
listen = ""
[log]
level = "warn"
[transport]
mode = %q
%s
`

// configure makes the directories and the rfsd.toml of daemon i.
func (d *daemons) configure(i int, address string, client config.Client) error {
	var roles []string
	if i < len(client.Meta) {
		roles = append(roles, `"meta"`)
	}
	if d.Targets[i] > 0 {
		roles = append(roles, `"storage"`)
	}
	mode, lines := client.Transport.Mode, d.Transport
	if n := d.dataNetwork(i); n != nil {
		mode, lines = n.Mode, n.daemonLines(address)
	}
	meta := strings.Join(client.Meta, `", "`)
	text := fmt.Appendf(nil, daemonConfig, client.KeyFile, meta, strings.Join(roles, ", "), i, address, address,
		d.path(i, "sock"), d.path(i, "state"), d.path(i, "meta"), mode, lines)
	err := os.Mkdir(d.path(i, ""), 0o700)
	for t := range d.Targets[i] {
		dir := d.path(i, fmt.Sprint("target", t))
		text = fmt.Appendf(text, "[[storage.target]]\ndir = %q\ncapacity = \"%dB\"\n", dir, d.Capacity)
		err = errors.Join(err, os.Mkdir(dir, 0o700))
	}
	return errors.Join(err, os.WriteFile(d.path(i, "rfsd.toml"), text, 0o600))
}

// initialize forms the cluster, waits for all targets, and makes the pool.
func (d *daemons) initialize(ctx context.Context, client config.Client) (err error) {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	targets := 0
	for _, n := range d.Targets {
		targets += n
	}
	for i, s := range d.running {
		if err := s.Await(ctx, func() error { _, err := os.Stat(d.path(i, "sock")); return err }); err != nil {
			return err
		}
	}
	client.Transport.Mode = config.ModeTCP // the RDMA devices of this machine do not reach into a namespace
	c, err := node.Connect(client, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	if err := retry(ctx, func() error { _, err := c.Meta.ClusterInit(ctx); return err }); err != nil {
		return err
	}
	err = retry(ctx, func() error {
		m, err := c.Meta.RefreshMap(ctx)
		if err == nil && m.UpTargets() < targets {
			return fmt.Errorf("%d of %d targets are up", m.UpTargets(), targets)
		}
		return err
	})
	if err == nil {
		_, err = c.Meta.CreatePool(ctx, attr.PoolSpec{Name: "default", Scheme: placement.Scheme{K: 4, M: 2}, Slots: d.Slots, Unit: d.Unit})
	}
	return err
}

func (d *daemons) start() error {
	for i := range d.Targets {
		if n := d.dataNetwork(i); n != nil && n.Mode == config.ModeAuto {
			return n.embed(d.path(i, "rfsd.toml"))
		}
		cmd := d.Netns.command(context.Background(), d.Program, "run", "--config", d.path(i, "rfsd.toml"))
		s, err := startServer(d.path(i, ""), "rfsd", cmd)
		if err != nil {
			return err
		}
		d.running = append(d.running, s)
	}
	return nil
}

func (d *daemons) stop() error {
	embedded, errs := d.Data.stop(), make([]error, len(d.running))
	var stops sync.WaitGroup
	for i, s := range d.running {
		stops.Go(func() { errs[i] = s.Stop() })
	}
	stops.Wait()
	d.running = nil
	return errors.Join(embedded, errors.Join(errs...))
}

// Pids returns the process IDs of a cluster of Daemons, in their order.
func (c *Cluster) Pids() (pids []int) {
	for _, s := range c.daemons.running {
		pids = append(pids, s.Pid())
	}
	return pids
}

// Restart shuts all Daemons down and starts them again. It returns the time of the start, before they serve.
func (c *Cluster) Restart() (time.Time, error) {
	if err := c.daemons.stop(); err != nil {
		return time.Time{}, err
	}
	return time.Now(), c.daemons.start()
}

// RemoveSockets removes the Unix sockets of the Daemons, so that new clients must use the network.
func (c *Cluster) RemoveSockets() (err error) {
	for i := range c.daemons.Targets {
		err = errors.Join(err, os.Remove(c.daemons.path(i, "sock")))
	}
	return err
}
