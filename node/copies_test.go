package node

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/internal/tenure"
	"rfs/placement"
)

// A copied is a cluster with a copy of its first storage node, from before the last write.
type copied struct {
	*DevCluster
	t        *testing.T
	original config.Daemon
	other    config.Daemon // a new node, with the copy of the target
	state    string        // the copy of the state directory
}

func runCopied(t *testing.T, name string, story func(c *copied)) {
	simnet.Run(t, name, func(t *testing.T) {
		o := onFiles(t)
		o.Replicas, o.Targets, o.Scheme, o.Capacity = 1, 3, "ec:2+1", 64<<20
		d, dir := startDev(t, o), t.TempDir()
		c := &copied{DevCluster: d, t: t, original: d.Target(0).cfg, other: d.Target(0).cfg, state: dir + "/state"}
		c.other.Node = d.daemon("node", 8).Node
		c.other.Node.Roles, c.other.Node.Cache = c.original.Node.Roles, c.original.Node.Cache
		c.other.Storage.Targets = []config.Target{{Dir: dir + "/t0", Capacity: config.Size{Bytes: o.Capacity}}}
		fs := connectFS(t, d)
		data := writeRandom(t, fs, "/file", 1<<20)
		restartWith(t, d, func(target string) error {
			c.must(os.CopyFS(c.state, os.DirFS(c.original.Node.StateDir)))
			return os.CopyFS(c.copy(), os.DirFS(target))
		})
		f, err := fs.OpenPath(t.Context(), "/file", client.OpenWrite)
		c.must(err)
		slices.Reverse(data)
		_, err = f.WriteAt(t.Context(), data, 0)
		c.must(err, f.Sync(t.Context()), f.Close(t.Context()))
		story(c)
		waitSynced(t, d)
		mustRead(t, connectFS(t, d), "/file", data)
	})
}

func (c *copied) copy() string { return c.other.Storage.Targets[0].Dir }

func (c *copied) must(errs ...error) {
	c.t.Helper()
	if err := errors.Join(errs...); err != nil {
		c.t.Fatal(err)
	}
}

func (c *copied) start(cfg config.Daemon) *Daemon {
	dm, err := startNamed(c.t.Context(), cfg, c.id, testLog(c.t))
	c.must(err)
	c.t.Cleanup(func() { c.must(stopDaemon(&dm)) })
	return dm
}

func (c *copied) newest() *placement.Map {
	m, err := c.Admin().Meta.RefreshMap(c.t.Context())
	c.must(err)
	return m
}

// refused starts a daemon, which must report a refusal, and leave the map as it is.
func (c *copied) refused(cfg config.Daemon, why string) *Daemon {
	c.t.Helper()
	before, dm := c.newest(), c.start(cfg)
	waitFor(c.t, why, func() bool { return strings.Contains(strings.Join(dm.Health(c.t.Context()), "\n"), why) })
	same := func(a, b placement.Target) bool { a.Used = b.Used; return a == b }
	if m := c.newest(); !slices.Equal(m.Nodes, before.Nodes) || !slices.EqualFunc(m.Targets, before.Targets, same) {
		c.t.Fatalf("the map has changed: %+v, %+v", m.Nodes, m.Targets)
	}
	return dm
}

func (c *copied) movesTo(dm *Daemon) {
	c.t.Helper()
	waitFor(c.t, "the target is up at its new place", func() bool {
		m := c.newest()
		return m.IsUp(c.ids[0]) && m.NodeOf(c.ids[0]).Addr == dm.node.Addr
	})
}

func (c *copied) newLeader() { c.must(c.StopMeta(0), c.StartMeta(c.t.Context(), 0)) }

func TestCopyOfATarget(t *testing.T) {
	runCopied(t, "beside its original", func(c *copied) { c.refused(c.other, "is running as") })
	runCopied(t, "while the original is off", func(c *copied) {
		c.must(c.StopTarget(0), c.WaitUp(c.t.Context(), 2))
		c.newLeader()
		dm := c.refused(c.other, "old copy")
		c.must(os.Remove(filepath.Join(c.copy(), tenure.FileName)))
		c.movesTo(dm)
	})
	runCopied(t, "in place, with the state directory", func(c *copied) {
		since, state := c.newest().Target(c.ids[0]).Since, c.original.Node.StateDir
		restartWith(c.t, c.DevCluster, func(dir string) error {
			c.newLeader()
			c.must(os.RemoveAll(dir), os.RemoveAll(state))
			return errors.Join(os.Rename(c.copy(), dir), os.Rename(c.state, state))
		})
		waitFor(c.t, "it is compared", func() bool { return c.newest().Target(c.ids[0]).Since > since })
	})
	runCopied(t, "in the same daemon", func(c *copied) {
		c.must(c.StopTarget(0))
		c.original.Storage.Targets = slices.Concat(c.other.Storage.Targets, c.original.Storage.Targets)
		dm := c.refused(c.original, "one of the two is a copy")
		waitFor(c.t, "the original is served", func() bool { return dm.bays[1].serves(c.ids[0]) })
	})
}

func TestCopyOfANode(t *testing.T) {
	runCopied(t, "with its id", func(c *copied) {
		// The image remembers the original's target in a directory that is empty here. A second disk is new.
		c.other.Node.StateDir = c.state
		c.must(os.RemoveAll(c.copy()), rememberTarget(c.state, c.copy(), remembered{Target: c.ids[0]}))
		second := config.Target{Dir: c.t.TempDir(), Capacity: config.Size{Bytes: 64 << 20}}
		c.other.Storage.Targets = append(c.other.Storage.Targets, second)
		c.refused(c.other, "new node.state_dir")
	})
	runCopied(t, "with its address", func(c *copied) {
		c.must(os.RemoveAll(c.copy()))
		c.other.Node.Advertise = c.original.Node.Advertise
		c.refused(c.other, "node.advertise of its own")
	})
}

func TestMovesNeedNoAdmin(t *testing.T) {
	runCopied(t, "of a disk", func(c *copied) {
		c.must(c.StopTarget(0), os.RemoveAll(c.copy()), os.Rename(targetDir(c.DevCluster), c.copy()))
		c.start(c.original) // it misses the disk, and keeps reporting that
		c.movesTo(c.start(c.other))
	})
	runCopied(t, "of a node", func(c *copied) {
		c.must(c.StopTarget(0))
		c.other.Node.StateDir, c.other.Storage = c.original.Node.StateDir, c.original.Storage
		c.movesTo(c.start(c.other))
	})
}
