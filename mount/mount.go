package mount

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/pause"
	"rfs/internal/host"
	"rfs/internal/observe/metrics"
	"rfs/mount/internal/controlserver"
	"rfs/mount/internal/journal"
)

// Config says what to mount where.
type Config struct {
	// FS is the client to serve. The mount does not close it.
	FS *client.FS
	// Alone promises that only this mount changes files through FS. It allows the kernel to cache the names of
	// delegated directories, and pages without revalidation. It also lets the mount continue with a new session if FS
	// loses its session. Closing FS ends the newest session.
	Alone bool
	// Root is the directory that the mount shows; nothing outside of it can be reached. Default: the root directory.
	Root rfs.InodeID
	// Point is the directory to mount upon.
	Point string
	// Source is the name of the file system in /proc/mounts and df, by convention "rfs:CLUSTER".
	Source  string
	Options Options
	Log     *slog.Logger
	// Network is the node.Network of FS, used for broadcasts and to report links to rfs-bench. If it is nil, the mount
	// takes no part in broadcasts.
	Network interface {
		Links() (rdma, tcp int64, whyTCP string)
	}
	// Successor, if set, makes the mount outlive this process. Its Args, followed by the mount point, run this very program
	// with its Env, and lead to Revive. It is meant for rfs's own command.
	Successor *exec.Cmd
}

func (cfg Config) withDefaults() Config {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	if cfg.Options.Cache == CacheAuto && !cfg.Alone {
		cfg.Options.Cache = CacheNone
	}
	return cfg
}

// A Server is a mount. It serves until it is unmounted, by Unmount or by umount(8).
type Server struct {
	cfg   Config
	point string
	fs    *fileSystem
	dev   *device
	conn  string // number of the kernel's connection
	ended chan struct{}

	number    uint64 // st_dev of the mount
	guarded   sync.Once
	guarding  *guards      // see Server.guards
	inherited *inheritance // nil unless this process has taken the mount over
}

// Mount mounts cfg.FS and serves it. Its errors say what is wrong and how to fix it.
func Mount(cfg Config) (*Server, error) {
	cfg = cfg.withDefaults()
	root := os.Geteuid() == 0
	if err := host.CheckFUSE(root, cfg.Options.AllowOther); err != nil {
		return nil, err
	}
	point, err := preparePoint(cfg.Point)
	if err != nil {
		return nil, err
	}
	if cfg.Options.CacheDir != "" {
		if err := cmp.Or(cfg.Options.checkCache(), checkCacheOutside(cfg.Options.CacheDir, point)); err != nil {
			return nil, err
		}
	}
	fd, err := openDevice(root, point, cfg.Source, cfg.Options)
	if err != nil {
		return nil, mountError(cfg.Point, root, err)
	}
	s := &Server{cfg: cfg, point: point}
	err = s.assemble(nil, func(protocol *fuse.ProtocolServer) (*device, error) {
		return newDevice(fd, protocol, cfg.Root, cfg.Options, cfg.Log)
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mount on %s: %w", cfg.Point, err), detach(point))
	}
	s.fs.rings.start(s.fs)
	s.start()
	neverPoll(point)
	if cfg.Options.Cache == CacheNone && s.dev.caps&fuse.CAP_DIRECT_IO_ALLOW_MMAP == 0 {
		cfg.Log.Warn("with cache=none this kernel (before Linux 6.6) refuses most shared mappings: programs that need them, such as SQLite with a WAL, need cache=auto")
	}
	s.fs.pins.own.enterDir()
	s.fs.pins.causeProbe()
	if s.fs.fullRead < cfg.Options.MaxRead {
		cfg.Log.Info("with cache=page or before Linux 5.11, reads and writes of 1 MiB take two requests each, which is slower: give the mount CAP_SYS_RESOURCE, or set the sysctl fs.pipe-max-size to 2097152")
	}
	cfg.Log.Info("mounted", "point", point, "source", cfg.Source, "cache", cfg.Options.Cache.String(), "max_io", cfg.Options.MaxRead)
	return s, nil
}

// assemble makes the parts of the mount, and connects them to the device that open returns. j is the journal of a dead
// process, or nil.
func (s *Server) assemble(j *journal.Journal, open func(*fuse.ProtocolServer) (*device, error)) (err error) {
	cfg := s.cfg
	s.fs, s.ended = newFileSystem(context.Background(), cfg), make(chan struct{})
	s.fs.slow, s.fs.job = cfg.FS.Trace(), jobOf(cfg.FS.Meta())
	s.fs.limited.meta, _ = cfg.FS.Meta().(limitedMeta)
	s.fs.c = resume.New(cfg.FS, cfg.Alone, s.recalled, cfg.Log)
	meta, _ := cfg.FS.Meta().(controlserver.Meta)
	s.fs.control = controlserver.New(s.fs.c, meta, cfg.Network)
	s.fs.control.Detached, s.fs.control.Root = cfg.Options.Detached, cfg.Root
	s.fs.openCache(cfg.FS, cfg.Network, s.inherited)
	s.fs.pins.own = newOwnFiles(s.point)
	own := &ownRequests{s.fs, s.fs.pins.own}
	if s.dev, err = open(fuse.NewProtocolServer(own, s.protocol())); err != nil {
		s.fs.close()
		return err
	}
	s.fs.pages.drop, s.fs.sizes.store, s.fs.relieve = s.dev.invalidate, s.dev.store, s.dev.relieve
	s.dev.notifying.stalled = s.abortIfDying
	s.fs.answerLent, s.fs.fullRead, s.dev.threads = s.dev.answerLent, s.dev.fullRead, s.fs.threads
	s.fs.pages.buffered.on, s.fs.pages.buffered.compare = s.dev.buffers(cfg.Options), s.dev.compare
	s.fs.hold, s.dev.hold.exempt, s.dev.hold.onHeld = &s.dev.hold, own.isOwn, s.fs.noteHeld
	s.fs.pins.start(s.fs, s.dev)
	if cfg.Options.NoAtime || cfg.Options.ReadOnly {
		cfg.FS.KeepAtimes()
	}
	if cfg.FS.DialAhead(); j == nil && cfg.Successor != nil {
		if j, err = journal.Create(); err != nil {
			cfg.Log.Warn(noHolder, "err", err)
		}
	}
	if j != nil {
		s.startRecords(j)
	}
	return nil
}

// start serves the mount in the background.
func (s *Server) start() {
	watchdog := make(chan func(), 1)
	go func() {
		defer close(s.ended)
		defer metrics.AddSource(s.fs.usage.measure)()
		defer metrics.AddSource(s.fs.records.measure)()
		if err := s.dev.serve(s.fs.endCalls); err != nil {
			s.cfg.Log.Warn("the mount's device could not be closed", "err", err)
		}
		(<-watchdog)()
		s.fs.close()
	}()
	if s.cfg.Options.Cache == CacheAuto {
		go s.fs.dropAtLapse(s.cfg.FS.Meta().LeaseUntil)
	}
	if s.number == 0 {
		s.tune()
	}
	s.fs.limited.open(s.conn, s.cfg.Options.MaxBackground)
	watchdog <- s.guards().stop
}

// recalled is called when another client opens a file that is open here, and one of them writes.
func (s *Server) recalled(ino rfs.InodeID) {
	if s.inherited.hasNoPages(ino) {
		return
	}
	s.fs.recent.noteChange(uint64(ino))
	s.fs.pages.recall(ino)
	s.fs.pins.Loosen(ino)
	s.fs.records.recalled(ino)
}

// protocol returns the options of the FUSE protocol that the mount offers the kernel.
func (s *Server) protocol() *fuse.MountOptions {
	o, level := s.cfg.Options, slog.LevelWarn
	if o.Debug && s.cfg.Log.Enabled(context.Background(), slog.LevelDebug) { // higher levels are rate-limited
		level = slog.LevelDebug
	}
	disabled := o.masked
	if o.Cache == CacheAuto {
		disabled |= fuse.CAP_AUTO_INVAL_DATA
	}
	return &fuse.MountOptions{
		MaxWrite:      o.MaxRead,
		MaxReadAhead:  MaxIO,
		MaxBackground: o.MaxBackground,
		EnableLocks:   !o.LocalLocks,
		IDMappedMount: true, // for pods with a user namespace; the kernel checks permissions
		// These capabilities allow shared mappings of direct handles and parallel AIO, and pass O_TRUNC with the open.
		// They leave the clearing of privileges to the mount, which saves a GETXATTR before each write, and the umask
		// to the metadata service, which knows the default ACLs.
		ExtraCapabilities:    fuse.CAP_DIRECT_IO_ALLOW_MMAP | fuse.CAP_ASYNC_DIO | fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_HANDLE_KILLPRIV_V2 | fuse.CAP_DONT_MASK | fuse.CAP_SETXATTR_EXT,
		DisabledCapabilities: disabled,
		EnableSymlinkCaching: true, // the target of a link never changes
		EnableAcl:            true,
		PanicHandler:         panicked(s.cfg.Log),
		Logger:               slog.NewLogLogger(s.cfg.Log.Handler(), level),
		Debug:                o.Debug,
	}
}

// tune finds the connection's number. With cache=page it also lets the kernel read further ahead: its default of 128
// KiB would need eight requests per MiB.
func (s *Server) tune() {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, s.point, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st); err != nil {
		return
	}
	s.setDevice(unix.Mkdev(st.Dev_major, st.Dev_minor))
	bdi := fmt.Sprintf("/sys/class/bdi/%d:%d/read_ahead_kb", st.Dev_major, st.Dev_minor)
	if s.cfg.Options.Cache == CachePage {
		if err := os.WriteFile(bdi, []byte("4096"), 0); err != nil {
			s.cfg.Log.Info("the kernel's read-ahead stays as it is", "err", err)
		}
	}
}

func (s *Server) setDevice(number uint64) {
	s.number, s.conn = number, strconv.Itoa(int(unix.Minor(number))) // the major number is 0 without a block device
	s.fs.control.SetDevice(number)
}

// Point returns the absolute path of the mount point.
func (s *Server) Point() string { return s.point }

// Done is closed when the mount has ended, by Unmount or by umount(8).
func (s *Server) Done() <-chan struct{} { return s.ended }

// HadUnstored reports whether the servers lacked changes when the mount ended. Only a mount with a Successor can tell. It
// is meant for rfs's own command.
func (s *Server) HadUnstored() bool { return s.fs.records != nil && s.fs.records.Changes.Count() > 0 }

// Wait waits until the mount has ended and all its requests are answered.
func (s *Server) Wait() { <-s.ended }

// Unmount detaches the mount from the directory tree at once. Programs that are still using it can continue: Unmount
// logs their names and waits for them. If ctx ends first, Unmount aborts the connection, and their next calls fail
// with ENOTCONN.
func (s *Server) Unmount(ctx context.Context) error {
	s.fs.records.void()
	if err := s.detach(); err != nil {
		return err
	}
	if pause.Await(ctx, s.ended) == nil {
		return nil
	}
	return s.abort()
}

// detach takes the mount out of the tree.
func (s *Server) detach() error {
	err := unmount(s.point)
	// Files that were just closed are still being released. Retry for up to 75 ms.
	for try := 1; errors.Is(err, unix.EBUSY) && try < 6 && !pause.IsOver(s.ended); try++ {
		time.Sleep(time.Duration(try) * 5 * time.Millisecond)
		err = unmount(s.point)
	}
	if errors.Is(err, unix.EBUSY) {
		s.cfg.Log.Warn("the mount is busy: it is out of the tree, and ends with the last program that uses it; end these programs, or interrupt again to cut them off",
			"point", s.point, "users", fmt.Sprint(usersOf(s.point)))
		err = detach(s.point)
	}
	if err == nil || pause.IsOver(s.ended) || errors.Is(err, unix.EINVAL) { // EINVAL: somebody else unmounted it
		return nil
	}
	return fmt.Errorf("unmount %s: %w; try `umount -l %s` as root", s.point, err, quote(s.point))
}

// abort aborts the FUSE connection, cancels all requests in flight, and waits for them.
func (s *Server) abort() error {
	err := abortConnection(s.conn)
	s.fs.cutOff()
	select {
	case <-s.ended: // ignore err: an unused mount ends by itself, leaving no connection to abort
		return nil
	case <-time.After(10 * time.Second):
	}
	if err != nil {
		return fmt.Errorf("unmount %s: its users are not done, and the connection cannot be cut: %w", s.point, err)
	}
	return fmt.Errorf("unmount %s: requests under way did not end", s.point)
}

// abortConnection aborts a FUSE connection even if the mount is still in use, for example by a container that
// inherited it.
func abortConnection(number string) error {
	f, err := openControl(number, "abort")
	if err != nil {
		return err
	}
	return abortThrough(f)
}

// abortThrough writes to a connection's file "abort", and closes it.
func abortThrough(f *os.File) error {
	_, err := f.WriteString("1")
	return errors.Join(err, f.Close())
}

// openControl opens one of a connection's files in fusectl. The descriptor stays tied to this connection even if the
// kernel reuses the number.
func openControl(number, name string) (*os.File, error) {
	open := func(dir string) (*os.File, error) {
		return os.OpenFile(filepath.Join(dir, number, name), os.O_WRONLY, 0)
	}
	f, err := open("/sys/fs/fuse/connections")
	if !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	dir, merr := mountNowhere("fusectl") // fusectl is not mounted, as in many containers
	if merr != nil {
		return nil, errors.Join(err, merr)
	}
	defer unix.Close(dir)
	return open(fmt.Sprint("/proc/self/fd/", dir))
}

// mountNowhere mounts a file system for this process only, and returns a descriptor of its root.
func mountNowhere(fsType string) (dir int, err error) {
	fd, err := unix.Fsopen(fsType, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fd)
	if err := unix.FsconfigCreate(fd); err != nil {
		return -1, err
	}
	return unix.Fsmount(fd, unix.FSMOUNT_CLOEXEC, 0)
}

// Run mounts cfg.FS and serves it until it is unmounted or ctx ends; then it unmounts. When users keep the mount
// busy, it serves them until they are done or force ends.
func Run(ctx, force context.Context, cfg Config) error {
	s, err := Mount(cfg)
	if err != nil || pause.Await(ctx, s.ended) == nil {
		return err
	}
	return s.Unmount(force)
}

// Mounts lists the mount points of rfs on this machine.
func Mounts() ([]string, error) {
	all, err := host.ReadMounts(host.MountTable)
	if err != nil {
		return nil, err
	}
	var points []string
	for _, m := range all {
		if m.Type == fsType {
			points = append(points, m.Point)
		}
	}
	return points, nil
}
