package twin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testlogs"
)

const (
	lease    = 10 * time.Second // the session lease
	patience = 90 * time.Second // a step that takes longer counts as hung
	targets  = 4
	stripe   = 512 << 10 // the pool's stripe size; small, so that files of many stripes are cheap
)

// A Site is a cluster of one daemon, and the twin's file system. It needs root, FUSE and loop devices.
//
//	DIR/meta     the metadata, which is durable before it is answered for
//	DIR/disk     an ext4 with the targets
//	DIR/local    an ext4 as the twin
//	DIR/mnt/N    the mounts
//	DIR/caches   their caches
type Site struct {
	// Upgrades has one new process after the other take each mount over, unless the script may make that mount fail.
	Upgrades bool
	// Kills has the processes of mounts killed, in the scripts in which programs take turns and no mount fails.
	Kills bool

	bin, dir string
	host     string // a private loopback address, so that other sites cannot take its briefly unused ports
	daemon   *process
	guard    *exec.Cmd
	alive    io.Closer // the guard removes the site when this is closed
	grouped  bool      // the cluster has several metadata groups
	serial   int       // last number given to a run or a mount

	hasSnapshots, hasS3, hasCache, hasHashes bool // features of the release under test
}

// ErrNoDisk says that the machine does not let the twin mount an image.
var ErrNoDisk = errors.New("the twin needs root, mkfs.ext4 and loop devices")

// outsideCluster is the client's configuration of a new cluster, which one site then uses instead of its own. A guest
// of the rig has one, so that its servers are not emulated.
var outsideCluster = os.Getenv("RFS_TEST_CLUSTER")

// errNoSwitch says that a script cannot run on the outside cluster.
var errNoSwitch = errors.New("the twin cannot cut the power of the cluster in RFS_TEST_CLUSTER")

// guardScript waits until the process that created the site exits for any reason, and then removes the site.
const guardScript = `cat; for m in "$0"/mnt/* "$0"/disk "$0"/local; do umount -clf "$m"; done; rm -rf --one-file-system "$0"`

// NewSite starts a cluster of the programs rfs, rfsd and rfs-s3 in bin, in a new directory below tmp.
func NewSite(bin, tmp string) (_ *Site, err error) {
	s := &Site{host: fmt.Sprintf("127.%d.%d.%d", 1+rand.N(254), rand.N(256), 1+rand.N(254))}
	if s.bin, err = filepath.Abs(bin); err != nil {
		return nil, err
	}
	if s.dir, err = os.MkdirTemp(tmp, "rfs-twin"); err != nil {
		return nil, err
	}
	s.guard = exec.Command("sh", "-c", guardScript, s.dir)
	s.guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if s.alive, err = s.guard.StdinPipe(); err != nil {
		return nil, err
	}
	if err := s.guard.Start(); err != nil {
		return nil, err
	}
	if err := s.create(); err != nil {
		return nil, errors.Join(fmt.Errorf("%w\n%s", err, s.KeepLogs("twin")), s.Close())
	}
	return s, nil
}

func (s *Site) create() error {
	s.hasSnapshots = s.command(s.bin+"/rfs", "snapshot", "--help") == nil
	s.hasHashes = s.command(s.bin+"/rfs", "hash", "--help") == nil
	s.hasCache = s.command(s.bin+"/rfs", "cache", "status", "--help") == nil
	_, err := os.Stat(s.bin + "/rfs-s3")
	s.hasS3 = err == nil
	if err := s.makeImage("local"); err != nil {
		return err
	}
	if err := errors.Join(os.Mkdir(s.path("local/"+spare), 0), os.Chmod(s.path("local/"+spare), 0o777)); err != nil {
		return err
	}
	if outsideCluster != "" {
		return os.Symlink(outsideCluster, s.path("client.toml"))
	}
	return s.startCluster()
}

func (s *Site) startCluster() error {
	if err := s.makeImage("disk"); err != nil {
		return err
	}
	if err := errors.Join(s.configure(), s.command(s.bin+"/rfsd", "cluster", "key", s.path("key")), s.startDaemon()); err != nil {
		return err
	}
	err := until("the cluster is made", func() error { return s.command(s.bin+"/rfsd", "cluster", "init", "--config", s.path("rfsd.toml")) })
	if err != nil {
		return err
	}
	err = until("all targets are up", func() error {
		out, err := s.output(s.bin+"/rfs", "target", "ls")
		if err == nil && strings.Count(out, " up ") < targets {
			err = errors.New(out)
		}
		return err
	})
	if err != nil {
		return err
	}
	return s.command(s.bin+"/rfs", "pool", "create", "default", "ec:2+1", "--slots", "16", "--unit", fmt.Sprint(stripe/2, "B"), "--cell", "64KiB")
}

func (s *Site) configure() error {
	const transport = "[transport]\nmode = \"tcp\"\narena = \"96MiB\"\nwindow = \"16MiB\"\n"
	address, err := s.freeAddress()
	if err != nil {
		return err
	}
	cluster := fmt.Sprintf("key_file = %q\nmeta = [%q]\n", s.path("key"), address)
	daemon := fmt.Sprintf(`[cluster]
%s%s[node]
roles = ["meta", "storage"]
listen = %q
advertise = %q
socket = %q
state_dir = %q
[http]
listen = ""
[meta]
dir = %q
session_lease = "%v"
`, cluster, transport, address, address, s.path("sock"), s.path("state"), s.path("meta"), lease)
	for i := range targets {
		dir := s.path(fmt.Sprint("disk/t", i))
		if err := os.Mkdir(dir, 0o755); err != nil {
			return err
		}
		daemon += fmt.Sprintf("[[storage.target]]\ndir = %q\ncapacity = \"400MiB\"\n", dir)
	}
	return errors.Join(os.WriteFile(s.path("rfsd.toml"), []byte(daemon), 0o600), os.WriteFile(s.path("client.toml"), []byte(cluster+transport), 0o600))
}

func (s *Site) freeAddress() (string, error) {
	l, err := net.Listen("tcp", s.host+":0")
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}

func (s *Site) startDaemon() (err error) {
	s.daemon, err = s.start("rfsd", "run", "--config", s.path("rfsd.toml"))
	return err
}

// makeImage mounts a new ext4. Its feature ea_inode allows attributes of 64 KiB.
func (s *Site) makeImage(name string) error {
	err := errors.Join(s.command("mkfs.ext4", "-q", "-b", "4096", "-O", "ea_inode", s.path(name+".img"), "2G"), s.mountImage(name))
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoDisk, err)
	}
	return nil
}

func (s *Site) mountImage(name string) error {
	return s.command("mount", "-o", "X-mount.mkdir,loop,noinit_itable,discard", s.path(name+".img"), s.path(name))
}

// cutPower simulates a power failure of the daemon and of the mounts in failing. It stops them at the same moment,
// discards what the disk has not flushed, and restarts the daemon.
func (s *Site) cutPower(failing []*mount) error {
	if s.daemon == nil {
		return errNoSwitch
	}
	for _, m := range failing {
		m.signal(unix.SIGSTOP)
	}
	s.daemon.signal(unix.SIGSTOP)
	err := s.stopDisk()
	s.daemon.kill()
	for _, m := range failing {
		m.kill()
	}
	// Any mount namespace that was created in the meantime has a copy of the mount, which keeps the stopped disk in
	// use until the mount point is removed.
	if err := errors.Join(err, unix.Unmount(s.path("disk"), 0), os.Remove(s.path("disk")), s.mountImage("disk")); err != nil {
		return fmt.Errorf("cut the power: %w", err)
	}
	return s.startDaemon()
}

func (s *Site) stopDisk() error {
	const shutdown, withoutFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
	// A child that another site starts now would keep the disk busy until its exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return withFile(s.path("disk"), unix.O_RDONLY, func(fd int) error { return unix.IoctlSetPointerInt(fd, shutdown, withoutFlush) })
}

// KeepLogs keeps the log of the daemon and the mounts for a failed test, and says where it is.
func (s *Site) KeepLogs(test string) string { return testlogs.Keep(test, s.path("log")) }

// Close ends the cluster and removes all files.
func (s *Site) Close() error {
	if s.daemon != nil {
		s.daemon.kill()
	}
	return errors.Join(s.alive.Close(), s.guard.Wait())
}

func (s *Site) path(name string) string { return filepath.Join(s.dir, name) }
func (s *Site) env() []string           { return append(os.Environ(), "RFS_CONFIG="+s.path("client.toml")) }

func (s *Site) command(name string, args ...string) error {
	_, err := s.output(name, args...)
	return err
}

func (s *Site) output(name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = s.env()
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%v: %w: %s", cmd, err, out)
	}
	return string(out), err
}

// start starts a program of rfs.
func (s *Site) start(name string, args ...string) (*process, error) {
	log, err := os.OpenFile(s.path("log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := exec.Command(filepath.Join(s.bin, name), args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = s.env(), log, log
	return startProcess(cmd)
}

// A mount is a process of rfs mount, or a gateway.
type mount struct {
	*process
	point    string
	metrics  string // address of the metrics server
	endpoint string // address of a gateway, which has no point and no metrics

	endUpgrades func() (done int, err error) // nil if the mount gets none
	umount      func() error                 // nil unless the mount is in the background
	killed      int                          // its last process that was killed
}

// mount starts a new mount, and waits until it is serving. Each option in options must be preceded by a comma.
func (s *Site) mount(options string, background bool) (*mount, error) {
	metrics, err := s.freeAddress()
	if err != nil {
		return nil, err
	}
	s.serial++
	m := &mount{point: s.path(fmt.Sprint("mnt/", s.serial)), metrics: metrics}
	if err := os.MkdirAll(m.point, 0o755); err != nil {
		return nil, err
	}
	if options = os.Getenv("RFS_TEST_MOUNT") + ",metrics=" + m.metrics + options; background {
		m.process, err = s.startInBackground(m, options)
	} else {
		m.process, err = s.start("rfs", "mount", "-o", options, m.point)
	}
	if err != nil {
		return nil, err
	}
	err = until("the mount serves", func() error {
		var st unix.Statfs_t
		if err := unix.Statfs(m.point, &st); err != nil || st.Type == unix.FUSE_SUPER_MAGIC {
			return err
		}
		return errors.New("it is not mounted")
	})
	if err != nil {
		m.kill()
		return nil, err
	}
	return m, nil
}

// kill ends the mount as a crash would. The forced unmount ensures that no program stays blocked on it.
func (m *mount) kill() {
	m.signal(unix.SIGKILL)
	if m.point != "" {
		_ = unix.Unmount(m.point, unix.MNT_FORCE|unix.MNT_DETACH) // it may be unmounted already
	}
	<-m.ended
}

// unmount shuts the mount down cleanly.
func (m *mount) unmount() {
	if m.umount != nil && unix.Statfs(m.point, new(unix.Statfs_t)) == nil { // the call waits for a successor
		_ = until("the mount is idle", m.umount) // or else it is forced
	}
	m.signal(unix.SIGTERM)
	<-m.ended
	m.kill()
	os.Remove(m.point)
}

// A process is a child process that is killed when its parent exits.
type process struct {
	cmd   *exec.Cmd
	ended chan struct{}
}

func startProcess(cmd *exec.Cmd) (*process, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &process{cmd, make(chan struct{})}
	go func() {
		defer close(p.ended)
		_ = cmd.Wait() // most are killed
	}()
	return p, nil
}

func (p *process) signal(sig syscall.Signal) { _ = p.cmd.Process.Signal(sig) } // it may have ended

func (p *process) hasEnded() bool {
	select {
	case <-p.ended:
		return true
	default:
		return false
	}
}

func (p *process) kill() {
	p.signal(unix.SIGKILL)
	<-p.ended
}

// until retries try until it succeeds or a timeout expires. It is for conditions that have no event to wait for.
func until(what string, try func() error) error {
	for end := time.Now().Add(patience / 2); ; time.Sleep(10 * time.Millisecond) {
		if err := try(); err == nil {
			return nil
		} else if time.Now().After(end) {
			return fmt.Errorf("waiting until %s: %w", what, err)
		}
	}
}
