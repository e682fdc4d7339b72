package client_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"

	"rfs/client"
	"rfs/internal/base/testseed"
	"rfs/node"
	"rfs/raftmeta/metatest"
)

// Clients that write one file, in records by turns or each in its own part, keep what they write, and see what the
// others wrote.
func TestRangesOfASharedFile(t *testing.T) { synctest.Test(t, testRangesOfASharedFile) }

func testRangesOfASharedFile(t *testing.T) {
	d := newCluster(t)
	const record, records = 5000, 200
	for name, at := range map[string]func(client, n int) int64{
		"segments": func(client, n int) int64 { return int64(client*records+n) * record },
		"strided":  func(client, n int) int64 { return int64(n*2+client) * record },
	} {
		var fs [2]*client.FS
		var files [2]*client.File
		for i := range fs {
			fs[i] = newClient(t, d)
		}
		files[0] = createFile(t, fs[0], "/ranges "+name)
		files[1] = openFile(t, fs[1], files[0].Inode())
		want := make([]byte, 2*records*record)
		var wg sync.WaitGroup
		for i, f := range files {
			wg.Go(func() {
				for n := range records {
					p := want[at(i, n) : at(i, n)+record]
					copy(p, pattern(uint64(i*records+n), record))
					writeAt(t, f, p, at(i, n))
				}
			})
		}
		wg.Wait()
		for i, f := range files {
			if s := fs[i].Stats(); s.RangeLeases == 0 || s.FullWrites+s.PartialWrites > records/2 {
				t.Errorf("%s: client %d had %d leases, and sent its %d records in %d versions", name, i, s.RangeLeases, records, s.FullWrites+s.PartialWrites)
			}
			compare(t, f, want, len(want))
			if a, err := f.Attr(t.Context()); err != nil || a.Size != int64(len(want)) {
				t.Errorf("%s: client %d sees %d bytes, %v", name, i, a.Size, err)
			}
		}
	}
}

// Each call sees all that other clients did before, whatever they keep of the file.
func TestClientsTakeTurns(t *testing.T) { synctest.Test(t, testClientsTakeTurns) }

func testClientsTakeTurns(t *testing.T) {
	d := newCluster(t)
	leases, r := int64(0), metatest.Seeded(t)
	for round := 0; round < testseed.Steps(1, 6) || leases == 0 && round < 6; round++ {
		leases += takeTurns(t, d, r, round)
	}
	if leases == 0 {
		t.Error("no client had a lease of a range")
	}
}

// turns is a file that several clients use in turns, and what it has.
type turns struct {
	t     *testing.T
	fs    []*client.FS
	files []*client.File
	want  []byte
	next  []int64 // by client, where its last write ended
}

const turnsSize = 1 << 20

func takeTurns(t *testing.T, d *node.DevCluster, r *rand.Rand, round int) (leases int64) {
	x := &turns{t: t, next: make([]int64, 3)}
	for i := range x.next {
		x.fs = append(x.fs, newClient(t, d))
		if i == 0 {
			x.files = append(x.files, createFile(t, x.fs[0], "/turns"+string(rune('0'+round))))
		} else {
			x.files = append(x.files, openFile(t, x.fs[i], x.files[0].Inode()))
		}
	}
	who := 0
	for range 400 {
		if r.IntN(6) == 0 {
			who = r.IntN(len(x.fs))
		}
		x.turn(r, who)
		if t.Failed() {
			return 0
		}
	}
	for i, f := range x.files {
		compare(t, f, x.want, len(x.want))
		leases += x.fs[i].Stats().RangeLeases
	}
	return leases
}

func (x *turns) turn(r *rand.Rand, who int) {
	f, off, n := x.files[who], r.Int64N(turnsSize), 1+r.IntN(20_000)
	switch dice := r.IntN(40); {
	case dice < 14: // after the last one
		x.write(f, who, x.next[who]%turnsSize, n, r)
	case dice < 20:
		x.write(f, who, off, n, r)
	case dice < 34:
		x.read(f, off, n)
	case dice < 35:
		x.appendTo(f, n, r)
	case dice < 36:
		x.truncate(f, off)
	case dice < 37:
		x.pages(f, off/4096*4096)
	case dice < 38:
		mustSync(x.t, f)
	case dice < 39:
		metatest.OK(x.t, f.Close(x.t.Context()))
		x.files[who] = openFile(x.t, x.fs[who], f.Inode())
	default:
		if a, err := f.Attr(x.t.Context()); err != nil || a.Size != int64(len(x.want)) {
			x.t.Errorf("%d bytes, want %d, %v", a.Size, len(x.want), err)
		}
	}
}

func (x *turns) write(f *client.File, who int, off int64, n int, r *rand.Rand) {
	p := pattern(r.Uint64(), n)
	writeAt(x.t, f, p, off)
	x.want = extend(x.want, int(off)+n)
	copy(x.want[off:], p)
	x.next[who] = off + int64(n)
}

func (x *turns) read(f *client.File, off int64, n int) {
	p := make([]byte, n)
	got, err := f.ReadAt(x.t.Context(), p, off)
	want := x.want[min(off, int64(len(x.want))):min(off+int64(n), int64(len(x.want)))]
	if err != nil && !errors.Is(err, io.EOF) || !bytes.Equal(p[:got], want) {
		x.t.Errorf("read %d bytes at %d of %d: got %d, %v", n, off, len(x.want), got, err)
	}
}

func (x *turns) appendTo(f *client.File, n int, r *rand.Rand) {
	p := pattern(r.Uint64(), n)
	off, _, err := f.Append(x.t.Context(), p)
	if err != nil || off != int64(len(x.want)) {
		x.t.Errorf("appended at %d, want %d, %v", off, len(x.want), err)
	}
	x.want = append(x.want, p...)
}

func (x *turns) truncate(f *client.File, size int64) {
	metatest.OK(x.t, f.Truncate(x.t.Context(), size))
	if size < int64(len(x.want)) {
		x.want = x.want[:size:size]
	}
	x.want = extend(x.want, int(size))
}

// pages reads as a kernel does that keeps a page for a moment.
func (x *turns) pages(f *client.File, off int64) {
	p := make([]byte, 4096)
	got, pages, err := f.ReadPages(x.t.Context(), p, off)
	if err != nil && !errors.Is(err, io.EOF) {
		x.t.Error(err)
		return
	}
	if pages != nil {
		pages.Dropped()
	}
	if want := x.want[min(off, int64(len(x.want))):min(off+int64(got), int64(len(x.want)))]; !bytes.Equal(p[:len(want)], want) {
		x.t.Errorf("the page at %d of %d is wrong", off, len(x.want))
	}
}

// The service changes its leader while clients have leases: the next one takes them back before others read.
func TestRangesOutliveTheirLeader(t *testing.T) { synctest.Test(t, testRangesOutliveTheirLeader) }

func testRangesOutliveTheirLeader(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	f := createFile(t, a, "/leader")
	g := openFile(t, b, f.Inode())
	want := pattern(1, 100_000)
	for off := 0; off < len(want); off += 10_000 {
		writeAt(t, f, want[off:off+10_000], int64(off))
	}
	if a.Stats().RangeLeases == 0 {
		t.Fatal("the client got no lease")
	}
	metatest.OK(t, d.StopMeta(0))
	metatest.OK(t, d.StartMeta(t.Context(), 0))
	compare(t, g, want, len(want))
	writeAt(t, g, want[:5000], 50_000)
	copy(want[50_000:], want[:5000])
	compare(t, f, want, len(want))
}
