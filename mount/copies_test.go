package mount

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
)

// The drop of an old kernel returns at once. The recall still waits for the WRITEs of the pages' copies.
func TestRecallWaitsForCopies(t *testing.T) {
	for name, k := range map[string]struct {
		writes, crowd int
		gap           time.Duration
	}{
		"one":                 {1, 8, 0},
		"held back by fsync":  {3, 8, recallLull / 2},
		"behind a full queue": {20, 1, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ps := &newFileSystem(t.Context(), Config{}).pages
			c := &copies{drain: func(rfs.InodeID) bool { synctest.Wait(); return true }, crowd: k.crowd, writes: map[uint64]copiedWrite{}}
			var written atomic.Int32
			kernel := func() {
				for i := range k.writes {
					in := fuse.ReadIn{InHeader: fuse.InHeader{Opcode: opWrite, NodeId: 7, Unique: uint64(i)}, ReadFlags: fuse.WRITE_CACHE}
					c.begin(in)
					ps.noteMove(7)
					<-time.After(3 * recallLull)
					written.Add(1)
					if c.end(in); k.gap > 0 {
						<-time.After(k.gap)
					}
				}
			}
			ps.copies, ps.drop = c, func(uint64, int64, int64) { go kernel() }
			if ps.recall(7); int(written.Load()) != k.writes {
				t.Errorf("%s: the recall has ended after %d of %d WRITEs", name, written.Load(), k.writes)
			}
		})
	}
}
