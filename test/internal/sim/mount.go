package sim

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/client"
	"rfs/internal/diskcache"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

// A mount is a client process.
type mount struct {
	fileSystem
	host      *simnet.Host
	countdown *countdown
	kept      [allNames]keptName // the simulated kernel's cache of names
	cache     *diskcache.Store   // may be nil
	sequence  *sequence          // nil until the mount begins one
	meta      interface{ Close(context.Context) error }
}

// A fileSystem is the API that workers call. testdata/released.go adapts the clients of earlier releases to it.
type fileSystem interface {
	Open(context.Context, rfs.InodeID, client.OpenFlags) (file, error)
	Create(ctx context.Context, dir rfs.InodeID, name string, spec attr.CreateSpec, flags client.OpenFlags) (file, attr.Attr, error)
	Mkdir(ctx context.Context, dir rfs.InodeID, name string, mode, uid, gid uint32) (attr.Attr, error)
	Mknod(ctx context.Context, dir rfs.InodeID, name string, spec attr.MknodSpec) (attr.Attr, error)
	Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error)
	Unlink(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error)
	Rmdir(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error)
	Rename(ctx context.Context, dir rfs.InodeID, name string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) error
	ReadDir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error)
	SyncDir(ctx context.Context, dir rfs.InodeID) error
	Stats() client.Stats
	Close(context.Context) error
}

// A file is an open file. These methods exist in every release.
type file interface {
	Inode() rfs.InodeID
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	WriteAt(ctx context.Context, p []byte, off int64) (int, error)
	Truncate(ctx context.Context, size int64) error
	Flush(context.Context) error
	Sync(context.Context) error
	Close(context.Context) error
}

// todays adapts today's client to the fileSystem interface.
type todays struct{ *client.FS }

func (fs todays) Open(ctx context.Context, ino rfs.InodeID, flags client.OpenFlags) (file, error) {
	if ino%2 == 0 { // as a mount does; the other files are opened as by a library
		flags |= client.OpenReadFirst
	}
	return opened(fs.FS.Open(ctx, ino, flags))
}

func (fs todays) Create(ctx context.Context, dir rfs.InodeID, name string, spec attr.CreateSpec, flags client.OpenFlags) (file, attr.Attr, error) {
	f, a, err := fs.FS.Create(ctx, dir, name, spec, flags)
	return f, a, err
}

// opened returns an interface that is nil if the file was not opened.
func opened(f file, err error) (file, error) {
	if err != nil {
		return nil, err
	}
	return f, nil
}

// mount starts a client process, which runs the earlier release if released is set.
func (c *cluster) mount(ctx context.Context, name string, released, noCache bool) (*mount, error) {
	h := c.net.Boot(name)
	c.clients.Add(1)
	m := &mount{host: h, countdown: &countdown{host: h}}
	ctx, cancel := context.WithCancel(ctx)
	defer context.AfterFunc(h.Life, cancel)()
	defer cancel()
	start := c.startClient
	if released {
		start = c.released.startClient
	}
	if err := start(ctx, m, noCache); err != nil {
		c.reap(func() { _ = m.meta.Close(ctx) })
		if !h.Alive() {
			return nil, errDied
		}
		if now, merr := c.admin.RefreshMap(ctx); released && merr == nil && now.Version > c.born {
			return c.mount(ctx, name, false, noCache) // the cluster was upgraded while this client was away
		}
		return nil, err
	}
	c.mountMu.Lock()
	c.mounts[m] = true
	c.mountMu.Unlock()
	return m, nil
}

func (c *cluster) startClient(ctx context.Context, m *mount, noCache bool) error {
	meta, name := c.metaClient(m.host), m.host.Name
	m.meta = meta
	sharing := sharingMeta{impatientMeta{meta}, new(sync.Map)}
	tr := tap{c.transport(m.host), func(to transport.Conn) transport.Conn {
		return &tapped{Conn: to, bug: c.bug, countdown: m.countdown, sealed: sharing.sealed}
	}}
	cfg := client.Config{Meta: impatientMeta{meta}, Transport: tr, Arena: c.arena, Memory: 8 << 20, Name: name, NoCache: noCache,
		Clock: c.clock(name), Logger: c.log.With("at", name)}
	switch c.bug {
	case twoOwners:
		cfg.Meta = greedyMeta{impatientMeta{meta}}
	case forgetfulWriter:
		cfg.Meta = forgetfulMeta{impatientMeta{meta}}
	case nearWriter:
		cfg.Meta = nearMeta{impatientMeta{meta}}
	case earlyFree:
		cfg.Meta = freeingMeta{sharing, tr}
	case unsyncedCopy:
		cfg.Meta = sharing
	case rudeGuest:
		cfg.Meta = &rudeMeta{Client: meta, idle: map[rfs.InodeID]bool{}, held: map[rfs.InodeID]int{}}
	}
	fs, err := client.New(ctx, cfg)
	if m.fileSystem = (todays{fs}); err == nil {
		c.openCache(m, fs)
	}
	return err
}

// unmount ends a client, also one that was killed.
func (c *cluster) unmount(ctx context.Context, m *mount) error {
	ctx, cancel := context.WithCancel(ctx)
	defer context.AfterFunc(m.host.Life, cancel)()
	defer cancel()
	err := errors.Join(m.Close(ctx), m.meta.Close(ctx))
	if m.cache != nil {
		m.cache.Close()
		c.log.Info("sim: cache closed", "at", m.host.Name, "counts", m.cache.Status().Counts)
	}
	c.mountMu.Lock()
	delete(c.mounts, m)
	c.mountMu.Unlock()
	return err
}

// errDied is the error of all calls to a client that was killed.
var errDied = errors.New("the client was killed")

// A countdown kills a client after some of its PREPAREs.
type countdown struct {
	host     *simnet.Host
	armed    atomic.Bool
	left     atomic.Int32 // PREPAREs that may still be sent
	answered atomic.Int32 // answers until the client dies
}

// arm lets n more PREPAREs out, and kills the client once they are answered.
func (d *countdown) arm(n int) {
	d.left.Store(int32(n))
	d.answered.Store(int32(n))
	d.armed.Store(true)
}

// pass runs call and reports true, unless the call is a PREPARE beyond the armed limit. In that case it waits until
// the caller gives up, and reports false.
func (d *countdown) pass(ctx context.Context, isPrepare bool, call func()) bool {
	if !isPrepare || !d.armed.Load() {
		call()
		return true
	}
	if d.left.Add(-1) < 0 {
		if d.answered.Load() <= 0 { // below 0 if it was armed again during a call
			d.host.Kill(false)
		}
		<-ctx.Done()
		return false
	}
	call()
	if d.answered.Add(-1) == 0 {
		d.host.Kill(false)
	}
	return true
}
