package mountd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"rfs/cmd/internal/admin"
	"rfs/internal/base/child"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/mount"
	"rfs/node"
)

// DevLog logs errors, or everything with verbose.
func DevLog(verbose bool) *slog.Logger {
	level := "error"
	if verbose {
		level = "debug"
	}
	return node.NewLogger(os.Stderr, config.Log{Level: level, Format: "text"})
}

// RunDev runs an embedded cluster until ctx ends. If point is not empty, it mounts the cluster there. If s3 is true,
// it also runs a gateway, and stops when the gateway does.
func RunDev(ctx context.Context, out io.Writer, o node.DevOptions, point string, s3 bool) (err error) {
	var gateway devGateway
	if s3 {
		if gateway.program, err = child.Find("rfs-s3"); err != nil {
			return fmt.Errorf("--s3: %w", err)
		}
	}
	d, err := node.Dev(ctx, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	if err := d.WatchKeys(); err != nil {
		return err
	}
	path, err := config.WriteClient(d.Dir(), d.ClientConfig())
	if err != nil {
		return err
	}
	if o.Groups > 1 {
		fmt.Fprintf(out, "%d metadata groups, each of ", o.Groups)
	}
	fmt.Fprintf(out, "%d metadata replicas, %d targets, pool default (%s), data in %s\n\n  export RFS_CONFIG=%s\n\n",
		o.Replicas, o.Targets, o.Scheme, d.Dir(), path)
	ctx, end := context.WithCancel(ctx)
	defer end()
	if gateway.config = path; s3 {
		p, failed := gateway.start(ctx, out, d)
		if failed != nil {
			return failed
		}
		defer func() { err = errors.Join(err, p.Stop()) }()
		go func() { <-p.Ended(); end() }()
	}
	if addr := d.HTTPAddr(); addr != nil {
		fmt.Fprintf(out, "status page: http://%v/\n", addr)
	}
	if point == "" {
		fmt.Fprintln(out, "Ctrl-C ends it.")
		<-ctx.Done()
		return nil
	}
	m, err := MountDev(ctx, d, point, o.Log)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "mounted on %s; Ctrl-C unmounts and ends it.\n", point)
	return errors.Join(serveUntil(ctx, m.Server), m.Files.End())
}

// DevMount is a mount of an embedded cluster.
type DevMount struct {
	*mount.Server
	Files *admin.Files
}

// MountDev mounts an embedded cluster.
func MountDev(ctx context.Context, d *node.DevCluster, point string, log *slog.Logger) (*DevMount, error) {
	if err := connect.OwnRoot(ctx, d.Connect); err != nil {
		return nil, err
	}
	f, err := admin.Open(ctx, d.ClientConfig(), log)
	if err != nil {
		return nil, err
	}
	m, err := mount.Mount(mount.Config{FS: f.FS, Alone: true, Point: point, Source: "rfs:dev", Options: mount.DefaultOptions(os.Geteuid() == 0), Log: log})
	if err != nil {
		return nil, errors.Join(err, f.End())
	}
	f.Cluster.Meta.CountBy(m.Usage)
	return &DevMount{m, f}, nil
}

// ForceUnmount ends the mount at once. Requests of programs that still use it fail.
func (m *DevMount) ForceUnmount() error {
	now, cancel := context.WithCancel(context.Background())
	cancel()
	return m.Unmount(now)
}
