package group

import (
	"errors"
	"log/slog"
	"math"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"

	"rfs"
	"rfs/raftmeta/metatest"
)

// The log returns the same entries from its cache and from the store, after the cache has overflowed, a new leader has
// replaced entries, and old ones were dropped.
func TestTheCacheOfTheLog(t *testing.T) {
	db := metatest.Must[*pebble.DB](t)(openPebble("", storeOptions(vfs.NewMem()), slog.New(slog.DiscardHandler), newStoreFailure()))
	defer db.Close()
	metatest.OK(t, writeDurably(db, func(b *pebble.Batch) error { return beginLog(b, identity{}, 0, 0) }))
	l := metatest.Must[*raftLog](t)(openLog(db, "store"))
	data, terms := make([]byte, cacheBytes/8), map[uint64]uint64{}
	check := func(first, last uint64) {
		t.Helper()
		if a, b := l.span(); a != first || b != last || l.size > cacheBytes || l.size != len(l.cache)*cachedSize(l.cache[0]) {
			t.Fatalf("the log has entries %d to %d, and caches %d in %d bytes", a, b, len(l.cache), l.size)
		}
		for i, e := range metatest.Must[[]*raftpb.Entry](t)(l.Entries(first, last+1, math.MaxUint64)) {
			if index := first + uint64(i); e.GetIndex() != index || e.GetTerm() != terms[index] {
				t.Fatalf("entry %d is %d of term %d", index, e.GetIndex(), e.GetTerm())
			}
		}
	}
	write := func(first, last, term uint64) {
		t.Helper()
		var ents []*raftpb.Entry
		for i := first; i <= last; i++ {
			ents, terms[i] = append(ents, &raftpb.Entry{Index: new(i), Term: new(term), Data: data}), term
		}
		metatest.OK(t, writeDurably(db, func(b *pebble.Batch) error { return l.append(b, ents) }))
		check(1, last)
	}
	write(1, 10, 1)
	write(9, 9, 2) // within the cache
	write(3, 6, 3) // before it
	metatest.OK(t, l.compact(4))
	check(5, 6)
}

// A start reads only the end of a long log. Damage before that is found when the entry is used.
func TestALongLog(t *testing.T) {
	l := newLife(t)
	defer l.close()
	const last = checkedEntries + 10
	metatest.OK(t, writeDurably(l.g.db, func(b *pebble.Batch) error {
		for i := uint64(1); i <= last; i++ {
			if _, err := putSealed(b, entryKey(i), &raftpb.Entry{Index: &i}); err != nil {
				return err
			}
		}
		return errors.Join(putBase(b, 0, 0), putHard(b, l.hard(last)),
			b.Set(entryKey(5), nil, nil), b.Delete(entryKey(8), nil))
	}))
	log := metatest.Must[*raftLog](t)(openLog(l.g.db, "store"))
	for _, tt := range []struct {
		lo, hi, bytes uint64
		want          int // 0: it is damaged
	}{{1, 5, 99, 4}, {1, 9, 4, 2}, {1, 9, 0, 1}, {4, 6, 99, 0}, {6, 9, 99, 0}, {6, 10, 99, 0}, {9, 14, 99, 5}} {
		ents, err := log.Entries(tt.lo, tt.hi, tt.bytes)
		if len(ents) != tt.want || errors.Is(err, rfs.ErrCorrupt) != (tt.want == 0) {
			t.Errorf("%+v: %d entries, %v", tt, len(ents), err)
		}
	}
}
