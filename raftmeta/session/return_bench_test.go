package session

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// BenchmarkNodeReturns has a node of ten targets, with a tenth or a hundredth of all data, leave and return while
// clients follow the map. Each target reports its slots four at a time, as one does that has missed little.
func BenchmarkNodeReturns(b *testing.B) {
	for _, targets := range []int{100, 1000} {
		for _, clients := range []int{1, 100, 1000} {
			b.Run(fmt.Sprintf("targets=%d/clients=%d", targets, clients), func(b *testing.B) {
				c := newCluster(b, 3, nil)
				admin := c.client()
				metatest.Must[rfs.UUID](b)(admin.ClusterInit(c.Ctx()))
				node := newSite(b, c, admin, targets)
				var bytes, answers atomic.Int64
				tap := metatest.Tap(c.Transport("reader"), func(_ transport.Addr, call metatest.Call) metatest.Call {
					return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
						r, err := call(ctx, op, hdr, src, dst)
						req := new(metapb.Request)
						if err == nil && op == wire.OpMeta && proto.Unmarshal(hdr, req) == nil && req.GetQuery().GetGetMap() != nil {
							bytes.Add(int64(len(r.Header) + r.Pushed))
							answers.Add(1)
						}
						return r, err
					}
				})
				var readers []*Client
				for range clients {
					cl := metatest.Must[*Client](b)(NewClient(Config{Replicas: c.Addrs(), Cluster: metatest.ClusterID, Transport: tap, Arena: c.Arena}))
					defer cl.Close(c.Ctx())
					metatest.Must[rfs.SessionID](b)(cl.OpenSession(c.Ctx(), "reader", attr.Events{}))
					readers = append(readers, cl)
				}
				follow := func() rfs.Epoch {
					m := metatest.Must[*placement.Map](b)(admin.RefreshMap(c.Ctx()))
					for _, cl := range readers {
						metatest.Must[*placement.Map](b)(cl.Map(c.Ctx(), m.Epoch))
					}
					return m.Epoch
				}
				first := follow()
				bytes.Store(0)
				answers.Store(0)
				var began, ended syscall.Rusage
				metatest.OK(b, syscall.Getrusage(syscall.RUSAGE_SELF, &began))
				for b.Loop() {
					var failed []attr.TargetReport
					for _, t := range node {
						failed = append(failed, attr.TargetReport{Target: t.ID, Failed: true})
					}
					metatest.Must[attr.HeartbeatReply](b)(admin.Heartbeat(c.Ctx(), node[0].Node, failed, 0))
					follow()
					var back sync.WaitGroup
					for _, t := range node {
						back.Go(func() { comeBack(b, c.Ctx(), admin, t) })
					}
					back.Wait()
				}
				last := follow()
				metatest.OK(b, syscall.Getrusage(syscall.RUSAGE_SELF, &ended))
				cpu := time.Duration(ended.Utime.Nano() + ended.Stime.Nano() - began.Utime.Nano() - began.Stime.Nano())
				n := float64(b.N)
				b.ReportMetric(float64(last-first)/n, "epochs")
				b.ReportMetric(float64(bytes.Load())/n/float64(clients), "B/client")
				b.ReportMetric(float64(answers.Load())/n/float64(clients), "fetches/client")
				b.ReportMetric(cpu.Seconds()*1000/n, "cpu-ms")
			})
		}
	}
}

// comeBack registers a target and reports its slots in sync, those that are ready during a report together.
func comeBack(b *testing.B, ctx context.Context, admin *Client, t placement.Target) {
	metatest.OK(b, admin.RegisterTarget(ctx, t, true))
	m := metatest.Must[*placement.Map](b)(admin.RefreshMap(ctx))
	ready := make(chan placement.SlotEpoch, len(m.Pools[0].Slots))
	go func() {
		defer close(ready)
		for i := range m.Pools[0].Slots {
			if s := &m.Pools[0].Slots[i]; s.Index(t.ID) >= 0 {
				time.Sleep(2 * time.Millisecond) // the comparison with the other members
				ready <- placement.SlotEpoch{Slot: s.ID}
			}
		}
	}()
	for x := range ready {
		batch := []placement.SlotEpoch{x}
		for len(ready) > 0 {
			batch = append(batch, <-ready)
		}
		for len(batch) > 0 {
			var left []placement.SlotEpoch
			for _, x := range batch {
				if s := &m.Pools[0].Slots[x.Slot]; s.Index(t.ID) >= 0 && s.Syncing.Has(uint8(s.Index(t.ID))) {
					left = append(left, placement.SlotEpoch{Pool: m.Pools[0].ID, Slot: s.ID, Epoch: s.Epoch})
				}
			}
			if batch = left; len(batch) > 0 {
				e := metatest.Must[rfs.Epoch](b)(admin.SlotsSynced(ctx, t.ID, batch))
				m = metatest.Must[*placement.Map](b)(admin.Map(ctx, e))
			}
		}
	}
}

// newSite adds so many targets, ten a node, and a pool. It returns the targets of the first node.
func newSite(b *testing.B, c *cluster, admin *Client, targets int) (node []placement.Target) {
	for i := range targets {
		n := placement.Node{ID: rfs.UUID{2, byte(i / 10)}, Name: fmt.Sprint("n", i/10), Domain: fmt.Sprintf("r%d/n%d", i/100, i/10), Addr: placement.Addr{Network: "unix", Address: "none"}}
		if i%10 == 0 {
			metatest.OK(b, admin.RegisterNode(c.Ctx(), n))
		}
		t := placement.Target{ID: rfs.UUID{1, byte(i), byte(i >> 8)}, Node: n.ID, Name: fmt.Sprint("t", i), Capacity: 1 << 40}
		metatest.OK(b, admin.RegisterTarget(c.Ctx(), t, true))
		if i < 10 {
			node = append(node, t)
		}
	}
	metatest.Must[rfs.PoolID](b)(admin.CreatePool(c.Ctx(), attr.PoolSpec{Name: "p", Scheme: placement.Scheme{K: 4, M: 2}}))
	return node
}

// BenchmarkNodeDrains has all other targets take over the positions of a node of ten targets. Each position takes 2
// ms.
func BenchmarkNodeDrains(b *testing.B) {
	c := newCluster(b, 3, nil)
	admin := c.client()
	metatest.Must[rfs.UUID](b)(admin.ClusterInit(c.Ctx()))
	node := newSite(b, c, admin, 100)
	first := metatest.Must[*placement.Map](b)(admin.RefreshMap(c.Ctx()))
	positions := 0
	for _, t := range node {
		positions += first.Positions(t.ID)
		metatest.OK(b, admin.Drain(c.Ctx(), t.ID, false))
	}
	var others sync.WaitGroup
	for _, t := range first.Targets {
		others.Go(func() { takeOver(b, c.CtxFor(time.Hour), admin, t.ID, node) })
	}
	others.Wait()
	last := metatest.Must[*placement.Map](b)(admin.RefreshMap(c.Ctx()))
	b.ReportMetric(float64(last.Epoch-first.Epoch), "epochs")
	b.ReportMetric(float64(positions), "positions")
}

// takeOver reports the positions that move to a target, until the node has none.
func takeOver(b *testing.B, ctx context.Context, admin *Client, id rfs.TargetID, node []placement.Target) {
	for m := metatest.Must[*placement.Map](b)(admin.Map(ctx, 0)); ; {
		var ready []placement.SlotEpoch
		for _, s := range m.Pools[0].Slots {
			if s.IncomingIndex(id) >= 0 {
				ready = append(ready, placement.SlotEpoch{Pool: m.Pools[0].ID, Slot: s.ID, Epoch: s.Epoch})
			}
		}
		next := m.Epoch + 1
		switch {
		case len(ready) > 0:
			time.Sleep(2 * time.Millisecond)
			next = metatest.Must[rfs.Epoch](b)(admin.SlotsSynced(ctx, id, ready[:1]))
		case !slices.ContainsFunc(node, func(t placement.Target) bool { return m.Positions(t.ID) > 0 }):
			return
		}
		m = metatest.Must[*placement.Map](b)(admin.Map(ctx, next))
	}
}

// BenchmarkFirstMaps has 1 000 new clients fetch the map of a site of 1 000 targets.
func BenchmarkFirstMaps(b *testing.B) {
	const clients = 1000
	c := newCluster(b, 3, nil)
	admin := c.client()
	metatest.Must[rfs.UUID](b)(admin.ClusterInit(c.Ctx()))
	newSite(b, c, admin, 1000)
	leader := c.Replicas[c.Leader()].Addr
	var fromLeader, fromOthers atomic.Int64
	tap := metatest.Tap(c.Transport("reader"), func(a transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			r, err := call(ctx, op, hdr, src, dst)
			if a == leader {
				fromLeader.Add(int64(len(r.Header) + r.Pushed))
			} else {
				fromOthers.Add(int64(len(r.Header) + r.Pushed))
			}
			return r, err
		}
	})
	for b.Loop() {
		var starts sync.WaitGroup
		free := make(chan struct{}, 24) // all share the memory of one arena
		for range clients {
			free <- struct{}{}
			starts.Go(func() {
				defer func() { <-free }()
				cl := metatest.Must[*Client](b)(NewClient(Config{Replicas: c.Addrs(), Cluster: metatest.ClusterID, Transport: tap, Arena: c.Arena}))
				metatest.Must[*placement.Map](b)(cl.RefreshMap(c.Ctx()))
				metatest.OK(b, cl.Close(c.Ctx()))
			})
		}
		starts.Wait()
	}
	b.ReportMetric(float64(fromLeader.Load())/1000/clients/float64(b.N), "KB-leader/client")
	b.ReportMetric(float64(fromOthers.Load())/1000/clients/float64(b.N), "KB-others/client")
}
