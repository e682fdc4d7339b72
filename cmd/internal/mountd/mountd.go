// Package mountd runs the process of a mount: it starts the process in the background, opens its log, and shuts it
// down. Package mount answers the kernel's requests.
//
//	rfs mount --background                 rfs mount                            rfs umount
//	MountInBackground ----- starts ----->  Serve: connects and mounts
//	returns <------ a line on a pipe ----  ReadyReporter
//	                                       serves until <---------------------  Unmount
//	                                       writes what is unwritten, and ends
//	                                       closes the socket of its end ----->  returns
//
// `rfs mount --upgrade` (upgrade.go) has that process start a successor (successor.go), which takes the mount over
// (takeover.go). If the process dies, its holder starts one (revive.go).
package mountd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/handover"
	"rfs/internal/host"
	"rfs/mount"
	"rfs/node"
)

// A Request says what to mount.
type Request struct {
	Dir     string
	Options string // as for mount -o
	// Source is the name in /proc/mounts. The default is "rfs:" and the start of the cluster's id, followed by
	// "@NAME" for a snapshot.
	Source  string
	Job     string // the job whose space is mounted; empty for the whole file system
	Verbose bool
	Flags   []string // with which a successor's `rfs mount` makes the same Request
	// Config returns the client's configuration with the mount options applied. It may change the options.
	Config func(*mount.Options) (config.Client, error)
}

// A process serves one mount.
type process struct {
	Request
	opts  mount.Options
	asOf  time.Time
	cfg   config.Client
	log   *slog.Logger
	fs    *admin.Files
	m     *mount.Server
	offer handover.Offer // what the mount shows
	hides error          // why it can have no successor; see checkHidden

	end      *net.UnixListener // see announceEnd; may be nil
	upgrades <-chan order
	// standIn leads to the stand-in, and standsIn is its own end (standin.go). Both may be nil.
	standIn, standsIn *net.UnixConn

	closeLog, stopMetrics, stopListening func()
}

func newProcess(r Request) *process {
	return &process{Request: r, closeLog: func() {}, stopMetrics: func() {}, stopListening: func() {}}
}

// close may be called twice.
func (p *process) close() {
	p.stopListening()
	p.stopMetrics()
	p.closeLog()
	if p.end != nil {
		_ = p.end.Close()
	}
	if p.standIn != nil {
		_ = p.standIn.Close()
	}
}

// Serve mounts the file system and serves it until it is unmounted or ctx ends. A second signal cuts off
// programs that still use the mount.
func Serve(ctx context.Context, r Request) (err error) {
	report := ReadyReporter()
	defer func() { report(err) }()
	p := newProcess(r)
	defer p.close()
	if err := p.mount(ctx); err != nil {
		return err
	}
	if p.offer.Device, err = deviceOf(p.m.Point()); err == nil {
		p.end, err = announceEnd(p.offer.Device)
	}
	if err != nil {
		p.log.Info("rfs umount will not wait until all is written", "err", err)
	}
	p.listen()
	// The parent is gone, such as a prolog that timed out. Its job may never run here, so leave no mount behind.
	if !report(nil) {
		return errors.Join(fmt.Errorf("mount %s: the command that asked for it has ended", r.Dir), p.m.Unmount(ctx), p.fs.End())
	}
	if inForeground() {
		fmt.Fprintf(os.Stderr, "rfs: mounted on %s; Ctrl-C unmounts\n", p.m.Point())
	}
	return p.serve(ctx)
}

func (p *process) mount(ctx context.Context) error {
	if err := p.configure(); err != nil {
		return err
	}
	if p.hides = p.checkHidden(); p.hides != nil {
		p.log.Warn("the mount takes no upgrade, and ends if this process is killed", "err", p.hides)
	}
	if err := p.serveMetrics(); err != nil {
		return err
	}
	root, err := p.connect(ctx)
	if err != nil {
		return err
	}
	mo, id := &p.opts, p.fs.Map().ClusterID
	source := "rfs:" + id.String()[:8]
	if mo.Snapshot != "" || mo.AsOf != "" {
		if root, mo.Snapshot, err = snapshotRoot(ctx, p.fs, root, mo.Snapshot, p.asOf); err != nil {
			return errors.Join(fmt.Errorf("mount a snapshot of %s: %w", cmp.Or(p.Job, "/"), err), p.fs.End())
		}
		source += "@" + url.PathEscape(strings.ReplaceAll(mo.Snapshot, ",", "_"))
	}
	p.offer, p.Source = handover.Offer{Cluster: id, Root: root}, cmp.Or(p.Source, source)
	if p.m, err = mount.Mount(p.mountConfig()); err != nil {
		return errors.Join(err, p.fs.End())
	}
	return nil
}

// configure reads the options and the configuration, applies those that concern the process, and opens the log.
func (p *process) configure() (err error) {
	mo := &p.opts
	*mo, err = mount.ParseOptions(mount.DefaultOptions(os.Geteuid() == 0), p.Options, strings.Contains(p.Options, "x-rfs-sloppy"))
	if err != nil {
		return cli.Usage("%w", err)
	}
	if err := checkUserNS(); err != nil && !mo.UserNS {
		return fmt.Errorf("mount %s: %w", p.Dir, err)
	}
	if p.asOf, err = CheckSnapshot(mo); err != nil {
		return err
	}
	mo.ReadOnly = mo.ReadOnly || mo.Snapshot != "" || mo.AsOf != ""
	if avoidOOMKiller(); mo.CPUs != "" {
		cpus, _ := host.ParseCPUs(mo.CPUs) // ParseOptions has checked them
		if err := keepOn(cpus); err != nil {
			return fmt.Errorf("mount option cpus=%s: %w", mo.CPUs, err)
		}
	}
	if p.cfg, err = p.Config(mo); err != nil {
		return err
	}
	return p.openLog(mo.Log)
}

func (p *process) openLog(path string) error {
	log, closeLog, err := mountLog(path, p.Dir, p.Verbose || p.opts.Debug)
	if err == nil {
		p.log, p.closeLog = log, closeLog
	}
	return err
}

func (p *process) serveMetrics() error {
	if p.opts.Metrics == "" {
		return nil
	}
	stop, err := node.ServeMetrics(p.opts.Metrics)
	if err != nil {
		return fmt.Errorf("mount option metrics=%s: %w", p.opts.Metrics, err)
	}
	p.stopMetrics = stop
	return nil
}

// connect opens the session, and returns the root of the file system or of the job's space.
func (p *process) connect(ctx context.Context) (root rfs.InodeID, err error) {
	if p.fs, root, err = admin.OpenJob(ctx, p.cfg, p.Job, p.log); err != nil {
		return 0, fmt.Errorf("mount %s: %w", p.Dir, err)
	}
	p.fs.IgnoreInterrupt() // a signal unmounts, and unwritten data is still written
	return root, nil
}

func (p *process) mountConfig() mount.Config {
	return mount.Config{FS: p.fs.FS, Alone: true, Root: p.offer.Root, Point: p.Dir, Source: p.Source, Options: p.opts, Log: p.log, Network: p.fs.Cluster, Successor: p.reviver()}
}

// listen follows the mount's work, and lets commands ask for upgrades. The mount of a staging is never idle, and takes no
// upgrade, since it must end with its parent.
func (p *process) listen() {
	if p.fs.Cluster.Meta.CountBy(p.m.Usage); p.opts.Detached {
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	go whenIdle(ctx, p.m.Usage, rest(p.fs.Cluster.Arena))
	upgrades, err := listenForUpgrades(ctx, p.offer.Device)
	if p.upgrades, p.stopListening = upgrades, stop; err != nil {
		p.log.Warn("the mount takes no upgrades", "err", err)
	}
}

// serve returns when the mount has ended, or no longer needs this process.
func (p *process) serve(ctx context.Context) error {
	for ctx.Err() == nil && !pause.IsOver(p.m.Done()) {
		select {
		case <-ctx.Done():
		case <-p.m.Done():
		case o := <-p.upgrades:
			if passed := p.upgrade(ctx, o); passed && p.standsIn != nil {
				return p.standInUntilEnd(ctx)
			} else if passed {
				return nil
			}
		}
	}
	p.stopListening()
	err := serveUntil(ctx, p.m)
	ended := p.fs.End()
	if ended != nil && p.m.HadUnstored() && p.end != nil {
		tellLoss(p.end)
	}
	err = errors.Join(err, ended)
	p.tellStandIn(handover.Answer{Error: handover.Text(err)})
	return err
}

// serveUntil unmounts when ctx ends. After another signal, or a minute, it cuts off programs that still use the mount.
func serveUntil(ctx context.Context, m *mount.Server) error {
	if pause.Await(ctx, m.Done()) == nil {
		return nil
	}
	force, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	force, stop := Notify(force)
	defer stop()
	return m.Unmount(force)
}

// Notify returns a context that is cancelled by the next SIGINT, SIGTERM or SIGHUP.
func Notify(ctx context.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(ctx, endSignals...)
}

var endSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}
