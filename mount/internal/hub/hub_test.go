package hub

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"runtime"
	"sync"
	"testing"
	"unsafe"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"rfs/internal/mountapi/ring"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A testFile has one byte everywhere. With a gate, each request waits there twice: to say that it has begun, and to go
// on.
type testFile struct {
	Bindings
	fill byte
	gate chan struct{}
}

type testFiles struct{}

const panicsAt = 666

func (fs testFiles) Read(ctx context.Context, by Program, ops []Op) {
	for i := range ops {
		fs.Write(ctx, by, &ops[i])
	}
}

func (testFiles) Write(ctx context.Context, _ Program, op *Op) {
	f, _ := op.File.(*testFile)
	for i := 0; i < 2 && f.gate != nil; i++ {
		select {
		case f.gate <- struct{}{}:
		case <-ctx.Done():
			op.Done(-int64(unix.EINTR))
			return
		}
	}
	if op.Offset == panicsAt {
		panic("a bug")
	}
	for i := range op.Bytes {
		op.Bytes[i] = f.fill
	}
	op.Done(int64(len(op.Bytes)))
}

func start(t testing.TB, cfg Config) *Hub {
	t.Helper()
	cfg.Files, cfg.Log = testFiles{}, slog.New(slog.DiscardHandler)
	h, err := Start(context.Background(), cfg)
	check(t, err)
	t.Cleanup(func() {
		if h.Close(); h.limits.used != (amount{}) || len(h.limits.users) > 0 {
			t.Errorf("after the end %+v are in use", h.limits.used)
		}
	})
	return h
}

var plenty = Config{Memory: 1 << 30, Objects: 1000}

// A program has a session, a ring and a region, and has bound a file.
type program struct {
	*ring.Session
	ring   *ring.Ring
	region *ring.Region
	read   ring.Request // of 100 bytes
	close  func()
}

const regionSize = 128 << 10

func newProgram(t testing.TB, h *Hub, f File) *program {
	t.Helper()
	s, err := ring.Dial(h.Hello())
	check(t, err)
	p := &program{Session: s}
	p.ring, err = s.NewRing(8)
	check(t, err)
	p.region, err = s.NewRegion(regionSize)
	check(t, err)
	p.read = ring.Request{Op: ring.Read, Region: p.region.ID, Length: 100}
	p.read.File, err = h.Bind(s.Token, uint32(os.Getpid()), f)
	check(t, err)
	p.close = sync.OnceFunc(func() {
		_, _ = p.ring.Close(), p.region.Close() // the test may have freed them
		check(t, s.Close())
	})
	t.Cleanup(p.close)
	return p
}

func (p *program) want(t testing.TB, q ring.Request, want int64) {
	t.Helper()
	if got, err := p.ring.Do(q); got.Result != want || err != nil {
		t.Fatalf("%+v: result %d, %v; want %d", q, got, err, want)
	}
}

// next waits for a completion.
func (p *program) next(t testing.TB, want int64) {
	t.Helper()
	check(t, p.ring.Wait(1))
	if c, _ := p.ring.Next(); c.Result != want {
		t.Fatalf("result %d, want %d", c.Result, want)
	}
}

// Programs in C, and of other releases, depend on these numbers.
func TestLayout(t *testing.T) {
	var h ring.Header
	var q ring.Request
	got := [...]uintptr{
		uintptr(ring.HelloCommand), uintptr(ring.BindCommand), unsafe.Sizeof(ring.Order{}), unsafe.Sizeof(ring.Answer{}), unsafe.Sizeof(ring.Completion{}),
		unsafe.Offsetof(h.WakeAt), unsafe.Offsetof(h.Waiting), unsafe.Offsetof(h.Completed), unsafe.Offsetof(h.Asleep), unsafe.Offsetof(h.Ended), unsafe.Sizeof(h),
		unsafe.Offsetof(q.Offset), unsafe.Offsetof(q.At), unsafe.Offsetof(q.Length), unsafe.Offsetof(q.File), unsafe.Offsetof(q.Region), unsafe.Offsetof(q.Op), unsafe.Offsetof(q.Flags), unsafe.Sizeof(q),
		-ring.Unbound, -ring.Mapped, -ring.Privileged,
	}
	if want := [...]uintptr{0x8040f768, 0x4010f762, 16, 24, 16, 4, 8, 64, 68, 72, 128, 8, 16, 24, 28, 32, 36, 37, 48, 4096, 4097, 4098}; got != want {
		t.Fatalf("have %v\nwant %v", got, want)
	}
}

// Each side sleeps and is woken thousands of times, and the counts wrap around the ring.
func TestBatchesOfAllSizes(t *testing.T) {
	for _, cfg := range []Config{plenty, {Memory: 1 << 20, Objects: 3, Poll: 20e3}} {
		p := newProgram(t, start(t, cfg), &testFile{fill: 7})
		for round := range 1000 {
			n := 1 + round%8
			for i := range n {
				q := p.read
				q.Tag, q.At, q.Length, q.Op = uint64(i), uint64(i*16), uint32(i), uint8(ring.Read+(round+i)%3/2)
				p.ring.Add(q)
			}
			p.ring.Submit()
			check(t, p.ring.Wait(n))
			seen := 0
			for c, ok := p.ring.Next(); ok && c.Result == int64(c.Tag); c, ok = p.ring.Next() {
				seen |= 1 << c.Tag
			}
			if seen != 1<<n-1 {
				t.Fatalf("of %d requests %b have completed rightly", n, seen)
			}
		}
	}
}

func TestBadRequests(t *testing.T) {
	p := newProgram(t, start(t, plenty), &testFile{})
	for want, changes := range map[int64][]func(*ring.Request){
		-int64(unix.EOPNOTSUPP): {func(q *ring.Request) { q.Op = 0 }, func(q *ring.Request) { q.Flags = 4 }, func(q *ring.Request) { q.Unused[9] = 1 }},
		-int64(unix.EINVAL):     {func(q *ring.Request) { q.Length = ring.MaxLength + 1 }, func(q *ring.Request) { q.Offset = 1<<63 - 100 }},
		-int64(unix.EFAULT):     {func(q *ring.Request) { q.At = regionSize - 99 }, func(q *ring.Request) { q.At = 1<<64 - 1 }, func(q *ring.Request) { q.Region-- }},
		-int64(unix.EIO):        {func(q *ring.Request) { q.Offset = panicsAt }},
		ring.Unbound:            {func(q *ring.Request) { q.File++ }},
		100:                     {func(q *ring.Request) { q.At, q.Offset = regionSize-100, 1<<63-101 }},
	} {
		for _, change := range changes {
			q := p.read
			change(&q)
			p.want(t, q, want)
		}
	}
}

func TestLimits(t *testing.T) {
	h := start(t, Config{Memory: 1 << 20, Objects: 4})
	p := newProgram(t, h, &testFile{})
	for o, want := range map[ring.Order]error{
		{Kind: ring.NewRegion, Size: 1 << 20}: unix.EDQUOT, {Kind: ring.NewRegion, Size: 1 << 63}: unix.EINVAL, {Kind: ring.NewRegion}: unix.EINVAL,
		{Kind: ring.NewRing, Size: 3}: unix.EINVAL, {Kind: ring.NewRing, Size: 2048}: unix.EINVAL, {Kind: ring.Free, ID: 99}: unix.ENOENT, {Kind: 9}: unix.EOPNOTSUPP,
	} {
		if _, _, err := p.Order(o); !errors.Is(err, want) {
			t.Errorf("%+v: %v, want %v", o, err, want)
		}
	}
	for range 3 { // a freed region counts no more
		r, err := p.NewRegion(512 << 10)
		check(t, err)
		if _, err := ring.Dial(h.Hello()); !errors.Is(err, unix.EDQUOT) {
			t.Fatalf("a fifth object: %v", err)
		}
		check(t, r.Close())
	}
}

func TestUsersHaveLimitsOfTheirOwn(t *testing.T) {
	var l limits
	l.init(amount{10, 5})
	for uid := range uint32(5) {
		_, first := l.take(uid, 10)
		if _, second := l.take(uid, 1); (first == nil) != (uid < 4) || second == nil {
			t.Errorf("user %d: %v, then %v", uid, first, second)
		}
	}
}

func TestMemoryCannotShrink(t *testing.T) {
	p := newProgram(t, start(t, plenty), &testFile{fill: 1})
	a, fds, err := p.Order(ring.Order{Kind: ring.NewRegion, Size: regionSize})
	check(t, err)
	defer unix.Close(fds[0])
	_, sealed := unix.FcntlInt(uintptr(fds[0]), unix.F_ADD_SEALS, unix.F_SEAL_FUTURE_WRITE)
	if err := unix.Ftruncate(fds[0], 0); !errors.Is(err, unix.EPERM) || !errors.Is(sealed, unix.EPERM) {
		t.Fatalf("truncate: %v; another seal: %v", err, sealed)
	}
	check(t, unix.Fallocate(fds[0], unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, regionSize))
	p.read.Region = a.ID
	p.want(t, p.read, 100)
	_, _, err = p.Order(ring.Order{Kind: ring.Free, ID: a.ID})
	var st unix.Stat_t
	if check(t, errors.Join(err, unix.Fstat(fds[0], &st))); st.Blocks != 0 {
		t.Fatalf("the program keeps %d blocks that the mount has touched", st.Blocks)
	}
}

func TestRequestsKeepTheirRegionAndFile(t *testing.T) {
	f := &testFile{gate: make(chan struct{})}
	p := newProgram(t, start(t, plenty), f)
	p.ring.Add(p.read)
	p.ring.Submit()
	<-f.gate
	gone, cancel := context.WithCancel(context.Background())
	cancel()
	for range 2 { // FLUSH gives up, and RELEASE has to wait all the same
		if f.Unbind(gone) == nil {
			t.Fatal("Unbind does not wait for the request")
		}
	}
	p.want(t, p.read, ring.Unbound)
	_, _, err := p.Order(ring.Order{Kind: ring.Free, ID: p.region.ID})
	check(t, err)
	<-f.gate
	p.next(t, 100)
	check(t, f.Unbind(gone))
}

func TestOnlyTheSessionsProcessBinds(t *testing.T) {
	h := start(t, plenty)
	f := &testFile{}
	p := newProgram(t, h, f)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if n, err := h.Bind(p.Token, uint32(unix.Gettid()), f); n != p.read.File || err != nil {
		t.Errorf("the second binding is %d, %v", n, err)
	}
	for _, tid := range []int{0, os.Getppid()} {
		if _, err := h.Bind(p.Token, uint32(tid), f); !errors.Is(err, unix.EPERM) {
			t.Errorf("thread %d: %v", tid, err)
		}
	}
	if _, err := h.Bind(ring.Token{}, uint32(os.Getpid()), f); !errors.Is(err, unix.ENOKEY) {
		t.Errorf("a wrong token: %v", err)
	}
}

func TestTheEndOfAProgramEndsItsRequests(t *testing.T) {
	f := &testFile{gate: make(chan struct{})}
	h := start(t, plenty)
	s, err := ring.Dial(h.Hello())
	check(t, err)
	r, err := s.NewRing(1)
	check(t, err)
	region, err := s.NewRegion(1)
	check(t, err)
	file, err := h.Bind(s.Token, uint32(os.Getpid()), f)
	check(t, err)
	r.Add(ring.Request{Op: ring.Write, File: file, Region: region.ID, Flags: ring.Last})
	r.Submit()
	<-f.gate
	check(t, s.Close())
	check(t, f.Unbind(context.Background()))
}

func TestTheEndOfTheMountLeavesBuffersAlone(t *testing.T) {
	f := &testFile{gate: make(chan struct{})}
	h := start(t, plenty)
	p := newProgram(t, h, f)
	p.region.Bytes[200] = 9
	p.ring.Add(p.read)
	p.ring.Submit()
	<-f.gate
	h.Close()
	p.next(t, ring.Unbound)
	if _, err := p.ring.Do(p.read); !errors.Is(err, ring.ErrEnded) || p.region.Bytes[200] != 9 {
		t.Fatalf("the next request: %v; the buffer has %d", err, p.region.Bytes[200])
	}
}

func TestTooManyRequestsEndTheSession(t *testing.T) {
	p := newProgram(t, start(t, plenty), &testFile{})
	for range 9 {
		p.ring.Add(p.read)
	}
	if p.ring.Submit(); !errors.Is(p.ring.Wait(1), ring.ErrEnded) {
		t.Fatal("the ring goes on")
	}
}

// FuzzRing writes anything into a ring, while the mount reads it. The program must get only bytes of its own file, and
// another one is not disturbed.
func FuzzRing(f *testing.F) {
	valid := ring.Request{Op: ring.Read, File: 3, Region: 2, Length: 5000, At: 77}
	f.Add(ring.Bytes(&valid), []byte{1}, uint8(1))
	f.Add(bytes.Repeat(ring.Bytes(&valid), 8), []byte{8, 0, 0, 0, 1, 0, 0, 0, 1}, uint8(5))
	f.Add(bytes.Repeat([]byte{0xff}, 600), bytes.Repeat([]byte{0xff}, 128), uint8(2))
	h := start(f, plenty)
	other := newProgram(f, h, &testFile{fill: 2})
	f.Fuzz(func(t *testing.T, requests, header []byte, rounds uint8) {
		p := newProgram(t, h, &testFile{fill: 1})
		memory := unsafe.Slice((*byte)(unsafe.Pointer(p.ring.Header)), ring.Size(8))
		for round := range int(rounds%8) + 1 {
			copy(memory[128:], requests[min(round, len(requests)):])
			p.ring.Add(p.ring.Requests[round])
			p.ring.Asleep.Store(1)
			p.ring.Submit()
			copy(memory[:128], header)
			other.want(t, other.read, 100)
		}
		if bytes.IndexByte(p.region.Bytes, 2) >= 0 {
			t.Fatal("the region has bytes of another file")
		}
		if p.close(); bytes.Count(other.region.Bytes, []byte{2}) != 100 || bytes.IndexByte(other.region.Bytes, 1) >= 0 {
			t.Fatal("another program's region has changed")
		}
	})
}

// BenchmarkRing measures requests that do nothing, alone and 32 at once.
func BenchmarkRing(b *testing.B) {
	for name, n := range map[string]int{"alone": 1, "32": 32} {
		b.Run(name, func(b *testing.B) {
			p := newProgram(b, start(b, plenty), &testFile{})
			r, err := p.NewRing(32)
			check(b, err)
			defer r.Close()
			p.read.Length, p.read.Flags = 0, ring.Last
			b.ReportAllocs()
			for i := 0; i < b.N; i += n {
				for range n {
					r.Add(p.read)
				}
				r.Submit()
				check(b, r.Wait(n))
				for range n {
					r.Next()
				}
			}
		})
	}
}

// joinedFiles answers each long read with the length of all those that came with it.
type joinedFiles struct{ testFiles }

func (joinedFiles) Read(_ context.Context, _ Program, ops []Op) {
	n := len(Joined(ops))
	for i := range ops {
		ops[i].Done(int64(n))
	}
}

func TestAdjacentLongReadsComeTogether(t *testing.T) {
	const n = 2 * ring.ShortRead
	h := start(t, plenty)
	h.cfg.Files = joinedFiles{}
	p := newProgram(t, h, &testFile{})
	region, err := p.NewRegion(4 * n)
	check(t, err)
	defer region.Close()
	otherRegion, err := p.NewRegion(4 * n)
	check(t, err)
	defer otherRegion.Close()
	otherFile, err := h.Bind(p.Token, uint32(os.Getpid()), &testFile{})
	check(t, err)
	for name, c := range map[string]struct {
		change func(first, second *ring.Request)
		want   int64
	}{
		"adjacent":             {func(_, _ *ring.Request) {}, 2 * n},
		"up to a stripe's end": {func(a, b *ring.Request) { a.Offset, b.Offset = joinWithin-2*n, joinWithin-n }, 2 * n},
		"beyond it":            {func(a, b *ring.Request) { a.Offset, b.Offset = joinWithin-2*n+1, joinWithin-n+1 }, n},
		"a gap in the file":    {func(_, b *ring.Request) { b.Offset++ }, n},
		"a gap in memory":      {func(_, b *ring.Request) { b.At++ }, n},
		"another region":       {func(_, b *ring.Request) { b.Region = otherRegion.ID }, n},
		"another file":         {func(_, b *ring.Request) { b.File = otherFile }, n},
		"one in a hurry":       {func(_, b *ring.Request) { b.Flags = ring.Hurry }, n},
		"after a write":        {func(a, _ *ring.Request) { a.Op = ring.Write }, n},
		"before a write":       {func(_, b *ring.Request) { b.Op = ring.Write }, n},
	} {
		t.Run(name, func(t *testing.T) {
			first := ring.Request{Op: ring.Read, File: p.read.File, Region: region.ID, At: n, Length: n}
			second := first
			second.At, second.Offset = 2*n, n
			c.change(&first, &second)
			p.ring.Add(first)
			p.ring.Add(second)
			p.ring.Submit()
			p.next(t, c.want)
			p.next(t, c.want)
		})
	}
}
