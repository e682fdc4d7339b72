package pagelog

import (
	"bytes"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"rfs/internal/base/testseed"
	"rfs/internal/vfs"
)

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func newFile(t testing.TB, d *vfs.Disk, name string) vfs.File {
	t.Helper()
	f, err := d.Create(name)
	must(t, err, d.SyncDir("/"))
	return f
}

func content(t testing.TB, d *vfs.Disk, name string) []byte {
	t.Helper()
	b, err := vfs.ReadFile(d, name)
	must(t, err)
	return b
}

func read(t testing.TB, file []byte, generation uint32) (entries [][]byte, sum Summary) {
	t.Helper()
	src := Source{int64(len(file)), func(p []byte, off int64) error { copy(p, file[off:]); return nil }, make([]byte, 3*PageSize)}
	sum, err := src.Entries(generation, func(entry []byte) error {
		entries = append(entries, slices.Clone(entry))
		return nil
	})
	must(t, err)
	return entries, sum
}

// The bytes of a page never change.
func TestGolden(t *testing.T) {
	d := vfs.NewDisk(0)
	w := NewWriter(Options{File: newFile(t, d, "log"), Generation: 0x01020304, Pages: 2})
	w.Append([]byte("ab"))
	w.Append(make([]byte, 4068))
	w.Append([]byte("c"))
	must(t, w.Sync())
	var got []string
	for page := range slices.Chunk(content(t, d, "log")[2*PageSize:], PageSize) {
		got = append(got, hex.EncodeToString(bytes.TrimRight(page, "\x00")))
	}
	if !slices.Equal(got, []string{
		"79d1fea4" + "04030201" + "02000000" + "02000000" + "0010" + "1400" + "020000006162" + "e40f",
		"850e5644" + "04030201" + "03000000" + "02000000" + "1b00" + "1600" + "0000" + "0100000063",
	}) {
		t.Error(got)
	}
}

// Generations overwrite two files by turns. A crash leaves a prefix of the entries of the last two, with all that were
// synced, and never looks like damage.
func TestCrashLeavesAPrefix(t *testing.T) {
	rng, d := rand.New(rand.NewPCG(testseed.Of(t), 0)), vfs.NewDisk(0)
	names := []string{"0", "1"}
	files := []vfs.File{newFile(t, d, "0"), newFile(t, d, "1")}
	var w *Writer
	var all [][]byte
	starts, synced := []int{0}, 0 // by generation: its first entry
	for g := uint32(1); g < testseed.Steps[uint32](8, 200); g++ {
		w, starts = NewWriter(Options{File: files[g%2], Generation: g, After: w, Ahead: PageSize}), append(starts, len(all))
		d.OnOp(func(vfs.Op, string) {
			crashed := d.CrashClone(vfs.Crash{Keep: 85 + rng.IntN(16), Tear: 1}, rng)
			older, a := read(t, content(t, crashed, names[(g-1)%2]), g-1)
			newer, b := read(t, content(t, crashed, names[g%2]), g)
			got := slices.Concat(all[:starts[g-1]], older, newer)
			if a.Lost+b.Lost > 0 || len(got) < synced || !slices.EqualFunc(got, all[:len(got)], bytes.Equal) {
				t.Fatalf("generation %d: %d entries, of which %d were synced: %+v, %+v", g, len(got), synced, a, b)
			}
		})
		for i := range 6 + rng.IntN(10) {
			all = append(all, bytes.Repeat([]byte{byte(len(all))}, rng.IntN(1<<rng.IntN(17))))
			w.Append(all[len(all)-1])
			if must(t, w.Spill()); i%6 == 3 {
				must(t, w.Sync())
				synced = len(all)
			}
		}
	}
}

// The kernel reports a failed write-back only once, so the writer and its successor must remember it.
func TestAFailedSyncIsFinal(t *testing.T) {
	d := vfs.NewDisk(0)
	w := NewWriter(Options{File: newFile(t, d, "0"), Generation: 1})
	next := NewWriter(Options{File: newFile(t, d, "1"), Generation: 2, After: w})
	w.Append(nil)
	d.Inject(vfs.Rule{Op: vfs.OpSync, Times: 1, Err: syscall.EIO})
	for i, err := range []error{w.Sync(), w.Sync(), next.Sync(), next.Sync()} {
		if !errors.Is(err, syscall.EIO) {
			t.Errorf("sync %d: %v", i, err)
		}
	}
}

// A damaged page costs exactly the entries that have bytes in it. The input has their lengths, in 2 bytes each.
func FuzzDamage(f *testing.F) {
	for page := range uint8(5) {
		f.Add([]byte{0xe6, 0x0f, 0, 0, 0, 0x21, 9, 0, 0xe8, 0x0f, 1, 0}, page) // the second length lies in two pages
	}
	f.Fuzz(func(t *testing.T, lengths []byte, damaged uint8) {
		const room = PageSize - atData
		d := vfs.NewDisk(0)
		w := NewWriter(Options{File: newFile(t, d, "log"), Generation: 1})
		var want [][]byte
		for i, at := 0, 0; i+2 <= min(len(lengths), 64); i += 2 {
			entry := bytes.Repeat([]byte{byte(i)}, int(le.Uint16(lengths[i:])))
			w.Append(entry)
			end := at + 4 + len(entry)
			if int(damaged) < at/room || int(damaged) > (end-1)/room {
				want = append(want, entry)
			}
			at = end
		}
		if uint32(damaged) >= w.Pages() {
			return
		}
		must(t, w.Sync())
		w.Append(nil)
		must(t, w.Sync(), d.FlipBit("log", int64(damaged)*PageSize+int64(len(lengths))%PageSize, 0))
		if got, sum := read(t, content(t, d, "log"), 1); sum != (Summary{true, w.Pages(), 1}) || !slices.EqualFunc(got, append(want, nil), bytes.Equal) {
			t.Errorf("%d entries, want %d: %+v", len(got), len(want)+1, sum)
		}
	})
}

// The reader stays within the file, whatever pages with right checksums say. Each 24 bytes of the input make a page.
func FuzzPages(f *testing.F) {
	f.Add([]byte{0, 0, 0, 0, 25, 0, 20, 0, 1, 0, 0, 0, 'x', 48: 2, 52: 30, 54: 22, 56: 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		var file []byte
		for start := range slices.Chunk(b[:min(len(b), 240)], 24) {
			page := make([]byte, PageSize)
			page[atGeneration], page[atNumber] = 1, byte(len(file)/PageSize)
			copy(page[atFlushed:], start)
			le.PutUint32(page, crc32.Checksum(page[atGeneration:], castagnoli))
			file = append(file, page...)
		}
		if entries, sum := read(t, file, 1); int(sum.Pages)*PageSize > len(file) || len(slices.Concat(entries...)) > (int(sum.Pages)-sum.Lost)*PageSize {
			t.Errorf("%d entries in %d bytes: %+v", len(entries), len(file), sum)
		}
	})
}
