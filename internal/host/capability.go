package host

import "golang.org/x/sys/unix"

// HasCapability reports whether a capability, such as unix.CAP_IPC_LOCK, is in the process's effective set.
func HasCapability(capability int) bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[capability/32].Effective&(1<<(capability%32)) != 0
}
