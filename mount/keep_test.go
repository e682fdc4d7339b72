package mount

import (
	"slices"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
)

// The mount drops the pages of a write only if the kernel may have some, and never those of a write that has them
// locked.
func TestPagesAfterADirectWrite(t *testing.T) {
	for _, c := range []struct{ filled, direct, dropped bool }{{true, true, true}, {true, false, false}, {false, true, false}} {
		var got []int64
		ps := pages{drop: func(ino uint64, off, n int64) { got = []int64{int64(ino), off, n} }}
		f := &file{direct: c.direct, kept: &keptFile{}}
		f.kept.filled.Store(c.filled)
		ps.wroteAround(rfs.InodeID(7), f, new(fuse.WriteIn), 5000, 10)
		if slices.Equal(got, []int64{7, 5000, 10}) != c.dropped {
			t.Errorf("%+v: dropped %v", c, got)
		}
	}
}

func TestWhichOpensKeepPages(t *testing.T) {
	k := keptPages{files: map[rfs.InodeID]*keptFile{}}
	open := func(when string, session rfs.SessionID, version uint64, want bool) *file {
		h := &file{session: session, direct: true}
		if k.open(2, h, version, 0) != want {
			t.Errorf("%s: keeps pages: %v", when, !want)
		}
		return h
	}
	a := open("first", 1, 5, false)
	b := open("before the kernel has dropped the old pages", 1, 5, false)
	a.kept.notePages()
	k.beginClose(a)
	k.beginClose(b)
	k.beginClose(open("during the last close", 1, 5, true))
	open("after a write during the last close", 1, 6, false).kept.notePages()
	open("beside an open handle", 1, 0, true)
	open("beside a handle of an ended session", 2, 7, false)
}
