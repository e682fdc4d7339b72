// This file is compiled once for each earlier release, whose cluster version is then appended to the word "released" everywhere.
// It uses the API of the first release, which all later ones keep.

package sim

import (
	"context"
	"errors"
	"net"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"

	"rfs/internal/simnet"
	"rfs/test/internal/sim/released/chunkstore"
	releasedclient "rfs/test/internal/sim/released/client"
	"rfs/test/internal/sim/released/placement"
	releasedmeta "rfs/test/internal/sim/released/raftmeta"
	"rfs/test/internal/sim/released/server"
	"rfs/test/internal/sim/released/transport"
	"rfs/test/internal/sim/released/transport/arena"
	"rfs/test/internal/sim/released/transport/tcp"
	"rfs/test/internal/sim/released/transport/wire"
)

func init() {
	releases[releasedVersion] = func(c *cluster) release {
		a, err := arena.New(arena.Config{Bytes: 256 << 20, NoHugePages: true})
		c.must("arena", err)
		return &released{c, a}
	}
}

// released runs an earlier release's code, in the way in which cluster.go and mount.go run today's.
type released struct {
	*cluster
	arena *arena.Arena
}

func (r *released) transport(h *simnet.Host) *tcp.Transport {
	t, err := tcp.New(tcp.Config{Key: key, Cluster: r.id, Name: h.Name, Streams: 1, Dial: h.Dial, HostID: h.Name, Log: r.log.With("at", h.Name)})
	r.must(h.Name, err)
	return t
}

func (r *released) metaAddrs() (addrs []transport.Addr) {
	for _, a := range r.cluster.metaAddrs() {
		addrs = append(addrs, transport.Addr(a))
	}
	return addrs
}

func (r *released) metaClient(h *simnet.Host) *releasedmeta.Client {
	cl, err := releasedmeta.NewClient(releasedmeta.Config{Cluster: r.id, Replicas: r.metaAddrs(),
		Transport: r.transport(h), Arena: r.arena, Logger: r.log.With("at", h.Name)})
	r.must(h.Name, err)
	return cl
}

func (r *released) startMeta(d *daemon, h *simnet.Host) {
	tr := r.transport(h)
	m, err := releasedmeta.Open(releasedmeta.Options{Dir: "meta", FS: d.disk.Pebble(), Addr: transport.Addr(d.node.Addr), Transport: tr, Arena: r.arena,
		Logger: r.log.With("at", d.name), TargetLease: targetLease, SessionLease: sessionLease, LogEntries: r.logEntries, LogBytes: r.logBytes})
	r.must(d.name, err)
	r.runMeta(d, h, m, func(ctx context.Context, l net.Listener) error { return tr.Serve(ctx, l, m) })
}

func (r *released) format(d *daemon) error {
	return chunkstore.Format(chunkstore.Options{Dir: "t", FS: d.disk, ClusterID: r.id, TargetID: d.id, Capacity: chunkstore.MinCapacity, SegmentSize: segment, IndexCache: r.cache, Log: r.log})
}

func (r *released) startStore(ctx context.Context, d *daemon, h *simnet.Host) {
	log := r.log.With("at", d.name)
	st, err := chunkstore.Open(chunkstore.Options{Dir: "t", FS: d.disk, ClusterID: r.id, TargetID: d.id, NoDirect: true, Hold: true, IndexCache: r.cache, Log: log})
	r.must(d.name, err)
	meta, tr := r.metaClient(h), r.transport(h)
	node := placement.Node{ID: d.node.ID, Name: d.node.Name, Domain: d.node.Domain, Addr: placement.Addr(d.node.Addr)}
	s, err := server.New(server.Options{Node: node, Targets: []server.TargetOptions{{Name: d.name, Store: st}}, Meta: meta,
		Transport: tr, Arena: r.arena, Clock: r.clock(d.name), Log: log})
	r.must(h.Name, err)
	serve := r.serve(h, func(ctx context.Context, l net.Listener) error { return tr.Serve(ctx, l, s) })
	ctx, cancel := context.WithCancel(ctx)
	d.run = &process{host: h, failure: func() error { return nil }, stop: func() {
		cancel()
		serve()
		err := s.Close()
		r.ended(h, errors.Join(err, meta.Close(context.Background())))
	}}
	if err := s.Start(ctx); err != nil && h.Alive() {
		r.t.Errorf("%s: %v", d.name, err)
	}
}

func (r *released) startClient(ctx context.Context, m *mount, noCache bool) error {
	meta, name := r.metaClient(m.host), m.host.Name
	m.meta = meta
	fs, err := releasedclient.New(ctx, releasedclient.Config{Meta: meta, Transport: &releasedTap{r.transport(m.host), m.countdown}, Arena: r.arena, Memory: 8 << 20, Name: name, NoCache: noCache,
		Clock: r.clock(name), Logger: r.log.With("at", name)})
	m.fileSystem = releasedFS{fs}
	return err
}

func (r *released) close() error { return r.arena.Close() }

// A releasedTap passes a client's PREPAREs through its countdown.
type releasedTap struct {
	transport.Transport
	countdown *countdown
}

type releasedConn struct {
	transport.Conn
	countdown *countdown
}

func (t *releasedTap) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	c, err := t.Transport.Dial(ctx, a)
	if err != nil {
		return nil, err
	}
	return &releasedConn{c, t.countdown}, nil
}

func (c *releasedConn) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (rep transport.Reply, err error) {
	if !c.countdown.pass(ctx, op == wire.OpPrepare, func() { rep, err = c.Conn.Call(ctx, op, hdr, src, dst) }) {
		return transport.Reply{}, transport.ErrBroken
	}
	return rep, err
}

// A releasedFS adapts an earlier client to today's types. It fills in only the Inode and Mode of an Attr, since workers
// need no more.
type releasedFS struct{ *releasedclient.FS }

func releasedInode(a releasedmeta.Attr, err error) (attr.Attr, error) {
	return attr.Attr{Inode: a.Inode, Mode: a.Mode}, err
}

func (fs releasedFS) Open(ctx context.Context, ino rfs.InodeID, flags client.OpenFlags) (file, error) {
	return opened(fs.FS.Open(ctx, ino, releasedclient.OpenFlags(flags)))
}

func (fs releasedFS) Create(ctx context.Context, dir rfs.InodeID, name string, spec attr.CreateSpec, flags client.OpenFlags) (file, attr.Attr, error) {
	f, a, err := fs.FS.Create(ctx, dir, name, releasedmeta.CreateSpec{Mode: spec.Mode, Excl: spec.Excl}, releasedclient.OpenFlags(flags))
	return f, attr.Attr{Inode: a.Inode, Mode: a.Mode}, err
}

func (fs releasedFS) Mkdir(ctx context.Context, dir rfs.InodeID, name string, mode, uid, gid uint32) (attr.Attr, error) {
	return releasedInode(fs.FS.Mkdir(ctx, dir, name, mode, uid, gid))
}

func (fs releasedFS) Mknod(ctx context.Context, dir rfs.InodeID, name string, spec attr.MknodSpec) (attr.Attr, error) {
	return releasedInode(fs.FS.Mknod(ctx, dir, name, releasedmeta.MknodSpec{Mode: spec.Mode}))
}

func (fs releasedFS) Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	return releasedInode(fs.FS.Lookup(ctx, dir, name))
}

func (fs releasedFS) Unlink(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	return releasedInode(fs.FS.Unlink(ctx, dir, name))
}

func (fs releasedFS) Rmdir(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	return releasedInode(fs.FS.Rmdir(ctx, dir, name))
}

func (fs releasedFS) Rename(ctx context.Context, dir rfs.InodeID, name string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) error {
	return fs.FS.Rename(ctx, dir, name, newDir, newName, releasedmeta.RenameFlags(flags))
}

func (fs releasedFS) ReadDir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) (out []attr.DirEntry, more bool, err error) {
	all, more, err := fs.FS.ReadDir(ctx, dir, cookie, limit, plus)
	for _, e := range all {
		out = append(out, attr.DirEntry{Name: e.Name, Inode: e.Inode, Type: e.Type, Cookie: e.Cookie})
	}
	return out, more, err
}

func (fs releasedFS) Stats() client.Stats { return client.Stats{LostWrites: fs.FS.Stats().LostWrites} }
