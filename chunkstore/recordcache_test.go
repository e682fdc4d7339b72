package chunkstore

import (
	"testing"

	"rfs"
)

// The cache keeps no records that were read from the index during a change: they may be older than it.
func TestRecordCacheKeepsNothingThatChanges(t *testing.T) {
	key := rfs.ShardKey{Inode: 7, Stripe: 1}
	x := newRecordCache(0).of(key)
	w := &scratch{buf: []byte("records"), ends: []int{7}}
	keeps := func(changes uint64) bool {
		x.put(w, key, changes)
		_, ok := x.get(new(scratch), key)
		return ok
	}
	before, _ := x.get(w, key)
	if !keeps(before) {
		t.Fatal("it keeps nothing")
	}
	x.beginChange()
	during, ok := x.get(new(scratch), key)
	if ok || keeps(before) || keeps(during) {
		t.Error("kept during a change")
	}
	x.endChange()
	if keeps(before) || keeps(during) {
		t.Error("kept what was read before a change ended")
	}
	after, _ := x.get(new(scratch), key)
	if !keeps(after) {
		t.Error("it keeps nothing after a change")
	}
	if _, ok := x.get(new(scratch), rfs.ShardKey{Inode: 8}); ok {
		t.Error("another shard's records")
	}
}
