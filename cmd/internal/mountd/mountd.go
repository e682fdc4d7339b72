// Package mountd runs the process of a mount: it starts the process in the background, opens its log, and shuts it
// down. Package mount answers the kernel's requests.
//
//	rfs mount --background                 rfs mount                            rfs umount
//	MountInBackground ----- starts ----->  Serve: connects and mounts
//	returns <------ a line on a pipe ----  ReadyReporter
//	                                       serves until <---------------------  Unmount
//	                                       writes what is unwritten, and ends
//	                                       closes the socket of its end ----->  returns
package mountd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"rfs/cmd/internal/admin"
	"rfs/internal/base/pause"
	"rfs/internal/cli"
	"rfs/internal/config"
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
	// Config returns the client's configuration with the mount options applied. It may change the options.
	Config func(*mount.Options) (config.Client, error)
}

// Serve mounts the file system and serves it until it is unmounted or ctx ends. A second signal cuts off
// programs that still use the mount.
func Serve(ctx context.Context, r Request) (err error) {
	dir := r.Dir
	report := ReadyReporter()
	defer func() { report(err) }()
	mo, err := mount.ParseOptions(mount.DefaultOptions(os.Geteuid() == 0), r.Options, strings.Contains(r.Options, "x-rfs-sloppy"))
	if err != nil {
		return cli.Usage("%w", err)
	}
	if err := checkUserNS(); err != nil && !mo.UserNS {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	asOf, err := CheckSnapshot(&mo)
	if err != nil {
		return err
	}
	cfg, err := r.Config(&mo)
	if err != nil {
		return err
	}
	log, closeLog, err := mountLog(mo.Log, dir, r.Verbose || mo.Debug)
	if err != nil {
		return err
	}
	defer closeLog()
	if mo.Metrics != "" {
		stop, err := node.ServeMetrics(mo.Metrics)
		if err != nil {
			return fmt.Errorf("mount option metrics=%s: %w", mo.Metrics, err)
		}
		defer stop()
	}
	fs, root, err := admin.OpenJob(ctx, cfg, r.Job, log)
	if err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	fs.IgnoreInterrupt() // a signal unmounts, and unwritten data is still written
	source := "rfs:" + fs.Map().ClusterID.String()[:8]
	if mo.Snapshot != "" || mo.AsOf != "" {
		if root, mo.Snapshot, err = snapshotRoot(ctx, fs, root, mo.Snapshot, asOf); err != nil {
			return errors.Join(fmt.Errorf("mount a snapshot of %s: %w", cmp.Or(r.Job, "/"), err), fs.End())
		}
		mo.ReadOnly, source = true, source+"@"+url.PathEscape(strings.ReplaceAll(mo.Snapshot, ",", "_"))
	}
	m, err := mount.Mount(mount.Config{FS: fs.FS, Alone: true, Root: root, Point: dir, Source: cmp.Or(r.Source, source), Options: mo, Log: log, Network: fs.Cluster})
	if err != nil {
		return errors.Join(err, fs.End())
	}
	fs.Cluster.Meta.CountBy(m.Usage)
	if end, err := announceEnd(m.Point()); err == nil {
		defer end.Close()
	} else {
		log.Info("rfs umount will not wait until all is written", "err", err)
	}
	// The parent is gone, such as a prolog that timed out. Its job may never run here, so leave no mount behind.
	if !report(nil) {
		return errors.Join(fmt.Errorf("mount %s: the command that asked for it has ended", dir), m.Unmount(ctx), fs.End())
	}
	if os.Getenv(ReadyFD) == "" {
		fmt.Fprintf(os.Stderr, "rfs: mounted on %s; Ctrl-C unmounts\n", m.Point())
	}
	return errors.Join(serveUntil(ctx, m), fs.End())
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
	return signal.NotifyContext(ctx, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
}
