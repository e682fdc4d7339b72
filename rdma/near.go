package rdma

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// nearCPUs returns the processors of the NUMA node that an RDMA device is attached to. sysfs is the mount point of
// sysfs.
func nearCPUs(sysfs, device string) (*unix.CPUSet, error) {
	b, err := os.ReadFile(filepath.Join(sysfs, "class/infiniband", device, "device/numa_node"))
	if err != nil {
		return nil, err
	}
	node := strings.TrimSpace(string(b))
	if node == "-1" {
		return nil, errors.New("the firmware of this machine does not tell the NUMA node of the device")
	}
	if b, err = os.ReadFile(filepath.Join(sysfs, "devices/system/node/node"+node, "cpulist")); err != nil {
		return nil, err
	}
	return parseCPUs(strings.TrimSpace(string(b)))
}

// parseCPUs parses a list of processors as the kernel writes it: "0-15,32-47".
func parseCPUs(list string) (*unix.CPUSet, error) {
	set := new(unix.CPUSet)
	for part := range strings.SplitSeq(list, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.Atoi(from)
		last, err2 := strconv.Atoi(to)
		if err := errors.Join(err1, err2); err != nil {
			return nil, fmt.Errorf("list of processors %q: %w", list, err)
		}
		for i := first; i <= last; i++ {
			set.Set(i)
		}
	}
	return set, nil
}

// A thread pins whichever OS thread currently runs the poller to the processors near the device. The poller is not
// permanently locked to one thread, because each goroutine that it wakes would then need another thread, which takes
// ten times as long. It rarely changes threads anyway.
type thread struct {
	near *unix.CPUSet // nil: all processors
	id   atomic.Int64 // of the thread that is pinned; 0: none
}

// pinned maps the id of each pinned OS thread to the thread value that pinned it.
var pinned = struct {
	sync.Mutex
	by map[int]*thread
}{by: map[int]*thread{}}

// everywhere returns the process's original CPU affinity. It must first be called before any thread is pinned.
var everywhere = sync.OnceValue(func() (set unix.CPUSet) {
	_ = unix.SchedGetaffinity(os.Getpid(), &set) // it fails only for threads that do not exist
	return set
})

// pin keeps the calling thread near the device.
func (t *thread) pin() {
	id := unix.Gettid()
	if t.near == nil || int64(id) == t.id.Load() {
		return
	}
	everywhere()
	t.release()
	pinned.Lock()
	defer pinned.Unlock()
	if unix.SchedSetaffinity(id, t.near) != nil {
		return // for example, in a container that may not use these processors
	}
	if other := pinned.by[id]; other != nil {
		other.id.Store(0)
	}
	pinned.by[id] = t
	t.id.Store(int64(id))
}

// release lets the thread run everywhere again.
func (t *thread) release() {
	pinned.Lock()
	defer pinned.Unlock()
	if id := int(t.id.Swap(0)); id != 0 {
		all := everywhere()
		_ = unix.SchedSetaffinity(id, &all) // it fails if the thread has ended
		delete(pinned.by, id)
	}
}
