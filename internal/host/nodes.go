package host

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// NodesWithCPUs returns the NUMA nodes that have processors. It leaves out the memory of GPUs and of CXL devices.
func NodesWithCPUs() (nodes []int) {
	const prefix = "/sys/devices/system/node/node"
	dirs, _ := filepath.Glob(prefix + "*")
	for _, dir := range dirs {
		cpus, _ := os.ReadFile(dir + "/cpulist")
		if n, err := strconv.Atoi(dir[len(prefix):]); err == nil && strings.TrimSpace(string(cpus)) != "" {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// CurrentNode returns the NUMA node on which the caller runs at this moment.
func CurrentNode() NUMANode {
	var node uint32
	if _, _, errno := unix.RawSyscall(unix.SYS_GETCPU, 0, uintptr(unsafe.Pointer(&node)), 0); errno != 0 {
		return AnyNode
	}
	return NUMANode(node)
}
