package node

import (
	"context"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
)

// slowDisks is a file system on which the opening of a target waits until answer is closed.
type slowDisks struct {
	vfs.FS
	waiting atomic.Int32
	answer  chan struct{}
}

func (s *slowDisks) Usage(dir string) (vfs.Usage, error) {
	s.waiting.Add(1)
	<-s.answer
	return s.FS.Usage(dir)
}

// A node has the metadata and four targets, whose disks take their time. All four are opened at once, and the metadata
// replica answers before any of them is open.
func TestTargetsOpenSideBySide(t *testing.T) { synctest.Test(t, testTargetsOpenSideBySide) }

func testTargetsOpenSideBySide(t *testing.T) {
	const targets = 4
	d := &DevCluster{opts: DevOptions{Dir: t.TempDir(), Replicas: 1, Targets: 1}, sockets: simnet.Steady()}
	d.opts.defaults()
	if err := d.prepare(); err != nil {
		t.Fatal(err)
	}
	c := d.daemon("meta", 0)
	c.Node.Roles = []string{config.RoleMeta, config.RoleStorage}
	c.Transport.Arena, c.Transport.Window = config.Size{Bytes: 64 << 20}, config.Size{Bytes: 16 << 20}
	for _, name := range []string{"a", "b", "c", "d"} {
		c.Storage.Targets = append(c.Storage.Targets, config.Target{Dir: filepath.Join(d.opts.Dir, "meta1", name), Capacity: config.Size{Bytes: 64 << 20}})
	}
	disks := &slowDisks{FS: vfs.OS, answer: make(chan struct{})}
	dm, err := startNamed(t.Context(), c, d.id, d.opts.Log, func(dm *Daemon) { dm.disk = disks })
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := dm.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	}()
	answer := sync.OnceFunc(func() { close(disks.answer) })
	defer answer() // or the daemon would not stop
	if d.admin, err = connect.OpenAs(d.ClientConfig(), d.id, d.opts.Log); err != nil {
		t.Fatal(err)
	}
	defer d.admin.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = d.admin.Meta.ClusterInit(ctx)
	waitFor(t, "all targets are being opened", func() bool { return disks.waiting.Load() == targets })
	answer()
	if err != nil {
		t.Fatal("the metadata replica waits for the targets: ", err)
	}
	if _, err := d.WaitMap(ctx, func(m *placement.Map) bool { return m.UpTargets() == targets }); err != nil {
		t.Fatal(err)
	}
}
