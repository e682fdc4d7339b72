package stripeio

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/transport"
	"rfs/transport/wire"
)

// A copy takes the memory of the one that it displaces, and never that of one that stays.
func TestCopiesUseTheirMemoryAgain(t *testing.T) {
	const n, kept = 1000, 4
	s, buffers := sentCopies{limit: kept * (n + copyOverhead)}, map[*byte]bool{}
	for i := range 100 {
		c := &Copy{stripe: uint32(i), payload: append(s.memory(n-i), bytes.Repeat([]byte{byte(i)}, n-i)...)}
		buffers[&c.payload[0]] = true
		s.add(c)
		for _, c := range s.list {
			if bytes.Count(c.payload, []byte{byte(c.stripe)}) != len(c.payload) {
				t.Fatalf("copy %d has overwritten copy %d", i, c.stripe)
			}
		}
	}
	if len(buffers) != kept || len(s.list) != kept {
		t.Errorf("%d buffers for %d copies, want %d of each", len(buffers), len(s.list), kept)
	}
}

// A resync may roll back a resent write, and the targets then refuse its tag. Only the tag of another write means that
// the copy is outdated, unless its file has been removed.
func TestResendAfterRefusal(t *testing.T) {
	for _, x := range []struct {
		whose   string
		session rfs.SessionID
		seq     uint32
		removed bool
		want    error
	}{
		{"its own", 0, 0, false, nil}, {"a later write's", 0, 1, false, errSuperseded},
		{"another client's", 1, 0, false, errSuperseded}, {"a removed file's own", 0, 0, true, errSuperseded},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, o := start(t)
			write(t, o, wire.Full, 0, 0, randomBytes(1, 1000))
			tag := o.ts.Tag()
			_, target := c.Member(o.Layout, 0, 0)
			target.Mu.Lock()
			target.Floors[o.key(0, 0)] = rfs.Tag{HLC: tag.HLC, Session: tag.Session + x.session, Seq: tag.Seq + x.seq}
			target.Mu.Unlock()
			with := Resender{Memory: func(ctx context.Context, _ *Object, _ uint32, n int) (transport.Buf, error) {
				return o.ts.cfg.Memory.Read.Get(ctx, n)
			}}
			with.Needed = func(context.Context, *Copy, time.Time) (bool, error) { return !x.removed, nil }
			if err := o.ts.copies.list[0].resend(t.Context(), with, o, tag, time.Now()); !errors.Is(err, x.want) {
				t.Errorf("refused with %s tag: %v, want %v", x.whose, err, x.want)
			}
		})
	}
}

// A file may be removed while its lost write waits for the slot's targets. The write must then stay lost.
func TestResendSkipsAFileRemovedMeanwhile(t *testing.T) {
	for _, remove := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, o := start(t)
			write(t, o, wire.Full, 0, 0, randomBytes(1, 1000))
			var asked, resent atomic.Bool
			for shard := range int(o.Layout.K + o.Layout.M) {
				_, target := c.Member(o.Layout, 0, shard)
				target.Mu.Lock()
				clear(target.Shards)
				target.Mu.Unlock()
				target.Answer(func(op wire.Op, _ wire.Common, _ []byte) (wire.Status, []byte, bool) {
					if op == wire.OpPrepare {
						resent.Store(true)
					} else if op != wire.OpCommit {
						asked.Store(true)
					}
					return 0, nil, false
				})
			}
			o.ts.resendAll(Resender{
				Needed: func(context.Context, *Copy, time.Time) (bool, error) { return !remove || !asked.Load(), nil },
				Memory: func(ctx context.Context, _ *Object, _ uint32, n int) (transport.Buf, error) {
					return o.ts.cfg.Memory.Read.Get(ctx, n)
				},
			}, o.ts.copies.list, nil)
			if resent.Load() == remove {
				t.Errorf("removed: %v, resent: %v", remove, resent.Load())
			}
		})
	}
}

func TestResendYieldsToAWriteWithoutItsCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := start(t)
		write(t, o, wire.Full, 0, 0, randomBytes(1, 1000))
		lost := o.ts.copies.list[:1]
		for shard := range o.Layout.Width() {
			_, target := c.Member(o.Layout, 0, shard)
			target.Mu.Lock()
			clear(target.Shards)
			target.Mu.Unlock()
		}
		prepare(t, o, wire.Partial, 0, int64(o.Layout.Cell), randomBytes(2, 100))
		o.ts.resendAll(Resender{
			Needed: func(context.Context, *Copy, time.Time) (bool, error) { return true, nil },
			Memory: func(context.Context, *Object, uint32, int) (transport.Buf, error) {
				t.Error("the old version goes over the new write")
				return nil, errSuperseded
			},
		}, lost, nil)
	})
}
