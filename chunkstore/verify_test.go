package chunkstore_test

import (
	"syscall"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

// readAll reads stripes 1 to n, and returns how many of them the store has.
func readAll(t *testing.T, s *chunkstore.Store, n int) (has int) {
	t.Helper()
	dst := make([]byte, 100_000)
	for i := range n {
		key := faultKey
		key.Stripe = uint32(i + 1)
		res, err := s.Read(key, chunkstore.ReadAt{N: uint32(len(dst))}, dst)
		if err != nil {
			t.Errorf("stripe %d is listed, and not there: %v", key.Stripe, err)
		}
		if res.Tag != (rfs.Tag{}) {
			has++
		}
	}
	return has
}

// After a failed flush the page cache has bytes that the disk will never get. The next Open drops their
// versions: otherwise a later power failure would leave them in the index and without data.
func TestOpenAfterFailedSync(t *testing.T) {
	for _, file := range []string{"*.data", "*.head", "*.log"} {
		t.Run(file, func(t *testing.T) {
			d := vfs.NewDisk(0)
			o := storetest.Options(d, "/target")
			s := storetest.Open(t, o)
			for i := range 3 {
				if err := putFull(s, uint32(i+1), 5000); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.Sync(t.Context()); err != nil {
				t.Fatal(err)
			}
			for i := range 3 {
				if err := putFull(s, uint32(i+4), 5000+40_000*i); err != nil {
					t.Fatal(err)
				}
			}
			heal := d.Inject(vfs.Rule{Op: vfs.OpSync, Path: file, Err: syscall.EIO})
			if err := s.Sync(t.Context()); err == nil {
				t.Fatal("a disk that cannot write has synced")
			}
			if err := s.Close(); err == nil {
				t.Error("close says that all is durable")
			}
			heal()
			s = storetest.Reopen(t, o)
			if s.Clean() {
				t.Error("the store counts as clean: nobody compares it with its peers")
			}
			has := readAll(t, s, 6)
			if has < 3 || file == "*.data" && has != 3 {
				t.Errorf("%d versions of 3 that were synced, and 3 that were not", has)
			}
			o.FS = d.CrashClone(vfs.Crash{}, nil)
			if now := readAll(t, storetest.Reopen(t, o), 6); now != has {
				t.Errorf("%d versions after a power failure, %d before", now, has)
			}
		})
	}
}

// Open makes bytes durable that a killed process had not synced.
func TestPowerFailureAfterRestart(t *testing.T) { eachFormat(t, testPowerFailureAfterRestart) }

func testPowerFailureAfterRestart(t *testing.T, options formatOptions) {
	d := vfs.NewDisk(0)
	o := options(d)
	s := openConverted(t, o)
	for i := range 4 {
		if err := putFull(s, uint32(i+1), 5000+30_000*i); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.FlushIndex(); err != nil {
		t.Fatal(err)
	}
	killed := d.Fork()
	o.FS = killed
	if has := readAll(t, storetest.Reopen(t, o), 4); has != 4 {
		t.Errorf("%d of 4 versions survived the process", has)
	}
	o.FS = killed.CrashClone(vfs.Crash{}, nil)
	if has := readAll(t, storetest.Reopen(t, o), 4); has != 4 {
		t.Errorf("%d of 4 versions survived the power failure that followed", has)
	}
}
