package server

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/server/stripe"
	"rfs/transport/wire"
)

// rightMeta is a metadata service that tells the right time.
type rightMeta struct{ Meta }

func (rightMeta) Time(context.Context) (passed, latest time.Time, _ error) {
	return time.Now(), time.Now(), nil
}

// newWrite returns a write with a tag from a right clock.
func (c *cluster) newWrite(n uint32) *write {
	time.Sleep(time.Millisecond)
	return c.full(stripe.Stripe{Inode: 9, Stripe: n}, [][]byte{{1}})
}

// A target that boots with a wrong clock takes new writes, and still refuses those from before its start.
func TestATargetBootsWithAWrongClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, "replica:2", 2, func(o *Options) { o.Meta = rightMeta{o.Meta} })
		for _, off := range []time.Duration{2 * time.Hour, -2 * time.Hour} {
			late := c.newWrite(0)
			c.newWrite(1).send().commit()
			c.opts.Clock = func() time.Time { return time.Now().Add(off) }
			c.stop(c.member(0))
			c.start(c.member(0))
			c.spread()
			c.synced()
			old, fresh := late.prepare(0).Status, c.newWrite(2).prepare(0).Status
			if old != wire.StatusStaleTag || fresh != wire.StatusOK {
				t.Errorf("off by %v: an old write gets %v, and a new one %v", off, old, fresh)
			}
		}
	})
}

// If the service does not tell the time, a target recovers when its clock is set right. It keeps its promises.
func TestATargetsClockIsSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var off atomic.Int64
		off.Store(int64(2 * time.Hour))
		c := newTestCluster(t, "replica:2", 2, func(o *Options) {
			o.Clock = func() time.Time { return time.Now().Add(time.Duration(off.Load())) }
		})
		target, x, promised := c.member(0).s.targets[c.member(0).id], stripe.Stripe{Inode: 8}, c.nextTag()
		promised.HLC += uint64(time.Hour.Microseconds()) << 12
		target.promise(x, promised)
		off.Store(0)
		c.until("a write succeeds", func() bool { return c.newWrite(0).prepare(0).Status == wire.StatusOK })
		if floor, _ := target.limits(x); floor != promised {
			t.Errorf("the floor is %v, want %v", floor, promised)
		}
	})
}
