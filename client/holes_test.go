package client_test

import (
	"testing"
	"testing/synctest"

	"rfs/client"
)

// The space that stat says a file takes is never less than what was written, and for a sparse file much less than its
// size.
func TestHolesOfASparseFile(t *testing.T) { synctest.Test(t, testHolesOfASparseFile) }

func testHolesOfASparseFile(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	f := createFile(t, a, "/sparse")
	const size = 100 << 20
	takes := func(fs *client.FS, what string, least, most int64) {
		t.Helper()
		x, err := fs.Getattr(t.Context(), f.Inode())
		if n := x.Size - x.Holes; err != nil || x.Size != size || n < least || n > most {
			t.Errorf("%s: %d bytes of %d, want %d to %d, %v", what, n, x.Size, least, most, err)
		}
	}
	if err := f.Truncate(t.Context(), size); err != nil {
		t.Fatal(err)
	}
	takes(a, "nothing is written", 0, 0)
	for i := range 10 {
		writeAt(t, f, make([]byte, 5000), int64(i)*9<<20)
	}
	takes(a, "dirty here", 50_000, 50_000)
	takes(b, "dirty elsewhere", 50_000, 50_000)
	mustSync(t, f)
	takes(b, "synced", 50_000, 50_000)
	g, err := b.Open(t.Context(), f.Inode(), client.OpenRead|client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	writeAt(t, g, make([]byte, 5000), 50<<20) // past the caches
	takes(a, "written by the other", 55_000, 65_000)
	if err := g.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	takes(a, "closed", 55_000, 65_000)
}
