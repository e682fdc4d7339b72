package chunkstore_test

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/host"
	"rfs/internal/host/hosttest"
	"rfs/internal/vfs"
)

// A loopDisk is a real file system on a loop device, whose image is in memory.
type loopDisk struct {
	t                *testing.T
	kind, image, dir string
}

// onLoopDisks runs a test on XFS and on ext4.
func onLoopDisks(t *testing.T, test func(*testing.T, loopDisk, chunkstore.Options)) {
	hosttest.Needs(t, hosttest.Admin)
	for kind, flag := range map[string]string{"xfs": "-bsize=4096", "ext4": "-Elazy_itable_init=0"} {
		t.Run(kind, func(t *testing.T) {
			fd, err := unix.MemfdCreate("image", unix.MFD_CLOEXEC)
			must(t, err)
			defer unix.Close(fd)
			must(t, unix.Ftruncate(fd, 1<<30))
			d := loopDisk{t, kind, fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), fd), t.TempDir()}
			d.run("mkfs."+kind, "-q", flag, d.image)
			d.mount("loop")
			t.Cleanup(func() { _ = unix.Unmount(d.dir, unix.MNT_DETACH) })
			o := storetest.Options(vfs.NewGuard(vfs.OS), d.dir+"/target")
			o.Capacity, o.SegmentSize, o.MinAvail, o.Upgrade = 8<<30, 256<<20, 0, true // the disk limits Usage.Free
			test(t, d, o.WithoutCheckpointer())
		})
	}
}

func (d loopDisk) run(program string, args ...string) {
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		d.t.Skipf("%s: %v: %s", program, err, out)
	}
}

func (d loopDisk) mount(options string) {
	d.run("mount", "--no-canonicalize", "-o", options, d.image, d.dir)
}

// remount closes a store, and opens it without anything in the kernel's caches or queues.
func (d loopDisk) remount(s *chunkstore.Store, o chunkstore.Options, options string) *chunkstore.Store {
	must(d.t, s.Close())
	must(d.t, unix.Unmount(d.dir, 0))
	must(d.t, os.Remove(d.dir)) // ends the copies of the mount in the namespaces that other tests have made meanwhile
	must(d.t, os.Mkdir(d.dir, 0o700))
	d.mount(options)
	return storetest.Reopen(d.t, o)
}

// oldXFS reports whether a store leaves it to the file system to tell the device.
func (d loopDisk) oldXFS() bool { return d.kind == "xfs" && !host.KernelFrom(6, 10) }

// The columns of a block device's file stat.
const readsColumn, flushesColumn = 0, 15

func (d loopDisk) count(column int) int {
	var st unix.Stat_t
	must(d.t, unix.Stat(d.dir, &st))
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev)))
	columns := strings.Fields(string(text))
	if len(columns) <= column {
		d.t.Skip("the kernel does not count that:", err)
	}
	n, err := strconv.Atoi(columns[column])
	must(d.t, err)
	return n
}

func TestDeviceLearnsOfFreedSpace(t *testing.T) {
	onLoopDisks(t, func(t *testing.T, d loopDisk, o chunkstore.Options) {
		const count, size, freed = 32, 1 << 20, 16 << 20
		s := storetest.Open(t, o)
		putAndDropHalf(t, s, count, size)
		options := "loop"
		if d.oldXFS() {
			options += ",discard"
		}
		s = d.remount(s, o, options)
		unused := vfs.Holes(vfs.OS, d.image)
		before, err := s.Stat()
		must(t, err)
		wantSameFree := func(when string, less int64) {
			if u, err := s.Stat(); max(before.Free-less-u.Free, u.Free-before.Free+less) > freed/4 {
				t.Errorf("%s: %d bytes are free, want about %d: %v", when, u.Free, before.Free-less, err)
			}
		}
		must(t, s.DiscardNow())
		wantSameFree("with holes", 0)
		s = d.remount(s, o, "loop")
		wantSameFree("after a restart", 0)
		if n := vfs.Holes(vfs.OS, d.image) - unused; n < freed*3/4 {
			t.Errorf("the device has discarded %d of %d bytes", n, freed)
		}

		must(t, putMarked(s, count+1, size))
		if n := vfs.Holes(vfs.OS, o.Dir+"/segments/00000000.data"); n > 0 {
			t.Errorf("a segment with a writer has %d bytes of holes", n)
		}
		wantSameFree("after the holes were filled", size)
		for i := 1; i <= count+1; i += 2 {
			wantMarked(t, s, i, size)
		}
	})
}

// What Stat calls free can be written, even if another file has taken most of the space of the holes.
func TestHolesOnCrowdedDisk(t *testing.T) {
	onLoopDisks(t, func(t *testing.T, d loopDisk, o chunkstore.Options) {
		const size = 1 << 20
		o.SegmentSize = 32 << 20
		s := storetest.Open(t, o)
		must(t, putMarked(s, 0, size))
		must(t, s.DropShard(markedKey(0)))
		must(t, s.Sync(t.Context()))
		must(t, s.DiscardNow())
		disk, err := vfs.OS.Usage(d.dir)
		must(t, err)
		d.run("fallocate", "-l", fmt.Sprint(disk.Avail-chunkstore.MinAvail(disk)-8*size-size/2), d.dir+"/other")
		if u, err := s.Stat(); u.Free/size != 8 {
			t.Fatalf("%d bytes are free, want room for 8 shards: %v", u.Free, err)
		}
		for i := range 8 {
			must(t, putMarked(s, i, size))
			must(t, s.Sync(t.Context()))
		}
		if u, err := s.Stat(); err != nil || u.Free >= size {
			t.Errorf("%d bytes are free on the full disk: %v", u.Free, err)
		}
	})
}

func TestHolesAreFilledWithLessThanASegmentAvailable(t *testing.T) {
	onLoopDisks(t, func(t *testing.T, d loopDisk, o chunkstore.Options) {
		const size = 1 << 20
		s, segment := storetest.Open(t, o), o.Dir+"/segments/00000000.data"
		putAndDropHalf(t, s, 4, size)
		must(t, s.DiscardNow())
		disk, err := vfs.OS.Usage(d.dir)
		must(t, err)
		d.run("fallocate", "-l", fmt.Sprint(disk.Avail-o.SegmentSize/4), d.dir+"/other")
		if vfs.Holes(vfs.OS, segment) == 0 {
			t.Fatal("the segment has no holes")
		}
		must(t, putMarked(s, 0, size))
		if n := vfs.Holes(vfs.OS, segment); n > 0 {
			t.Errorf("a segment with a writer has %d bytes of holes", n)
		}
	})
}

func TestWaysToDiscard(t *testing.T) {
	onLoopDisks(t, func(t *testing.T, d loopDisk, o chunkstore.Options) {
		s, unprivileged := storetest.Open(t, o), make(chan vfs.Discards)
		go func() {
			runtime.LockOSThread() // the thread ends with the goroutine
			var none [2]unix.CapUserData
			if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
				t.Error(err)
			}
			unprivileged <- vfs.DiscardsOf(o.FS, o.Dir)
		}()
		got := [...]vfs.Discards{vfs.Discards(s.Discards()), <-unprivileged, vfs.Discards(d.remount(s, o, "loop,discard").Discards())}
		want := [...]vfs.Discards{vfs.DiscardsByTrim, vfs.DiscardsDenied, vfs.DiscardsByMount}
		if d.oldXFS() {
			want[0], want[1] = vfs.DiscardsUnbounded, vfs.DiscardsUnbounded
		}
		if got != want {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

// A small write and its Sync cost the device one flush. Removals beside it add no flush, and no read.
func TestDeviceCostOfSync(t *testing.T) {
	onLoopDisks(t, func(t *testing.T, d loopDisk, o chunkstore.Options) {
		const rounds, size = 200, 5000
		s := storetest.Open(t, o)
		putAndDropHalf(t, s, 2*rounds, size)
		s = d.remount(s, o, "loop")
		reads, flushes := d.count(readsColumn), d.count(flushesColumn)
		for i := range rounds {
			must(t, s.DropShard(markedKey(2*i+1)))
			must(t, putMarked(s, 2*i, size))
			must(t, s.Sync(t.Context()))
		}
		reads, flushes = d.count(readsColumn)-reads, d.count(flushesColumn)-flushes
		if reads > rounds/8 || flushes < rounds || flushes > rounds+rounds/8 {
			t.Errorf("%d rounds took %d reads and %d flushes", rounds, reads, flushes)
		}
	})
}
