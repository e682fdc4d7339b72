package mount

import (
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
)

// A drop that is stuck at the pages of a READ begins again, and leaves out only the pages of waiting READs.
func TestDropGoesAroundWaitingReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var u upgrades
		var got []pageSpan
		defer u.enter(&pageSpan{8, 0, pageSize})()
		u.dropAround(pageSpan{ino: 7}, func(ino rfs.InodeID, off, n int64) {
			if off == 0 && n == 0 {
				defer u.enter(&pageSpan{7, pageSize, 2 * pageSize})()
				<-t.Context().Done()
				return
			}
			got = append(got, pageSpan{ino, off, n})
		})
		if want := []pageSpan{{7, 0, pageSize}, {7, 3 * pageSize, 0}}; !slices.Equal(got, want) {
			t.Errorf("dropped %v, want %v", got, want)
		}
	})
}
