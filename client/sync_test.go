package client_test

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

func TestSyncReportsOnlyWhatReadersNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		fs := newClient(t, d)
		f, page := createFile(t, fs, "/db"), bytes.Repeat([]byte{'x'}, 4096)
		reported := func() int64 {
			return metatest.Must[attr.Attr](t)(fs.Meta().GetattrLazy(t.Context(), f.Inode())).Mtime
		}
		for _, step := range []struct {
			name    string
			page    int64
			bytes   []byte
			reports bool
		}{
			{"the first page", 0, page, true},
			{"a new page", 1, page, true},
			{"the first page again", 0, page, false},
			{"the last page again", 1, page, false},
			{"zeros over the last page", 1, make([]byte, len(page)), true},
			{"a page behind a hole", 3, page, true},
			{"the hole", 2, page, true},
			{"the first page once more", 0, page, false},
		} {
			time.Sleep(time.Microsecond) // a bubble's clock stands still between two calls
			before := reported()
			writeAt(t, f, step.bytes, step.page*int64(len(page)))
			metatest.OK(t, f.Sync(t.Context()))
			if got := reported() != before; got != step.reports {
				t.Errorf("%s: reported: %v, want %v", step.name, got, step.reports)
			}
		}
		before := reported()
		if a := metatest.Must[attr.Attr](t)(newClient(t, d).Getattr(t.Context(), f.Inode())); a.Mtime <= before {
			t.Error("another client does not see the time of the last write")
		}
	})
}
