package harness

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"rfs/client"
	"rfs/mount"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// Cluster is an embedded cluster of rfs and its mounts.
type Cluster struct {
	Dev       *node.DevCluster
	Job       string // the next mounts show the space of this job; empty: the root
	CacheDir  string // of the mounts; empty: they have no cache
	CacheSize int64

	dir     string
	clients []*Client
}

// Client is a client with its mount, if it has one.
type Client struct {
	Conn *node.Cluster
	FS   *client.FS
	srv  *mount.Server
}

// RFS returns the starter of a Cluster. With space, its mounts show the space of a job.
func RFS(space bool) Starter {
	return Starter{"rfs 4+2", func(ctx context.Context, dir string) (System, error) {
		c, err := NewCluster(ctx, dir, node.DevOptions{})
		if err != nil {
			return nil, err
		}
		if space {
			c.Job = "bench"
			if _, err := c.NewSpace(ctx, c.Job); err != nil {
				return nil, errors.Join(err, c.Close())
			}
		}
		return c, nil
	}}
}

// NewCluster starts a cluster below dir.
func NewCluster(ctx context.Context, dir string, o node.DevOptions) (*Cluster, error) {
	o.Dir = filepath.Join(dir, "c")
	d, err := node.Dev(ctx, o)
	if err != nil {
		return nil, err
	}
	return &Cluster{Dev: d, dir: dir}, nil
}

// Limit is a quota on bytes and files that no measurement comes near.
var Limit = attr.Quota{Bytes: 1 << 40, Files: 10e6}

// NewSpace makes the space of a job of this user, with Limit.
func (c *Cluster) NewSpace(ctx context.Context, job string) (attr.JobSpace, error) {
	return c.Dev.Admin().Meta.CreateJob(ctx, attr.JobSpec{Name: job, UID: uint32(os.Geteuid()), GID: uint32(os.Getegid()), Limit: Limit})
}

// Usage returns the usage of this process. The load comes from other processes.
func (c *Cluster) Usage() (Usage, error) { return OwnUsage() }

func (c *Cluster) Mount(ctx context.Context, clients int) (dirs []string, err error) {
	o := mount.DefaultOptions(os.Geteuid() == 0)
	o.CacheDir, o.CacheSize = c.CacheDir, c.CacheSize
	for i := range clients {
		m, point := new(Client), filepath.Join(c.dir, fmt.Sprint("mnt", i))
		c.clients, dirs = append(c.clients, m), append(dirs, point)
		if err := errors.Join(os.MkdirAll(point, 0o755), m.start(ctx, c.Dev, c.Job, point, o)); err != nil {
			return nil, errors.Join(err, c.Unmount())
		}
	}
	return dirs, nil
}

func (m *Client) start(ctx context.Context, dev *node.DevCluster, job, point string, o mount.Options) (err error) {
	if m.Conn, err = dev.Connect(); err != nil {
		return err
	}
	var space attr.JobSpace
	if job == "" {
		m.FS, err = m.Conn.Files(ctx)
	} else {
		m.FS, space, err = m.Conn.JobFiles(ctx, job)
	}
	if err != nil {
		return err
	}
	m.srv, err = mount.Mount(mount.Config{FS: m.FS, Alone: true, Root: space.Inode, Point: point, Source: "rfs:bench", Options: o, Log: slog.New(slog.DiscardHandler)})
	return err
}

// Disconnect ends as much of the client as was started.
func (m *Client) Disconnect(ctx context.Context) (err error) {
	if m.FS != nil {
		err = m.FS.Close(ctx)
	}
	if m.Conn != nil {
		err = errors.Join(err, m.Conn.Close())
	}
	m.FS, m.Conn = nil, nil
	return err
}

// Unmount ends the mounts. The jobs' programs have ended before: what still uses a mount after a second is a container that has a copy of it.
func (c *Cluster) Unmount() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	busy, cut := context.WithTimeout(ctx, time.Second)
	defer cut()
	for _, m := range c.clients {
		if m.srv != nil {
			err = errors.Join(err, m.srv.Unmount(busy))
		}
		err = errors.Join(err, m.Disconnect(ctx))
	}
	c.clients = nil
	return err
}

func (c *Cluster) Close() error { return errors.Join(c.Unmount(), c.Dev.Close()) }
