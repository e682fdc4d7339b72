package twin

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/syscalls"
)

// startInBackground starts a mount that outlives its process. The process that it returns only stands for the mount.
// Its environment leads into the mount itself, as a user's may.
func (s *Site) startInBackground(m *mount, options string) (*process, error) {
	err := s.command("env", "PWD="+m.point, "LD_LIBRARY_PATH=/proc/self/root"+m.point+"/lib", s.bin+"/rfs", "mount", "--background", "-o", options+",log="+s.path("log"), m.point)
	if err != nil {
		return nil, err
	}
	m.umount = func() error { return s.command(s.bin+"/rfs", "umount", m.point) }
	return startProcess(exec.Command("sleep", "infinity"))
}

// dial connects to the socket for upgrades of the process that serves the mount.
func (m *mount) dial() (*net.UnixConn, error) {
	var st unix.Statx_t
	table, err := os.ReadFile("/proc/net/unix")
	if err := errors.Join(err, unix.Statx(unix.AT_FDCWD, m.point, unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st)); err != nil {
		return nil, err
	}
	name := regexp.MustCompile(fmt.Sprintf(`@rfs-upgrade-0:%d-\w+`, st.Dev_minor)).Find(table)
	return net.DialUnix("unix", nil, &net.UnixAddr{Name: string(name)})
}

// server waits until a process other than former serves the mount, and returns it.
func (m *mount) server(former int) (pid int, _ error) {
	err := until("a process serves the mount", func() error {
		c, err := m.dial()
		if err != nil {
			return err
		}
		defer c.Close()
		peer, err := syscalls.Peer(c)
		if err != nil {
			return err
		}
		if pid = int(peer.Pid); pid == former {
			return errors.New("the former one is still there")
		}
		return nil
	})
	return pid, err
}

// killServer sends a signal to the process that serves the mount, and does not wait for its successor.
func (m *mount) killServer(signal unix.Signal) (err error) {
	if m.killed, err = m.server(m.killed); err != nil {
		return err
	}
	return unix.Kill(m.killed, signal)
}

// hasStoredAll reports whether the mount says that a kill would lose nothing.
func (m *mount) hasStoredAll() bool { return strings.Contains(m.scrape(), "\nrfs_mount_unstored 0\n") }

// writesBackdated reports whether a program may have a file open for writing whose mtime a script has set. A kill would
// give that file a new mtime, also up to 2 s after its close (docs/reference/limits.md).
func (t *turns) writesBackdated() bool {
	for at, p := range t.programs {
		if !at.twin {
			continue
		}
		links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.cmd.Process.Pid))
		for _, path := range links {
			var link, file unix.Stat_t
			if unix.Lstat(path, &link) == nil && link.Mode&unix.S_IWUSR != 0 && unix.Stat(path, &file) == nil &&
				file.Mode&unix.S_IFMT == unix.S_IFREG && file.Mtim.Nano() < backdatedBefore {
				t.backdatedAt = time.Now()
			}
		}
	}
	return time.Since(t.backdatedAt) < 3*time.Second
}

// killSome kills the processes of mounts at random, between two steps. No step may notice, since the mounts have said so.
func (t *turns) killSome() error {
	const oneIn = 25
	if !t.site.Kills || t.writesBackdated() {
		return nil
	}
	for _, m := range t.allMounts() {
		if m.umount == nil || rand.N(oneIn) != 0 || !m.hasStoredAll() {
			continue
		}
		if err := m.killServer(unix.SIGKILL); err != nil {
			return err
		}
		t.used["kills"]++
		if _, err := m.server(m.killed); err != nil {
			return err
		}
		clear(t.seen) // files that are open for writing get a new mtime
	}
	return nil
}
