package vfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
	"rfs/internal/host"
	"rfs/internal/vfs/uring"
)

// A queueRig is a guarded queue, and a file of random bytes.
type queueRig struct {
	*Queue
	t    *testing.T
	path string
	data []byte
}

func newQueueRig(t *testing.T, fsys FS) *queueRig {
	dir := t.TempDir()
	r := &queueRig{t: t, path: dir + "/f", data: make([]byte, 256*DirectAlign)}
	_, _ = rand.NewChaCha8([32]byte{}).Read(r.data)
	r.must(fsys.Mkdir(dir))
	r.must(WriteFile(fsys, dir, "f", r.data))
	var err error
	r.Queue, err = OpenQueue(NewGuard(fsys), dir)
	r.must(err)
	t.Cleanup(func() { r.must(r.guard.End()) })
	return r
}

// newRingRig uses rings, whatever file system the temporary directory has.
func newRingRig(t *testing.T, memory Memory) *queueRig {
	r := newQueueRig(t, NewOS(QueueOptions{NoRing: true}))
	var err error
	if r.rings, err = newRings(host.AnyNode, memory); err != nil {
		t.Skipf("no io_uring: %v", err)
	}
	r.method = ByRing
	return r
}

func (r *queueRig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *queueRig) open(open func(string, Mode) (File, error), m Mode) File {
	f, err := open(r.path, m)
	if errors.Is(err, unix.EINVAL) { // no O_DIRECT
		f, err = open(r.path, ReadOnly)
	}
	r.must(err)
	return f
}

// batch returns reads of random blocks of the files into mem.
func (r *queueRig) batch(rng *rand.Rand, mem []byte, files ...File) *Batch {
	b := new(Batch)
	for ; len(mem) > 0; mem = mem[DirectAlign:] {
		b.Reads = append(b.Reads, Read{File: files[rng.IntN(len(files))], Buf: mem[:DirectAlign], Off: rng.Int64N(256) * DirectAlign})
	}
	return b
}

func (r *queueRig) readAndCheck(b *Batch) {
	r.Read(b)
	for _, x := range b.Reads {
		if x.Err != nil || x.N != len(x.Buf) || !bytes.Equal(x.Buf, r.data[x.Off:][:x.N]) {
			r.t.Errorf("wrong bytes at %d: %d, %v", x.Off, x.N, x.Err)
		}
	}
}

func mappedBlocks(t *testing.T, n int) []byte {
	mem, err := unix.Mmap(-1, 0, n*DirectAlign, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Munmap(mem) })
	return mem
}

// eachMethod runs a test of the suite that all methods must pass.
func eachMethod(t *testing.T, test func(*testing.T, *queueRig)) {
	t.Run("ring", func(t *testing.T) { test(t, newRingRig(t, nil)) })
	t.Run("threads", func(t *testing.T) { test(t, newQueueRig(t, NewOS(QueueOptions{NoRing: true}))) })
	t.Run("simulated", func(t *testing.T) { test(t, newQueueRig(t, NewDisk(0))) })
}

func TestBatchesReadWhileDescriptorsComeAndGo(t *testing.T) {
	eachMethod(t, func(t *testing.T, r *queueRig) {
		rng, cache := rand.New(rand.NewPCG(testseed.Of(t), 0)), NewFileCache(r.guard, 2)
		var files []File
		for range 4 {
			files = append(files, r.open(cache.Open, ReadOnly), r.open(cache.Open, Direct))
		}
		var wg sync.WaitGroup
		for i := range 3 * MaxRings {
			b := r.batch(rng, mappedBlocks(t, []int{1, 2, 3, 9, 64, uring.Entries + 1}[i%6]), files...)
			wg.Go(func() { r.readAndCheck(b); r.readAndCheck(b) })
		}
		wg.Wait()
		for _, f := range files {
			if n := f.(*cachedFile).users; n != 0 {
				t.Errorf("a file is left with %d users", n)
			}
		}
	})
}

func TestEachReadOfABatchHasItsOwnResult(t *testing.T) {
	eachMethod(t, func(t *testing.T, r *queueRig) {
		f, closed := r.open(r.guard.Open, ReadOnly), r.open(NewFileCache(r.guard, 1).Open, ReadOnly)
		r.must(closed.Close())
		end := int64(len(r.data))
		wants := []Read{
			{File: f, Off: end - 3, N: 3, Err: io.EOF}, {File: closed, Err: fs.ErrClosed},
			{File: f, Off: end, Err: io.EOF}, {File: f, Off: 5, N: 10},
		}
		var b Batch
		for _, w := range wants {
			b.Reads = append(b.Reads, Read{File: w.File, Off: w.Off, Buf: make([]byte, 10)})
		}
		r.Read(&b)
		for i, w := range wants {
			if x := b.Reads[i]; x.N != w.N || !errors.Is(x.Err, w.Err) || !bytes.Equal(x.Buf[:x.N], r.data[w.Off:][:w.N]) {
				t.Errorf("read %d: %d bytes and %v, want %d and %v", i, x.N, x.Err, w.N, w.Err)
			}
		}
		r.must(r.guard.End())
		r.Read(&b)
		for i, x := range b.Reads {
			if !errors.Is(x.Err, fs.ErrClosed) {
				t.Errorf("read %d after the guard's end: %v", i, x.Err)
			}
		}
	})
}

type chunkList [][]byte

func (c *chunkList) Mapped() int64 { return int64(len(*c)) }

func (c *chunkList) Chunks(f func([]byte)) {
	for _, mem := range *c {
		f(mem)
	}
}

func TestABatchIsOneSystemCallIntoRegisteredMemory(t *testing.T) {
	var memory chunkList
	r := newRingRig(t, &memory)
	f := r.open(r.guard.Open, Direct)
	for range 2 { // the memory grows
		mem := mappedBlocks(t, 64)
		memory = append(memory, mem)
		b, before := r.batch(rand.New(rand.NewPCG(testseed.Of(t), 0)), mem, f), uring.Enters()
		if n := testing.AllocsPerRun(19, func() { r.readAndCheck(b) }); n != 0 {
			t.Errorf("%v allocations for a batch", n)
		}
		if n := uring.Enters() - before; n < 20 || n >= 20*64/10 || len(b.rest) > 0 { // a signal costs one more
			t.Errorf("20 batches took %d system calls, and the last left %d reads to threads", n, len(b.rest))
		}
		if host.LockableMemory() > 1<<30 && !r.rings.idle[0].Registered(mem) {
			t.Error("the memory is not registered")
		}
	}
}

// awaitRings waits until so many rings are busy, and so many batches wait.
func (r *queueRig) awaitRings(busy, waiting int) {
	for reached := false; !reached; runtime.Gosched() {
		r.rings.mu.Lock()
		reached = r.rings.busy == busy && len(r.rings.waiting) == waiting
		r.rings.mu.Unlock()
	}
}

// An empty pipe stands for the disk.
func TestRingsOfAHungDisk(t *testing.T) {
	const waiting = 200
	r := newRingRig(t, nil)
	for range MaxRings - 1 {
		if err := r.rings.add(); err != nil {
			t.Skipf("too few rings: %v", err)
		}
	}
	r.must(unix.Mkfifo(r.path+".pipe", 0o600))
	hung, err := r.guard.Open(r.path+".pipe", ReadWrite)
	r.must(err)
	var wg sync.WaitGroup
	for range MaxRings + waiting {
		wg.Go(func() {
			b := Batch{Reads: []Read{{File: hung, Buf: []byte{0}}}}
			if r.Read(&b); b.Reads[0].Err != nil || b.Reads[0].Buf[0] != 'x' {
				t.Errorf("read %q: %v", b.Reads[0].Buf, b.Reads[0].Err)
			}
		})
	}
	r.awaitRings(MaxRings, waiting)
	r.readAndCheck(&Batch{Reads: []Read{{File: r.open(r.guard.Open, Direct), Buf: mappedBlocks(t, 256)}}}) // a stream passes
	for tick := 1; tick <= GuardTicks; tick++ {
		if overdue := r.guard.Tick(); overdue != (tick == GuardTicks) {
			t.Errorf("overdue at tick %d: %v", tick, overdue)
		}
	}
	r.must(errors.Join(hung.Close(), r.Close())) // neither waits, nor takes the descriptor from the reads
	before := uring.Enters()
	r.must(os.WriteFile(r.path+".pipe", bytes.Repeat([]byte("x"), MaxRings+waiting), 0))
	wg.Wait()
	if n := uring.Enters() - before; n > waiting/4 {
		t.Errorf("%d waiting reads took %d system calls", waiting, n)
	}
	if _, err := hung.Size(); !errors.Is(err, fs.ErrClosed) || r.rings.busy+len(r.rings.idle) > 0 {
		t.Errorf("the file (%v) or a ring has stayed open", err)
	}
}

func TestRingsGrowAgainAfterALackOfDescriptors(t *testing.T) {
	r := newRingRig(t, nil)
	b := r.batch(rand.New(rand.NewPCG(1, 2)), mappedBlocks(t, 4), r.open(r.guard.Open, Direct))
	only := r.rings.acquire(new(Batch))
	var files unix.Rlimit
	r.must(unix.Getrlimit(unix.RLIMIT_NOFILE, &files))
	r.must(unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: files.Max}))
	var wg sync.WaitGroup
	wg.Go(func() { r.readAndCheck(b) })
	r.awaitRings(1, 1)
	r.must(unix.Setrlimit(unix.RLIMIT_NOFILE, &files))
	r.rings.release(only)
	if wg.Wait(); r.rings.limit != MaxRings {
		t.Errorf("the disk is left with %d rings", r.rings.limit)
	}
}

func TestWhyThereIsNoRing(t *testing.T) {
	for errno, want := range map[unix.Errno]ReadMethod{
		unix.EPERM: RingForbidden, unix.EACCES: RingForbidden, unix.ENOSYS: RingMissing, unix.ENOMEM: RingFailed,
	} {
		if got := methodAfter(os.NewSyscallError("io_uring_setup", errno)); got != want {
			t.Errorf("%v: %v, want %v", errno, got, want)
		}
	}
}

type jobFunc func(int)

func (f jobFunc) Do(i int) { f(i) }

func TestThreadsAreBoundedAndPassOnPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, calls = 3, 100
		var threads Threads
		var begun, panics atomic.Int32
		answer := make(chan struct{})
		for range callers {
			go func() {
				defer func() {
					if strings.Contains(fmt.Sprint(recover()), "planted") {
						panics.Add(1)
					}
				}()
				threads.Run(new(Spread), jobFunc(func(i int) {
					begun.Add(1)
					if <-answer; i == 1 {
						panic("planted")
					}
				}), calls)
			}()
		}
		if synctest.Wait(); begun.Load() != callers+maxHelpers {
			t.Errorf("%d calls at a time, want %d", begun.Load(), callers+maxHelpers)
		}
		close(answer)
		if synctest.Wait(); panics.Load() != callers || threads.helpers.Load() != 0 {
			t.Errorf("%d callers have panicked, and %d helpers are left", panics.Load(), threads.helpers.Load())
		}
	})
}
