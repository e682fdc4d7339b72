package rfsclient

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/mount"
)

// A Client is a session with a cluster. Its methods may be called from any goroutine. One Client is enough for a
// program.
type Client struct {
	cluster *connect.Cluster
	first   *client.FS // the first session's FS; closing it also closes its successors
	files   *resume.FS

	uid, gid, umask uint32 // applied to new files

	ctx    context.Context // context of all calls; Close cancels it
	cancel context.CancelFunc
	calls  sync.RWMutex // read-locked by running calls, so that Close does not unmap their buffers
}

// Open connects to the cluster that a client configuration names, such as /etc/rfs/client.toml. If the cluster does
// not answer within the configuration's timeout (60 s by default), Open fails with rfs.ErrUnavailable, even without
// soft = true.
func Open(configPath string) (*Client, error) {
	if _, err := os.Stat(configPath); err != nil { // LoadClient's error does not match fs.ErrNotExist, and names a flag
		return nil, fmt.Errorf("rfsclient: configuration: %w", err)
	}
	cfg, err := config.LoadClient(configPath)
	if err != nil {
		return nil, fmt.Errorf("rfsclient: %w", err)
	}
	cluster, err := connect.Open(cfg, logger())
	if err != nil {
		return nil, fmt.Errorf("rfsclient: %w", err)
	}
	c, err := openSession(cluster)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("rfsclient: cluster of %s: %w", configPath, err), cluster.Close())
	}
	return c, nil
}

func openSession(cluster *connect.Cluster) (*Client, error) {
	timeout := cluster.Config.Timeout.Duration
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	first, err := cluster.Files(ctx)
	if err != nil && ctx.Err() != nil {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		err = errors.Join(fmt.Errorf("no answer in %v: %w", timeout, rfs.ErrUnavailable), connect.Reach(ctx, cluster.Config))
	}
	if err != nil {
		return nil, err
	}
	c := &Client{cluster: cluster, first: first, uid: uint32(os.Geteuid()), gid: uint32(os.Getegid()), umask: umask()}
	c.files = resume.New(first, true, func(rfs.InodeID) {}, logger()) // no kernel keeps pages that a recall must drop
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c, nil
}

// umask returns the process's umask, or 077 without /proc. umask(2) cannot read it without changing it for all threads.
func umask() uint32 {
	status, _ := os.ReadFile("/proc/self/status")
	_, rest, _ := strings.Cut(string(status), "\nUmask:\t")
	octal, _, _ := strings.Cut(rest, "\n")
	mask, err := strconv.ParseUint(octal, 8, 32)
	if err != nil {
		return 0o077
	}
	return uint32(mask)
}

// Close writes all unwritten bytes and names, closes the open files, and ends the session. It does not sync. Calls
// under way fail with fs.ErrClosed. If the cluster does not answer, Close gives up after the configuration's timeout.
// It can take 30 s longer if the targets do not accept the data of small new files. An error means that bytes or names
// may be lost.
func (c *Client) Close() error {
	c.cancel()
	c.calls.Lock()
	defer c.calls.Unlock()
	if c.first == nil {
		return fmt.Errorf("rfsclient: close: %w", fs.ErrClosed)
	}
	c.files.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), c.cluster.Config.Timeout.Duration)
	defer cancel()
	err := errors.Join(c.first.Close(ctx), c.files.Lost())
	if err == nil && len(c.cluster.Meta.Unreported()) > 0 {
		err = fmt.Errorf("the last changes may be lost: %w", rfs.ErrSessionLost)
	}
	err = errors.Join(err, c.cluster.Close())
	c.first = nil
	if err != nil {
		return fmt.Errorf("rfsclient: close: %w", withErrno(err))
	}
	return nil
}

// call runs f unless the Client is closed, and returns its error as package os would. f must not use call again.
func (c *Client) call(f func() error) error {
	c.calls.RLock()
	defer c.calls.RUnlock()
	if c.ctx.Err() != nil {
		return fs.ErrClosed
	}
	err := f()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, client.ErrClosed), errors.Is(err, context.Canceled) && c.ctx.Err() != nil:
		return fs.ErrClosed
	}
	return withErrno(err)
}

// withErrno converts err to the errno that a mount would return. The errno is normally not wrapped, because
// os.IsNotExist requires that. For a fault of the cluster, which a mount would log, the result also wraps the cause.
func withErrno(err error) error {
	errno, fault := mount.Errno(err)
	if !fault {
		return errno
	}
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, rfs.ErrUnavailable) {
		err = fmt.Errorf("%w: %w", rfs.ErrUnavailable, err)
	}
	return fmt.Errorf("%w: %w", errno, err)
}

func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

func linkError(op, oldname, newname string, err error) error {
	if err == nil {
		return nil
	}
	return &os.LinkError{Op: op, Old: oldname, New: newname, Err: err}
}
