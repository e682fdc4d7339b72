package host

import (
	"os"
	"strconv"
	"strings"
	"sync"
)

// ID returns the kernel's boot id and the network namespace, or "" on systems without
// a boot id. Unlike /etc/machine-id, the boot id differs between machines cloned from one
// image. The namespace differs between containers, in which the same path may lead to
// another socket or to none. Two processes with the same ID can connect through a Unix socket.
var ID = sync.OnceValue(func() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	ns, _ := os.Readlink("/proc/self/ns/net") // like "net:[4026531840]"; a kernel without namespaces has one network
	return strings.TrimSpace(string(b)) + ns
})

// OwnProc reports whether /proc belongs to this process's pid namespace, and not to an outer one. Only then do the
// thread ids in FUSE requests name the right entries of /proc.
var OwnProc = sync.OnceValue(func() bool {
	self, err := os.Readlink("/proc/self")
	return err == nil && self == strconv.Itoa(os.Getpid())
})
