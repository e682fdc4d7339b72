package node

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
	"time"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/internal/vfs"
	"rfs/node/health"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// DevOptions describe an embedded cluster. The zero value means 3 metadata
// replicas, 7 nodes with a target each, and a pool "default" of ec:4+2.
type DevOptions struct {
	// Dir is the directory of the cluster's data. Default: a new temporary directory, removed by Close.
	Dir string
	// Replicas is the number of metadata replicas (default 3). Targets is the number of storage nodes, each with one
	// target (default 7).
	Replicas, Targets int
	// Groups is the number of Raft groups of the metadata service. Default 1. All have their replicas in the same
	// daemons.
	Groups int
	// Scheme of the pool "default". Default "ec:4+2".
	Scheme string
	// Slots of the pool. Default 64.
	Slots int
	// Unit and Cell of the pool in bytes. Defaults: rfs.DefaultUnit, rfs.DefaultCell.
	Unit, Cell uint32
	// Capacity of each target in bytes. Default: 95% of the free space, divided among all targets.
	Capacity int64
	// Disk is the file system of the targets' directories; nil is the operating system's.
	Disk vfs.FS
	// TargetLease and SessionLease of the metadata service. Defaults: 6 s, 30 s.
	TargetLease, SessionLease time.Duration
	Log                       *slog.Logger // default: none
	// HTTP is the address of the status page and /metrics, which the first replica serves. Default: none.
	HTTP string

	change *devChange // for tests; a pointer, so that DevOptions stay comparable
}

// devChange is called before storage node i starts.
type devChange func(i int, d *Daemon)

func (o *DevOptions) defaults() {
	o.Replicas = cmp.Or(o.Replicas, 3)
	o.Targets = cmp.Or(o.Targets, 7)
	o.Scheme = cmp.Or(o.Scheme, "ec:4+2")
	o.Slots = cmp.Or(o.Slots, 64)
	o.TargetLease = cmp.Or(o.TargetLease, 6*time.Second)
	o.SessionLease = cmp.Or(o.SessionLease, 30*time.Second)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
}

// A DevCluster is a whole cluster in this process. Its daemons are as separate as
// processes: each has its own transport, arena and sockets. Only one goroutine at a
// time may call its methods.
type DevCluster struct {
	opts     DevOptions
	id       config.Identity
	sockets  config.Sockets // nil means the operating system's sockets
	metaDisk pebblevfs.FS   // the replicas' file system; nil means the operating system's
	temp     bool
	replicas []*Daemon // nil while stopped
	targets  []*Daemon
	ids      []rfs.TargetID // each storage node's target; zero until its first start
	admin    *Cluster
}

// Dev starts an embedded cluster and returns when its pool can be written.
//
//	DIR/cluster.key, client.toml     as on a real node
//	DIR/meta1 .. meta3               metadata replicas: state directory, Raft log and state, socket
//	DIR/node1 .. node7               storage nodes: state directory, target, socket
func Dev(ctx context.Context, o DevOptions) (d *DevCluster, err error) {
	o.defaults()
	scheme, err := placement.ParseScheme(o.Scheme)
	if err != nil {
		return nil, err
	}
	d = &DevCluster{opts: o, sockets: config.SocketsOf(ctx), replicas: make([]*Daemon, o.Replicas), targets: make([]*Daemon, o.Targets), ids: make([]rfs.TargetID, o.Targets)}
	if d.sockets != nil && o.Dir == "" { // a simulated cluster keeps its disks in memory, unless the test sets Dir
		d.metaDisk, d.opts.Disk = pebblevfs.NewMem(), cmp.Or[vfs.FS](o.Disk, vfs.NewDisk(0))
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, d.Close())
			d = nil
		}
	}()
	if err := d.prepare(); err != nil {
		return d, err
	}
	for i := range d.replicas {
		if err := d.StartMeta(ctx, i); err != nil {
			return d, err
		}
	}
	if d.admin, err = connect.OpenAs(d.ClientConfig(), d.id, o.Log); err != nil {
		return d, err
	}
	if _, err := d.admin.Meta.ClusterInit(ctx); err != nil && !errors.Is(err, rfs.ErrExist) { // the replicas may belong to a cluster already
		return d, err
	}
	for i := range d.targets {
		if err := d.StartTarget(ctx, i); err != nil {
			return d, err
		}
	}
	if _, err := d.WaitMap(ctx, func(m *placement.Map) bool { return m.UpTargets() >= o.Targets }); err != nil {
		return d, err
	}
	if err := d.createPool(ctx, scheme); err != nil {
		return d, err
	}
	return d, d.addGroups(ctx)
}

// addGroups adds the Raft groups that the cluster lacks.
func (d *DevCluster) addGroups(ctx context.Context) error {
	if d.opts.Groups <= 1 {
		return nil
	}
	have, err := d.admin.Meta.Groups(ctx)
	have = slices.DeleteFunc(have, func(g attr.Group) bool { return g.State == attr.GroupNew })
	for n := len(have); err == nil && n < d.opts.Groups; n++ {
		_, err = d.admin.Meta.AddGroup(ctx)
	}
	return err
}

// prepare makes the directory and reads or makes the cluster's identity.
func (d *DevCluster) prepare() (err error) {
	if d.opts.Dir == "" {
		if d.opts.Dir, err = os.MkdirTemp("", "rfs-"); err != nil {
			return err
		}
		d.temp = true
	}
	if d.opts.Dir, err = filepath.Abs(d.opts.Dir); err != nil {
		return err
	}
	if n := len(d.socket("node", len(d.targets))); n > 107 {
		return fmt.Errorf("directory %s: the path of a Unix socket below it would have %d bytes, and the limit is 107: choose a shorter directory", d.opts.Dir, n)
	}
	if err := os.MkdirAll(d.opts.Dir, 0o755); err != nil {
		return err
	}
	key := d.keyFile()
	if _, err := os.Stat(key); errors.Is(err, os.ErrNotExist) {
		names, err := os.ReadDir(d.opts.Dir)
		if err != nil {
			return err
		}
		if len(names) > 0 {
			return fmt.Errorf("directory %s holds %q and no embedded cluster: choose an empty directory", d.opts.Dir, names[0].Name())
		}
		if err := config.NewIdentity().Write(key); err != nil {
			return err
		}
	}
	d.id, err = config.ReadKey(key)
	return err
}

// createPool makes the pool "default" if it is missing, and waits until all slots of all pools can be written.
func (d *DevCluster) createPool(ctx context.Context, scheme placement.Scheme) error {
	m, err := d.admin.Meta.RefreshMap(ctx)
	if err != nil {
		return err
	}
	if p := m.PoolByName("default"); p != nil && p.Scheme != scheme {
		return fmt.Errorf("directory %s has a pool with the scheme %v, not %v: ask for that scheme, or choose another directory", d.opts.Dir, p.Scheme, scheme)
	} else if p == nil {
		_, err = d.admin.Meta.CreatePool(ctx, attr.PoolSpec{Name: "default", Scheme: scheme, Slots: d.opts.Slots, Unit: d.opts.Unit, Cell: d.opts.Cell})
		if err != nil {
			return err
		}
	}
	_, err = d.WaitMap(ctx, func(m *placement.Map) bool {
		return len(m.Pools) > 0 && !slices.ContainsFunc(m.Pools, func(p placement.Pool) bool { return health.CountSlots(m, &p).Blocked > 0 })
	})
	return err
}

// Replace drains storage node i, which may be stopped: other nodes take its place in
// every slot and rebuild its shards. It returns when no slot names the node any more.
func (d *DevCluster) Replace(ctx context.Context, i int) error {
	if err := d.admin.Meta.Drain(ctx, d.ids[i], false); err != nil {
		return err
	}
	_, err := d.WaitMap(ctx, func(m *placement.Map) bool { return m.Positions(d.ids[i]) == 0 })
	return err
}

// capacity returns the bytes that each target may use.
func (d *DevCluster) capacity() int64 {
	if d.opts.Capacity != 0 {
		return d.opts.Capacity
	}
	u, err := vfs.OS.Usage(d.opts.Dir)
	if err != nil {
		return 0
	}
	return max(u.Avail/20*19/int64(len(d.targets)), chunkstore.MinCapacity)
}

// HTTPAddr returns the address of the status page, or nil. The first replica must be running.
func (d *DevCluster) HTTPAddr() net.Addr { return d.replicas[0].HTTPAddr() }

// Dir returns the directory of the cluster's data.
func (d *DevCluster) Dir() string { return d.opts.Dir }

func (d *DevCluster) keyFile() string { return filepath.Join(d.opts.Dir, "cluster.key") }

// socket returns the socket path of daemon i, counting from 0. kind is "meta" or "node".
func (d *DevCluster) socket(kind string, i int) string {
	return filepath.Join(d.opts.Dir, fmt.Sprintf("%s%d", kind, i+1), "sock")
}

func (d *DevCluster) metaAddresses() (out []string) {
	for i := range d.opts.Replicas {
		out = append(out, "unix:"+d.socket("meta", i))
	}
	return out
}

// ClientConfig returns the configuration for a client of the cluster.
func (d *DevCluster) ClientConfig() config.Client {
	c := config.DefaultClient()
	c.Meta, c.KeyFile, c.Transport.Sockets = d.metaAddresses(), d.keyFile(), d.sockets
	return c
}

// daemon returns the configuration of daemon i. kind is "meta" or "node".
func (d *DevCluster) daemon(kind string, i int) config.Daemon {
	c := config.DefaultDaemon()
	dir := filepath.Dir(d.socket(kind, i))
	c.Cluster = config.Cluster{KeyFile: d.keyFile(), Meta: d.metaAddresses()}
	c.Node.FailureDomain = fmt.Sprintf("%s%d", kind, i+1)
	c.Node.Socket, c.Node.Advertise = d.socket(kind, i), "unix:"+d.socket(kind, i)
	c.Node.StateDir = filepath.Join(dir, "state")
	c.HTTP.Listen, c.Transport.Sockets = "", d.sockets
	c.Transport.Mode = config.ModeTCP // the daemons use Unix sockets, so a device's buffers would be wasted memory
	c.Meta = config.Meta{Dir: filepath.Join(dir, "raft"),
		TargetLease: config.Duration{Duration: d.opts.TargetLease}, SessionLease: config.Duration{Duration: d.opts.SessionLease}}
	return c
}

// StartMeta starts metadata replica i, counting from 0.
func (d *DevCluster) StartMeta(ctx context.Context, i int) (err error) {
	if d.replicas[i] != nil {
		return nil
	}
	c := d.daemon("meta", i)
	c.Node.Roles = []string{config.RoleMeta}
	if i == 0 {
		c.HTTP = config.HTTP{Listen: d.opts.HTTP, Names: true}
	}
	c.Transport.Arena, c.Transport.Window = config.Size{Bytes: 64 << 20}, config.Size{Bytes: 16 << 20}
	d.replicas[i], err = startNamed(ctx, c, d.id, d.opts.Log, func(dm *Daemon) { dm.metaDisk = d.metaDisk })
	return err
}

// StartTarget starts storage node i, counting from 0.
func (d *DevCluster) StartTarget(ctx context.Context, i int) (err error) {
	if d.targets[i] != nil {
		return nil
	}
	c := d.daemon("node", i)
	c.Node.Roles, c.Node.Cache = []string{config.RoleStorage}, config.Size{Bytes: 16 << 20}
	c.Transport.Arena, c.Transport.Window = config.Size{Bytes: 96 << 20}, config.Size{Bytes: 32 << 20}
	c.Storage.Targets = []config.Target{{Dir: filepath.Join(filepath.Dir(c.Node.Socket), "t0"), Capacity: config.Size{Bytes: d.capacity()}}}
	if err := os.MkdirAll(c.Storage.Targets[0].Dir, 0o755); err != nil {
		return err
	}
	d.targets[i], err = startNamed(ctx, c, d.id, d.opts.Log, func(dm *Daemon) {
		dm.disk = cmp.Or(d.opts.Disk, dm.disk)
		if d.opts.change != nil {
			(*d.opts.change)(i, dm)
		}
	})
	if err != nil {
		return err
	}
	b := d.targets[i].bays[0]
	select {
	case <-b.attempted:
	case <-ctx.Done():
		return ctx.Err()
	}
	if err = b.failure(); err != nil {
		return errors.Join(fmt.Errorf("%s: %w", c.Node.FailureDomain, err), d.StopTarget(i))
	}
	d.ids[i] = *b.id.Load()
	return nil
}

func startNamed(ctx context.Context, c config.Daemon, id config.Identity, log *slog.Logger, change ...func(*Daemon)) (*Daemon, error) {
	dm, err := start(ctx, c, id, log.With("daemon", c.Node.FailureDomain), change...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.Node.FailureDomain, err)
	}
	return dm, nil
}

// StopMeta stops metadata replica i.
func (d *DevCluster) StopMeta(i int) error { return stopDaemon(&d.replicas[i]) }

// StopTarget stops storage node i cleanly.
func (d *DevCluster) StopTarget(i int) error { return stopDaemon(&d.targets[i]) }

func stopDaemon(dm **Daemon) error {
	if *dm == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	err := (*dm).Stop(ctx)
	*dm = nil
	return err
}

// Target returns the daemon of storage node i, or nil while it is stopped.
func (d *DevCluster) Target(i int) *Daemon { return d.targets[i] }

// Meta returns the daemon of replica i, or nil while it is stopped.
func (d *DevCluster) Meta(i int) *Daemon { return d.replicas[i] }

// WatchKeys makes all running daemons watch the cluster's key file, and reload it when it changes.
func (d *DevCluster) WatchKeys() error {
	for _, dm := range slices.Concat(d.replicas, d.targets) {
		if dm == nil {
			continue
		}
		if err := dm.Reload(config.Daemon{Cluster: config.Cluster{KeyFile: d.keyFile()}}); err != nil {
			return err
		}
		dm.WatchKeys()
	}
	return nil
}

// Admin returns the connection that the DevCluster itself uses.
func (d *DevCluster) Admin() *Cluster { return d.admin }

// Connect returns a new connection to the cluster. The caller must close it before closing the cluster.
func (d *DevCluster) Connect() (*Cluster, error) {
	return connect.OpenAs(d.ClientConfig(), d.id, d.opts.Log)
}

// WaitMap waits for a cluster map for which ok returns true.
func (d *DevCluster) WaitMap(ctx context.Context, ok func(*placement.Map) bool) (*placement.Map, error) {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for {
		m, err := d.admin.Meta.RefreshMap(ctx)
		if err == nil && ok(m) {
			return m, nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return m, fmt.Errorf("waiting for the cluster map to change: %w", errors.Join(context.Cause(ctx), err))
		}
	}
}

// WaitUp waits until exactly n targets are up.
func (d *DevCluster) WaitUp(ctx context.Context, n int) error {
	_, err := d.WaitMap(ctx, func(m *placement.Map) bool { return m.UpTargets() == n })
	return err
}

// WaitSynced waits until every member of every slot is up and in sync.
func (d *DevCluster) WaitSynced(ctx context.Context) error {
	_, err := d.WaitMap(ctx, func(m *placement.Map) bool {
		return !slices.ContainsFunc(m.Pools, func(p placement.Pool) bool { return !m.InSync(&p) })
	})
	return err
}

// Close stops everything, and removes the data if it was temporary.
func (d *DevCluster) Close() error {
	var errs []error
	if d.admin != nil {
		errs = append(errs, d.admin.Close())
	}
	for i := range d.targets {
		errs = append(errs, d.StopTarget(i))
	}
	for i := range d.replicas {
		errs = append(errs, d.StopMeta(i))
	}
	if d.temp {
		errs = append(errs, os.RemoveAll(d.opts.Dir))
	}
	return errors.Join(errs...)
}
