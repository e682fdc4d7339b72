package mount

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/expiry"
	"rfs/internal/base/invariants"
	"rfs/internal/handover"
	"rfs/mount/internal/journal"
)

// A device is the kernel's end of a mount, /dev/fuse: the workers read requests from it and write answers to it.
//
// Workers wait for requests in Go's network poller. go-fuse's own server blocks threads in read(2) instead, and a
// woken thread must then wait for the Go scheduler, which costs a fifth of the CPU time of a small read. So this
// package uses go-fuse only to decode requests and encode replies.
type device struct {
	file *os.File
	fd   int // file's descriptor
	wait syscall.RawConn
	fs   *fuse.ProtocolServer
	log  *slog.Logger
	root uint64 // the inode of the directory that is mounted
	caps uint64 // the kernel's capabilities, fuse.CAP_...

	fullRead    int // size of the largest request, in bytes
	maxRetrieve int // most bytes that one retrieval returns; a multiple of the page size
	agreed      handover.Device
	retriever   retriever
	threads     *expiry.Threads // replaced by the file system's
	hold        hold
	notifying   notifications
	records     *records // nil without a journal, as requests is
	requests    *journal.Requests
	workerPool
	large invariants.Pool // *[largeSize]byte
}

const (
	pageSize  = 4 << 10
	largeSize = pageSize + MaxIO + pageSize
	outHeader = int(unsafe.Sizeof(fuse.OutHeader{}))
	writeIn   = int(unsafe.Sizeof(fuse.WriteIn{}))
)

// newDevice takes the descriptor of a new mount, and answers the kernel's first request, INIT.
func newDevice(fd int, fs *fuse.ProtocolServer, root rfs.InodeID, o Options, log *slog.Logger) (*device, error) {
	d, err := wrapDevice(fd, fs, root, log)
	w := d.newWorker()
	if err == nil {
		err = w.await()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("the kernel's first request: %w", err), d.file.Close())
	}
	d.hold.end(w.rank)
	d.caps = (*fuse.InitIn)(unsafe.Pointer(unsafe.SliceData(w.small))).Flags64() &^ o.masked
	w.answerInit(o.Cache == CachePage || d.buffers(o) && d.caps&fuse.CAP_HANDLE_KILLPRIV_V2 == 0)
	return d, nil
}

// inheritDevice is newDevice for a successor. It keeps to what its predecessor has agreed with the kernel.
func inheritDevice(fd int, agreed *handover.Device, fs *fuse.ProtocolServer, cfg *Config) (*device, error) {
	d, err := wrapDevice(fd, fs, cfg.Root, cfg.Log)
	if err != nil {
		return nil, fmt.Errorf("the mount's device: %w", err)
	}
	request := make([]byte, pageSize)
	fs.HandleRequest([][]byte{request[:copy(request, agreed.Init)]}, [][]byte{make([]byte, pageSize)})
	d.caps = (*fuse.InitIn)(unsafe.Pointer(&request[0])).Flags64()
	d.agree(*agreed)
	return d, nil
}

func wrapDevice(fd int, fs *fuse.ProtocolServer, root rfs.InodeID, log *slog.Logger) (*device, error) {
	d := &device{fd: fd, fs: fs, root: uint64(cmp.Or(root, rfs.RootInode)), log: log, threads: new(expiry.Threads)}
	d.large.New = func() any { return new([largeSize]byte) }
	d.calls, d.ended = make(chan struct{}), make(chan struct{})
	d.listens.Store(true) // no worker listens before serve
	err := unix.SetNonblock(fd, true)
	if d.file = os.NewFile(uintptr(fd), "/dev/fuse"); err == nil {
		d.wait, err = d.file.SyscallConn()
	}
	if err == nil {
		err = d.retriever.open()
	}
	return d, err
}

// agree takes the limits of requests from the answer to INIT.
func (d *device) agree(x handover.Device) {
	d.agreed = x
	d.fullRead = int(x.MaxWrite+pageSize-1) &^ (pageSize - 1)
	d.retriever.fits = int(x.MaxPages) <= d.retriever.maxPages
	d.maxRetrieve = int(x.MaxWrite) &^ (unix.Getpagesize() - 1)
}

// buffers reports whether writable handles use the page cache (pagecache.go).
func (d *device) buffers(o Options) bool {
	return o.Cache == CachePage || o.Cache == CacheAuto && d.caps&fuse.CAP_DIRECT_IO_ALLOW_MMAP == 0
}

// answerInit answers INIT. If mustFit is set, it limits requests to the size of the retriever's pipe, so that pages
// can be retrieved without ownFiles.
func (w *worker) answerInit(mustFit bool) {
	d, out := w.d, w.small[pageSize-outHeader:]
	n, _ := d.fs.HandleRequest([][]byte{w.in}, [][]byte{out})
	answer := (*fuse.InitOut)(unsafe.Pointer(&out[outHeader]))
	// Each part of a writev(2) counts as a page, so a kernel with large pages needs as many of them as any other.
	answer.MaxPages = uint16((answer.MaxWrite + pageSize - 1) / pageSize)
	if mustFit {
		answer.MaxPages = min(answer.MaxPages, uint16(d.retriever.maxPages))
		answer.MaxWrite = min(answer.MaxWrite, uint32(d.retriever.maxPages*unix.Getpagesize()))
	}
	asked := (*fuse.InitIn)(unsafe.Pointer(unsafe.SliceData(w.small)))
	asked.Flags, asked.Flags2 = asked.Flags&answer.Flags, asked.Flags2&answer.Flags2
	d.agree(handover.Device{Init: bytes.Clone(w.in), MaxWrite: answer.MaxWrite, MaxPages: answer.MaxPages})
	_, err := unix.Write(d.fd, out[:n])
	d.checkAnswer(err)
}

// invalidate makes the kernel write back and drop the cached pages in [off, off+n) of an inode, and waits for that.
// n == 0 means up to the end, and a negative off drops only the attributes. Other workers must be free to answer the
// resulting WRITEs.
func (d *device) invalidate(ino uint64, off, n int64) {
	m := invalidation(ino, off, n)
	_ = d.notify(m.bytes()) // ENOENT: the kernel has forgotten the inode
}

type invalInode struct {
	head fuse.OutHeader
	body fuse.NotifyInvalInodeOut
}

func invalidation(ino uint64, off, n int64) (m invalInode) {
	m.head.Length, m.head.Status = uint32(unsafe.Sizeof(m)), -fuse.NOTIFY_INVAL_INODE
	m.body = fuse.NotifyInvalInodeOut{Ino: ino, Off: off, Length: n}
	return m
}

func (m *invalInode) bytes() []byte { return unsafe.Slice((*byte)(unsafe.Pointer(m)), m.head.Length) }

// dropName makes the kernel forget a name in a directory.
func (d *device) dropName(dir uint64, name string) {
	var m struct {
		head fuse.OutHeader
		body fuse.NotifyInvalEntryOut
		name [rfs.MaxName + 1]byte
	}
	m.body = fuse.NotifyInvalEntryOut{Parent: dir, NameLen: uint32(copy(m.name[:], name))}
	m.head.Length, m.head.Status = uint32(unsafe.Offsetof(m.name))+m.body.NameLen+1, -fuse.NOTIFY_INVAL_ENTRY
	_ = d.notify(unsafe.Slice((*byte)(unsafe.Pointer(&m)), m.head.Length)) // ENOENT: the kernel does not know it
}

// store raises the kernel's size of a file to include the byte at off. Like invalidate, it may block.
//
// It offers the page cache that byte at a bad address: the kernel raises the size first, and then fails to read the
// byte. A real byte could overwrite a newer one in a mapped page.
func (d *device) store(ino uint64, off int64) {
	var m struct {
		head fuse.OutHeader
		body fuse.NotifyStoreOut
	}
	const size = unsafe.Sizeof(m)
	m.head.Length, m.head.Status = uint32(size+1), -fuse.NOTIFY_STORE_CACHE
	m.body = fuse.NotifyStoreOut{Nodeid: ino, Offset: uint64(off), Size: 1}
	parts := [...]unix.Iovec{{Base: (*byte)(unsafe.Pointer(&m)), Len: uint64(size)}, {Len: 1}}
	d.notifying.begin()
	defer d.notifying.end()
	_ = d.wait.Control(func(fd uintptr) { // ENOENT: the kernel has forgotten the inode
		_, _, _ = unix.Syscall(unix.SYS_WRITEV, fd, uintptr(unsafe.Pointer(&parts)), uintptr(len(parts)))
	})
}

// notify sends a notification to the kernel, and fails if the device is closed. It avoids os.File.Write, whose lock
// would make notifications wait for each other.
func (d *device) notify(m []byte) (err error) {
	d.notifying.begin()
	defer d.notifying.end()
	closed := d.wait.Control(func(fd uintptr) { _, err = unix.Write(int(fd), m) })
	return cmp.Or(closed, err)
}

// neverPoll teaches the kernel that this mount does not support poll, by polling a special file for which go-fuse
// refuses the request. Otherwise the kernel would ask when this process first opens a file on its own mount, and could
// block the very thread that has to answer.
func neverPoll(point string) {
	if fd, err := unix.Open(point+"/.go-fuse-epoll-hack", unix.O_RDONLY|unix.O_CLOEXEC, 0); err == nil {
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		_ = unix.Close(fd)
	}
}

// openDevice mounts on point, and returns the descriptor from which the mount is served.
func openDevice(root bool, point, source string, o Options) (fd int, err error) {
	flags, flagWords := o.flags()
	words := []string{"default_permissions", fmt.Sprintf("max_read=%d", o.MaxRead)}
	if o.AllowOther {
		words = append(words, "allow_other")
	}
	if !root {
		words = append(words, "fsname="+source, "subtype=rfs")
		return askFusermount(point, append(words, flagWords...))
	}
	if fd, err = unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return -1, err
	}
	words = append(words, fmt.Sprintf("fd=%d,rootmode=%o,user_id=%d,group_id=%d", fd, unix.S_IFDIR, os.Geteuid(), os.Getegid()))
	if err := unix.Mount(source, point, fsType, flags, strings.Join(words, ",")); err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// askFusermount mounts for an unprivileged user by running fusermount3, which is set-user-ID root and passes the
// descriptor back over a socket.
func askFusermount(point string, words []string) (int, error) {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(ends[0])
	theirs := os.NewFile(uintptr(ends[1]), "")
	cmd := exec.Command("fusermount3", "-o", strings.Join(words, ","), "--", point)
	cmd.Env, cmd.ExtraFiles = append(os.Environ(), "_FUSE_COMMFD=3"), []*os.File{theirs}
	said, err := cmd.CombinedOutput()
	theirs.Close()
	if err != nil {
		return -1, fmt.Errorf("%w: %s", err, bytes.TrimSpace(said))
	}
	rights := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(ends[0], make([]byte, 1), rights, unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return -1, err
	}
	msgs, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(msgs) != 1 {
		return -1, fmt.Errorf("fusermount3 sent no descriptor: %w", errors.Join(err, unix.EPROTO))
	}
	fds, err := unix.ParseUnixRights(&msgs[0])
	if err != nil {
		return -1, err
	}
	return fds[0], nil
}
