package controlserver

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/host"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/permit"
	"rfs/internal/tree/recorder"
	"rfs/mount/internal/broadcast"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A page counts the bytes of the items of an answer.
type page struct{ used int }

// fits adds an item, and reports whether the answer has room for it. 1 KiB is left for the other fields. The first item
// always fits, so that a cursor moves on.
func (p *page) fits(item any) bool {
	b, _ := json.Marshal(item) // Answer reports the error
	first := p.used == 0
	p.used += len(b) + 1
	return first || p.used <= control.BufferSize-1<<10
}

// Meta is the metadata service of a mount, as session.Client has it.
type Meta interface {
	control.Names
	recorder.Meta
	Usage(ctx context.Context, account rfs.InodeID) (attr.Account, error)
	Accounts(ctx context.Context) ([]attr.Account, error)
	Limited(of attr.Accounts) attr.Accounts
	Jobs(ctx context.Context, name string) ([]attr.JobSpace, error)
	ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error)
}

// A Door is the mount's end. Its methods may be called from any goroutine.
type Server struct {
	// Detached says that the mount is in no directory tree, so that no caller sees it. It is set before the first call.
	Detached bool
	// Root is the directory that the mount shows; 0: the cluster's root. It is set before the first call.
	Root rfs.InodeID

	files    control.Files
	meta     Meta    // nil: the mount's client has none, and the door stays shut
	net      Network // may be nil
	cache    Cache   // may be nil
	hashes   *recorder.Recorder
	swarms   *broadcast.Swarms // nil without a cache
	dev      atomic.Uint64
	limiters limiters
}

// New returns the door of a mount.
func New(files *resume.FS, meta Meta, net Network) *Server {
	return &Server{files: files, meta: meta, net: net, hashes: recorder.New(files, meta), limiters: newLimiters()}
}

// SetDevice tells the door the device number of the mount. Until then it refuses all callers.
func (s *Server) SetDevice(dev uint64) { s.dev.Store(dev) }

// Answer carries out the ioctl of a thread that has an inode open. It returns the length of the answer in out. It calls idles if the
// request waits for something to happen, so that its time is no sign of a slow cluster.
func (s *Server) Answer(ctx context.Context, tid uint32, ino rfs.InodeID, in, out []byte, startWaiting func()) (int, error) {
	clear(out) // the kernel copies all of it, and it has the bytes of earlier requests
	if s.meta == nil {
		return 0, unix.ENOTTY
	}
	c, err := s.identify(ctx, tid)
	if err != nil {
		return 0, err
	}
	release, err := c.userLimiter().acquire(ctx)
	if err != nil {
		return 0, err
	}
	defer release()
	c.opened, c.startWaiting = ino, func() { release(); startWaiting() }
	if c.subject, err = s.files.Getattr(ctx, ino); err != nil {
		return 0, err
	}
	return c.serve(in, out)
}

// serve answers a message, of which the user has written each byte.
func (c *call) serve(in, out []byte) (_ int, err error) {
	var m control.Message
	if in, _, _ = bytes.Cut(in, []byte{0}); json.Unmarshal(in, &m) != nil {
		return 0, rfs.ErrInvalid
	}
	handler := handlers[m.Request]
	if handler == nil {
		return 0, rfs.ErrUnsupported
	}
	if c.subject, err = c.walk(m.Below); err != nil {
		return 0, err
	}
	answer, err := handler(c, m.Args)
	if err != nil {
		return 0, err
	}
	b, err := json.Marshal(answer)
	if len(b) > len(out) {
		return 0, fmt.Errorf("the answer to %q has %d bytes: %w", m.Request, len(b), unix.EMSGSIZE)
	}
	return copy(out, b), err
}

// A visit is a request under way.
type call struct {
	*Server
	ctx context.Context
	// caller is nil if the mount cannot tell the ids: the thread is outside the mount's pid namespace, or may have come through
	// an idmapped mount. The kernel tells neither the mount nor the map.
	caller       *permit.Caller
	readOnly     bool     // the caller has a read-only mount of the file system
	roots        []string // of the caller's mounts
	startWaiting func()
	opened       rfs.InodeID // the caller has it open for reading
	subject      attr.Attr   // the inode that the request is about
}

// identify begins a visit: it finds out who asks.
func (s *Server) identify(ctx context.Context, tid uint32) (*call, error) {
	release, err := s.limiters.procs.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	c := &call{Server: s, ctx: ctx}
	if caller, ok := Identify(tid); ok {
		sees, _ := host.ViewOf(procFile(tid, "mountinfo"), s.dev.Load())
		if sees.Type == "" && !s.Detached { // chroot(2) can hide a mount that maps ids
			return nil, rfs.ErrAccess
		}
		if c.readOnly, c.roots = sees.ReadOnly, sees.Roots; !sees.IDMapped {
			c.caller = &caller
		}
	}
	return c, nil
}

// may is Caller.May. An unknown caller gets what everybody gets, and for the open inode what all get who can open it.
func (c *call) may(a *attr.Attr, want uint32) error {
	switch {
	case c.caller != nil:
		return c.caller.May(c.ctx, c.files, a, want)
	case a.Inode == c.opened:
		return permit.AnyoneMay(c.ctx, c.files, a, permit.Read, want)
	}
	return permit.AnyoneMay(c.ctx, c.files, a, 0, want)
}

func (c *call) owns(a *attr.Attr) bool { return c.caller != nil && c.caller.Owns(a) }

// walk goes down from at, as far as the caller may. It follows no symbolic link. A client that has a directory delegated
// reports its chmod later, as a writer does a size, and only Getattr waits for these.
func (c *call) walk(names [][]byte) (at attr.Attr, err error) {
	at = c.subject
	for _, b := range names {
		name := string(b)
		if name == "" || name == "." || name == ".." || strings.ContainsAny(name, "/\x00") {
			return at, rfs.ErrInvalid
		}
		if !at.IsDir() {
			return at, rfs.ErrNotDir
		}
		if err = c.may(&at, permit.Search); err != nil {
			return at, err
		}
		if at, err = c.files.Lookup(c.ctx, at.Inode, name); err == nil && at.Writers {
			at, err = c.files.Getattr(c.ctx, at.Inode)
		}
		if err != nil {
			return at, err
		}
	}
	return at, nil
}
