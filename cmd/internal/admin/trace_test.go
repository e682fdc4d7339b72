package admin

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/observe/trace"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// delay is what each fault adds, in simulated time.
const delay = 300 * time.Millisecond

// A tracedCluster has three replicas, three targets and two clients.
type tracedCluster struct {
	t      *testing.T
	net    *simnet.Network
	dev    *node.DevCluster
	admin  *node.Cluster
	a, b   *client.FS
	lastID uint64
	slow   atomic.Pointer[vfs.Op] // the next write of a segment, or flush of the log, of node2 takes long
}

func startTraced(t *testing.T) *tracedCluster {
	c, disk := &tracedCluster{t: t, net: simnet.Steady()}, vfs.NewDisk(0)
	files := map[vfs.Op]string{vfs.OpWrite: "/node2/t0/segments/", vfs.OpSync: "/node2/t0/log/"}
	disk.OnOp(func(op vfs.Op, name string) {
		if want := c.slow.Load(); want != nil && op == *want && strings.Contains(name, files[op]) && c.slow.CompareAndSwap(want, nil) {
			time.Sleep(delay)
		}
	})
	o := node.DevOptions{Targets: 3, Scheme: "ec:2+1", Slots: 4, Unit: 128 << 10, Disk: disk}
	c.dev = metatest.Must[*node.DevCluster](t)(node.Dev(config.WithSockets(t.Context(), c.net), o))
	t.Cleanup(func() { metatest.OK(t, c.dev.Close()) })
	c.admin = c.connect()
	c.a, c.b = c.mount("a"), c.mount("b")
	return c
}

func (c *tracedCluster) connect() *node.Cluster {
	cl := metatest.Must[*node.Cluster](c.t)(c.dev.Connect())
	c.t.Cleanup(func() { metatest.OK(c.t, cl.Close()) })
	return cl
}

func (c *tracedCluster) mount(host string) *client.FS {
	cl := c.connect()
	fs := metatest.Must[*client.FS](c.t)(client.New(c.t.Context(), client.Config{Meta: cl.Meta, Transport: cl.Transport, Arena: cl.Arena, Name: host + ":1", Memory: 8 << 20}))
	c.t.Cleanup(func() { metatest.OK(c.t, fs.Close(context.Background())) })
	return fs
}

// dirty returns a new file of client a with a part of a stripe in memory.
func (c *tracedCluster) dirty() *client.File {
	f := metatest.Must[*client.File](c.t)(c.a.CreatePath(c.t.Context(), fmt.Sprint("/f", c.lastID), attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite))
	metatest.Must[int](c.t)(f.WriteAt(c.t.Context(), make([]byte, 200<<10), 0))
	return f
}

// do runs an operation as a mount does, and returns its id.
func (c *tracedCluster) do(fs *client.FS, name string, op func(context.Context) error) TraceID {
	c.t.Helper()
	c.lastID++
	w, began := &trace.Work{ID: c.lastID}, time.Now()
	metatest.OK(c.t, op(w.In(c.t.Context())))
	fs.Trace().Ended(w, time.Since(began), trace.Op{Name: name, UID: 7, PID: 8})
	return TraceID(w.ID)
}

func (c *tracedCluster) ask(q TraceQuery) Traces {
	c.t.Helper()
	q.Most = 20
	return metatest.Must[Traces](c.t)(AskTraces(c.t.Context(), c.admin, q))
}

// expect checks that 90% of an operation went to one part.
func (c *tracedCluster) expect(what string, id TraceID, part trace.Part, by string) {
	c.t.Helper()
	got := c.ask(TraceQuery{ID: id})
	var text strings.Builder
	ShowTrace(&text, got)
	if len(got.Operations) != 1 {
		c.t.Fatalf("%s: no operation:\n%s", what, &text)
	}
	if x := got.Operations[0]; x.Split.Split[part] < x.Took/10*9 || x.Split.Sum() != x.Took || x.Largest != part.String() || x.By != by {
		c.t.Errorf("%s: want %v at %s, have:\n%s", what, part, by, &text)
	}
}

// cut delays all that is sent to a daemon, and its answers.
func (c *tracedCluster) cut(a rfs.Addr) { c.net.Cut("anybody", a.Address, delay) }

func (c *tracedCluster) node2() rfs.Addr {
	m := c.a.Map()
	return m.NodeOf(metatest.Must[*placement.Target](c.t)(FindTarget(m, "node2/t0")).ID).Addr
}

func (c *tracedCluster) leader() (name string, s attr.ReplicaStatus) {
	s = metatest.Must[attr.ReplicaStatus](c.t)(c.admin.Meta.LeaderStatus(c.t.Context()))
	return fmt.Sprint("replica ", s.ID), s
}

func (c *tracedCluster) slowCommits() {
	_, s := c.leader()
	for _, m := range s.Members {
		if m.ID != s.ID {
			c.cut(m.Addr)
		}
	}
}

func TestTraceNamesWhatWasSlow(t *testing.T) { synctest.Test(t, testTraceNamesWhatWasSlow) }

func testTraceNamesWhatWasSlow(t *testing.T) {
	c := startTraced(t)
	leader, status := c.leader()
	c.do(c.a, "fsync", c.dirty().Sync) // connects

	f := c.dirty()
	metatest.OK(t, c.a.SyncDir(t.Context(), rfs.RootInode)) // else the name waits for the bytes, and the close does not
	c.slow.Store(new(vfs.OpWrite))
	c.expect("write-back that a close waits for", c.do(c.a, "flush", f.Close), trace.Disk, "node2/t0")

	f = c.dirty()
	c.slow.Store(new(vfs.OpSync))
	slowSync := c.do(c.a, "fsync", f.Sync)
	c.expect("the flush of a disk", slowSync, trace.Disk, "node2/t0")

	f = c.dirty()
	c.cut(c.node2())
	c.expect("write-back over a slow link", c.do(c.a, "fsync", f.Sync), trace.Network, "node2/t0")

	c.slow.Store(new(vfs.OpWrite))
	c.expect("a write that waits for memory", c.do(c.a, "write", func(ctx context.Context) error {
		_, err := f.WriteAt(ctx, make([]byte, 8<<20), 0)
		return err
	}), trace.Disk, "node2/t0")

	metatest.OK(t, f.Sync(t.Context()))
	withData := c.a.Map().NodeOf(c.a.Map().Pools[0].Slots[0].Members[0]) // node2 may have only parity
	c.cut(withData.Addr)
	c.expect("read-ahead over a slow link", c.do(c.a, "read", func(ctx context.Context) error {
		_, err := f.ReadAt(ctx, make([]byte, 2<<20), 0)
		return err
	}), trace.Network, withData.Name+"/t0")

	c.slowCommits()
	c.expect("a command", c.do(c.b, "mkdir", func(ctx context.Context) error {
		_, err := c.b.Mkdir(ctx, rfs.RootInode, "d", 0o755, 0, 0)
		return err
	}), trace.Raft, leader)

	f = c.dirty()
	c.slowCommits()
	c.expect("the report that a close waits for", c.do(c.a, "flush", f.Close), trace.Raft, leader)

	f = c.dirty()
	c.net.Cut("anybody", c.node2().Address, 5*delay) // client a cannot write its bytes, for so long that the open is sent again
	recall := c.do(c.b, "open", func(ctx context.Context) error {
		_, err := c.b.Open(ctx, f.Inode(), client.OpenRead)
		return err
	})
	c.expect("a recall", recall, trace.Recall, "client a:1")

	c.expect("the mount's own time", c.do(c.a, "read", func(context.Context) error { time.Sleep(delay); return nil }), trace.InClient, "")

	c.a.Trace().Ended(&trace.Work{ID: 1000}, time.Microsecond, trace.Op{Name: "write", Error: "no space"})
	if got := c.ask(TraceQuery{ID: 1000}).Operations; len(got) != 1 || got[0].Error != "no space" {
		t.Errorf("the id of a fast operation that failed has %+v", got)
	}

	ids := func(q TraceQuery) (all []TraceID) {
		for _, x := range c.ask(q).Operations {
			all = append(all, x.ID)
		}
		return all
	}
	if all := ids(TraceQuery{}); len(all) != 9 || all[0] != recall {
		t.Errorf("the list has %v, want 9 with %v first", all, recall)
	}
	if all := ids(TraceQuery{Host: "B"}); len(all) != 2 {
		t.Errorf("host b has %v, want 2", all)
	}
	if all := append(ids(TraceQuery{Job: "other"}), ids(TraceQuery{Since: time.Millisecond})...); len(all) != 0 {
		t.Errorf("another job and the last millisecond have %v", all)
	}
	if got := c.ask(TraceQuery{ID: TraceID(c.a.Trace().WriteBack.ID)}); len(got.Operations) != 0 || len(got.Requests) < 3 {
		t.Errorf("the id of background work has %+v, want the daemons' requests", got)
	}
	if got := c.ask(TraceQuery{ID: 1 << 40}); cli.ExitCode(got.Missing(1<<40)) != cli.ExitNotFound {
		t.Errorf("an unknown id has %+v", got)
	}

	// A daemon that is away, or has restarted, is not taken for a slow network.
	metatest.OK(t, c.dev.StopTarget(1))
	c.expect("a daemon that is away", slowSync, trace.Unknown, "node2/t0")
	if got := c.ask(TraceQuery{}).Silent; len(got) != 1 || got[0].Name != "node2" {
		t.Errorf("the silent daemons are %v, want node2", got)
	}
	metatest.OK(t, c.dev.StartTarget(t.Context(), 1))
	c.expect("a daemon that has restarted", slowSync, trace.Unknown, "node2/t0")

	// A replica that leads no more still has its operations.
	for name := leader; name == leader; name, _ = c.leader() {
		for _, m := range status.Members {
			c.net.Cut("anybody", m.Addr.Address, 3*time.Second)
		}
		time.Sleep(5 * time.Second)
	}
	c.expect("after an election", recall, trace.Recall, "client a:1")
}
