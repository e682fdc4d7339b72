package rfsclient_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"rfs"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/raftmeta/session"
	"rfs/rfsclient"
	"rfs/transport"
	"rfs/transport/wire"
)

func TestClientCloseWritesEverything(t *testing.T) {
	c := connect(t, shared)
	dir := newDir(t, c)
	open := begin(t, c, dir+"/open", large)
	put(t, c, dir+"/small", "closed just now")
	check(t, c.Close())

	other := connect(t, shared)
	content(t, other, dir+"/open", large)
	content(t, other, dir+"/small", "closed just now")
	fails(t, "write", errOf(open.Write([]byte("x"))), fs.ErrClosed)
	fails(t, "close of a file", open.Close(), fs.ErrClosed)
	fails(t, "stat", errOf(c.Stat(dir)), fs.ErrClosed)
	fails(t, "second close", c.Close(), fs.ErrClosed)
}

func TestClientCloseEndsCallsUnderWay(t *testing.T) {
	c := connect(t, shared)
	dir := newDir(t, c)
	put(t, c, dir+"/read", large)
	read := func() error { return errOf(fs.ReadFile(c.FS(), dir+"/read")) }
	write := func() error {
		f, err := c.Create(dir + "/written")
		if err != nil {
			return err
		}
		return errors.Join(errOf(f.Write([]byte(large))), f.Close())
	}
	var started, ended sync.WaitGroup
	for _, call := range []func() error{read, read, write, write} {
		started.Add(1)
		ended.Go(func() {
			err := call()
			started.Done()
			for err == nil {
				err = call()
			}
			fails(t, "a call beside Close", err, fs.ErrClosed)
		})
	}
	started.Wait()
	err := c.Close()
	ended.Wait()
	check(t, err)
}

func TestSyncSurvivesAPowerFailure(t *testing.T) {
	disk, o := vfs.NewDisk(8<<30), small()
	var err error
	o.Dir, err = os.MkdirTemp("", "rfs-") // short enough for the sockets in it
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(o.Dir) })
	o.Disk, o.Capacity = disk, 1<<30
	dev := newCluster(t, o)
	c := connect(t, dev)
	check(t, begin(t, c, "large", large).Sync())
	check(t, begin(t, c, "small", "few bytes").Sync())
	f, err := c.OpenFile("synchronous", os.O_WRONLY|os.O_CREATE|os.O_SYNC, 0o644)
	check(t, err)
	check(t, errOf(f.Write([]byte("each write"))))
	o.Disk = disk.CrashClone(vfs.Crash{}, nil)
	check(t, errors.Join(c.Close(), dev.Close()))

	dev = newCluster(t, o)
	c = connect(t, dev)
	content(t, c, "large", large)
	content(t, c, "small", "few bytes")
	content(t, c, "synchronous", "each write")
}

func TestOutage(t *testing.T) {
	t.Parallel()
	dev := newCluster(t, small())
	var clients []*rfsclient.Client
	for _, more := range []string{`timeout = "3s"`, "timeout = \"3s\"\nsoft = true"} {
		c, err := rfsclient.Open(configFile(t, configOf(dev, more)))
		for errors.Is(err, rfs.ErrUnavailable) { // a busy machine
			c, err = rfsclient.Open(configFile(t, configOf(dev, more)))
		}
		check(t, err)
		defer c.Close()
		clients = append(clients, c)
	}
	hard, soft := clients[0], clients[1]
	unwritten := begin(t, hard, "file", large)
	check(t, dev.StopMeta(0))

	waited := make(chan error, 1)
	go func() { waited <- unwritten.Sync() }()
	fails(t, "a soft client", soft.Mkdir("dir", 0o755), syscall.EIO, rfs.ErrUnavailable)
	fails(t, "close without a cluster", hard.Close(), syscall.EIO, rfs.ErrUnavailable)
	fails(t, "the call that waited", <-waited, fs.ErrClosed)
}

// A silencer keeps a session from renewing its lease while silent is set.
type silencer struct {
	transport.Transport
	silent atomic.Bool
	mute   atomic.Bool // no other request passes either
}

type silenced struct {
	transport.Conn
	by *silencer
}

func (s *silencer) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	conn, err := s.Transport.Dial(ctx, a)
	if err != nil {
		return nil, err
	}
	return &silenced{conn, s}, nil
}

func (c *silenced) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if op == wire.OpEvents && c.by.silent.Load() || c.by.mute.Load() {
		return transport.Reply{}, transport.ErrBroken
	}
	return c.Conn.Call(ctx, op, hdr, src, dst)
}

func sessions(t *testing.T, dev *node.DevCluster) (ids []rfs.SessionID) {
	list, err := dev.Admin().Meta.Sessions(t.Context())
	check(t, err)
	for _, s := range list {
		ids = append(ids, s.ID)
	}
	return ids
}

// silenceable returns a client with a short lease.
func silenceable(t *testing.T) (*node.DevCluster, *rfsclient.Client, *silencer) {
	o := small()
	o.SessionLease = 4 * time.Second
	dev := newCluster(t, o)
	conn, err := dev.Connect()
	check(t, err)
	line := &silencer{Transport: conn.Transport}
	check(t, conn.Meta.Close(t.Context()))
	conn.Meta, err = session.NewClient(session.Config{Transport: line, Arena: conn.Arena, Replicas: []transport.Addr{node.ParseAddr(conn.Config.Meta[0])}})
	check(t, err)
	c, err := rfsclient.OpenSession(conn)
	check(t, err)
	return dev, c, line
}

// expire sets a switch of a silencer until the only session has ended.
func expire(t *testing.T, dev *node.DevCluster, by *atomic.Bool) {
	by.Store(true)
	defer by.Store(false)
	first := sessions(t, dev)
	isFirst := func(id rfs.SessionID) bool { return slices.Contains(first, id) }
	for poll := time.Tick(20 * time.Millisecond); slices.ContainsFunc(sessions(t, dev), isFirst); {
		<-poll
	}
}

func TestCloseReportsLostNames(t *testing.T) {
	t.Parallel()
	dev, c, line := silenceable(t)
	check(t, c.Mkdir("own", 0o755))
	for _, name := range "abcdefgh" {
		put(t, c, "own/"+string(name), "")
	}
	line.mute.Store(true)
	made := make(chan error, 1)
	go func() { made <- c.Mkdir("own/late", 0o755) }() // it waits if the directory is not delegated
	expire(t, dev, &line.mute)
	err := errors.Join(<-made, errOf(c.Stat("/")), c.Close())
	if _, lost := connect(t, dev).Stat("own/late"); err == nil && lost != nil {
		t.Errorf("no call has failed, and yet: %v", lost)
	}
}

func TestAClientOutlivesItsSession(t *testing.T) {
	t.Parallel()
	dev, c, line := silenceable(t)
	defer c.Close()

	kept, removed := begin(t, c, "kept", "synced, "), begin(t, c, "removed", "x")
	root, err := c.Open("/")
	check(t, errors.Join(err, kept.Sync(), removed.Sync(), c.Remove("removed"), root.Sync()))
	check(t, errOf(kept.Write([]byte("unwritten, "))))

	expire(t, dev, &line.silent)

	check(t, errors.Join(kept.Sync(), errOf(kept.Write([]byte("later"))), kept.Close(), c.Mkdir("new", 0o755)))
	fails(t, "read of a removed file", errOf(removed.ReadAt(make([]byte, 1), 0)), syscall.EIO, rfs.ErrSessionLost)
	fails(t, "its truncation", removed.Truncate(0), syscall.EIO, rfs.ErrSessionLost)
	check(t, errors.Join(removed.Close(), c.Close()))
	content(t, connect(t, dev), "kept", "synced, unwritten, later")
}

func TestAnEvictedClientFails(t *testing.T) {
	t.Parallel()
	dev := newCluster(t, small())
	c, err := rfsclient.Open(configFile(t, configOf(dev, "")))
	check(t, err)
	defer c.Close()
	put(t, c, "closed", large) // the targets have these bytes without a Sync
	f := begin(t, c, "file", "synced")
	check(t, f.Sync())
	check(t, dev.Admin().Meta.Evict(t.Context(), sessions(t, dev)...))
	fails(t, "write and sync", errors.Join(errOf(f.Write([]byte("late"))), f.Sync()), syscall.EIO, rfs.ErrSessionLost)
	fails(t, "mkdir", c.Mkdir("dir", 0o755), syscall.EIO, rfs.ErrSessionLost)
	other := connect(t, dev)
	content(t, other, "file", "synced")
	content(t, other, "closed", large)
}
