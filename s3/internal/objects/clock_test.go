package objects

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
	"rfs/raftmeta/session"
	"rfs/s3/internal/keys"
	"rfs/transport"
)

// serviceAt returns the client of a metadata service whose clocks are all ahead of this host's by off.
func serviceAt(t *testing.T, off *atomic.Int64) *session.Client {
	var c *metatest.Cluster[*replica.Replica]
	open := func(s *metatest.Server[*replica.Replica], tr transport.Transport, _ bool) (*replica.Replica, error) {
		return replica.Open(replica.Options{
			Dir: "store", FS: s.FS, Addr: s.Addr, Transport: tr, Arena: c.Arena,
			Clock: func() time.Time { return time.Now().Add(time.Duration(off.Load())) },
		})
	}
	c = metatest.NewCluster(t, open, nil)
	c.Add(false)
	c.Add(false)
	cl := metatest.Must[*session.Client](t)(session.NewClient(session.Config{
		Replicas: c.Addrs(), Cluster: metatest.ClusterID, Transport: c.Transport("gateway"), Arena: c.Arena,
	}))
	t.Cleanup(func() { cl.Close(context.Background()) })
	metatest.Must[rfs.UUID](t)(cl.ClusterInit(c.Ctx()))
	return cl
}

// Keys and uploads last for their time, whatever the gateway's clock shows.
func TestAGatewayWithAWrongClock(t *testing.T) {
	for _, by := range []time.Duration{-1000 * time.Hour, 1000 * time.Hour} {
		simnet.Run(t, by.String(), func(t *testing.T) { testAGatewayWithAWrongClock(t, by) })
	}
}

func testAGatewayWithAWrongClock(t *testing.T, by time.Duration) {
	ctx, off := context.Background(), new(atomic.Int64)
	off.Store(int64(-by))
	options := node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4, Unit: 64 << 10, Cell: 16 << 10}
	dev, err := node.Dev(config.WithSockets(ctx, simnet.Steady()), options)
	metatest.OK(t, err)
	t.Cleanup(func() { metatest.OK(t, dev.Close()) })
	c, err := dev.Connect()
	metatest.OK(t, err)
	fs, err := c.Files(ctx)
	metatest.OK(t, err)
	s := &Store{FS: resume.New(fs, false, nil, slog.New(slog.DiscardHandler)), Meta: c.Meta, Root: "/"}
	t.Cleanup(func() {
		s.FS.Stop()
		metatest.OK(t, errors.Join(fs.Close(ctx), c.Close()))
	})
	metatest.Must[attr.Attr](t)(s.FS.Mknod(ctx, rfs.RootInode, "data", attr.MknodSpec{Mode: attr.TypeDir | 0o755}))
	b := metatest.Must[*Bucket](t)(s.Bucket(ctx, superuser, "data"))

	s.Meta, s.UploadTime = serviceAt(t, off), time.Hour // it has the records and the time, and dev the files
	ring, key := &keys.Ring{Meta: s.Meta}, new(keys.Key)
	metatest.OK(t, ring.Create(ctx, key, time.Hour))
	id := metatest.Must[string](t)(b.Begin(ctx, Target{Key: "k"}, "", ""))
	state := func() (hasKey, hasUpload bool) {
		metatest.OK(t, errors.Join(s.Sweep(ctx), ring.Sweep(ctx)))
		_, err := b.Upload(ctx, "k", id)
		return metatest.Must[*keys.Key](t)(ring.Find(ctx, key.Access)) != nil, err == nil
	}
	if hasKey, hasUpload := state(); !hasKey || !hasUpload {
		t.Fatalf("before their end: key %v, upload %v", hasKey, hasUpload)
	}
	off.Add(int64(2 * time.Hour))
	time.Sleep(10 * time.Second)
	if hasKey, hasUpload := state(); hasKey || hasUpload != (by < 0) { // a gateway that is behind deletes nothing
		t.Errorf("after their end: key %v, upload %v", hasKey, hasUpload)
	}
}
