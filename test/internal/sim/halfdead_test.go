package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/internal/vfs"
	"rfs/node/health"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

// A ward is a story in which three nodes write and sync their files, beside a part that is half dead.
type ward struct {
	*story
	steps   [3]atomic.Int64
	endJobs func()
}

// stepPause keeps the stories cheap.
const stepPause = 500 * time.Millisecond

func tellOfWard(t *testing.T, script func(w *ward)) {
	tell(t, func(s *story) {
		ctx, cancel := context.WithCancel(s.ctx)
		w := &ward{story: s, endJobs: cancel}
		var jobs sync.WaitGroup
		defer jobs.Wait()
		defer cancel()
		for i := range w.steps {
			name := fmt.Sprint("node", i)
			a := s.actor(name)
			f, p := a.open(name, client.OpenWrite), contentOf(name, slots*stripeSize)
			jobs.Go(func() {
				for pause.For(ctx, stepPause) {
					_, err := f.WriteAt(ctx, p, 0)
					if err = errors.Join(err, f.Sync(ctx)); err != nil && ctx.Err() == nil {
						s.Errorf("%s: %v", name, err)
						return
					}
					w.steps[i].Add(1)
				}
			})
		}
		time.Sleep(2 * time.Second)
		script(w)
	})
}

// problems returns what `rfs status` says.
func (w *ward) problems() (all []string) {
	m, err := w.c.admin.RefreshMap(w.ctx)
	w.must(err)
	down, err := w.c.admin.Troubles(w.ctx)
	w.must(err)
	p := &health.Picture{Now: time.Now(), Map: m, Leads: true, Down: down, Replicas: w.c.admin.ClusterStatus(w.ctx)}
	for _, x := range health.Find(p) {
		all = append(all, x.Name+" "+x.String())
	}
	return all
}

// named wants a problem with all of the words within 15 s.
func (w *ward) named(words ...string) {
	w.Helper()
	hasAll := func(problem string) bool {
		return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(problem, word) })
	}
	for began := time.Now(); !slices.ContainsFunc(w.problems(), hasAll); time.Sleep(time.Second) {
		if time.Since(began) >= 15*time.Second {
			w.Fatalf("no problem names %q: %q", words, w.problems())
		}
	}
}

// goesOn wants 80% of the healthy rate from some nodes, 30 s after a fault.
func (w *ward) goesOn(fault time.Time, nodes ...int) {
	w.Helper()
	const steps = 10
	time.Sleep(30*time.Second - time.Since(fault))
	for _, i := range nodes {
		w.steps[i].Store(0)
	}
	time.Sleep(steps * stepPause)
	for _, i := range nodes {
		if n := w.steps[i].Load(); n < steps*8/10 {
			w.Fatalf("node%d takes %d of %d steps: %q", i, n, steps, w.problems())
		}
	}
}

func (w *ward) wantUp(n int) {
	w.Helper()
	if all := w.problems(); w.c.admin.CachedMap().UpTargets() != n {
		w.Fatalf("want %d targets up: %q", n, all)
	}
}

// victim returns a storage daemon that has slots.
func (w *ward) victim(pos int) *daemon {
	w.problems()
	id := w.c.admin.CachedMap().Pools[0].Slots[0].Members[pos]
	return w.c.stores[slices.IndexFunc(w.c.stores, func(d *daemon) bool { return d.id == id })]
}

func (w *ward) leader() string {
	for _, r := range w.c.admin.ClusterStatus(w.ctx) {
		if r.Role == "leader" {
			return strings.Split(r.Addr.Address, ":")[0]
		}
	}
	return ""
}

func TestAHalfDeadServerIsSetAside(t *testing.T) {
	for _, why := range variants("link is slow", "loses long packets") {
		t.Run(why, func(t *testing.T) {
			tellOfWard(t, func(w *ward) {
				d, began := w.victim(0), time.Now()
				if why == "link is slow" {
					w.c.net.Throttle(d.name, trickle, 0)
				} else {
					w.c.net.Narrow(d.name, 8000)
				}
				w.named(d.name, "node0")
				w.goesOn(began, 0, 1, 2)
				w.named(d.name, why)
				w.endJobs()
				since := w.c.admin.CachedMap().Target(d.id).Since
				time.Sleep(15 * targetLease)
				if w.wantUp(targets - 1); w.c.admin.CachedMap().Target(d.id).Since != since {
					w.Error("it has come back meanwhile")
				}
				w.c.net.Throttle(d.name, 0, 0)
				time.Sleep(8 * targetLease)
				w.wantUp(targets)
			})
		})
	}
}

// A client with the old map would read bytes there that others have overwritten.
func TestATargetIsFencedBeforeItIsSetAside(t *testing.T) {
	tellOfWard(t, func(w *ward) {
		d := w.victim(0)
		w.c.net.Throttle(d.name, trickle, 0)
		for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(20 * time.Millisecond) {
			m, err := w.c.admin.RefreshMap(w.ctx)
			if w.must(err); !m.IsUp(d.id) {
				if d.run.server.Barred() == nil && !d.run.fenced() {
					w.Error("it is down, and serves")
				}
				return
			}
		}
		w.Error("it stays up")
	})
}

// A slow target returns when another member of its slot dies.
func TestNoSlotLosesItsLastProtectionForSpeed(t *testing.T) {
	tellOfWard(t, func(w *ward) {
		slow, dead := w.victim(0), w.victim(1)
		for _, d := range []*daemon{slow, dead} { // no rebuild restores the protection
			w.must(w.c.admin.Maintain(w.ctx, d.node.ID, time.Hour))
		}
		w.c.net.Throttle(slow.name, trickle, 0)
		w.named(slow.name)
		w.named(slow.name, "set aside")
		dead.run.stop()
		dead.run = nil
		time.Sleep(2 * targetLease)
		if w.wantUp(targets - 1); !w.c.admin.CachedMap().IsUp(slow.id) {
			w.Error("the slow target stays down")
		}
	})
}

func TestAReplicaWithASlowDiskIsNamedAndDoesNotLead(t *testing.T) {
	for _, role := range variants("leader", "follower") {
		t.Run(role, func(t *testing.T) {
			tellOfWard(t, func(w *ward) {
				old, began := w.leader(), time.Now()
				d := w.c.metas[slices.IndexFunc(w.c.metas, func(d *daemon) bool { return (d.name == old) == (role == "leader") })]
				d.disk.OnOp(func(op vfs.Op, name string) {
					if op == vfs.OpSync && strings.HasSuffix(name, ".log") {
						time.Sleep(100 * time.Millisecond)
					}
				})
				defer d.disk.OnOp(nil)
				for i, a := 0, w.actor("login"); i < 10; i++ {
					a.put(fmt.Sprint(i), []byte{1})
					a.sync(fmt.Sprint(i))
					time.Sleep(100 * time.Millisecond)
				}
				w.named(d.name, "slow disk")
				if w.goesOn(began, 0, 1, 2); w.leader() == d.name {
					w.Errorf("%s leads", d.name)
				}
			})
		})
	}
}

func TestATargetWithASlowDiskIsSetAside(t *testing.T) {
	tellOfWard(t, func(w *ward) {
		d, began := w.victim(0), time.Now()
		d.disk.OnOp(func(op vfs.Op, name string) {
			if op == vfs.OpSync && strings.Contains(name, "/log/") { // other syncs hold a mutex, which would stop the clock
				time.Sleep(time.Second)
			}
		})
		defer d.disk.OnOp(nil)
		w.named(d.name, "node0")
		w.goesOn(began, 0, 1, 2)
		w.named(d.name, "its disk is slow")
	})
}

func TestASickClientCostsNoServer(t *testing.T) {
	t.Run("one path", func(t *testing.T) {
		tellOfWard(t, func(w *ward) {
			d, began := w.victim(0), time.Now()
			w.c.net.Cut("node0", d.name, 40*time.Second)
			w.named("path_slow", d.name, "drain node0")
			w.goesOn(began, 1, 2)
			w.wantUp(targets)
		})
	})
	t.Run("its link", func(t *testing.T) {
		tellOfWard(t, func(w *ward) {
			began := time.Now()
			w.c.net.Throttle("node0", 0, trickle/20)
			w.named("client_slow", "node0")
			w.goesOn(began, 1, 2)
			w.wantUp(targets)
		})
	})
}

func TestAServerThatAllClientsMissIsSetAside(t *testing.T) {
	tellOfWard(t, func(w *ward) {
		d, began := w.victim(0), time.Now()
		for i := range w.steps {
			w.c.net.CutOneWay(d.name, fmt.Sprint("node", i), 2*time.Minute)
		}
		w.named(d.name, "node0")
		time.Sleep(10*time.Second - time.Since(began))
		w.named(d.name, "set aside", "clients get no answer")
		w.goesOn(began, 0, 1, 2)
		w.endJobs()
		since := w.c.admin.CachedMap().Target(d.id).Since
		time.Sleep(2*time.Minute - time.Second - time.Since(began))
		w.named(d.name, "still get no connection: node0")
		if w.wantUp(targets - 1); w.c.admin.CachedMap().Target(d.id).Since != since {
			w.Error("it has come back meanwhile")
		}
		time.Sleep(40 * time.Second)
		w.wantUp(targets)
	})
}

func TestALeaderThatHostsMissHandsOver(t *testing.T) {
	tellOfWard(t, func(w *ward) {
		old, began := w.leader(), time.Now()
		for _, d := range w.c.stores {
			w.c.net.Cut(d.name, old, time.Hour)
		}
		w.named(old, "store", "could not reach it")
		w.goesOn(began, 0, 1, 2)
		w.wantUp(targets)
	})
}

// The node mounts after the fault, since a session of the simulator is shorter than a handover.
func TestANodeThatMissesOnlyTheLeaderGoesOn(t *testing.T) {
	tell(t, func(s *story) {
		w := &ward{story: s}
		old, began := w.leader(), time.Now()
		s.c.net.Cut("login", old, time.Hour)
		_, err := s.actor("login").Mkdir(s.ctx, s.dir, "new", 0o755, 0, 0)
		if s.must(err); time.Since(began) > 30*time.Second {
			s.Errorf("mkdir takes %v", time.Since(began))
		}
		w.named(old, "login", "could not reach it")
	})
}

// Each replica is missed by another host. The leadership goes round once, and then only an admin moves it.
func TestTheLeadershipDoesNotFlap(t *testing.T) {
	tell(t, func(s *story) {
		w := &ward{story: s}
		for i, d := range s.c.metas {
			s.c.net.Cut(s.c.stores[i].name, d.name, time.Hour)
		}
		term := func() uint64 {
			time.Sleep(30 * time.Second)
			return slices.MaxFunc(s.c.admin.ClusterStatus(s.ctx), func(a, b attr.ReplicaStatus) int { return int(a.Term - b.Term) }).Term
		}
		if first, second := term(), term(); first != second {
			s.Errorf("the term goes from %d to %d", first, second)
		}
		w.named(w.leader(), "store", "cannot reach it")
		for _, d := range s.c.metas {
			if s.must(s.c.admin.MoveLeader(s.ctx, d.node.Addr)); w.leader() != d.name {
				s.Errorf("%q leads instead of %s", w.leader(), d.name)
			}
		}
	})
}

// The reader learns of the change when it is back, also from another leader.
func TestASilentReaderHoldsUpNoJob(t *testing.T) {
	tell(t, func(s *story) {
		create := func(name string) {
			_, err := s.c.admin.CreateJob(s.ctx, attr.JobSpec{Name: name})
			s.must(err)
		}
		create("old")
		w, a := &ward{story: s}, s.actor("login")
		jobs, err := a.Lookup(s.ctx, rfs.RootInode, "jobs")
		s.must(err)
		has := func(name string) bool {
			_, err := a.Lookup(s.ctx, jobs.Inode, name)
			return err == nil
		}
		for range 20 {
			has("old")
			has("new")
			time.Sleep(10 * time.Millisecond)
		}
		for _, d := range s.c.metas {
			s.c.net.Cut("login", d.name, sessionLease/2)
		}
		began := time.Now()
		create("new")
		_, err = s.c.admin.EndJob(s.ctx, "old", 0)
		if s.must(err); time.Since(began) < sessionLease/4 || time.Since(began) >= sessionLease/2 {
			s.Errorf("the commands take %v", time.Since(began))
		}
		other := s.c.metas[slices.IndexFunc(s.c.metas, func(d *daemon) bool { return d.name != w.leader() })]
		s.must(s.c.admin.MoveLeader(s.ctx, other.node.Addr))
		if time.Sleep(5 * time.Second); has("old") || !has("new") {
			s.Error("the reader has the old names")
		}
	})
}

func TestASickPathBetweenServersIsNamed(t *testing.T) {
	for _, name := range variants("path_slow", "servers_cut") {
		t.Run(name, func(t *testing.T) {
			tellOfWard(t, func(w *ward) {
				a, b := w.victim(0), w.victim(int(usualScheme.K)) // b leads a slot
				if name == "servers_cut" {
					w.c.net.Cut(a.name, b.name, 35*targetLease)
				} else {
					w.c.net.ThrottlePath(b.name, a.name, trickle/5)
				}
				for _, d := range w.c.metas { // a has to compare its stripes afterwards
					w.c.net.Cut(a.name, d.name, 2*targetLease)
				}
				time.Sleep(2*targetLease - stepPause/2)
				w.endJobs() // or their next writes could leave nothing to copy
				if w.named(name, a.name, b.name); name == "path_slow" {
					w.wantUp(targets)
					return
				}
				w.named("set aside", "another server")
				time.Sleep(15 * targetLease)
				w.wantUp(targets - 1)
				time.Sleep(30 * targetLease) // the path is mended
				w.wantUp(targets)
			})
		})
	}
}

// railed is a transport that avoids a rail to one node.
type railed struct {
	transport.Transport
	to transport.Addr
}

func (r railed) SlowRails() map[transport.Addr]string {
	return map[transport.Addr]string{r.to: "mlx5_1:1 (10.0.1.1) to 10.0.1.2"}
}

// The tests of package rdma show how a transport finds such a rail.
func TestASlowRailIsNamed(t *testing.T) {
	tell(t, func(s *story) {
		w, h := &ward{story: s}, s.c.net.Boot("node0")
		d, meta := w.victim(0), s.c.metaClient(h)
		fs, err := client.New(s.ctx, client.Config{Meta: meta, Transport: railed{s.c.transport(h), d.node.Addr}, Arena: s.c.arena,
			Memory: 8 << 20, Name: "node0", Logger: s.c.log})
		s.must(err)
		defer func() { s.must(errors.Join(fs.Close(s.ctx), meta.Close(s.ctx))) }()
		w.named("rail_slow", "node0", d.name, "mlx5_1:1")
		time.Sleep(15 * time.Second)
		w.wantUp(targets)
	})
}

func TestAFlappingServerIsSetAside(t *testing.T) {
	tell(t, func(s *story) {
		w := &ward{story: s}
		d := w.victim(0)
		for range 3 {
			w.wantUp(targets)
			for _, meta := range s.c.metas {
				s.c.net.Cut(d.name, meta.name, 3*targetLease/2)
			}
			time.Sleep(4 * targetLease)
		}
		w.named(d.name, "keeps falling silent")
		time.Sleep(10 * targetLease)
		w.wantUp(targets)
	})
}
