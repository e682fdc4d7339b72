package rfsclient_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"testing"

	"rfs/rfsclient"
)

func TestWatch(t *testing.T) {
	c, other := connect(t, shared), connect(t, shared)
	dir := newDir(t, c)
	w, err := c.Watch(dir, rfsclient.WatchOptions{Recursive: true})
	check(t, err)
	waited := make(chan error, 1)
	go func() { waited <- c.Wait(t.Context(), dir+"/sub/result") }()

	check(t, other.Mkdir(dir+"/sub", 0o755))
	f := begin(t, other, dir+"/sub/result", "half")
	check(t, f.Sync())
	until := func(w *rfsclient.Watcher, op rfsclient.Op) (all []rfsclient.Change) {
		for !slices.ContainsFunc(all, func(c rfsclient.Change) bool { return c.Op == op }) {
			some, err := w.Next(t.Context())
			check(t, err)
			all = append(all, some...)
		}
		return all
	}
	all := until(w, rfsclient.Modify)
	if got := fmt.Sprint(all[0].Op, all[0].IsDir, all[0].Path, all[1].Op, all[1].IsDir, all[1].Path); got != fmt.Sprint(rfsclient.Create, true, dir+"/sub", rfsclient.Create, false, dir+"/sub/result") {
		t.Errorf("the changes are %+v", all)
	}
	if len(waited) > 0 {
		t.Errorf("Wait has returned while the file is open: %v", <-waited)
	}
	check(t, errors.Join(f.Close(), <-waited))

	// Another client goes on at a cursor.
	again, err := other.Watch(dir, rfsclient.WatchOptions{Recursive: true, Since: all[0].Cursor})
	check(t, err)
	if rest := until(again, rfsclient.CloseWrite); rest[0] != all[1] {
		t.Errorf("after %+v comes %+v", all[0], rest[0])
	}
	check(t, errors.Join(other.Remove(dir+"/sub/result"), other.Remove(dir+"/sub"), other.Remove(dir)))
	for err == nil {
		_, err = w.Next(t.Context())
	}
	fails(t, "watch of a removed directory", err, rfsclient.ErrRemoved)

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	fails(t, "wait", c.Wait(ended, dir), context.Canceled)
	fails(t, "watch", errOf(c.Watch(dir, rfsclient.WatchOptions{})), fs.ErrNotExist)
	fails(t, "watch from a cursor of the past", errOf(c.Watch("/", rfsclient.WatchOptions{Since: "0.1.1"})), rfsclient.ErrBehind)
}
