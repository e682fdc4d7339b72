package paging

import (
	"context"
	"errors"
	"slices"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
)

// A reader that stops after each entry, and whose second request fails once, gets each entry once.
func TestACursorGoesOnWhereItStopped(t *testing.T) {
	var asked, got []uint64
	c := Dir(t.Context(), func(_ context.Context, _ rfs.InodeID, cookie uint64, _ int, _ bool) ([]attr.DirEntry, bool, error) {
		if asked = append(asked, cookie); len(asked) == 2 {
			return nil, true, rfs.ErrUnavailable
		}
		return []attr.DirEntry{{Cookie: cookie + 10}, {Cookie: cookie + 20}}, cookie == 25, nil
	}, rfs.RootInode, false).After(attr.DirEntry{Cookie: 5})
	stop := errors.New("stop")
	for i, want := range []error{stop, stop, rfs.ErrUnavailable, stop, stop, nil, nil} {
		if err := c.Each(func(e attr.DirEntry) error { got = append(got, e.Cookie); return stop }); !errors.Is(err, want) {
			t.Errorf("call %d: %v, want %v", i, err, want)
		}
	}
	if !slices.Equal(got, []uint64{15, 25, 35, 45}) || !slices.Equal(asked, []uint64{5, 25, 25}) {
		t.Errorf("the entries %v after the requests %v", got, asked)
	}
}
