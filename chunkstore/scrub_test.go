package chunkstore_test

import (
	"errors"
	"reflect"
	"slices"
	"syscall"
	"testing"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

// scrubAll scrubs a store from its begin to its end, n bytes at a time, and returns the stripes that are bad.
func scrubAll(t *testing.T, s *chunkstore.Store, n int64) (blocks int64, bad []uint32) {
	t.Helper()
	for from, calls := (chunkstore.ScrubPlace{}), 0; ; calls++ {
		res, err := s.Scrub(from, n)
		if err != nil || calls > 1000 {
			t.Fatal(calls, err)
		}
		blocks += res.Blocks
		for _, b := range res.Bad {
			bad = append(bad, b.Key.Stripe)
		}
		if res.End {
			return blocks, bad
		}
		from = res.Next
	}
}

const dataFile = "/target/segments/00000000.data"

// A scrub finds each kind of damage where it is, and nothing else.
func TestScrub(t *testing.T) { eachFormat(t, testScrub) }

func testScrub(t *testing.T, options formatOptions) {
	for _, x := range []struct {
		name string
		bad  []uint32
		harm func(t *testing.T, d *vfs.Disk)
	}{
		{"healthy", nil, func(*testing.T, *vfs.Disk) {}},
		{"flipped bit", []uint32{3}, func(t *testing.T, d *vfs.Disk) {
			if err := d.FlipBit(dataFile, 3*8192+7000, 1); err != nil {
				t.Fatal(err)
			}
		}},
		{"block in the wrong place", []uint32{9}, func(t *testing.T, d *vfs.Disk) {
			f := open(t, d)
			b := make([]byte, 4096)
			if _, err := f.ReadAt(b, 5*8192); err != nil {
				t.Fatal(err)
			}
			if _, err := f.WriteAt(b, 9*8192); err != nil {
				t.Fatal(err)
			}
		}},
		{"segment cut short", []uint32{17, 18, 19}, func(t *testing.T, d *vfs.Disk) {
			if err := open(t, d).Truncate(17 * 8192); err != nil {
				t.Fatal(err)
			}
		}},
		{"unreadable", []uint32{0}, func(t *testing.T, d *vfs.Disk) {
			must(t, d.Spoil(dataFile, 5000, syscall.EIO))
		}},
	} {
		t.Run(x.name, func(t *testing.T) {
			d := vfs.NewDisk(0)
			s := openConverted(t, options(d))
			for i := range 20 {
				if err := putFull(s, uint32(i), 8192); err != nil {
					t.Fatal(err)
				}
			}
			x.harm(t, d)
			if blocks, bad := scrubAll(t, s, 20_000); blocks != 40 || !slices.Equal(bad, x.bad) {
				t.Errorf("%d blocks checked, stripes %v are bad: want 40, %v", blocks, bad, x.bad)
			}
		})
	}
}

func open(t *testing.T, d *vfs.Disk) vfs.File {
	t.Helper()
	f, err := d.Open(dataFile, vfs.ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// Verify tells a version that is not stored from a bad one.
func TestVerifyOfNothing(t *testing.T) {
	s := storetest.Open(t, storetest.Options(vfs.NewDisk(0), "/target"))
	if err := s.Verify(faultKey, storetest.Tag(1), chunkstore.Full); !errors.Is(err, chunkstore.ErrGone) {
		t.Fatal(err)
	}
}

// The state of the scrub is there after a power failure.
func TestScrubState(t *testing.T) {
	d := vfs.NewDisk(0)
	o := storetest.Options(d, "/target")
	s := storetest.Open(t, o)
	if st, err := s.ScrubState(); err != nil || !reflect.DeepEqual(st, chunkstore.ScrubState{}) {
		t.Fatalf("of a new target: %+v, %v", st, err)
	}
	now := time.Unix(1_800_000_000, 0).UTC()
	want := chunkstore.ScrubState{Pass: chunkstore.ScrubPass{Begun: now, Blocks: 7}, Next: chunkstore.ScrubPlace{Pool: 1, Slot: 70_000, Key: faultKey, After: true}, Found: []chunkstore.ScrubFinding{{
		At: now, BadVersion: chunkstore.BadVersion{Key: rfs.ShardKey{Inode: 1<<63 + 1}, Tag: storetest.Tag(1), Kind: chunkstore.Full}}}}
	if err := s.SetScrubState(&want); err != nil {
		t.Fatal(err)
	}
	o.FS = d.CrashClone(vfs.Crash{}, nil)
	if st, err := storetest.Reopen(t, o).ScrubState(); err != nil || !reflect.DeepEqual(st, want) {
		t.Fatalf("%+v, %v: want %+v", st, err, want)
	}
}
