// Package admin implements the commands of rfs: it queries and changes a cluster, and prints the results. It does not
// parse flags. Most commands have three parts here:
//
//	AskStatus(cluster) ---> Status ---+--> Status.Show   a table
//	                                  +--> cli.JSON      with --json: the tags of the type are the format
//
// The package owns the JSON formats and the wording of the tables. Errors carry their exit code (package cli).
package admin

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/tree/access"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// AskTimeout is how long a command waits for the cluster's answer, unless it mounts or copies files.
const AskTimeout = 15 * time.Second

// Files is a client of the cluster's files.
type Files struct {
	*client.FS
	Cluster *node.Cluster
	ctx     context.Context // ends when the user interrupts
	direct  *access.Cluster // made by At
}

// End writes unwritten data and ends the session. It takes at most a minute, or 5 s
// after an interrupt.
func (f *Files) End() error {
	timeout := time.Minute
	if f.ctx.Err() != nil {
		timeout = 5 * time.Second
	}
	end, cancel := context.WithTimeout(context.WithoutCancel(f.ctx), timeout)
	defer cancel()
	return errors.Join(f.FS.Close(end), f.Cluster.Close())
}

// Open connects to the cluster and opens a session.
func Open(ctx context.Context, cfg config.Client, log *slog.Logger) (*Files, error) {
	fs, _, err := OpenJob(ctx, cfg, "", log)
	return fs, err
}

// OpenJob is Open for the space of a job. It also returns the inode of the space. Without a job, that is the root
// directory.
func OpenJob(ctx context.Context, cfg config.Client, job string, log *slog.Logger) (*Files, rfs.InodeID, error) {
	c, err := node.Connect(cfg, log)
	if err != nil {
		return nil, 0, err
	}
	fs, space := &Files{Cluster: c, ctx: ctx}, attr.JobSpace{Inode: rfs.RootInode}
	if job == "" {
		fs.FS, err = c.Files(ctx)
	} else {
		fs.FS, space, err = c.JobFiles(ctx, job)
	}
	if err != nil {
		return nil, 0, errors.Join(err, c.Close())
	}
	return fs, space.Inode, nil
}

// IgnoreInterrupt lets End take its full minute even after an interrupt.
func (f *Files) IgnoreInterrupt() { f.ctx = context.WithoutCancel(f.ctx) }
