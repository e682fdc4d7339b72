package replica

import (
	"strings"
	"testing"
	"time"

	"rfs/internal/simnet"
	"rfs/internal/vfs"
)

// The old leader steps down when the election begins. The admin gets an answer only when its result is known.
func TestAMovedLeadershipIsReportedAfterTheElection(t *testing.T) {
	for _, x := range []struct {
		name string
		sync time.Duration // of the new leader's log, once the old one has stepped down
		wins bool
	}{
		{"a slow disk", 200 * time.Millisecond, true},
		{"a disk that hangs", time.Minute, false},
	} {
		simnet.Run(t, x.name, func(t *testing.T) {
			disks := []*vfs.Disk{vfs.NewDisk(0), vfs.NewDisk(0), vfs.NewDisk(0)}
			c := began(t, 3, func(o *Options) { o.FS = disks[o.Addr.Address[1]-'0'].Pebble() })
			cl := c.client()
			time.Sleep(time.Second)
			old := c.Leader()
			next := (old + 1) % len(disks)
			from, to := c.Replicas[old].R, c.Replicas[next]
			disks[next].OnOp(func(op vfs.Op, name string) {
				if op == vfs.OpSync && strings.HasSuffix(name, ".log") && from.lead.Load() == nil {
					time.Sleep(x.sync)
				}
			})
			err := cl.MoveLeader(c.Ctx(), to.Addr)
			if leads := to.R.lead.Load() != nil; leads != x.wins || (err == nil) != x.wins {
				t.Errorf("the replica leads: %t, and the admin gets %v", leads, err)
			}
			disks[next].OnOp(nil)
		})
	}
}
