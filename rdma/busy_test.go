package rdma

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// One poller serves all links of a device, and new ones after they have failed. The suite of all transports would need
// a processor for each end to itself.
func TestBusy(t *testing.T) {
	t.Run("sim", func(t *testing.T) {
		w, f := simWorld(t)
		w.busy = true
		c, _ := w.pair(t, w.echo)
		w.checkEcho(t, c, 100_000, 1)
		f.SetPort("sim0", false)
		until(t, "the links are gone", func() bool { return c.Carrier() == "" })
		f.SetPort("sim0", true)
		w.checkEcho(t, c, 100_000, 2)
	})
	t.Run("cgo", func(t *testing.T) {
		w := fakeWorld(t)
		w.busy = true
		c, _ := w.pair(t, w.echo)
		w.checkEcho(t, c, 100_000, 1)
	})
}

// TestNearCPUs reads a tree like that of a host with two nodes.
func TestNearCPUs(t *testing.T) {
	sys := t.TempDir()
	for path, text := range map[string]string{
		"class/infiniband/mlx5_0/device/numa_node": "1\n", "class/infiniband/virtio0/device/numa_node": "-1\n",
		"devices/system/node/node1/cpulist": "2-3,6\n",
	} {
		if err := os.MkdirAll(filepath.Join(sys, filepath.Dir(path)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(sys, path), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	set, err := nearCPUs(sys, "mlx5_0")
	if err != nil || set.Count() != 3 || !set.IsSet(2) || !set.IsSet(3) || !set.IsSet(6) {
		t.Errorf("mlx5_0 is near %v, %v", set, err)
	}
	for _, name := range []string{"virtio0", "rxe0"} {
		if set, err := nearCPUs(sys, name); err == nil {
			t.Errorf("%s is near %v, and nothing says so", name, set)
		}
	}
}

func TestThreadIsPinned(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	all := everywhere()
	if all.Count() < 2 {
		t.Skip("one processor")
	}
	var one, got unix.CPUSet
	for i := 0; one.Count() == 0; i++ {
		if all.IsSet(i) {
			one.Set(i)
		}
	}
	x, y := thread{near: &one}, thread{near: &one}
	check := func(when string, want unix.CPUSet) {
		t.Helper()
		if err := unix.SchedGetaffinity(0, &got); err != nil || got != want {
			t.Errorf("%s: %v, %v", when, got, err)
		}
	}
	x.pin()
	check("pinned", one)
	y.pin() // another poller that the same thread runs later
	x.release()
	check("kept by the other", one)
	y.release()
	check("released", all)
}
