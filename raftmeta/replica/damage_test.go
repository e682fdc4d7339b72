package replica

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"rfs"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// A look-up meets a bad block on the leader. The client gets its answer from the next one.
func TestABadBlockFailsNoRequest(t *testing.T) {
	for name, harm := range map[string]func(d *vfs.Disk, name string, off int64) error{
		"wrong bytes": func(d *vfs.Disk, name string, off int64) error { return d.FlipBit(name, off, 0) },
		"bad sectors": func(d *vfs.Disk, name string, off int64) error { return d.Spoil(name, off, syscall.EIO) },
	} {
		simnet.Run(t, name, func(t *testing.T) {
			disks := []*vfs.Disk{vfs.NewDisk(0), vfs.NewDisk(0), vfs.NewDisk(0)}
			c := began(t, 3, func(o *Options) { o.FS = disks[o.Addr.Address[1]-'0'].Pebble() })
			c.sync = true
			cl, long := c.session(attr.Events{}), strings.Repeat("x", 240)
			for i := range 300 {
				c.mkdir(cl, fmt.Sprint(i, long))
			}
			for i := range 3 { // makes tables, and empties the caches
				c.Stop(i)
				c.Start(i, false)
			}
			bad := c.Leader()
			for _, name := range metatest.Must[[]string](t)(disks[bad].List("store")) {
				if name = "store/" + name; strings.HasSuffix(name, ".sst") {
					for _, off := range metatest.Must[[]int64](t)(disks[bad].Written(name)) {
						metatest.OK(t, harm(disks[bad], name, off))
					}
				}
			}
			for i := range 300 {
				metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), rfs.RootInode, fmt.Sprint(i, long)))
			}
			if err := c.Replicas[bad].Stop(); !errors.Is(err, ErrDamaged) {
				t.Fatalf("it has stopped with %v", err)
			}
			c.Start(bad, false)
			c.level(bad)
			c.same(bad, c.Leader())
		})
	}
}
