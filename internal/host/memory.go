package host

import (
	"io/fs"
	"math"
	"os"
	"path"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// Memory returns the node's memory in bytes, or the limit of the process's cgroup if that is lower.
var Memory = sync.OnceValue(func() int64 {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // it fails only for a bad pointer
	return min(int64(info.Totalram)*int64(info.Unit), cgroupLimit(os.DirFS("/"), "self"))
})

// MemoryLimitOf returns the limit of another process's cgroup in bytes, or a huge number if it has none or has ended.
func MemoryLimitOf(pid int) int64 { return cgroupLimit(os.DirFS("/"), strconv.Itoa(pid)) }

// cgroupLimit returns the lowest limit of a process's cgroup and of those above it, in version 1 or 2. A container
// may see its own cgroup as the root, under a name that does not exist there.
func cgroupLimit(root fs.FS, process string) int64 {
	limit := int64(math.MaxInt64)
	text, _ := fs.ReadFile(root, "proc/"+process+"/cgroup") // a kernel without cgroups has no limit
	for line := range strings.Lines(string(text)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(line, ":")
		mount, files := "sys/fs/cgroup", []string{"memory.max", "memory.high"}
		if strings.Contains(controllers, "memory") {
			mount, files = path.Join(mount, controllers), []string{"memory.limit_in_bytes"}
		} else if controllers != "" {
			continue
		}
		for dir := path.Join(mount, group); strings.HasPrefix(dir, mount); dir = path.Dir(dir) {
			for _, name := range files {
				b, _ := fs.ReadFile(root, path.Join(dir, name))
				if n, err := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64); err == nil { // else "max", or no such file
					limit = min(limit, n)
				}
			}
		}
	}
	return limit
}

// LockableMemory returns how many bytes the process may lock in memory, as RDMA devices do.
func LockableMemory() int64 {
	if HasCapability(unix.CAP_IPC_LOCK) {
		return math.MaxInt64
	}
	var limit unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) // it fails only for a bad argument
	return int64(min(limit.Cur, math.MaxInt64))
}
