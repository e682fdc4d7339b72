package group

import (
	"log/slog"
	"math"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"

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
