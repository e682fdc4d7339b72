package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"rfs/client"
	"rfs/mount"
	"rfs/node"
)

// A system is a file system under test, with its store.
type system interface {
	// mount mounts the file system for some clients, and returns their mount points.
	mount(ctx context.Context, clients int) (dirs []string, err error)
	unmount() error
	// usage returns what the processes of the file system have used so far.
	usage() (Usage, error)
	// close unmounts and ends the file system; the caller removes its store.
	close() error
}

// bare is a directory without any of the file systems.
type bare struct{ dir string }

func newBare(_ context.Context, dir string) (system, error) { return bare{dir}, nil }

func (m bare) mount(_ context.Context, clients int) ([]string, error) {
	return slices.Repeat([]string{m.dir}, clients), nil
}
func (m bare) unmount() error        { return nil }
func (m bare) usage() (Usage, error) { return Usage{}, nil }
func (m bare) close() error          { return nil }

// cluster is an embedded cluster of rfs and its mounts.
type cluster struct {
	dev     *node.DevCluster
	dir     string
	clients []*mounted

	cacheDir  string // of the mounts; empty: they have no cache
	cacheSize int64
}

// mounted is a client with its mount, if it has one.
type mounted struct {
	conn *node.Cluster
	fs   *client.FS
	srv  *mount.Server
}

func newCluster(ctx context.Context, dir string) (system, error) {
	return newClusterOf(ctx, dir, node.DevOptions{})
}

// newClusterOf starts a cluster below dir.
func newClusterOf(ctx context.Context, dir string, o node.DevOptions) (*cluster, error) {
	o.Dir = filepath.Join(dir, "c")
	d, err := node.Dev(ctx, o)
	if err != nil {
		return nil, err
	}
	return &cluster{dev: d, dir: dir}, nil
}

// usage returns the usage of this process. The load comes from other processes.
func (c *cluster) usage() (Usage, error) { return OwnUsage() }

func (c *cluster) mount(ctx context.Context, clients int) (dirs []string, err error) {
	o := mount.DefaultOptions(os.Geteuid() == 0)
	o.CacheDir, o.CacheSize = c.cacheDir, c.cacheSize
	for i := range clients {
		m, point := new(mounted), filepath.Join(c.dir, fmt.Sprint("mnt", i))
		c.clients, dirs = append(c.clients, m), append(dirs, point)
		if err := errors.Join(os.MkdirAll(point, 0o755), m.start(ctx, c.dev, point, o)); err != nil {
			return nil, errors.Join(err, c.unmount())
		}
	}
	return dirs, nil
}

func (m *mounted) start(ctx context.Context, dev *node.DevCluster, point string, o mount.Options) (err error) {
	if m.conn, err = dev.Connect(); err != nil {
		return err
	}
	if m.fs, err = m.conn.Files(ctx); err != nil {
		return err
	}
	m.srv, err = mount.Mount(mount.Config{FS: m.fs, Alone: true, Point: point, Source: "rfs:bench", Options: o, Log: slog.New(slog.DiscardHandler)})
	return err
}

// disconnect ends as much of the client as was started.
func (m *mounted) disconnect(ctx context.Context) (err error) {
	if m.fs != nil {
		err = m.fs.Close(ctx)
	}
	if m.conn != nil {
		err = errors.Join(err, m.conn.Close())
	}
	m.fs, m.conn = nil, nil
	return err
}

// unmount ends the mounts. The jobs' programs have ended before: what still uses a mount after a second is a container that has a copy of it.
func (c *cluster) unmount() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	busy, cut := context.WithTimeout(ctx, time.Second)
	defer cut()
	for _, m := range c.clients {
		if m.srv != nil {
			err = errors.Join(err, m.srv.Unmount(busy))
		}
		err = errors.Join(err, m.disconnect(ctx))
	}
	c.clients = nil
	return err
}

func (c *cluster) close() error { return errors.Join(c.unmount(), c.dev.Close()) }
