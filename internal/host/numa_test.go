package host

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestNodeOfADevice(t *testing.T) {
	sys := t.TempDir() + "/"
	for name, content := range map[string]string{ // "@" makes a link
		"pci/a/numa_node": "0\n", "pci/a/host0/block/sda/sda1/dev": "", "pci/c/numa_node": "-1\n", "pci/c/vda/dev": "",
		"pci/b/nvme/nvme1/numa_node": "1\n", "virtual/loop0/dev": "", "dev/8:1": "@pci/a/host0/block/sda/sda1",
		"virtual/nvme-subsys1/nvme1": "@pci/b/nvme/nvme1", "virtual/nvme-subsys1/nvme1n1/dev": "",
		"virtual/dm-0/slaves/nvme1n1": "@virtual/nvme-subsys1/nvme1n1",
		"virtual/md0/slaves/dm-0":     "@virtual/dm-0", "virtual/md0/slaves/sda1": "@dev/8:1",
	} {
		err := os.MkdirAll(filepath.Dir(sys+name), 0o700)
		if to, link := strings.CutPrefix(content, "@"); link {
			err = cmp.Or(err, os.Symlink(sys+to, sys+name))
		} else {
			err = cmp.Or(err, os.WriteFile(sys+name, []byte(content), 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for device, want := range map[string]NUMANode{
		"dev/8:1": 0, "virtual/nvme-subsys1/nvme1n1": 1, "virtual/dm-0": 1,
		"virtual/md0": AnyNode, "virtual/loop0": AnyNode, "pci/c/vda": AnyNode, "dev/0:25": AnyNode,
	} {
		if got := nodeOf(sys + device); got != want {
			t.Errorf("%s is on node %d, want %d", device, got, want)
		}
	}
}

func TestTheKernelLearnsThePreferredNode(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	before, _, ok := threadPolicy()
	if status, _ := os.ReadFile("/proc/self/status"); !ok || !strings.Contains(string(status), "Mems_allowed_list:\t0") {
		t.Skip("this process may not ask for memory of NUMA node 0")
	}
	NUMANode(0).Allocate(func() {
		if mode, mask, _ := threadPolicy(); mode != policyPreferred || mask != (nodeMask{1}) {
			t.Errorf("policy %d for the nodes %x", mode, mask)
		}
	})
	if after, _, _ := threadPolicy(); after != before {
		t.Errorf("the thread is left with policy %d", after)
	}
	mem, err := unix.Mmap(-1, 0, 1<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Munmap(mem) }()
	NUMANode(0).Place(mem)
	if maps, _ := os.ReadFile("/proc/self/numa_maps"); !strings.Contains(string(maps), fmt.Sprintf("%#p prefer:0", mem)) {
		t.Errorf("%p has no policy in\n%s", mem, maps)
	}
}
