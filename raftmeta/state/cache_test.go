package state

import (
	"fmt"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The cache knows the free places of directories that were empty, in bounded memory.
func TestCacheKnowsFreePlaces(t *testing.T) {
	h := new(cache)
	entry := func(dir rfs.InodeID, cookie uint64) key { return keyOf(0, kEntry).ino(dir).u64(cookie) }
	known := func(dir rfs.InodeID, cookie uint64) bool { _, ok := h.get(entry(dir, cookie)); return ok }
	dir := func(ino rfs.InodeID, size int64) *Inode { return &Inode{Attr: attr.Attr{Inode: ino, Size: size}} }
	h.noteMaking(dir(1, 7))
	if known(1, 5) {
		t.Error("a place in a directory that the cache has not seen empty is known")
	}
	h.noteMaking(dir(1, 0))
	if v, ok := h.get(entry(1, 5)); v != nil || !ok {
		t.Errorf("in an empty directory: %x, %v", v, ok)
	}
	h.put(keyValue{string(entry(1, 5)), []byte("x")})
	h.young, h.old = nil, nil
	if known(1, 5) || !known(1, 6) {
		t.Error("a place that was taken counts as free, or a free one does not")
	}
	for ino := range rfs.InodeID(2 * maxDirs) {
		h.noteMaking(dir(2+ino, 0))
		h.put(keyValue{string(entry(2+ino, 1)), []byte("x")})
	}
	if n := len(h.free.dirs); n > maxDirs || h.free.taken.Capacity() > maxCookies {
		t.Errorf("%d directories, and room for %d places", n, h.free.taken.Capacity())
	}
}

// A replica that starts finds the free places of a large directory in which names are made.
func TestFindPlaces(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	dir := f.ino("d")
	fill := func(from, to int) {
		for i := from; i < to; i++ {
			f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: fmt.Append(nil, "f", i)}}}), wire.StatusOK)
		}
	}
	fill(0, 500)
	f.s.cache = new(cache) // as after a start
	if dir := f.s.WantsPlaces(); dir != 0 {
		t.Errorf("directory %v is to be searched, where no name was made", dir)
	}
	fill(500, 500+leastMisses+1)
	if wants := f.s.WantsPlaces(); uint64(wants) != dir {
		t.Fatalf("directory %v is to be searched, want %v", wants, dir)
	}
	fill(2000, 2100)                          // while it is searched
	for other := range rfs.InodeID(maxDirs) { // there is no room for another directory
		f.s.cache.free.dirs[1<<32+other] = struct{}{}
	}
	if err := f.s.FindPlaces(t.Context(), rfs.InodeID(dir)); err != nil {
		t.Fatal(err)
	}
	f.s.cache.young, f.s.cache.old = nil, nil
	free := 0
	for i := range 3000 {
		_, known := f.s.cache.get(keyOf(f.s.half, kEntry).ino(rfs.InodeID(dir)).u64(cookieOf(fmt.Append(nil, "f", i))))
		there := i < 500+leastMisses+1 || i >= 2000 && i < 2100
		if there && known {
			t.Fatalf("the place of f%d counts as free", i)
		}
		if known {
			free++
		}
	}
	if free < 1200 {
		t.Errorf("%d places are known to be free, want some 1400", free)
	}
	fill(2100, 2200)
}
