package group

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/record"
	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"rfs/internal/vfs"
	"rfs/raftmeta/metatest"
)

func walGroup(t *testing.T, d *vfs.Disk) *Group {
	g := &Group{cfg: Config{FS: d.Pebble(), Dir: "meta"}, log: slog.New(slog.DiscardHandler), ctx: t.Context()}
	if err := g.openStore(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { g.db.Close() })
	return g
}

func appendSynced(t *testing.T, g *Group, i int) {
	if err := g.db.Set(fmt.Append(nil, i), make([]byte, 500), pebble.Sync); err != nil {
		t.Fatal(err)
	}
}

// An append is one sync, and hardly any sync has to commit the file system's journal for a new size.
func TestAppendsSeldomLengthenTheWAL(t *testing.T) {
	const appends = 3000
	d := vfs.NewDisk(0)
	g := walGroup(t, d)
	syncs, sizes := 0, map[string]bool{}
	d.OnOp(func(op vfs.Op, name string) {
		if st, err := d.Stat(name); err == nil && op == vfs.OpSync && strings.HasSuffix(name, ".log") {
			syncs++
			sizes[fmt.Sprint(name, st.Size())] = true
		}
	})
	for i := range appends {
		appendSynced(t, g, i)
	}
	if syncs > appends+appends/100 || len(sizes) > appends/100 {
		t.Errorf("%d appends took %d syncs, %d of them with a new size", appends, syncs, len(sizes))
	}
}

// Earlier releases open the store without paddedWALs. They find all synced records.
func TestPaddedWALAfterCrash(t *testing.T) {
	d, rng := vfs.NewDisk(0), rand.New(rand.NewPCG(1, 2))
	g := walGroup(t, d)
	for i := range 400 {
		if i == 20 || i == 60 || i == 200 {
			if err := g.db.Flush(); err != nil { // begins the next log
				t.Fatal(err)
			}
		}
		if i%15 != 0 {
			appendSynced(t, g, i)
			continue
		}
		var clone *vfs.Disk
		d.OnOp(func(op vfs.Op, name string) {
			if op == vfs.OpSync && strings.HasSuffix(name, ".log") {
				clone = d.CrashClone(vfs.Crash{Keep: 50, Tear: 20}, rng)
			}
		})
		appendSynced(t, g, i)
		d.OnOp(nil)
		db, err := openPebble("meta", storeOptions(clone.Pebble()), g.log, newStoreFailure())
		if err != nil {
			t.Fatalf("crash in append %d: %v", i, err)
		}
		for key := range i {
			if v, err := get(db, fmt.Append(nil, key)); len(v) != 500 {
				t.Errorf("crash in append %d: record %d has %d bytes: %v", i, key, len(v), err)
			}
		}
		db.Close()
	}
}

// Pebble accepts zeros without an end mark only in its last log. So no step of a change of logs, of a stop, or of the
// start after a crash may leave them in an earlier one.
func TestPaddedWALAfterTwoCrashes(t *testing.T) {
	rng, log := rand.New(rand.NewPCG(1, 2)), slog.New(slog.DiscardHandler)
	type image struct {
		disk    *vfs.Disk
		records int
	}
	// run opens a store, checks it, and adds records. It returns what kills and power cuts at the syncs would leave.
	run := func(from image, fs pebblevfs.FS, add int) (images []image) {
		var mu sync.Mutex
		records := from.records
		from.disk.OnOp(func(op vfs.Op, _ string) {
			mu.Lock()
			defer mu.Unlock()
			if op == vfs.OpSync && records > 0 {
				images = append(images, image{from.disk.CrashClone(vfs.Crash{Keep: 50 * rng.IntN(3)}, rng), records})
			}
		})
		db, err := openPebble("meta", storeOptions(fs), log, newStoreFailure())
		if err != nil {
			t.Fatalf("with %d records: %v", from.records, err)
		}
		for key := range from.records {
			if v, err := get(db, fmt.Append(nil, key)); len(v) != 500 {
				t.Errorf("record %d of %d has %d bytes: %v", key, from.records, len(v), err)
			}
		}
		for i := range add {
			if i > 0 {
				err = errors.Join(err, db.Flush()) // begins the next log
			}
			appendSynced(t, &Group{db: db}, from.records+i)
			mu.Lock()
			records++
			mu.Unlock()
		}
		if err = errors.Join(err, db.Close()); err != nil {
			t.Fatal(err)
		}
		return images
	}
	d := vfs.NewDisk(0)
	for _, first := range append(run(image{d, 0}, paddedWALs{d.Pebble()}, 4), image{d, 4}) {
		images := run(first, paddedWALs{first.disk.Pebble()}, 0)
		second := images[rng.IntN(len(images))]
		run(second, second.disk.Pebble(), 0) // as an earlier release
	}
}

// A value has the bytes of records, as an extended attribute can. The logs after it end at each offset within one.
func TestNoOldValueIsReplayedAsARecord(t *testing.T) {
	d := vfs.NewDisk(0)
	g := walGroup(t, d)
	var batch pebble.Batch
	var chunk bytes.Buffer
	metatest.OK(t, batch.Set([]byte("value"), []byte("replayed"), nil))
	batchrepr.SetSeqNum(batch.Repr(), 1<<20)
	w := record.NewWriter(&chunk)
	_, err := w.WriteRecord(batch.Repr())
	metatest.OK(t, errors.Join(err, w.Close()))
	for range 4 {
		metatest.OK(t, errors.Join(g.db.Set([]byte("xattr"), bytes.Repeat(chunk.Bytes(), 500), nil), g.db.Flush()))
	}
	for range chunk.Len() {
		const overhead = longHeader + batchrepr.HeaderLen + 4
		metatest.OK(t, g.db.Set([]byte("x"), make([]byte, 2*chunk.Len()+1-overhead), nil))
		db, err := openPebble("meta", storeOptions(d.Fork().Pebble()), g.log, newStoreFailure())
		metatest.OK(t, err)
		if v, err := get(db, []byte("value")); v != nil || err != nil {
			t.Errorf("the store has %q, which nobody has set: %v", v, err)
		}
		metatest.OK(t, db.Close())
	}
}

func TestWALNeedsNoSpaceForPadding(t *testing.T) {
	f, err := paddedWALs{vfs.NewDisk(1024).Pebble()}.Create("1.log", "")
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := f.Write(make([]byte, 512)); err != nil {
			t.Fatal(err)
		}
		if err := f.SyncData(); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := f.Write([]byte{1}); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a write to the full disk returns %v", err)
	}
}
