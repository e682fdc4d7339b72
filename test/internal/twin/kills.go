package twin

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"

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

// killSome kills the processes of mounts at random, between two steps. No step may notice, since the mounts have said so.
func (t *turns) killSome() error {
	const oneIn = 25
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
