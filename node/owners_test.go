package node

import (
	"context"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

func TestAClientsKeyIsForItsOwnSession(t *testing.T) {
	synctest.Test(t, testAClientsKeyIsForItsOwnSession)
}

func testAClientsKeyIsForItsOwnSession(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	id, _, err := config.NewIdentity().Add(rfs.KeyClient, time.Now())
	metatest.OK(t, err)
	metatest.OK(t, id.Write(filepath.Join(dir, "cluster.key")))
	d := metatest.Must[*DevCluster](t)(Dev(config.WithSockets(ctx, simnet.Steady()), DevOptions{Dir: dir, Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4}))
	defer func() { metatest.OK(t, d.Close()) }()
	c := metatest.Must[*Cluster](t)(connect.OpenAs(d.ClientConfig(), id.WithRole(rfs.KeyClient), d.opts.Log))
	defer func() { metatest.OK(t, c.Close()) }()
	fs := metatest.Must[*client.FS](t)(c.Files(ctx))
	defer func() { metatest.OK(t, fs.Close(context.Background())) }()

	f := metatest.Must[*client.File](t)(fs.CreatePath(ctx, "/f", attr.CreateSpec{Mode: 0o600}, client.OpenRead|client.OpenWrite))
	metatest.Must[int](t)(f.WriteAt(ctx, make([]byte, 3<<20), 0))
	metatest.OK(t, f.Sync(ctx))
	metatest.OK(t, f.Close(ctx))

	target := fs.Map().Targets[0].ID
	conn := metatest.Must[transport.Conn](t)(c.Transport.Dial(ctx, fs.Map().NodeOf(target).Addr))
	defer conn.Close()
	for session, want := range map[rfs.SessionID]wire.Status{fs.Session(): wire.StatusPermission, fs.Session() + 1: wire.StatusSessionLost} {
		rep, err := conn.Call(ctx, wire.OpSync, wire.AppendCommon(nil, &wire.Common{Target: target, Session: session}), nil, nil)
		if err != nil || rep.Status != want {
			t.Errorf("a request without the nonce of session %d: %v, %v; want %v", session, rep.Status, err, want)
		}
	}
}
