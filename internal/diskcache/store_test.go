package diskcache_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/base/testseed"
	"rfs/internal/diskcache"
	"rfs/internal/diskcache/cachetest"
	"rfs/internal/vfs"
)

// A scene is a store on a simulated disk, and the source of its pieces.
type scene struct {
	*diskcache.Store
	t      *testing.T
	disk   *vfs.Disk
	sizeOf func(piece int) int
}

// small pieces each cost the same.
func small(int) int { return 64 }

func mixed(piece int) int {
	return []int{1, 4095, 4096, 4097, 70_000, 20_000, 100, 200_000}[piece%8]
}

func open(t *testing.T, disk *vfs.Disk, size int64, sizeOf func(int) int) *scene {
	s := &scene{cachetest.Open(disk, size), t, disk, sizeOf}
	t.Cleanup(s.Close)
	return s
}

// withCapacity opens a new store for so many small pieces.
func withCapacity(t *testing.T, pieces int) *scene {
	return open(t, vfs.NewDisk(0), int64(pieces)*diskcache.LeastCost, small)
}

func (s *scene) piece(i int) (diskcache.Piece, []byte) {
	seed := sha256.Sum256(binary.LittleEndian.AppendUint64(nil, uint64(i)))
	b := make([]byte, s.sizeOf(i))
	rand.NewChaCha8(seed).Read(b)
	return diskcache.Piece{Key: diskcache.Key(seed[:]), Size: len(b)}, b
}

// readPart reads a part of a piece, and reports whether the store had it. n is 0 for all.
func (s *scene) readPart(i, off, n int, insist bool) (hit bool) {
	s.t.Helper()
	p, want := s.piece(i)
	if n == 0 {
		n = p.Size
	}
	hit = true
	got, buf := s.Read(s.t.Context(), diskcache.Request{Piece: p, Off: off, Len: n, Insist: insist}, func(b []byte) error {
		hit = false
		copy(b, want)
		return nil
	})
	if buf == nil {
		return false
	}
	defer buf.Release()
	if !bytes.Equal(got, want[off:off+n]) {
		s.t.Errorf("piece %d: %d bytes at %d are wrong", i, n, off)
	}
	return hit
}

// read reads pieces, lets the disk keep up, and counts the hits.
func (s *scene) read(pieces []int) (hits int) {
	s.t.Helper()
	for _, i := range pieces {
		if s.readPart(i, 0, 0, false) {
			hits++
		}
		synctest.Wait()
	}
	return hits
}

func (s *scene) wantHits(pieces []int, least, most int) {
	s.t.Helper()
	if hits := s.read(pieces); hits < least || hits > most {
		s.t.Fatalf("%d hits in %d reads, want %d to %d; %+v", hits, len(pieces), least, most, s.Status())
	}
}

func (s *scene) wantProblem(words string) {
	s.t.Helper()
	if got := s.Status().Problem; !strings.Contains(got, words) || words == "" && got != "" {
		s.t.Fatalf("the problem is %q, want %q", got, words)
	}
}

// files returns the names in the store's directory, and the bytes of their files.
func (s *scene) files() (names []string, size int64) {
	names, _ = s.disk.List(cachetest.Path)
	for _, name := range names {
		info, _ := s.disk.Stat(cachetest.Path + "/" + name)
		size += info.Size()
	}
	return names, size
}

func span(first, n int) (all []int) {
	for i := range n {
		all = append(all, first+i)
	}
	return all
}

func inBubble(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func TestEachPartOfAPieceIsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(testseed.Of(t), 0))
		s := open(t, vfs.NewDisk(0), 16<<20, func(i int) int { return []int{1, 4097, 32 << 10, 65535, 65536, 100_001, diskcache.MaxPiece}[i] })
		s.wantHits(span(0, 7), 0, 0)
		for range 100 {
			i := r.IntN(7)
			off := r.IntN(s.sizeOf(i))
			if n := 1 + r.IntN(s.sizeOf(i)-off); !s.readPart(i, off, n, false) {
				t.Fatalf("piece %d: %d bytes at %d are missing: %+v", i, n, off, s.Status())
			}
		}
		s.wantHits(span(0, 7), 7, 7)
	})
}

// These are the files of a segment with the pieces "hello" and "rfs".
const (
	goldenData  = "900f050568656c6c6fb7eec621726673"
	goldenIndex = "010000000000000000000000000000ff0400000005000000010000005cede125" + "020000000000000000000000000000ff0d0000000300000001000000937d45ca"
)

func TestGoldenBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withCapacity(t, 100)
		for i, text := range []string{"hello", "rfs"} {
			p := diskcache.Piece{Key: diskcache.Key{0: byte(1 + i), 15: 0xff}, Size: len(text)}
			_, buf := s.Read(t.Context(), diskcache.Request{Piece: p, Len: 1}, func(b []byte) error { copy(b, text); return nil })
			buf.Release()
		}
		synctest.Wait()
		for name, want := range map[string]string{
			"00000000.data":  goldenData,
			"00000000.index": goldenIndex,
		} {
			if b, err := vfs.ReadFile(s.disk, cachetest.Path+"/"+name); hex.EncodeToString(b) != want {
				t.Errorf("%s: %x, %v", name, b, err)
			}
		}
	})
}

func TestARestart(t *testing.T) {
	filled := func(t *testing.T) *scene {
		s := open(t, vfs.NewDisk(0), 4<<20, mixed)
		s.wantHits(span(0, 40), 0, 0)
		return s
	}
	inBubble(t, "after Close", func(t *testing.T) {
		s := filled(t)
		s.readPart(40, 0, 0, false)
		s.Close()
		open(t, s.disk, 4<<20, mixed).wantHits(span(0, 41), 41, 41)
	})
	inBubble(t, "after a kill", func(t *testing.T) { open(t, filled(t).disk.Fork(), 4<<20, mixed).wantHits(span(0, 40), 40, 40) })
	inBubble(t, "with a smaller size keeps the newest", func(t *testing.T) {
		s := open(t, filled(t).disk.Fork(), 1<<20, mixed)
		if _, size := s.files(); size > 1<<20 {
			t.Errorf("the files have %d bytes", size)
		}
		s.wantHits(span(32, 8), 8, 8)
	})
	inBubble(t, "beside a living store waits for that", func(t *testing.T) {
		first := filled(t)
		second := open(t, first.disk, 4<<20, mixed)
		second.wantHits(span(0, 50), 0, 0)
		first.wantHits(span(0, 40), 40, 40)
		first.Close()
		time.Sleep(time.Minute)
		second.wantHits(span(0, 40), 40, 40)
	})
}

// The power fails before each change of the disk, while pieces come and go.
func TestPowerCuts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, pieces = 256 << 10, 24
		r, sizeOf := rand.New(rand.NewPCG(testseed.Of(t), 0)), func(i int) int { return 1 + i*1237%6000 }
		s := open(t, vfs.NewDisk(0), size, sizeOf)
		var clones []*vfs.Disk
		s.disk.OnOp(func(vfs.Op, string) {
			clones = append(clones, s.disk.CrashClone(vfs.Crash{Keep: []int{70, 90, 98}[r.IntN(3)], Tear: 10}, r))
		})
		for i := range pieces {
			s.readPart(i, 0, 0, true)
			synctest.Wait()
		}
		s.disk.OnOp(nil)
		var hit, damaged int64
		for _, disk := range clones {
			s := open(t, disk, 4*size, sizeOf)
			s.read(span(0, pieces))
			hit, damaged = hit+s.Status().Hit, damaged+s.Status().Damaged
			s.wantProblem("")
			s.wantHits(span(0, 8), 8, 8)
			s.Close()
		}
		if hit == 0 || damaged == 0 {
			t.Errorf("%d cuts left %d bytes and damaged %d pieces: want some of both", len(clones), hit, damaged)
		}
	})
}

func TestEachFlippedBitIsFound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sizeOf := func(int) int { return 5000 }
		s := open(t, vfs.NewDisk(0), 1<<20, sizeOf)
		s.read([]int{0})
		for name, offsets := range map[string][]int{"00000000.data": {0, 4, 7, 8, 4103, 4104, 5007}, "00000000.index": span(0, 32)} {
			for _, off := range offsets {
				disk := s.disk.Fork()
				if err := disk.FlipBit(cachetest.Path+"/"+name, int64(off), uint(off)); err != nil {
					t.Fatal(err)
				}
				s := open(t, disk, 1<<20, sizeOf)
				s.wantHits([]int{0}, 0, 0)
				s.Close()
				open(t, disk, 1<<20, sizeOf).wantHits([]int{0}, 1, 1)
			}
		}
	})
}

// The fuzzer writes both files of a segment.
func FuzzSegment(f *testing.F) {
	data, _ := hex.DecodeString(goldenData)
	index, _ := hex.DecodeString(goldenIndex)
	f.Add(data, index)
	f.Fuzz(func(t *testing.T, data, index []byte) {
		disk := vfs.NewDisk(0)
		disk.Mkdir(cachetest.Path)
		vfs.WriteFile(disk, cachetest.Path, "00000000.data", data)
		vfs.WriteFile(disk, cachetest.Path, "00000000.index", index)
		s := open(t, disk, 1<<20, small)
		s.wantProblem("")
		p := diskcache.Piece{Key: diskcache.Key{0: 1, 15: 0xff}, Size: 5}
		if got, buf := s.Read(t.Context(), diskcache.Request{Piece: p, Len: 5}, nil); buf != nil && string(got) != "hello" {
			t.Errorf("the piece is %q", got)
		}
	})
}

func TestABadDisk(t *testing.T) {
	const capacity = 256
	begin := func(t *testing.T) *scene {
		s := withCapacity(t, capacity)
		s.read(span(0, 32))
		return s
	}
	// recovers checks that a store on a mended disk keeps pieces again, and counts its space right.
	recovers := func(s *scene) {
		s.t.Helper()
		time.Sleep(2 * time.Minute)
		s.read(span(0, 64))
		s.wantHits(span(0, 64), 64, 64)
		s.wantProblem("")
		if err := s.Drop(s.t.Context()); err != nil || s.Status().Used != 0 {
			s.t.Errorf("%v, %+v", err, s.Status())
		}
		if names, _ := s.files(); len(names) > 0 {
			s.t.Errorf("%v are left", names)
		}
	}
	for _, rule := range []vfs.Rule{
		{Op: vfs.OpRead, Err: syscall.EIO}, {Op: vfs.OpWrite, Err: syscall.EIO}, {Op: vfs.OpWrite, Path: "*.index", Err: syscall.EIO, Short: true},
		{Op: vfs.OpWrite, Path: "*.index", Err: syscall.ENOSPC, Short: true}, {Op: vfs.OpCreate, Err: syscall.ENOENT}, {Op: vfs.OpCreate, Path: "*.index", Err: syscall.ENOSPC},
	} {
		inBubble(t, rule.Op.String()+" "+rule.Path+": "+rule.Err.Error(), func(t *testing.T) {
			s := begin(t)
			mend := s.disk.Inject(rule)
			s.wantHits(span(0, 64), 0, 32)
			if st := s.Status(); st.Faults+st.Damaged == 0 {
				t.Errorf("the store has noticed nothing: %+v", st)
			}
			mend()
			recovers(s)
		})
	}
	inBubble(t, "full", func(t *testing.T) {
		s := begin(t)
		leave := s.disk.Crowd(0)
		s.read(span(0, 64))
		s.wantProblem("the disk is full")
		s.wantHits(span(0, 32), 32, 32)
		leave()
		recovers(s)
	})
	inBubble(t, "hanging reads", func(t *testing.T) {
		s := begin(t)
		answer, began := s.disk.Hang(), time.Now()
		s.wantHits(span(0, 64), 0, 0)
		if s.wantProblem("does not answer"); time.Since(began) != 2*time.Second {
			t.Errorf("the reads took %v", time.Since(began))
		}
		answer()
		recovers(s)
	})
	inBubble(t, "hanging writes", func(t *testing.T) {
		s := open(t, vfs.NewDisk(0), 1<<30, small)
		answer, began := s.disk.Hang(), time.Now()
		s.wantHits(span(0, 2000), 0, 0)
		if s.wantProblem("too slowly"); time.Since(began) != 250*time.Millisecond || s.Status().Used > 64<<20 {
			t.Errorf("the reads took %v: %+v", time.Since(began), s.Status())
		}
		s.wantHits(span(0, 64), 64, 64) // from memory
		answer()
		recovers(s)
	})
	inBubble(t, "hanging at the start and at the end", func(t *testing.T) {
		disk := begin(t).disk.Fork()
		answer := disk.Hang()
		s := open(t, disk, 1<<30, small)
		s.wantHits(span(0, 32), 0, 0)
		answer()
		synctest.Wait()
		s.wantHits(span(0, 32), 32, 32)
		defer disk.Hang()()
		s.read([]int{100})
		s.Close()
	})
}

func TestOneReadFetchesForAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withCapacity(t, 100)
		p, _ := s.piece(0)
		slow := func(err error) {
			_, buf := s.Read(t.Context(), diskcache.Request{Piece: p, Len: 1}, func(b []byte) error { time.Sleep(time.Hour); clear(b); return err })
			if buf != nil {
				t.Error("a fetch that failed has bytes")
			}
		}
		var all sync.WaitGroup
		all.Go(func() { slow(errors.New("the file has changed")) })
		synctest.Wait()
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, buf := s.Read(impatient, diskcache.Request{Piece: p, Len: 1}, nil); buf != nil {
			t.Error("a read has not waited for the fetch")
		}
		hits := make([]bool, 8)
		for i := range hits {
			all.Go(func() { hits[i] = s.readPart(0, i, 1, false) })
		}
		all.Wait()
		synctest.Wait()
		if fetches := slices.DeleteFunc(hits, func(hit bool) bool { return hit }); len(fetches) != 1 || s.Status().Used != diskcache.LeastCost {
			t.Errorf("%d fetches: %+v", len(fetches), s.Status())
		}
	})
}

func TestWhatAFullStoreKeeps(t *testing.T) {
	const capacity = 256
	inBubble(t, "a scan takes nothing away", func(t *testing.T) {
		s := withCapacity(t, capacity)
		s.read(span(0, capacity/2))
		for _, i := range span(1000, 4*capacity) {
			s.read([]int{i, i, i, i - 1}) // ranks side by side
		}
		s.wantHits(span(0, capacity/2), capacity/2, capacity/2)
	})
	for name, file := range map[string]int{"in order": 4 * capacity, "small files at random": 1, "large files at random": 32} {
		inBubble(t, "epochs hit in proportion: "+name, func(t *testing.T) {
			s, r := withCapacity(t, capacity), rand.New(rand.NewPCG(testseed.Of(t), 0))
			for epoch := range 4 {
				var order []int
				for _, i := range r.Perm(4 * capacity / file) {
					order = append(order, span(i*file, file)...)
				}
				s.wantHits(order, min(epoch, 1)*capacity, capacity)
			}
		})
	}
	inBubble(t, "epochs hit in proportion: there and back", func(t *testing.T) {
		s, order := withCapacity(t, capacity), span(0, 4*capacity)
		for epoch := range 4 {
			s.wantHits(order, min(epoch, 1)*capacity, capacity)
			slices.Reverse(order)
		}
	})
	inBubble(t, "a new data set comes in its third epoch", func(t *testing.T) {
		s := withCapacity(t, capacity)
		s.read(span(0, capacity+32))
		next := span(1000, capacity/2)
		s.read(slices.Concat(next, next, next))
		s.wantHits(next, capacity/2*7/8, capacity/2)
		if _, size := s.files(); s.Status().Used > s.Status().Size || size > capacity*100 {
			t.Errorf("the files have %d bytes: %+v", size, s.Status())
		}
	})
	inBubble(t, "also beside one that is in use", func(t *testing.T) {
		s := withCapacity(t, capacity)
		s.read(span(0, capacity+32))
		old, next := span(0, capacity/4), span(1000, capacity/2)
		for range 3 {
			s.read(next)
			s.wantHits(old, capacity/4, capacity/4)
		}
		s.wantHits(next, capacity/2*7/8, capacity/2)
	})
	inBubble(t, "a few pieces in use keep no segment", func(t *testing.T) {
		s := withCapacity(t, capacity)
		s.read(span(0, capacity+32))
		next := span(1000, capacity/2)
		for range 3 {
			for i := 0; i < capacity; i += 16 {
				s.read([]int{i})
			}
			s.read(next)
		}
		s.wantHits(next, capacity/2*7/8, capacity/2)
	})
	inBubble(t, "a read that insists gets room at once", func(t *testing.T) {
		s := withCapacity(t, capacity)
		s.read(span(0, capacity))
		next := slices.Concat(span(0, 16), span(1000, capacity*3/4))
		for _, i := range next {
			s.readPart(i, 0, 0, true)
			synctest.Wait()
		}
		s.wantHits(next, len(next), len(next))
	})
}

// Pieces are read while their segments are removed.
func TestReadsBesideEvictions(t *testing.T) {
	seed := testseed.Of(t)
	s := open(t, vfs.NewDisk(0), 1<<20, func(i int) int { return 1 + i*997%9000 })
	var all sync.WaitGroup
	for n := range 4 {
		all.Go(func() {
			r := rand.New(rand.NewPCG(seed, uint64(n)))
			for range 500 {
				if s.readPart(r.IntN(60), 0, 0, true); r.IntN(200) == 0 {
					s.Drop(t.Context())
				} else if r.IntN(4) == 0 {
					s.Flush(t.Context())
				}
			}
		})
	}
	all.Wait()
	if err := s.Drop(t.Context()); err != nil || s.Status().Used != 0 || s.Status().Damaged != 0 || s.Status().Evicted == 0 {
		t.Errorf("%v, %+v", err, s.Status())
	}
}
