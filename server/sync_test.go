package server

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/internal/vfs"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

func TestASyncBringsCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, x := newTestCluster(t, "ec:2+1", 3), stripe.Stripe{Inode: 9}
		w, head := c.full(x, [][]byte{make([]byte, unit), make([]byte, unit)}).send(), c.common(x, 0)
		head.Flags = wire.FlagCommits
		hdr := wire.AppendCommit(nil, &head, []wire.CommitEntry{{Key: head.Key, Kind: w.kind, Tag: w.tag}})
		for _, step := range []struct {
			bytes      int
			sync, read wire.Status
		}{{len(hdr) - 1, wire.StatusBadRequest, wire.StatusUnresolved}, {len(hdr), wire.StatusOK, wire.StatusOK}} {
			sync := c.call(head.Target, wire.OpSync, hdr[:step.bytes], nil, nil).Status
			if _, _, _, read := c.readAt(x, 0, 0, 0, rfs.Tag{}); sync != step.sync || read != step.read {
				t.Errorf("SYNC: %v, READ: %v, want %+v", sync, read, step)
			}
		}
	})
}

// A PREPARE confirms a flush only after one. A disk that hangs delays it by flushWait.
func TestAPrepareAsksForAFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "replica:2", 2)
		d, resume := c.member(0), make(chan struct{})
		defer close(resume)
		for i, hangs := range []bool{false, true} {
			flushes := 0
			d.disk.OnOp(func(op vfs.Op, _ string) {
				if op == vfs.OpSync && hangs {
					<-resume
				} else if op == vfs.OpSync {
					flushes++
				}
			})
			head := c.common(stripe.Stripe{Inode: 9, Stripe: uint32(i)}, 0)
			head.Flags = wire.FlagFlush
			p := wire.Prepare{Common: head, Tag: rfs.Tag{HLC: hlc.FromTime(time.Now().Add(time.Second)), Session: head.Session, Seq: uint32(i)}}
			p.W.Add(0)
			rep := c.call(head.Target, wire.OpPrepare, wire.AppendPrepare(nil, &p, nil, nil), nil, nil)
			if st, flushed := wire.DecodeFlushed(rep.Header); rep.Status != wire.StatusOK || flushed == hangs || flushed && (flushes == 0 || st.Capacity == 0) {
				t.Errorf("disk hangs: %v; answer: %v, flushed: %v after %d flushes, %+v", hangs, rep.Status, flushed, flushes, st)
			}
		}
	})
}
