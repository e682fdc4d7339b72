package ondemand

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"rfs/internal/agent"
	"rfs/internal/config"
	"rfs/internal/vfs"
	"rfs/mount"
	"rfs/node"
)

// A member is a node of the cluster: a daemon and a mount in one process.
type member struct {
	name    string
	log     *slog.Logger
	spec    Cluster
	dir     string
	lock    *os.File // held while this process lives
	address string   // the daemon's address
	port    *os.File // reserves its port while this process lives
	daemon  *node.Daemon
	mount   *mount.Server
	made    bool // the member has created the mount point
}

// Serve runs the member on the named node. It carries out the keeper's orders until its input is closed or ctx ends,
// and then removes its mount and its data.
func Serve(ctx context.Context, name string, in io.Reader, out io.Writer, log *slog.Logger) (err error) {
	n := &member{name: name, log: log}
	answer := func(r reply, err error) error {
		if r.Node = name; err != nil {
			r.Err = err.Error()
		}
		return json.NewEncoder(out).Encode(r)
	}
	defer func() {
		left := n.end()
		_ = answer(reply{Done: "end"}, left) // the keeper may be dead
		err = errors.Join(err, left)
	}()
	orders := make(chan order)
	go func() {
		defer close(orders)
		agent.ReadOrders(ctx, in, orders)
	}()
	for {
		var failed <-chan struct{}
		if n.daemon != nil {
			failed = n.daemon.Failed()
		}
		select {
		case o, more := <-orders:
			if !more {
				return nil
			}
			r := reply{Done: o.Do}
			err := n.do(ctx, &o, &r)
			if err := answer(r, err); err != nil {
				return err
			}
		case <-failed:
			return n.daemon.Err()
		case <-ctx.Done():
			return nil
		}
	}
}

func (n *member) do(ctx context.Context, o *order, r *reply) (err error) {
	switch o.Do {
	case "prepare":
		r.Address, err = n.prepare(o)
		return err
	case "serve":
		return n.serve(ctx, o.Meta)
	case "mount":
		return n.mountSpace(ctx)
	case "clear":
		parent, err := n.clear(o.Spec.Dir)
		if err != nil {
			return err
		}
		return parent.Close()
	}
	return fmt.Errorf("unknown order %q: all nodes need the same release of rfs", o.Do)
}

// prepare makes the node's directory, and returns the address at which the daemon will serve.
func (n *member) prepare(o *order) (address string, err error) {
	n.spec = *o.Spec
	parent, err := n.clear(n.spec.Dir)
	if err != nil {
		return "", err
	}
	defer parent.Close()
	n.dir = n.spec.nodeDir(n.name)
	if err := os.Mkdir(n.dir, 0o700); err != nil {
		n.dir = ""
		return "", err
	}
	if n.lock, err = lockDir(n.dir); err != nil {
		return "", err
	}
	if err := os.WriteFile(n.keyFile(), []byte(o.Key), 0o600); err != nil {
		return "", err
	}
	var port int
	if port, n.port, err = reservePort(); err != nil {
		return "", err
	}
	n.address = net.JoinHostPort(ownAddress(n.name), strconv.Itoa(port))
	return n.address, nil
}

// clear removes the data that killed members have left in dir. It returns the directory open and locked, so that other
// members on this machine cannot clear it until the caller closes the file.
func (n *member) clear(dir string) (*os.File, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		_ = f.Close()
		return nil, err
	}
	clearLeftovers(dir, n.log)
	return f, nil
}

func (n *member) keyFile() string { return filepath.Join(n.dir, "cluster.key") }

// ownAddress returns an IP address at which other nodes can reach this one. It prefers a local address that the node's
// name or the host name resolves to, and falls back to the address of any interface.
func ownAddress(name string) string {
	own, _ := net.InterfaceAddrs()
	var ips []net.IP
	for _, a := range own {
		if a, ok := a.(*net.IPNet); ok && a.IP.IsGlobalUnicast() {
			ips = append(ips, a.IP)
		}
	}
	host, _ := os.Hostname()
	for _, name := range []string{name, host} {
		found, _ := net.LookupIP(name)
		for _, ip := range found {
			if slices.ContainsFunc(ips, ip.Equal) {
				return ip.String()
			}
		}
	}
	if len(ips) > 0 {
		return ips[0].String()
	}
	return "127.0.0.1"
}

// serve starts the daemon. If the node's address is listed in meta, the daemon also runs a metadata replica.
func (n *member) serve(ctx context.Context, meta []string) error {
	c := config.DefaultDaemon()
	c.Cluster = config.Cluster{KeyFile: n.keyFile(), Meta: meta}
	_, port, _ := net.SplitHostPort(n.address)
	c.Node = config.Node{Roles: []string{config.RoleStorage}, FailureDomain: n.name, Listen: ":" + port, Advertise: n.address,
		Socket: filepath.Join(n.dir, "sock"), StateDir: filepath.Join(n.dir, "state")}
	if slices.Contains(meta, n.address) {
		c.Node.Roles = append(c.Node.Roles, config.RoleMeta)
	}
	c.Meta.Dir, c.HTTP.Listen = filepath.Join(n.dir, "meta"), ""
	c.Node.Cache = config.Size{Bytes: 16 << 20} // small, to leave the node's memory to the job
	target := config.Target{Dir: filepath.Join(n.dir, "target"), Capacity: config.Size{Bytes: n.spec.Capacity}, Timeout: config.Seconds(20)}
	if target.Capacity.Bytes == 0 {
		u, err := vfs.OS.Usage(n.dir)
		if err != nil {
			return err
		}
		target.Capacity.Bytes = u.Avail / 20 * 19
	}
	c.Storage.Targets = []config.Target{target}
	if err := os.Mkdir(target.Dir, 0o700); err != nil {
		return err
	}
	user := config.DefaultClient()
	user.Meta, user.KeyFile, user.Transport.ArenaGrows = meta, n.keyFile(), false // the job's memory budget is fixed
	if _, err := config.WriteClient(n.dir, user); err != nil {
		return err
	}
	var err error
	n.daemon, err = node.Start(ctx, c, n.log)
	return err
}

// mountSpace mounts the job's space.
func (n *member) mountSpace(ctx context.Context) error {
	cfg, err := config.LoadClient(filepath.Join(n.dir, "client.toml"))
	if err != nil {
		return err
	}
	point := n.spec.MountOn(n.name)
	if err := os.Mkdir(point, 0o755); err == nil {
		n.made = true
	} else if !errors.Is(err, os.ErrExist) {
		return err
	}
	if b, err := json.Marshal(mountNote{point, n.made}); err != nil {
		return err
	} else if err := os.WriteFile(filepath.Join(n.dir, "mount"), b, 0o600); err != nil {
		return err
	}
	o, err := mount.ParseOptions(mount.DefaultOptions(os.Geteuid() == 0), n.spec.Options, false)
	if err != nil {
		return err
	}
	if cfg.DirSync = o.DirSync; o.Soft {
		cfg.Soft, cfg.Timeout.Duration = true, o.Timeout
	}
	cluster, err := node.Connect(cfg, n.log)
	if err != nil {
		return err
	}
	fs, space, err := cluster.JobFiles(ctx, n.spec.Name)
	if err != nil {
		return err
	}
	n.mount, err = mount.Mount(mount.Config{FS: fs, Alone: true, Root: space.Inode, Point: point, Source: "rfs:" + n.spec.Name, Options: o, Log: n.log, Network: cluster})
	if err == nil {
		cluster.Meta.CountBy(n.mount.Usage)
	}
	return err
}

// end unmounts and removes all data. It does not shut the daemon down, because nobody needs the data any more, and
// Slurm gives the processes of a cancelled job little time.
func (n *member) end() (err error) {
	if n.mount != nil {
		now, cancel := context.WithCancel(context.Background())
		cancel()
		err = n.mount.Unmount(now)
	}
	if n.made {
		err = errors.Join(err, os.Remove(n.spec.MountOn(n.name)))
	}
	if n.dir == "" {
		return err
	}
	left := os.RemoveAll(n.dir)
	for tries := 1; left != nil && tries < 100; tries++ { // the daemon may have made another file
		left = os.RemoveAll(n.dir)
	}
	return errors.Join(err, left)
}

// lockDir locks a directory until the returned file is closed or the process exits. It writes the PID to the file
// "lock".
func lockDir(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("%s is in use: %w", dir, err)
	}
	if err = f.Truncate(0); err == nil {
		_, err = fmt.Fprintln(f, os.Getpid())
	}
	return f, err
}

// A mountNote records a member's mount point for clearLeftovers. It is stored in the file "mount" in the node's
// directory.
type mountNote struct {
	Point string
	Made  bool // the member created the mount point
}

// clearLeftovers removes the directories and mounts of members that were killed or lost power.
func clearLeftovers(dir string, log *slog.Logger) {
	left, _ := filepath.Glob(filepath.Join(dir, prefix+"*"))
	for _, d := range left {
		lock, err := lockDir(d)
		if err != nil {
			continue // the member is still running, or belongs to another user
		}
		var m mountNote
		if b, err := os.ReadFile(filepath.Join(d, "mount")); err == nil && json.Unmarshal(b, &m) == nil {
			_ = mount.Detach(m.Point, true)
			if m.Made {
				_ = os.Remove(m.Point)
			}
		}
		log.Warn("removing the data of a cluster that has died", "dir", d)
		_ = os.RemoveAll(d)
		_ = lock.Close()
	}
}
