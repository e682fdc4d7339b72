package control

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
	"rfs/internal/swarm/host"
	"rfs/internal/tree/permit"
	"rfs/internal/tree/recorder"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

const (
	// Command is the number of the ioctl, _IOWR(0xf7, 'r', char[bufferSize]). The buffer has a message and a NUL. The
	// answer replaces it, and the result of the call is the answer's length. A failure is an errno alone.
	Command = 3<<30 | bufferSize<<16 | 0xf7<<8 | 'r'

	bufferSize = 16<<10 - 8 // the number has 14 bits for it
)

// A message is a request on its way.
type message struct {
	Request string
	Below   [][]byte // the names that lead from the open directory to what the request is about
	Args    json.RawMessage
}

// A request is a kind of question, with arguments A and an answer R.
type request[A, R any] string

// handlers has the requests by their names.
var handlers = map[string]func(*visit, json.RawMessage) (any, error){}

// define adds a request.
func define[A, R any](name string, answer func(*visit, A) (R, error)) request[A, R] {
	handlers[name] = func(v *visit, text json.RawMessage) (any, error) {
		var args A
		if json.Unmarshal(text, &args) != nil {
			return nil, rfs.ErrInvalid
		}
		return answer(v, args)
	}
	return request[A, R](name)
}

// A page counts the bytes of the items of an answer.
type page struct{ used int }

// fits adds an item, and reports whether the answer has room for it. 1 KiB is left for the other fields. The first item
// always fits, so that a cursor moves on.
func (p *page) fits(item any) bool {
	b, _ := json.Marshal(item) // Answer reports the error
	first := p.used == 0
	p.used += len(b) + 1
	return first || p.used <= bufferSize-1<<10
}

// pageWork is how many entries or quotas a request looks at, at most.
const pageWork = 1024

// Files is the client of a mount.
type Files interface {
	permit.Xattrs
	Getattr(ctx context.Context, ino rfs.InodeID) (attr.Attr, error)
	Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error)
	ReadDir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error)
	Map() *placement.Map
}

// Meta is the metadata service of a mount, as session.Client has it.
type Meta interface {
	Names
	recorder.Meta
	Usage(ctx context.Context, account rfs.InodeID) (attr.Account, error)
	Accounts(ctx context.Context) ([]attr.Account, error)
	Limited(of attr.Accounts) attr.Accounts
	Jobs(ctx context.Context, name string) ([]attr.JobSpace, error)
	ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error)
}

// A Door is the mount's end. Its methods may be called from any goroutine.
type Door struct {
	// Detached says that the mount is in no directory tree, so that no caller sees it. It is set before the first call.
	Detached bool
	// Root is the directory that the mount shows; 0: the cluster's root. It is set before the first call.
	Root rfs.InodeID

	files  Files
	meta   Meta    // nil: the mount's client has none, and the door stays shut
	net    Network // may be nil
	cache  Cache   // may be nil
	hashes *recorder.Recorder
	swarms *host.Swarms // nil without a cache
	dev    atomic.Uint64
	lanes  lanes
}

// New returns the door of a mount.
func New(files *resume.FS, meta Meta, net Network) *Door {
	return &Door{files: files, meta: meta, net: net, hashes: recorder.New(files, meta), lanes: newLanes()}
}

// SetDevice tells the door the device number of the mount. Until then it refuses all callers.
func (d *Door) SetDevice(dev uint64) { d.dev.Store(dev) }

// Answer carries out the ioctl of a thread that has an inode open. It returns the length of the answer in out. It calls idles if the
// request waits for something to happen, so that its time is no sign of a slow cluster.
func (d *Door) Answer(ctx context.Context, tid uint32, ino rfs.InodeID, in, out []byte, idles func()) (int, error) {
	clear(out) // the kernel copies all of it, and it has the bytes of earlier requests
	if d.meta == nil {
		return 0, unix.ENOTTY
	}
	v, err := d.identify(ctx, tid)
	if err != nil {
		return 0, err
	}
	leave, err := v.userLane().enter(ctx)
	if err != nil {
		return 0, err
	}
	defer leave()
	v.opened, v.idles = ino, func() { leave(); idles() }
	if v.at, err = d.files.Getattr(ctx, ino); err != nil {
		return 0, err
	}
	return v.serve(in, out)
}

// serve answers a message, of which the user has written each byte.
func (v *visit) serve(in, out []byte) (_ int, err error) {
	var m message
	if in, _, _ = bytes.Cut(in, []byte{0}); json.Unmarshal(in, &m) != nil {
		return 0, rfs.ErrInvalid
	}
	handle := handlers[m.Request]
	if handle == nil {
		return 0, rfs.ErrUnsupported
	}
	if v.at, err = v.walk(m.Below); err != nil {
		return 0, err
	}
	answer, err := handle(v, m.Args)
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
type visit struct {
	*Door
	ctx context.Context
	// caller is nil if the mount cannot tell the ids: the thread is outside the mount's pid namespace, or may have come through
	// an idmapped mount. The kernel tells neither the mount nor the map.
	caller   *permit.Caller
	readOnly bool     // the caller has a read-only mount of the file system
	roots    []string // of the caller's mounts
	idles    func()
	opened   rfs.InodeID // the caller has it open for reading
	at       attr.Attr   // the inode that the request is about
}

// identify begins a visit: it finds out who asks.
func (d *Door) identify(ctx context.Context, tid uint32) (*visit, error) {
	leave, err := d.lanes.procs.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	v := &visit{Door: d, ctx: ctx}
	if c, ok := Identify(tid); ok {
		sees, _ := viewOf(procFile(tid, "mountinfo"), d.dev.Load())
		if sees.fsType == "" && !d.Detached { // chroot(2) can hide a mount that maps ids
			return nil, rfs.ErrAccess
		}
		if v.readOnly, v.roots = sees.readOnly, sees.roots; !sees.idmapped {
			v.caller = &c
		}
	}
	return v, nil
}

// may is Caller.May. An unknown caller gets what everybody gets, and for the open inode what all get who can open it.
func (v *visit) may(a *attr.Attr, want uint32) error {
	switch {
	case v.caller != nil:
		return v.caller.May(v.ctx, v.files, a, want)
	case a.Inode == v.opened:
		return permit.AnyoneMay(v.ctx, v.files, a, permit.Read, want)
	}
	return permit.AnyoneMay(v.ctx, v.files, a, 0, want)
}

func (v *visit) owns(a *attr.Attr) bool { return v.caller != nil && v.caller.Owns(a) }

// walk goes down from at, as far as the caller may. It follows no symbolic link. A client that has a directory delegated
// reports its chmod later, as a writer does a size, and only Getattr waits for these.
func (v *visit) walk(names [][]byte) (at attr.Attr, err error) {
	at = v.at
	for _, b := range names {
		name := string(b)
		if name == "" || name == "." || name == ".." || strings.ContainsAny(name, "/\x00") {
			return at, rfs.ErrInvalid
		}
		if !at.IsDir() {
			return at, rfs.ErrNotDir
		}
		if err = v.may(&at, permit.Search); err != nil {
			return at, err
		}
		if at, err = v.files.Lookup(v.ctx, at.Inode, name); err == nil && at.Writers {
			at, err = v.files.Getattr(v.ctx, at.Inode)
		}
		if err != nil {
			return at, err
		}
	}
	return at, nil
}

// fresh returns a with the newest size of a file that is being written: Getattr asks its writers.
func (v *visit) fresh(a *attr.Attr) *attr.Attr {
	if a.Writers {
		if fresh, err := v.files.Getattr(v.ctx, a.Inode); err == nil {
			return &fresh
		}
	}
	return a
}
