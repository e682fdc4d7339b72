package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/mount"
	"rfs/node"
)

func newDev() *cobra.Command {
	var o node.DevOptions
	var point, capacity string
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run a whole cluster in one process, to try rfs",
		Long: `Run 3 metadata replicas and 7 storage nodes in one process until Ctrl-C, with a pool "default" of
ec:4+2. The cluster's data is in a temporary directory and removed at the end. With --dir it stays in
that directory, and the next "rfs dev" with the same --dir uses it again. With --mount the file system is mounted, too.

The command prints a line that sets RFS_CONFIG. With it the other rfs commands use this cluster.`,
		Example: `  rfs dev --mount /mnt/rfs
  rfs dev --dir /var/tmp/mycluster --targets 12 --scheme ec:8+2`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			size, err := config.ParseSize(capacity)
			if err != nil {
				return cli.Usage("--capacity: %w", err)
			}
			if o.Replicas < 1 || o.Targets < 1 {
				return cli.Usage("--replicas %d --targets %d: want 1 or more", o.Replicas, o.Targets)
			}
			o.Capacity = size.Bytes
			verbose, _ := c.Flags().GetBool("verbose")
			o.Log = devLog(verbose)
			return runDev(c.Context(), c.OutOrStdout(), o, point)
		},
	}
	c.Flags().StringVar(&o.Dir, "dir", "", "keep the data in `DIR` (default: a temporary directory)")
	c.Flags().StringVar(&point, "mount", "", "mount the file system on `DIR`")
	c.Flags().IntVar(&o.Replicas, "replicas", 3, "number of metadata replicas")
	c.Flags().IntVar(&o.Targets, "targets", 7, "number of storage nodes, each with one target")
	c.Flags().StringVar(&o.Scheme, "scheme", "ec:4+2", "scheme of the pool")
	c.Flags().StringVar(&capacity, "capacity", "0", "`SIZE` of each target (default: a share of the free space)")
	return c
}

// devLog logs errors, or everything with verbose.
func devLog(verbose bool) *slog.Logger {
	level := "error"
	if verbose {
		level = "debug"
	}
	return node.NewLogger(os.Stderr, config.Log{Level: level, Format: "text"})
}

func runDev(ctx context.Context, out io.Writer, o node.DevOptions, point string) (err error) {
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
	fmt.Fprintf(out, "%d metadata replicas, %d targets, pool default (%s), data in %s\n\n  export RFS_CONFIG=%s\n\n",
		o.Replicas, o.Targets, o.Scheme, d.Dir(), path)
	if point == "" {
		fmt.Fprintln(out, "Ctrl-C ends it.")
		<-ctx.Done()
		return nil
	}
	m, err := mountDev(ctx, d, point, o.Log)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "mounted on %s; Ctrl-C unmounts and ends it.\n", point)
	return m.serve(ctx)
}

// devMount is a mount of an embedded cluster.
type devMount struct {
	*mount.Server
	files *files
}

func mountDev(ctx context.Context, d *node.DevCluster, point string, log *slog.Logger) (*devMount, error) {
	f, err := open(ctx, d.ClientConfig(), log)
	if err != nil {
		return nil, err
	}
	m, err := mount.Mount(mount.Config{FS: f.FS, Alone: true, Point: point, Source: "rfs:dev", Options: mount.DefaultOptions(os.Geteuid() == 0), Log: log})
	if err != nil {
		return nil, errors.Join(err, f.close())
	}
	f.cluster.Meta.CountBy(m.Usage)
	return &devMount{m, f}, nil
}

func (m *devMount) serve(ctx context.Context) error {
	return errors.Join(serveUntil(ctx, m.Server), m.files.close())
}

// forceUnmount ends the mount at once. Requests of programs that still use it fail.
func (m *devMount) forceUnmount() error {
	now, cancel := context.WithCancel(context.Background())
	cancel()
	return m.Unmount(now)
}
