package dircache_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// reach looks up the file f in the directory with the given numbers below dir, and lets background requests end.
func reach(t *testing.T, cl *Client, dir rfs.InodeID, numbers ...int) {
	t.Helper()
	for _, n := range numbers {
		dir = metatest.Must[attr.Attr](t)(cl.Lookup(t.Context(), dir, fmt.Sprint("d", n))).Inode
	}
	for range 3 {
		metatest.Must[attr.Attr](t)(cl.Lookup(t.Context(), dir, "f"))
	}
	time.Sleep(20 * time.Millisecond)
}

// A program looks up paths in any order, and lists nothing.
func TestAJobStartsWithFewQueries(t *testing.T) {
	queries := func(version placement.Version) (n uint64) {
		synctest.Test(t, func(t *testing.T) {
			c := beganAt(t, version)
			top, leaves := c.forest(2, 20)
			cl, _ := c.reader(attr.Events{})
			before := c.reads()
			for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(len(leaves)) {
				reach(t, cl, top, i/20, i%20)
			}
			n = c.reads() - before
		})
		return n
	}
	old, now := queries(placement.Version7), queries(placement.Version8)
	if t.Logf("%d queries with version 7, and %d with version 8", old, now); now > old/5 {
		t.Error("want at most a fifth")
	}
}

func TestListingsAheadFollowTheUse(t *testing.T) { synctest.Test(t, testListingsAheadFollowTheUse) }

func testListingsAheadFollowTheUse(t *testing.T) {
	c := began(t, 1, nil)
	top, leaves := c.forest(1, 100)
	for used, most := range map[int]int{1: 1, 8: 8 + 4*(8+9)} { // top counts like nine of the others
		cl, _ := c.reader(attr.Events{})
		for n := range used {
			reach(t, cl, top, 99-n)
		}
		for n := range leaves { // ls -l looks into none of them
			metatest.Must[attr.Attr](t)(cl.Lookup(t.Context(), top, fmt.Sprint("d", n)))
		}
		listed := 0
		for _, dir := range leaves {
			if cl.names.Knows(dir) {
				listed++
			}
		}
		if listed > most {
			t.Errorf("%d directories are listed where %d were used", listed, used)
		}
	}
}

// afterListTree has a client call do before it gets the answer to its first ListTree, with the last directory of that.
func afterListTree(do func(dir rfs.InodeID)) func(*session.Config) {
	var done atomic.Bool
	tap := func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			req := new(metapb.Request)
			if op == wire.OpMeta {
				proto.Unmarshal(hdr, req)
			}
			rep, err := call(ctx, op, hdr, src, dst)
			if dirs := req.GetQuery().GetListTree().GetDirs(); len(dirs) > 1 && !done.Swap(true) {
				do(rfs.InodeID(dirs[len(dirs)-1]))
			}
			return rep, err
		}
	}
	return func(cfg *session.Config) { cfg.Transport = metatest.Tap(cfg.Transport, tap) }
}

// The client itself, or another one, changes a directory while its listing is on the way.
func TestAChangeOvertakesAListing(t *testing.T) {
	for _, what := range []string{"unlink", "chmod of the file", "chmod of the directory"} {
		for _, own := range []bool{true, false} {
			t.Run(fmt.Sprint(what, ", own=", own), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testAChangeOvertakesAListing(t, what, own) })
			})
		}
	}
}

func testAChangeOvertakesAListing(t *testing.T, what string, own bool) {
	c := began(t, 1, nil)
	top, _ := c.forest(1, 12)
	ctx, w, judge := t.Context(), c.session(attr.Events{}), c.client()
	var dir rfs.InodeID
	cl, _ := c.reader(attr.Events{}, afterListTree(func(listed rfs.InodeID) {
		dir = listed
		file, closed := metatest.Must[attr.Attr](t)(judge.Lookup(ctx, dir, "f")), attr.SetAttr{Mode: new(uint32(0o700))}
		switch what {
		case "unlink":
			metatest.Must[attr.Attr](t)(w.Unlink(ctx, dir, "f"))
		case "chmod of the file":
			metatest.Must[attr.Attr](t)(w.Setattr(ctx, file.Inode, closed))
		default:
			metatest.Must[attr.Attr](t)(w.Setattr(ctx, dir, closed))
		}
	}))
	if own {
		w = cl
	}
	for n := 0; dir == 0; n++ {
		reach(t, cl, top, n)
	}
	view := func(cl *Client) string {
		file, missing := cl.Lookup(ctx, dir, "f")
		list, _, err := cl.Readdir(ctx, dir, 0, 0, false)
		d := metatest.Must[attr.Attr](t)(cl.Getattr(ctx, dir))
		return fmt.Sprint(file.Mode, errors.Is(missing, rfs.ErrNotFound), len(list), err, d.Mode, d.Size)
	}
	if got, want := view(cl), view(judge); got != want {
		t.Errorf("the client sees %s, and the service has %s", got, want)
	}
}
