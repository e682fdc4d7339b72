package dircache_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
)

// Followers answer for a busy leader. They show each change that was acknowledged or made in a delegated directory,
// and the loss of one fails no call.
func TestFollowersAnswer(t *testing.T) { synctest.Test(t, testFollowersAnswer) }

func testFollowersAnswer(t *testing.T) {
	c := began(t, 3, func(o *replica.Options) { o.BusyReads = 100 })
	ctx, dir, leader := t.Context(), c.tree(), c.Leader()
	w, cl := c.session(attr.Events{}), c.client() // without a session it caches nothing
	round := func(i int) {
		name := fmt.Sprint("n", i)
		if _, err := cl.Lookup(ctx, dir, name); !errors.Is(err, rfs.ErrNotFound) {
			t.Fatalf("%s before it is made: %v", name, err)
		}
		made := metatest.Must[attr.Attr](t)(w.Mknod(ctx, dir, name, plainFile))
		for range 4 {
			if a, err := cl.Lookup(ctx, dir, name); err != nil || a.Inode != made.Inode {
				t.Fatalf("%s is %v, want %v: %v", name, a.Inode, made.Inode, err)
			}
			time.Sleep(time.Millisecond)
		}
	}
	for i := range 300 {
		round(i)
	}
	if all, own := c.reads(), c.Replicas[leader].R.Stats().Reads; own*4 > all {
		t.Errorf("the leader has answered %d of %d queries", own, all)
	}
	for i, s := range c.Replicas {
		if i != leader && s.R.Stats().Reads > 0 {
			c.Stop(i)
			break
		}
	}
	for i := range 50 {
		round(300 + i)
	}
}

// A leader with time for its clients answers them itself.
func TestAnIdleLeaderAnswers(t *testing.T) { synctest.Test(t, testAnIdleLeaderAnswers) }

func testAnIdleLeaderAnswers(t *testing.T) {
	c := began(t, 3, func(o *replica.Options) { o.BusyReads = 100 })
	dir, cl := c.tree(), c.client()
	for range 100 {
		metatest.Must[attr.Attr](t)(cl.Lookup(t.Context(), dir, "f0"))
		time.Sleep(20 * time.Millisecond)
	}
	if all, own := c.reads(), c.Replicas[c.Leader()].R.Stats().Reads; own != all {
		t.Errorf("the leader has answered %d of %d queries", own, all)
	}
}
