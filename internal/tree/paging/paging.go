// Package paging reads a directory that the metadata service hands out in pages.
//
// Each entry has a cookie, and a request for a page passes the cookie of the preceding entry. The service keeps no
// state between requests. So a reader may stop at any time, and may remove entries while it reads. An entry that
// exists throughout the listing is returned exactly once.
package paging

import (
	"context"
	"iter"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A Cursor is a position in a listing.
type Cursor[E any] struct {
	read     func(after uint64) (page []E, last bool, err error)
	cookieOf func(E) uint64

	cookie uint64 // the cookie of the last fetched entry
	left   []E    // fetched, and not yet yielded
	last   bool
}

// ReadDir is the signature of a client's ReadDir method.
type ReadDir func(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error)

// Dir returns a cursor at the start of a directory. With plus the entries have their attributes.
func Dir(ctx context.Context, read ReadDir, dir rfs.InodeID, plus bool) *Cursor[attr.DirEntry] {
	return &Cursor[attr.DirEntry]{
		read:     func(after uint64) ([]attr.DirEntry, bool, error) { return read(ctx, dir, after, 0, plus) },
		cookieOf: func(e attr.DirEntry) uint64 { return e.Cookie },
	}
}

type skipKey struct{}

// SkipBorders returns a context whose listings have no attributes for the directories in other metadata groups, and so
// do not wait for these groups.
func SkipBorders(ctx context.Context) context.Context { return context.WithValue(ctx, skipKey{}, true) }

// SkipsBorders reports whether ctx comes from SkipBorders.
func SkipsBorders(ctx context.Context) bool { return ctx.Value(skipKey{}) != nil }

// Hashes returns a cursor over the entries of a directory with their recorded hashes. ask sends the request for a page.
func Hashes(ask func(*metapb.ListHashes) (*metapb.SubtreeReply, error)) *Cursor[*metapb.Hashed] {
	return &Cursor[*metapb.Hashed]{
		read: func(after uint64) ([]*metapb.Hashed, bool, error) {
			page, err := ask(&metapb.ListHashes{Cookie: after})
			return page.GetHashed(), !page.GetMore(), err
		},
		cookieOf: (*metapb.Hashed).GetCookie,
	}
}

// After positions a new cursor just after the entry e.
func (c *Cursor[E]) After(e E) *Cursor[E] {
	c.cookie = c.cookieOf(e)
	return c
}

// All yields the remaining entries, and ends after an error. A later call goes on where this one has stopped.
func (c *Cursor[E]) All() iter.Seq2[E, error] {
	return func(yield func(E, error) bool) {
		for len(c.left) > 0 || !c.last {
			var e E
			if len(c.left) > 0 {
				if e, c.left = c.left[0], c.left[1:]; !yield(e, nil) {
					return
				}
			} else if err := c.fetch(); err != nil {
				yield(e, err)
				return
			}
		}
	}
}

// Each calls do with the remaining entries, until it fails.
func (c *Cursor[E]) Each(do func(E) error) error {
	for e, err := range c.All() {
		if err == nil {
			err = do(e)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Page returns the next entries, for a reader that takes a lock for each page.
func (c *Cursor[E]) Page() (page []E, last bool, err error) {
	if len(c.left) == 0 && !c.last {
		err = c.fetch()
	}
	page, c.left = c.left, nil
	return page, c.last, err
}

func (c *Cursor[E]) fetch() error {
	page, last, err := c.read(c.cookie)
	if err != nil {
		return err
	}
	if c.left, c.last = page, last; len(page) > 0 {
		c.cookie = c.cookieOf(page[len(page)-1])
	}
	return nil
}
