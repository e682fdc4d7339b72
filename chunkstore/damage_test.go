package chunkstore_test

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

// These tests damage each file of format 2 in each way.

// harms damage a page of a file. With rest, they take the later pages too.
var harms = []struct {
	name string
	rest bool
	do   func(t *testing.T, d *vfs.Disk, file string, page int64)
}{
	{"rot", false, func(t *testing.T, d *vfs.Disk, file string, page int64) { must(t, d.FlipBit(file, page*4096+30, 1)) }},
	{"bad sector", false, func(t *testing.T, d *vfs.Disk, file string, page int64) {
		must(t, d.Spoil(file, page*4096, syscall.EIO))
	}},
	{"cut", true, func(t *testing.T, d *vfs.Disk, file string, page int64) { cutFile(t, d, file, page*4096) }},
	{"missing", true, func(t *testing.T, d *vfs.Disk, file string, _ int64) { must(t, d.Remove(file)) }},
}

// eachHarm calls test with copies of d in which a page of a file is damaged.
func eachHarm(t *testing.T, d *vfs.Disk, file string, page int64, test func(t *testing.T, o chunkstore.Options, rest bool)) {
	for _, h := range harms {
		t.Run(h.name, func(t *testing.T) {
			d := d.Fork()
			h.do(t, d, file, page)
			test(t, crashOptions(d), h.rest)
		})
	}
}

// convertedStore returns a store of format 2 with n shards, which only the catalog and the index know.
func convertedStore(t *testing.T, n, size int) (*vfs.Disk, chunkstore.Options, *chunkstore.Store) {
	d := vfs.NewDisk(0)
	o := crashOptions(d)
	s := storetest.Open(t, o)
	for i := range n {
		must(t, putFull(s, uint32(i), size))
	}
	// A compaction flushes the log, which would shift the pages that the tests damage.
	must(t, s.Upgrade(), s.Settle(), s.Checkpoint(), s.CompactTables(t.Context()))
	return d, o, s
}

func otherLog(file string) string { return strings.NewReplacer("0", "1", "1", "0").Replace(file) }

func mustRebuild(t *testing.T, o chunkstore.Options) *chunkstore.Report {
	t.Helper()
	rep, err := chunkstore.Rebuild(t.Context(), o, nil)
	must(t, err)
	return rep
}

// rebuildDamaged expects that Open asks for a Rebuild, and that this makes the store sound.
func rebuildDamaged(t *testing.T, o chunkstore.Options, names string) *chunkstore.Report {
	t.Helper()
	_, err := chunkstore.Open(o)
	if !chunkstore.Damaged(err) || !strings.Contains(err.Error(), "rfs target check --rebuild /target") || !strings.Contains(err.Error(), names) {
		t.Fatalf("Open must name %q and the remedy: %v", names, err)
	}
	rep := mustRebuild(t, o)
	wantSound(t, storetest.Reopen(t, o), o)
	return rep
}

func wantSound(t *testing.T, s *chunkstore.Store, o chunkstore.Options) {
	t.Helper()
	must(t, s.Settle(), s.Sync(t.Context()))
	o.FS = o.FS.(*vfs.Disk).CrashClone(vfs.Crash{}, nil)
	must(t, agrees(s, o))
}

// A damaged page of the log costs its own changes. That of the last page looks like a crash, but the index has its
// versions, and their blocks must not count as free.
func TestDamagedLog(t *testing.T) {
	d, _, s := convertedStore(t, 5, 100)
	must(t, putFull(s, 5, 100), s.Sync(t.Context()), putFull(s, 6, 100), s.Sync(t.Context()), putFull(s, 7, 100), s.FlushTables())
	for _, page := range []int64{1, 3} {
		eachHarm(t, d, s.LogFile(), page, func(t *testing.T, o chunkstore.Options, rest bool) {
			if rep := rebuildDamaged(t, o, "log/"); rep.Versions < 5 || !rest && rep.Versions != 7 {
				t.Errorf("%+v", rep)
			}
		})
	}
	last := otherLog(s.LogFile())
	must(t, s.Close())
	eachHarm(t, d, last, 0, func(t *testing.T, o chunkstore.Options, _ bool) {
		if rep := rebuildDamaged(t, o, "log/"); rep.Versions != 8 {
			t.Errorf("after a clean close: %+v", rep)
		}
	})
}

// A damaged page had deleted a version. Neither that version nor the log's copy of its payload may take the blocks back
// from their next owner.
func TestALostDeletion(t *testing.T) {
	d, o, s := convertedStore(t, 1, 100)
	must(t, putFull(s, 2, 100), s.Sync(t.Context()))
	before, err := vfs.ReadFile(d, s.LogFile())
	must(t, err, s.DropShard(stripeKey(2)), s.Sync(t.Context()))
	after, err := vfs.ReadFile(d, s.LogFile())
	must(t, err, putFull(s, 1, 5000), s.Sync(t.Context()))
	// Background work may add pages to the log, so the deletion is in any of those that have changed.
	for at := 0; at+4096 <= len(after); at += 4096 {
		if bytes.HasPrefix(before[min(at, len(before)):], after[at:at+4096]) {
			continue
		}
		fork := d.Fork()
		must(t, fork.FlipBit(s.LogFile(), int64(at), 0))
		o.FS = fork
		if rep := rebuildDamaged(t, o, "log/"); rep.Bytes != 5100 {
			t.Fatalf("%+v", rep)
		} else if rep.Stale == 1 {
			return
		}
	}
	t.Error("no damaged page has left a stale version")
}

const catalogFile = "/target/catalog/0000000001"

// Check finds a damaged catalog, and either its Repair or a scrub has it written anew.
func TestDamagedCatalog(t *testing.T) {
	d, _, s := convertedStore(t, 20, 100)
	must(t, s.Close())
	for _, repair := range []bool{false, true} {
		eachHarm(t, d, catalogFile, 0, func(t *testing.T, o chunkstore.Options, _ bool) {
			rep, err := chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{Repair: repair})
			if err != nil || rep.OK() || !strings.Contains(rep.Problems[0], "catalog") {
				t.Fatalf("%+v, %v", rep, err)
			}
			s := storetest.Reopen(t, o)
			if !repair {
				scrubAll(t, s, 1<<20)
			}
			must(t, s.Settle(), s.Close())
			if rep := mustRebuild(t, o); !rep.OK() || rep.Versions != 20 {
				t.Errorf("%+v", rep)
			}
		})
	}
}

// If the index is lost too, a damaged page of the catalog costs only its own versions, even in the last checkpoint.
func TestRebuildFromADamagedCatalog(t *testing.T) {
	d, _, s := convertedStore(t, 1, 100)
	st, err := d.Stat(catalogFile)
	must(t, err)
	for i := range uint32(300) {
		must(t, putFull(s, 1+i, 100))
	}
	covered := s.LogFile()
	must(t, s.Close(), d.Remove(covered))
	eachHarm(t, d, catalogFile, st.Size()/4096+1, func(t *testing.T, o chunkstore.Options, rest bool) {
		if rep := mustRebuild(t, o); rep.OK() || !strings.Contains(rep.Problems[0], "catalog") || !rest && rep.Versions < 220 {
			t.Errorf("%+v", rep)
		}
		wantSound(t, storetest.Reopen(t, o), o)
	})
}

// Versions with damaged checksums or payload count as corrupt, and a repair mends them.
func TestDamagedSumsAndSegments(t *testing.T) {
	d, _, s := convertedStore(t, 3, loggedSize)
	must(t, putFull(s, 3, streamedSize), s.Close()) // in segment 1, and so in another page of checksums
	for _, file := range []string{"/target/sums", dataFile} {
		eachHarm(t, d, file, 0, func(t *testing.T, o chunkstore.Options, rest bool) {
			if _, err := o.FS.Stat(dataFile); err != nil {
				if rep := rebuildDamaged(t, o, "00000000.data"); rep.Dropped != 3 || rep.Versions != 1 {
					t.Errorf("%+v", rep)
				}
				return
			}
			s := storetest.Reopen(t, o)
			if st, err := s.ScrubState(); err != nil || st.Asked != rest {
				t.Errorf("%+v, %v", st, err)
			}
			_, err := s.Read(stripeKey(0), chunkstore.ReadAt{N: loggedSize}, make([]byte, loggedSize))
			_, bad := scrubAll(t, s, 1<<20)
			if !errors.Is(err, rfs.ErrCorrupt) || !slices.Contains(bad, 0) || !rest && slices.Contains(bad, 3) {
				t.Errorf("stripes %v are bad, and a read returns %v", bad, err)
			}
			for _, stripe := range bad {
				key, p := stripeKey(int(stripe)), make([]byte, loggedSize)
				v := chunkstore.Version{Tag: storetest.Tag(1), Kind: chunkstore.Full, Length: loggedSize, Repair: true}
				must(t, s.Put(key, v, p, storetest.CRCs(key, v, p)))
			}
			wantSound(t, s, o)
		})
	}
	must(t, d.Remove("/target/segments/00000001.data"))
	if rep := rebuildDamaged(t, crashOptions(d), "segment"); rep.Dropped != 1 || rep.Versions != 3 {
		t.Errorf("without the last segment: %+v", rep)
	}
}

// The upgrade and the conversion leave the last bytes of a full disk to the log and the index.
func TestConversionWaitsForSpace(t *testing.T) {
	d := vfs.NewDisk(0)
	o := crashOptions(d)
	o.MinAvail = 1 << 20
	s := storetest.Open(t, o)
	must(t, putFull(s, 0, loggedSize), putFull(s, 1, loggedSize), putFull(s, 2, loggedSize))
	for i, step := range []func() error{s.Upgrade, s.Settle} {
		leave := d.Crowd(20_000)
		wantRemedy(t, step(), rfs.ErrNoSpace, "free some")
		must(t, readStripe(s, 2), s.DropShard(stripeKey(i)), s.Sync(t.Context()))
		leave()
		must(t, step())
	}
	wantSound(t, s, o)
}
