package dircache_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// sweep calls change for each name below a directory, the deepest first, as rm -r does.
func sweep(ctx context.Context, cl *Client, dir rfs.InodeID, change func(dir rfs.InodeID, name string, a attr.Attr) error) error {
	list, _, err := cl.Readdir(ctx, dir, 0, 0, false)
	for i := 0; i < len(list) && err == nil; i++ {
		var a attr.Attr
		if a, err = cl.Lookup(ctx, dir, list[i].Name); err == nil && a.IsDir() {
			err = sweep(ctx, cl, a.Inode, change)
		}
		if err == nil {
			err = change(dir, list[i].Name, a)
		}
	}
	return err
}

func TestASweepTakesFewRequests(t *testing.T) {
	for name, change := range map[string]func(context.Context, *Client, rfs.InodeID, string, attr.Attr) error{
		"ls": func(context.Context, *Client, rfs.InodeID, string, attr.Attr) error { return nil },
		"chmod": func(ctx context.Context, cl *Client, _ rfs.InodeID, _ string, a attr.Attr) error {
			_, err := cl.Setattr(ctx, a.Inode, attr.SetAttr{Mode: new(uint32(0o700))})
			return err
		},
		"rm": func(ctx context.Context, cl *Client, dir rfs.InodeID, name string, a attr.Attr) (err error) {
			if a.IsDir() {
				_, err = cl.Rmdir(ctx, dir, name)
			} else {
				_, err = cl.Unlink(ctx, dir, name)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := began(t, 3, nil)
				top, leaves := c.forest(2, 20)
				cl, asked := c.reader(attr.Events{})
				ctx, before := t.Context(), asked.Load()
				metatest.OK(t, sweep(ctx, cl, top, func(dir rfs.InodeID, name string, a attr.Attr) error { return change(ctx, cl, dir, name, a) }))
				if n := asked.Load() - before; n > int64(len(leaves)/2) {
					t.Errorf("%d requests for %d directories", n, len(leaves))
				}
				left, changed := 0, 0
				metatest.OK(t, sweep(ctx, c.session(attr.Events{}), top, func(_ rfs.InodeID, _ string, a attr.Attr) error {
					if left++; a.Mode&attr.Permissions == 0o700 {
						changed++
					}
					return nil
				}))
				const all = 2*420 + 1
				if want := map[string][2]int{"ls": {all, 0}, "chmod": {all, all}}[name]; [2]int{left, changed} != want {
					t.Errorf("another client finds %d names and %d changed ones, want %v", left, changed, want)
				}
			})
		})
	}
}

// The kernel keeps the names of directories that came ahead for changes, so that chmod -R needs no look-ups.
func TestTheKernelKeepsNamesInASweep(t *testing.T) { synctest.Test(t, testTheKernelKeepsNamesInASweep) }

func testTheKernelKeepsNamesInASweep(t *testing.T) {
	c := began(t, 3, nil)
	top, leaves := c.forest(1, 60)
	cl, kept := c.session(attr.Events{}), 0
	metatest.OK(t, sweep(t.Context(), cl, top, func(dir rfs.InodeID, name string, a attr.Attr) error {
		_, err := cl.Setattr(t.Context(), a.Inode, attr.SetAttr{Mode: new(uint32(0o700))})
		if _, life := cl.names.Kernel.LookupKept(dir, name); dir != top && life == attr.KernelTime {
			kept++
		}
		return err
	}))
	if kept < len(leaves)/2 {
		t.Errorf("the kernel may keep the changed file in %d of %d directories", kept, len(leaves))
	}
}

// visit lists the subdirectories of top with these numbers.
func visit(t *testing.T, cl *Client, top rfs.InodeID, numbers ...int) {
	t.Helper()
	_, _, err := cl.Readdir(t.Context(), top, 0, 0, false)
	metatest.OK(t, err)
	for _, n := range numbers {
		metatest.OK(t, walk(t.Context(), cl, metatest.Must[attr.Attr](t)(cl.Lookup(t.Context(), top, fmt.Sprint("d", n))).Inode))
	}
}

// A walk leaves a writer alone whose directory it has not reached, and finds the writer's last names when it gets
// there.
func TestAWalkBesideAWriter(t *testing.T) { synctest.Test(t, testAWalkBesideAWriter) }

func testAWalkBesideAWriter(t *testing.T) {
	c := began(t, 3, nil)
	top, leaves := c.forest(1, 16)
	ctx, w, cl := t.Context(), c.session(attr.Events{}), c.session(attr.Events{})
	for i := range 3 {
		metatest.Must[attr.Attr](t)(w.Mknod(ctx, leaves[12], fmt.Sprint("n", i), plainFile))
	}
	visit(t, cl, top, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 13)
	if !w.names.Has(leaves[12]) || cl.names.Has(leaves[12]) || !cl.names.Knows(leaves[15]) {
		t.Fatal("the walk has taken the writer's directory, or has not got those behind it")
	}
	metatest.Must[attr.Attr](t)(w.Mknod(ctx, leaves[12], "last", plainFile))
	visit(t, cl, top, 12)
	metatest.Must[attr.Attr](t)(cl.Lookup(ctx, leaves[12], "last"))
	if !cl.names.Has(leaves[12]) {
		t.Error("the refusal ahead keeps the walk from getting the directory")
	}
	metatest.Must[attr.Attr](t)(w.Unlink(ctx, leaves[15], "f"))
	if _, err := cl.Lookup(ctx, leaves[15], "f"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("a name that another client has removed from a directory that came ahead: %v", err)
	}
}

func TestPickingDirectoriesWastesFew(t *testing.T) { synctest.Test(t, testPickingDirectoriesWastesFew) }

func testPickingDirectoriesWastesFew(t *testing.T) {
	c := beganAt(t, placement.Version7) // TestListingsAheadFollowTheUse has the bound for listings of trees
	top, leaves := c.forest(1, 100)
	cl := c.session(attr.Events{})
	for n := 99; n >= 60; n-- {
		visit(t, cl, top, n)
	}
	time.Sleep(time.Second)
	wasted := 0
	for _, dir := range leaves[:60] {
		if cl.names.Has(dir) {
			wasted++
		}
	}
	if wasted > 10 {
		t.Errorf("%d directories came in vain beside 40 that were used", wasted)
	}
}
