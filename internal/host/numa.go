package host

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A NUMANode is the number of a NUMA node. Its methods only state a preference: memory comes from elsewhere if the node
// has none left, or if a container forbids memory policies.
type NUMANode int

// AnyNode stands for a device that is near no single node.
const AnyNode NUMANode = -1

// NodeOfDevice returns the node that a block device is attached to. dev is its number, as in stat(2).
func NodeOfDevice(dev uint64) NUMANode {
	return nodeOf(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(dev), unix.Minor(dev)))
}

// NodeOfAdapter returns the node that an RDMA device is attached to.
func NodeOfAdapter(name string) NUMANode { return nodeOf("/sys/class/infiniband/" + name) }

// nodeOf walks from a device's directory in sysfs up to its bus. A device that is made of others (LVM, RAID, or a
// namespace with NVMe's multipath) has a node if all of those have the same.
func nodeOf(device string) NUMANode {
	dir, err := filepath.EvalSymlinks(device)
	for ; err == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		text, _ := os.ReadFile(dir + "/numa_node") // most directories have none
		if n, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
			return NUMANode(n)
		}
		parts, _ := filepath.Glob(dir + "/slaves/*")
		if strings.HasPrefix(filepath.Base(dir), "nvme-subsys") {
			parts, _ = filepath.Glob(dir + "/nvme*/numa_node")
		}
		if len(parts) == 0 {
			continue
		}
		n := nodeOf(parts[0])
		if slices.ContainsFunc(parts[1:], func(part string) bool { return nodeOf(part) != n }) {
			break
		}
		return n
	}
	return AnyNode
}

// Arguments of mbind(2) and set_mempolicy(2).
const (
	policyPreferred = 1
	policyMovePages = 1 << 1
	maxNodes        = 1024
)

type nodeMask [maxNodes / 64]uint64

func (n NUMANode) mask() (m nodeMask) {
	m[n/64] = 1 << (n % 64)
	return m
}

// Place moves a mapping's pages to the node, and makes its later pages come from there.
func (n NUMANode) Place(mem []byte) {
	if n == AnyNode {
		return
	}
	mask := n.mask()
	_, _, _ = unix.Syscall6(unix.SYS_MBIND, uintptr(unsafe.Pointer(&mem[0])), uintptr(len(mem)), policyPreferred,
		uintptr(unsafe.Pointer(&mask)), maxNodes+1, policyMovePages)
}

// Allocate calls f. The memory that the kernel allocates for f's system calls comes from the node.
func (n NUMANode) Allocate(f func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if n != AnyNode {
		if mode, mask, ok := threadPolicy(); ok {
			setThreadPolicy(policyPreferred, n.mask())
			defer setThreadPolicy(mode, mask)
		}
	}
	f()
}

func threadPolicy() (mode int32, mask nodeMask, ok bool) {
	_, _, errno := unix.Syscall6(unix.SYS_GET_MEMPOLICY, uintptr(unsafe.Pointer(&mode)), uintptr(unsafe.Pointer(&mask)),
		maxNodes+1, 0, 0, 0)
	return mode, mask, errno == 0
}

func setThreadPolicy(mode int32, mask nodeMask) {
	_, _, _ = unix.Syscall(unix.SYS_SET_MEMPOLICY, uintptr(mode), uintptr(unsafe.Pointer(&mask)), maxNodes+1)
}
