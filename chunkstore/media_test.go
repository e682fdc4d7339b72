package chunkstore_test

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

const headFile = "/target/segments/00000000.head"

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// twentyShards returns a store whose stripe i lies in block i. The first page of headers has 16 of them.
func twentyShards(t *testing.T, options formatOptions) (*vfs.Disk, chunkstore.Options, *chunkstore.Store) {
	d := vfs.NewDisk(0)
	o := options(d)
	s := openConverted(t, o)
	for i := range uint32(20) {
		must(t, putFull(s, i, 4096))
	}
	return d, o, s
}

func readStripe(s *chunkstore.Store, stripe uint32) error {
	_, err := s.Read(rfs.ShardKey{Inode: faultKey.Inode, Stripe: stripe}, chunkstore.ReadAt{N: 4096}, make([]byte, 4096))
	return err
}

func TestABadSectorIsNoFailedDisk(t *testing.T) { eachFormat(t, testABadSectorIsNoFailedDisk) }

func testABadSectorIsNoFailedDisk(t *testing.T, options formatOptions) {
	for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENODATA, syscall.EILSEQ} {
		d, _, s := twentyShards(t, options)
		must(t, s.FlushTables(), s.CompactTables(t.Context())) // or Pebble's background work may meet the full disk
		d.Inject(vfs.Rule{Op: vfs.OpRead, Path: "*.data", Times: 1, Err: errno})
		must(t, readStripe(s, 5), d.Spoil(dataFile, 5*4096+600, errno), readStripe(s, 4), readStripe(s, 6))
		for _, free := range []int64{0, 1 << 30} {
			leave := d.Crowd(free)
			err := readStripe(s, 5)
			if bad, ok := errors.AsType[*chunkstore.CorruptError](err); !ok || bad.Offset != 5*4096 || !errors.Is(err, errno) {
				t.Errorf("a bad sector, and %d bytes are free: %v", free, err)
			}
			leave()
		}
		for _, op := range []vfs.Op{vfs.OpRead, vfs.OpWrite} {
			mend := d.Inject(vfs.Rule{Op: op, Path: "*.data*", Err: errno})
			_, scrubbed := s.Scrub(chunkstore.ScrubPlace{}, 1<<20)
			for _, err := range []error{readStripe(s, 5), scrubbed} {
				if !errors.Is(err, errno) || errors.Is(err, rfs.ErrCorrupt) {
					t.Errorf("each %v fails: %v", op, err)
				}
			}
			mend()
		}
	}
}

// Each change works over a bad sector, and a scrub brings back the headers that it took.
func TestChangesOverBadSectors(t *testing.T) {
	d, o, s := twentyShards(t, format1)
	key, p := rfs.ShardKey{Inode: 9}, []byte("a part of a block")
	v := chunkstore.Version{Tag: storetest.Tag(1), Kind: chunkstore.Full, Length: uint32(len(p))}
	spoil := func() error { return d.Spoil(headFile, 4096, syscall.EIO) }
	must(t, spoil(), d.Spoil(dataFile, 20*4096, syscall.EIO), s.Put(key, v, p, storetest.CRCs(key, v, p)))
	must(t, spoil(), s.Retag(key, v.Tag, storetest.Tag(2)))
	must(t, spoil(), s.Commit(key, storetest.Tag(2), v.Kind), s.Verify(key, storetest.Tag(2), v.Kind))
	must(t, spoil(), s.Delete(key.Inode), s.Sync(t.Context()))
	must(t, d.Spoil(headFile, 0, syscall.EIO))
	if _, bad := scrubAll(t, s, 1<<20); len(bad) > 0 {
		t.Error("bad stripes:", bad)
	}
	must(t, s.Close(), vfs.ReadThrough(d, headFile), vfs.ReadThrough(d, dataFile))
	if rep, err := chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{Data: true}); err != nil || !rep.OK() || rep.Versions != 20 {
		t.Errorf("%+v, %v", rep, err)
	}
}

func TestCheckAndRebuildPassBadHeaders(t *testing.T) {
	d, o, s := twentyShards(t, format1)
	must(t, s.Close(), d.Spoil(headFile, 0, syscall.EIO))
	if rep, err := chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{Repair: true}); err != nil || rep.Repaired != 16 {
		t.Errorf("check: %+v, %v", rep, err)
	}
	must(t, d.Spoil(headFile, 4096, syscall.EIO))
	if rep, err := chunkstore.Rebuild(t.Context(), o, nil); err != nil || rep.Versions != 16 {
		t.Errorf("rebuild: %+v, %v", rep, err)
	}
}

func TestOpenWithABadSector(t *testing.T) { eachFormat(t, testOpenWithABadSector) }

func testOpenWithABadSector(t *testing.T, options formatOptions) {
	d, o, s := twentyShards(t, options)
	must(t, s.Close())
	must(t, storetest.Reopen(t, o).Close()) // the index has a table now
	names, err := d.List("/target/index")
	must(t, err)
	for _, name := range append(names, "../boot", "../clean") {
		t.Run(name, func(t *testing.T) {
			d := d.Fork()
			o := options(d)
			must(t, d.Spoil("/target/index/"+name, 0, syscall.EIO))
			s, err := chunkstore.Open(o)
			if chunkstore.Damaged(err) {
				_, err = chunkstore.Rebuild(t.Context(), o, nil)
				must(t, err)
				s, err = chunkstore.Open(o)
			}
			must(t, err)
			if blocks, bad := scrubAll(t, s, 1<<20); blocks != 20 || len(bad) > 0 || strings.HasPrefix(name, "..") && s.Clean() {
				t.Errorf("%d blocks, bad stripes %v, %+v", blocks, bad, s.Recovery())
			}
			must(t, s.Close())
		})
	}
}

// The whole disk fails reads for a moment, and is back in time for the self-test.
func TestAnOutageIsNoBadSector(t *testing.T) {
	d, _, s := twentyShards(t, format2)
	back := d.Inject(vfs.Rule{Op: vfs.OpRead, Path: "*.data", Err: syscall.EIO})
	d.OnOp(func(_ vfs.Op, name string) {
		if strings.Contains(name, "selftest") {
			back()
		}
	})
	must(t, readStripe(s, 5))
}
