package mountd

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// checkUserNS refuses a user who is root only in a user namespace. FUSE would show the mount the ids of that
// namespace, and has no id for the owners that it does not map, so the mount cannot translate them.
func checkUserNS() error {
	var st unix.Stat_t
	if os.Geteuid() == 0 && unix.Stat("/proc", &st) == nil && st.Uid != 0 { // the machine's root owns /proc
		return errors.New("you are root only in a user namespace, so your files would become root's on other nodes: " +
			"mount outside of the container and bind the mount into it, or add the option userns if all clients have these ids")
	}
	return nil
}
