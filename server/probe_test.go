package server

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/vfs"
	"rfs/transport/wire"
)

// A probe of the network shows no bytes of other requests, and one of the disk leaves no space used.
func TestProbe(t *testing.T) { synctest.Test(t, testProbe) }

func testProbe(t *testing.T) {
	c := newTestCluster(t, "replica:2", 2)
	d := c.member(0)
	secret := bytes.Repeat([]byte{7}, 100_000)
	src, dst := c.buf(secret), c.buf(secret)
	defer src.Release()
	defer dst.Release()
	rep := c.call(d.id, wire.OpProbe, wire.AppendCommon(nil, &wire.Common{Target: d.id}), src, dst)
	if rep.Status != wire.StatusOK || rep.Pushed != len(secret) || bytes.Contains(dst.Bytes(), []byte{7}) {
		t.Errorf("network: %v, %d bytes", rep.Status, rep.Pushed)
	}
	rep = c.call(d.id, wire.OpProbe, wire.AppendCommon(nil, &wire.Common{Target: d.id, Flags: wire.FlagDisk}), nil, nil)
	if r, err := wire.DecodeProbeReply(rep.Header); rep.Status != wire.StatusOK || err != nil || r.Bytes != probeMiB<<20 {
		t.Errorf("disk: %v, %+v, %v", rep.Status, r, err)
	}
	if r := c.scrub(d, 0); r.Stored != 0 {
		t.Errorf("%d bytes are used", r.Stored)
	}
}

// A disk that needs a second for each MiB gets only one, and no second probe meanwhile: 32 would outlast its timeout.
func TestProbeOfASlowDisk(t *testing.T) { synctest.Test(t, testProbeOfASlowDisk) }

func testProbeOfASlowDisk(t *testing.T) {
	c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "replica:2", 2)
	d := c.member(0)
	hdr := wire.AppendCommon(nil, &wire.Common{Target: d.id, Flags: wire.FlagDisk})
	d.disk.OnOp(func(op vfs.Op, name string) {
		if op == vfs.OpWrite && strings.HasSuffix(name, ".data") {
			if rep := c.call(d.id, wire.OpProbe, hdr, nil, nil); rep.Status != wire.StatusUnavailable {
				t.Errorf("a second probe: %v", rep.Status)
			}
			time.Sleep(time.Second)
		}
	})
	r, err := wire.DecodeProbeReply(c.call(d.id, wire.OpProbe, hdr, nil, nil).Header)
	if err != nil || r.Bytes != 1<<20 {
		t.Errorf("%+v, %v", r, err)
	}
}
