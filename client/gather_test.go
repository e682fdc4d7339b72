package client_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"rfs/client"
	"rfs/internal/base/testseed"
	"rfs/internal/simnet"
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

// The first rank counts the records in a header with padding, as PnetCDF does. Nobody waits for the padding.
func TestStripesBehindAHeaderAreGathered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const header, record, records = 512, 47_008, 200
		d := newCluster(t)
		fs := []*client.FS{newClient(t, d), newClient(t, d)}
		first := createFile(t, fs[0], "/gathered")
		files, want := []*client.File{first, openFile(t, fs[1], first.Inode())}, make([]byte, header+records*record)
		trips := tripsOf(2*simnet.Latency, len(files), func(i int) {
			for n := i; n < records; n += len(files) {
				p := want[header+n*record:][:record]
				copy(p, pattern(uint64(n), record))
				if writeAt(t, files[i], p, header+int64(n)*record); i == 0 {
					want[4] = byte(n)
					writeAt(t, first, want[4:8], 4)
				}
			}
			mustSync(t, files[i])
		})
		s := fs[0].Stats()
		if t.Logf("%d round trips; %d stripes gathered, %d overlays", trips, s.GatheredWrites, s.PartialWrites); trips > records || s.GatheredWrites <= s.PartialWrites {
			t.Error("too many round trips or overlays")
		}
		compare(t, first, want, len(want))
	})
}
