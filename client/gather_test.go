package client_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"rfs/client"
	"rfs/internal/base/testseed"
)

// The slots' leaders write the stripes of which three clients have the records by turns.
func TestStripesAreGathered(t *testing.T) { synctest.Test(t, testStripesAreGathered) }

func testStripesAreGathered(t *testing.T) {
	d := newCluster(t)
	const record = 47_008
	records := testseed.Steps(200, 800)
	var fs [3]*client.FS
	var files [3]*client.File
	for i := range fs {
		fs[i] = newClient(t, d)
	}
	files[0] = createFile(t, fs[0], "/gathered")
	for i := 1; i < len(files); i++ {
		files[i] = openFile(t, fs[i], files[0].Inode())
	}
	want := make([]byte, records*record)
	var wg sync.WaitGroup
	for i, f := range files {
		wg.Go(func() {
			for n := i; n < records; n += len(files) {
				p := want[n*record:][:record]
				copy(p, pattern(uint64(n), record))
				writeAt(t, f, p, int64(n)*record)
			}
			if err := f.Sync(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	for i, f := range files {
		s := fs[i].Stats()
		t.Logf("client %d: %d stripes gathered, %d overlays, %d full", i, s.GatheredWrites, s.PartialWrites, s.FullWrites)
		if s.GatheredWrites == 0 {
			t.Errorf("no stripe of client %d was gathered", i)
		}
		compare(t, f, want, len(want))
	}
}
