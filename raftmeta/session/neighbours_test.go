package session

import (
	"context"
	"fmt"
	"sync"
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

// limited allows user 7 ten requests a second, and returns that user's context.
func (c *grouped) limited() context.Context {
	metatest.Must[attr.RateLimit](c.T)(c.admin.LimitUser(c.Ctx(), 7, new(int64(10)), nil))
	time.Sleep(time.Second)
	return fair.With(c.Ctx(), fair.Key{User: fair.User(7)})
}

// fill makes n names in a directory.
func (c *grouped) fill(ctx context.Context, cl *Client, dir rfs.InodeID, n int) {
	for i := range n {
		if _, err := cl.Mknod(ctx, dir, fmt.Sprint("f", i), attr.MknodSpec{Mode: attr.TypeFIFO}); err != nil {
			c.T.Error(err)
		}
	}
}

func wantSeconds(t *testing.T, what string, want float64, f func()) {
	t.Helper()
	began := time.Now()
	if f(); time.Since(began).Round(time.Second).Seconds() != want {
		t.Errorf("%s took %v, want %v s", what, time.Since(began), want)
	}
}

func TestOneLimitCoversAllGroups(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		ctx := c.limited()
		wantSeconds(t, "60 requests", 6, func() {
			var nodes sync.WaitGroup
			for group := range uint32(3) {
				cl := c.session(attr.Events{})
				dir := c.born(cl, rfs.RootInode, group)
				nodes.Go(func() { c.fill(ctx, cl, dir, 20) })
			}
			nodes.Wait()
		})
	})
}

type debtor struct{ fair.Key }

func (*debtor) MayOwe() bool { return true }

func TestADebtorPaysLater(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		ctx := context.WithValue(c.Ctx(), fair.ContextKey{}, &debtor{fair.Of(c.limited())})
		for group := range uint32(2) {
			wantSeconds(t, "25 requests", 0, func() { c.fill(ctx, cl, c.born(cl, rfs.RootInode, group), 25) })
		}
		if await, _ := cl.Debt(c.Ctx()); await != nil {
			t.Error("another user is in debt")
		}
		await, _ := cl.Debt(ctx)
		wantSeconds(t, "all but 38 payments", 1, func() { await(38) })
		wantSeconds(t, "the others", 3, func() { await(0) })
	})
}

func TestARecallOfAFurtherGroupWaitsForNoPayment(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		called := make(chan struct{})
		cl, other := c.session(attr.Events{Recall: func(attr.Recall) { <-called }}), c.session(attr.Events{})
		dir, ctx, must := c.born(cl, rfs.RootInode, 1), c.limited(), metatest.Must[attr.OpenResult](t)
		file := must(cl.Create(ctx, dir, "a", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
		c.fill(context.WithValue(ctx, fair.ContextKey{}, &debtor{fair.Of(ctx)}), cl, dir, 50)
		go func() {
			defer close(called)
			cl.Setattr(ctx, file, attr.SetAttr{Mode: new(uint32(0o644))})
		}()
		time.Sleep(100 * time.Millisecond)
		wantSeconds(t, "the open", 0, func() { must(other.Open(c.Ctx(), file, attr.OpenRead)) })
	})
}
