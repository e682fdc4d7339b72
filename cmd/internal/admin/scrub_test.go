package admin

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/internal/tree/subtree"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// A bad shard is blamed on a file only while that has bytes in the shard's object. After a truncation only the snapshot has.
func TestScrubNamesTheFileOfASealedObject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		ok := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		d, err := node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4, Unit: 64 << 10, Cell: 16 << 10, Capacity: 64 << 20})
		ok(err)
		defer func() { ok(d.Close()) }()
		cl, err := d.Connect()
		ok(err)
		fs, err := cl.Files(ctx)
		ok(err)
		defer func() { ok(errors.Join(fs.Close(ctx), cl.Close())) }()
		f, err := fs.CreatePath(ctx, "/f", attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		ok(err)
		_, err = f.WriteAt(ctx, make([]byte, 1<<20), 0)
		ok(err)
		_, err = (&subtree.Scope{Service: cl.Meta, Dir: rfs.RootInode, IsDir: true}).CreateSnapshot(ctx, "s")
		ok(err)
		for _, x := range []struct {
			size int64
			want string
		}{{300 << 10, "/f: "}, {0, "object " + f.Inode().String() + ": "}} {
			ok(errors.Join(f.Truncate(ctx, x.size), f.Sync(ctx)))
			list := []ScrubStatus{{Found: []ScrubFinding{{Inode: f.Inode()}}}}
			if NameFiles(ctx, d.Admin(), list); !strings.HasPrefix(list[0].Found[0].String(), x.want) {
				t.Errorf("a file of %d bytes: %v", x.size, list[0].Found[0])
			}
		}
		ok(f.Close(ctx))
	})
}

// A target refuses all requests while the answer to its heartbeat is late.
func TestScrubOutlastsALateHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lease = 6 * time.Second
		net := simnet.Steady()
		o := node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4, TargetLease: lease}
		d := metatest.Must[*node.DevCluster](t)(node.Dev(config.WithSockets(t.Context(), net), o))
		defer func() { metatest.OK(t, d.Close()) }()
		m := metatest.Must[*placement.Map](t)(d.Admin().Meta.RefreshMap(t.Context()))
		net.Cut("anybody", node.ParseAddr(d.ClientConfig().Meta[0]).Address, lease*6/10)
		time.Sleep(lease * 11 / 20)
		metatest.OK(t, d.Admin().Scrubs(t.Context(), m, true, m.Targets[0].ID)[0].Err)
	})
}
