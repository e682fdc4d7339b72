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
	"rfs/internal/tree/paging"
	"rfs/internal/tree/permit"
	"rfs/internal/tree/recorder"
	"rfs/mount/internal/broadcast"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A page tracks the encoded size of the items in an answer.
type page struct{ used int }

// fits adds an item, and reports whether it still fits into the answer. 1 KiB is left for the other fields. The first
// item always fits, so that a cursor moves on.
func (p *page) fits(item any) bool {
	b, _ := json.Marshal(item) // Answer reports the error
	first := p.used == 0
	p.used += len(b) + 1
	return first || p.used <= control.BufferSize-1<<10
}

// Meta is the mount's interface to the metadata service. session.Client implements it.
type Meta interface {
	paging.Names
	recorder.Meta
	Usage(ctx context.Context, account rfs.InodeID) (attr.Account, error)
	AccountsBelow(ctx context.Context, dir rfs.InodeID) ([]attr.Account, error)
	Limited(of attr.Accounts) attr.Accounts
	GroupOf(ctx context.Context, ino rfs.InodeID) (uint32, error)
	Jobs(ctx context.Context, name string) ([]attr.JobSpace, error)
	ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error)
}

// A Server answers the control requests to one mount. Its methods may be called from any goroutine.
type Server struct {
	// Detached says that the mount is in no directory tree, so that no caller sees it. It is set before the first call.
	Detached bool
	// Root is the directory that the mount shows; 0: the cluster's root. It is set before the first call.
	Root rfs.InodeID

	files    control.Files
	meta     Meta    // nil if the mount's client does not implement it; all requests are then refused
	net      Network // may be nil
	cache    Cache   // may be nil
	hashes   *recorder.Recorder
	swarms   *broadcast.Swarms // nil without a cache
	dev      atomic.Uint64
	limiters limiters
	wishes   wishes
}

// New returns the server of a mount.
func New(files *resume.FS, meta Meta, net Network) *Server {
	return &Server{files: files, meta: meta, net: net, hashes: recorder.New(files, meta), limiters: newLimiters()}
}

// SetDevice tells the server the device number of the mount. Until then it refuses all callers.
func (s *Server) SetDevice(dev uint64) { s.dev.Store(dev) }

// Answer handles an ioctl by the thread tid on the open inode ino. It writes the answer to out, and returns its
// length. It calls startWaiting before the request waits for an event or for bulk work, so that the mount does not
// mistake the delay for a slow cluster.
func (s *Server) Answer(ctx context.Context, tid uint32, ino rfs.InodeID, in, out []byte, startWaiting func()) (int, error) {
	clear(out) // the kernel copies the whole buffer, which still holds data of earlier requests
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

// serve answers a message. The message comes from a user, and nothing in it is trusted.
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

// A call is a request that is being served.
type call struct {
	*Server
	ctx context.Context
	tid uint32
	// caller is nil if the mount cannot tell the ids: the thread is outside the mount's pid namespace, or may have
	// come through an idmapped mount. The kernel does not say through which mount a request came.
	caller       *permit.Caller
	readOnly     bool     // the caller has a read-only mount of the file system
	roots        []string // the directory that each of the caller's mounts shows
	startWaiting func()
	opened       rfs.InodeID // the inode that the caller has open for reading
	subject      attr.Attr   // the inode that the request is about
}

// identify finds out who the thread is, and returns a call on its behalf.
func (s *Server) identify(ctx context.Context, tid uint32) (*call, error) {
	release, err := s.limiters.procs.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	c := &call{Server: s, ctx: ctx, tid: tid}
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

// may checks the caller's permission for an inode. An unknown caller has only the permissions that every user has. The
// kernel has already checked that it may read the open inode, so there it has the permissions common to all users with
// read access.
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

// walk looks up a path below the subject, and checks the search permission of each directory. It follows no symbolic
// link. Another client may hold back the chmod of a delegated directory, or a file's size. Lookup does not wait for
// such changes, so walk then calls Getattr, which does.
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
