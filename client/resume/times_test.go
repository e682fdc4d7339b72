package resume_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
)

// A joint delegation would move that time. How a recall raises the back-off depends on the changes before it.
func TestOverwritesKeepADirectorysTimeAfterOneRecall(t *testing.T) {
	for _, before := range []int{1, 3, 4, 12, 20} {
		t.Run(fmt.Sprint(before), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t)
				for i := range before + 6 {
					s.ok(s.create(fmt.Sprint(i), "old").Close(s.ctx))
				}
				mtime := func(fs *resume.FS) int64 {
					a, err := fs.Getattr(s.ctx, rfs.RootInode)
					s.ok(err)
					return a.Mtime
				}
				was := mtime(s.others)
				_, _, writer := s.client()
				for i := range before + 6 {
					if i == before {
						_, err := s.others.Lookup(s.ctx, rfs.RootInode, "0")
						s.ok(err)
					}
					a, err := writer.Lookup(s.ctx, rfs.RootInode, fmt.Sprint(i))
					s.ok(err)
					f, err := writer.Open(s.ctx, a.Inode, client.OpenWrite|client.OpenTruncate)
					s.ok(err)
					s.write(f, "new", 0)
					s.ok(f.Close(s.ctx))
				}
				if now := mtime(s.others); now != was {
					t.Errorf("the mtime has moved by %d ns", now-was)
				}
			})
		})
	}
}
