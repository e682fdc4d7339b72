package session

import (
	"context"
	"fmt"
	"testing"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

func TestAStoppedGroupHoldsUpOnlyThoseWhoUseIt(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl, made := c.session(attr.Events{}), 0
		one, two := c.born(cl, rfs.RootInode, 1), c.born(cl, rfs.RootInode, 2)
		alice, bob, reader := fair.Key{User: 1, Job: 1}, fair.Key{User: 2, Job: 2}, fair.Key{User: 3}
		as := func(k fair.Key) context.Context { return fair.With(c.CtxFor(time.Second), k) }
		create := func(k fair.Key, dir rfs.InodeID) (attr.Attr, error) {
			made++
			return cl.Mknod(as(k), dir, fmt.Sprint(made), attr.MknodSpec{Mode: attr.TypeFile | 0o644})
		}
		must := metatest.Must[attr.Attr](t)
		for range 4 { // both directories are delegated afterwards
			must(create(bob, one))
			must(create(bob, two))
		}
		c.Stop(1)
		result := must(create(alice, one))
		metatest.Must[attr.OpenResult](t)(cl.Open(as(reader), result.Inode, attr.OpenRead))

		own := must(create(bob, two)).Inode
		metatest.OK(t, cl.Settle(as(bob), own))
		metatest.OK(t, cl.Precede(as(bob), own))
		cl.PrepareOverwrite(as(bob), own)
		if _, object := cl.OverwriteFor(as(bob), own, attr.OpenWrite); object == 0 {
			t.Error("bob's overwrite needs the service")
		}
		for who, k := range map[string]fair.Key{
			"alice": {User: 1}, "her job": {User: 4, Job: 1}, "her reader": reader, "an unknown user": {},
		} {
			_, err := create(k, two)
			wantError(t, "a change by "+who, err, context.DeadlineExceeded)
		}
		must(create(fair.Key{}, one))
		_, err := create(bob, two)
		wantError(t, "a change after that of an unknown user", err, context.DeadlineExceeded)
		c.Start(1, true)
	})
}
