package handover

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"rfs/internal/base/syscalls"
)

// A mount runs the program that an Upgrade names, so the sender must have all of the mount's rights. Its user id does not
// show that: root in a container has the same, and may reach the socket. So an Upgrade quotes a secret, which is the name
// of a descriptor of the mount. The kernel shows that only to processes which may inspect the mount's.

const secretPrefix = "rfs-upgrade-"

// NewSecret returns a secret that SecretOf finds until the file is closed.
func NewSecret() (string, *os.File, error) {
	secret := rand.Text()
	fd, err := unix.MemfdCreate(secretPrefix+secret, unix.MFD_CLOEXEC)
	if err != nil {
		return "", nil, err
	}
	return secret, os.NewFile(uintptr(fd), ""), nil
}

// SecretOf returns the secret of the process that listens at the other end of c.
func SecretOf(c *net.UnixConn) (string, error) {
	peer, err := syscalls.Peer(c)
	if err != nil {
		return "", err
	}
	dir := fmt.Sprintf("/proc/%d/fd/", peer.Pid)
	all, _ := os.ReadDir(dir)
	for _, fd := range all {
		name, _ := os.Readlink(dir + fd.Name())
		if rest, ok := strings.CutPrefix(name, "/memfd:"+secretPrefix); ok {
			return strings.TrimSuffix(rest, " (deleted)"), nil
		}
	}
	return "", ErrNoSecret
}

// ErrNoSecret refuses an Upgrade.
var ErrNoSecret = errors.New("this command may not inspect the mount's process, or that is ending: " +
	"run it with the group and all capabilities of the mount, and not in a container")
