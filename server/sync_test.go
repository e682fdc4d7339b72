package server

import (
	"testing"
	"testing/synctest"

	"rfs"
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
