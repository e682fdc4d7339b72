package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/nodekey"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// A keyedNode is a client with a node key in a file.
type keyedNode struct {
	*Cluster
	t *testing.T
	d *DevCluster
}

func startForKeys(t *testing.T, o DevOptions, groups int) *DevCluster {
	o.Replicas, o.Targets, o.Scheme, o.Groups = 1, 3, "ec:2+1", groups
	return startDev(t, o)
}

func nodeKeyOf(t *testing.T, id config.Identity, name string, expires int64) config.Identity {
	return metatest.Must[config.Identity](t)(config.NodeIdentity(id, nodekey.Label{Name: name, Expires: expires}, time.Now()))
}

func newKeyedNode(t *testing.T, d *DevCluster, name string, expires int64) keyedNode {
	cfg := d.ClientConfig()
	cfg.KeyFile = filepath.Join(t.TempDir(), "key")
	metatest.OK(t, nodeKeyOf(t, d.id, name, expires).Write(cfg.KeyFile))
	c := metatest.Must[*Cluster](t)(connect.Open(cfg, d.opts.Log))
	t.Cleanup(func() { c.Close() })
	return keyedNode{c, t, d}
}

func (n keyedNode) mount() *client.FS {
	fs := metatest.Must[*client.FS](n.t)(n.Files(n.t.Context()))
	n.t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		fs.Close(ctx)
	})
	return fs
}

func (n keyedNode) isRefusedByAll(why string) {
	n.t.Helper()
	for _, dm := range slices.Concat(n.d.replicas, n.d.targets) {
		c, err := n.Transport.Dial(n.t.Context(), dm.node.Addr)
		if err == nil {
			c.Close()
		}
		if !errors.Is(err, transport.ErrRefused) || !strings.Contains(err.Error(), why) {
			n.t.Errorf("%s: %v; want a refusal with %q", dm.node.Name, err, why)
		}
	}
}

func wantKeysInUse(t *testing.T, d *DevCluster, want ...string) {
	t.Helper()
	var keys []string
	for _, s := range metatest.Must[[]attr.SessionInfo](t)(d.admin.Meta.Sessions(t.Context())) {
		keys = append(keys, s.Key)
	}
	if !slices.Equal(keys, want) {
		t.Errorf("the sessions have the keys %q, want %q", keys, want)
	}
}

func TestNodeKeyIsRevoked(t *testing.T) { synctest.Test(t, testNodeKeyIsRevoked) }

func testNodeKeyIsRevoked(t *testing.T) {
	ctx, d := t.Context(), startForKeys(t, small, 2)
	bad, good := newKeyedNode(t, d, "bad", 0), newKeyedNode(t, d, "good", 0)
	job := metatest.Must[attr.JobSpace](t)(d.admin.Meta.CreateJob(ctx, attr.JobSpec{Name: "j", Birth: attr.Birth{InGroup: true, Group: 1}}))
	data, fs := writeRandom(t, bad.mount(), job.Path+"/f", 1<<20), good.mount()
	further := metatest.Must[*session.Client](t)(d.admin.Meta.Group(ctx, 1))
	joined := func() int { return len(metatest.Must[[]attr.SessionInfo](t)(further.Sessions(ctx))) }
	time.Sleep(time.Second)
	if wantKeysInUse(t, d, "bad", "good"); joined() != 1 {
		t.Errorf("the further group has %d sessions", joined())
	}
	if err := bad.Meta.RevokeKeys(ctx, "good"); !errors.Is(err, rfs.ErrPermission) {
		t.Errorf("a node revokes a key: %v", err)
	}
	open := metatest.Must[transport.Conn](t)(bad.Transport.Dial(ctx, d.targets[0].node.Addr))
	defer open.Close()

	metatest.OK(t, d.StopTarget(2))
	metatest.OK(t, d.admin.Meta.RevokeKeys(ctx, "bad"))
	leaseOver := time.After(d.opts.SessionLease + time.Second)
	metatest.OK(t, d.StartTarget(ctx, 2))
	time.Sleep(d.opts.TargetLease / 4)
	bad.isRefusedByAll("revoked")
	stat := wire.AppendCommon(nil, &wire.Common{Target: d.ids[0]})
	if rep, err := open.Call(ctx, wire.OpTargetStat, stat, nil, nil); !errors.Is(err, transport.ErrRefused) {
		t.Errorf("a request without a session on an open connection: %v, %v", rep.Status, err)
	}
	<-leaseOver
	wantKeysInUse(t, d, "good")
	time.Sleep(d.opts.TargetLease / 2) // a further group hears of the end once all targets have
	if joined() != 0 {
		t.Error("the further group keeps the session")
	}
	mustRead(t, fs, job.Path+"/f", data)
}

// Two keys expire, or lose their parent. The node that has a new file by then keeps its session.
func TestNodeKeyIsRenewed(t *testing.T) {
	for _, why := range []string{"expired", "stems from"} {
		simnet.Run(t, why, func(t *testing.T) {
			d := startForKeys(t, small, 1)
			id, expires := d.id, time.Now().Unix()+5
			if why != "expired" {
				id, expires = config.Identity{ID: id.ID, Keys: config.NewIdentity().Keys}, 0
			}
			left, renewed := newKeyedNode(t, d, "left", expires), newKeyedNode(t, d, "renewed", expires)
			writeRandom(t, left.mount(), "/f", 1<<20)
			fs := renewed.mount()
			was := fs.Session()
			writeRandom(t, fs, "/g", 1<<20)
			metatest.OK(t, nodeKeyOf(t, id, "renewed.2", 0).Replace(renewed.Config.KeyFile))
			metatest.OK(t, id.Replace(d.keyFile()))
			metatest.OK(t, d.WatchKeys())
			for i := range 20 {
				path := fmt.Sprint("/f", i)
				mustRead(t, fs, path, writeRandom(t, fs, path, 256<<10))
				time.Sleep(time.Second / 2)
			}
			left.isRefusedByAll(why)
			time.Sleep(d.opts.SessionLease)
			all := metatest.Must[[]attr.SessionInfo](t)(renewed.Meta.Sessions(t.Context()))
			if len(all) != 1 || all[0].ID != was || all[0].Key != "renewed.2" {
				t.Errorf("the sessions are %+v, want only %d", all, was)
			}
		})
	}
}

func TestNodeKeyStaysRevokedAfterARestore(t *testing.T) {
	for name, off := range map[string]int{"storage nodes run": 0, "all are off": 3} {
		simnet.Run(t, name, func(t *testing.T) {
			ctx, d := t.Context(), startForKeys(t, onFiles(t), 1)
			backup := backUp(t, d, time.Hour)
			metatest.OK(t, d.admin.Meta.RevokeKeys(ctx, "bad"))
			time.Sleep(d.opts.TargetLease)
			for i := range off {
				metatest.OK(t, d.StopTarget(i))
			}
			recoverMeta(t, d, backup)
			if got := d.admin.Meta.CachedMap().Revokes("bad"); got != (off == 0) {
				t.Errorf("the recovered map revokes the key: %v", got)
			}
			for i := range off {
				metatest.OK(t, d.StartTarget(ctx, i))
			}
			time.Sleep(d.opts.TargetLease)
			newKeyedNode(t, d, "bad", 0).isRefusedByAll("revoked")
		})
	}
}
