package mount

import (
	"cmp"
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/handover"
	"rfs/internal/host"
	"rfs/internal/mountapi/ring"
	"rfs/internal/observe/trace"
	"rfs/mount/internal/hub"
)

// rings serves the reads and writes that programs send through shared memory instead of FUSE (package hub). It keeps
// the kernel's view of their files coherent:
//
//	the kernel may have dirty pages    the program is told to use the system call
//	the page cache would be faster     the same, for a program that is in a hurry
//	a write would clear set-ID bits    the same: only the kernel knows the writer's capabilities
//	a write has ended                  the kernel gets the size, and drops its attributes and these pages,
//	                                   before the program hears of the end
type rings struct {
	fs  *fileSystem
	hub *hub.Hub // nil: the mount has no rings
}

// start lets programs connect, unless the options forbid it.
func (rs *rings) start(fs *fileSystem) {
	if rs.fs = fs; fs.opts.NoRing {
		return
	}
	var err error
	if rs.hub, err = hub.Start(fs.calls.Any(), rs.config()); err != nil {
		fs.log.Warn("the mount has no rings: programs that use librfs take the way through FUSE", "err", err)
	}
}

// inherit is start for a successor.
func (rs *rings) inherit(fs *fileSystem, x *handover.Rings, fds handover.Descriptors, files map[uint64]hub.File) (err error) {
	if rs.fs = fs; x != nil {
		rs.hub, err = hub.Import(fs.calls.Any(), rs.config(), x, fds, files)
	}
	return err
}

func (rs *rings) config() hub.Config {
	o := &rs.fs.opts
	cfg := hub.Config{Files: rs, AllowOther: o.AllowOther, Memory: host.Memory() / 8, Objects: 4096, Poll: o.RingPoll, Log: rs.fs.log}
	if o.RingMemory > 0 {
		cfg.Memory = o.RingMemory
	}
	if o.Rings > 0 {
		cfg.Objects = o.Rings
	}
	return cfg
}

func (rs *rings) close() {
	if rs.hub != nil {
		rs.hub.Close()
	}
}

// ioctl answers the two commands of package ring.
func (rs *rings) ioctl(c *call, in *fuse.IoctlIn, request, answer []byte) (result int, err error) {
	switch {
	case rs.hub == nil:
		return 0, syscall.EOPNOTSUPP
	case in.Cmd == ring.HelloCommand:
		copy(answer, ring.Bytes(rs.hub.Hello()))
		return 0, nil
	case in.Flags&fuse.IOCTL_DIR != 0:
		return 0, syscall.EISDIR
	case len(request) != len(ring.Token{}):
		return 0, syscall.EINVAL
	}
	f, err := rs.fs.file(in.Fh)
	if err != nil {
		return 0, err
	}
	// Refuse a handle without FLUSH, whose close would not end the binding. Refuse a writer with local locks, too: the
	// mount does not see the unlock, so it cannot fence pending writes.
	if f.noFlush || rs.fs.opts.LocalLocks && f.access != unix.O_RDONLY {
		return 0, syscall.EOPNOTSUPP
	}
	f.oldAtime.Store(true)
	n, err := rs.hub.Bind(ring.Token(request), c.pid, f)
	return int(n), err
}

// fence is hub.Hub.Fence.
func (rs *rings) fence(c *call) error {
	if rs.hub == nil {
		return nil
	}
	return rs.hub.Fence(c, c.pid)
}

// begin is like fileSystem.begin, for a ring request. The call is cancelled with ctx, and thus when the program exits.
func (rs *rings) begin(ctx context.Context, op string, by hub.Program, f *file) *call {
	return &call{base: ctx, fs: rs.fs, op: op, node: uint64(f.Inode()), pid: by.PID, uid: by.UID, job: rs.fs.spaces.jobOf(f.Inode()), began: time.Now(), work: trace.Work{ID: rs.fs.trace.Add(1)}, byRing: true}
}

// refusal returns the code with which a ring request must be rejected, or 0. A request is rejected if the open mode
// forbids it, or if it has to go through the kernel.
func (f *file) refusal(op *hub.Op, access uint32) int64 {
	switch {
	case f.access != access && f.access != unix.O_RDWR:
		return -int64(syscall.EBADF)
	case op.Hurry && !f.direct:
		return ring.Cached
	case f.kept.mayBeDirty():
		return ring.Mapped
	}
	return 0
}

func (rs *rings) Write(ctx context.Context, by hub.Program, op *hub.Op) {
	f := op.File.(*file) //nolint:forcetypeassert // ioctl binds nothing else
	defer f.kept.bypasses.end(f.kept.bypasses.begin(pageSpan{f.Inode(), op.Offset, int64(len(op.Bytes))}))
	if result := f.refusal(op, unix.O_WRONLY); result != 0 || len(op.Bytes) == 0 {
		op.Done(result)
		return
	}
	c := rs.begin(ctx, "write", by, f)
	result := rs.write(c, f, op.Bytes, op.Offset)
	if result != ring.Privileged { // otherwise it is counted when the program retries through FUSE
		c.end()
	}
	op.Done(result)
}

func (rs *rings) write(c *call, f *file, p []byte, off int64) int64 {
	if err := rs.fs.ensureUnprivileged(f, true, func() error { return rs.refusePrivileged(c) }); errors.Is(err, errPrivileged) {
		return ring.Privileged
	} else if err != nil {
		return -int64(c.status(err))
	}
	defer rs.fs.records.beginRingWrite(c).End()
	last := rs.fs.pages.tails.begin(f, off+int64(len(p)))
	defer rs.fs.pages.tails.end(last)
	n, err := f.WriteAt(c, p, off)
	if err != nil {
		f.kept.leases.end() // as in Write
	}
	rs.fs.recent.noteChange(c.node)
	if c.bytes = n; n == 0 {
		return -int64(c.status(err))
	}
	if last != (tail{}) {
		rs.fs.pages.dropAll(f.Inode(), off, int64(n))
	}
	// Mappings and sendfile(2) stop at the kernel's cached size without asking the mount. Storing a byte into the page
	// cache is the only way to raise it.
	rs.fs.sizes.store(c.node, off+int64(n)-1)
	rs.fs.pages.dropAll(f.Inode(), off, int64(n))
	return int64(n) // after a short write, the program gets the error when it writes the rest
}

var errPrivileged = errors.New("the file has set-ID bits or capabilities")

// refusePrivileged returns errPrivileged if the call's file has set-ID bits or capabilities.
func (rs *rings) refusePrivileged(c *call) error {
	if _, err := rs.fs.c.Getxattr(c, node(c.node), capName); !errors.Is(err, rfs.ErrNoAttr) {
		return cmp.Or(err, errPrivileged)
	}
	a, err := rs.fs.c.Getattr(c, node(c.node))
	if err == nil && a.Mode&(setUID|setGID) != 0 {
		return errPrivileged
	}
	return err
}
