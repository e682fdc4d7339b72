package group

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"

	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport"
)

// A ward is a group on disks that can go bad.
type ward struct {
	*cluster
	t      *testing.T
	disks  []*vfs.Disk
	listed []transport.Addr
}

// newWard returns a group whose replicas have the word "old" in a table.
func newWard(t *testing.T, n int) *ward {
	w := &ward{t: t}
	for range n {
		w.disks = append(w.disks, vfs.NewDisk(0))
	}
	w.cluster = found(t, n, func(cfg *Config) { cfg.FS, cfg.Listed = w.disks[cfg.Addr.Address[1]-'0'].Pebble(), w.listed })
	w.say("old")
	for i := range n {
		w.has(i, "old")
		metatest.OK(t, w.at(i).db.Flush())
	}
	return w
}

func (w *ward) at(i int) *member { return w.Replicas[i].R }

// end stops a replica that may have failed.
func (w *ward) end(i int) {
	w.Replicas[i].Stop()
	w.Replicas[i].Stop = func() error { return nil }
}

func killed(d *vfs.Disk) *vfs.Disk  { return d.Fork() }
func cutOff(d *vfs.Disk) *vfs.Disk  { return d.CrashClone(vfs.Crash{}, nil) }
func stopped(d *vfs.Disk) *vfs.Disk { return d }

// crash ends replicas at one moment.
func (w *ward) crash(how func(*vfs.Disk) *vfs.Disk, which ...int) {
	synctest.Wait()
	for _, i := range which {
		w.disks[i] = how(w.disks[i])
	}
	for _, i := range which {
		w.end(i)
	}
}

func (w *ward) start(which ...int) {
	for _, i := range which {
		w.Start(i, false)
	}
}

// until waits for a condition. Like a daemon, it opens the replicas again that damage stops.
func (w *ward) until(what string, ok func() bool) {
	w.t.Helper()
	w.Eventually(what, func() bool {
		for i := range w.Replicas {
			if errors.Is(w.at(i).Err(), ErrDamaged) {
				w.end(i)
				w.start(i)
			}
		}
		return ok()
	})
}

// watch lets ten election timeouts pass on the bubble's clock, and calls check meanwhile.
func (w *ward) watch(check func()) {
	over := w.CtxFor(10 * time.Second)
	w.until("end", func() bool { check(); return over.Err() != nil })
}

func (w *ward) nobodyLeads() {
	for i := range w.Replicas {
		if w.at(i).term.Load() != 0 {
			w.t.Fatalf("replica %d leads with %v", i, w.at(i).words.state().Words)
		}
	}
}

func (w *ward) says(i int, f attr.Fault) bool {
	return slices.Contains(w.at(i).Status(w.Ctx()).GetFaults(), string(f))
}

// healed waits until all replicas have the words under their old ids, and report nothing.
func (w *ward) healed(words ...string) {
	w.t.Helper()
	for i := range w.Replicas {
		w.until(fmt.Sprint("healed replica ", i), func() bool {
			m := w.at(i)
			return m.ID() == uint64(i+1) && slices.Equal(m.words.state().Words, words) &&
				m.Status(w.Ctx()).Wrong == nil
		})
	}
}

// files returns the paths of the names in a store's directory that match a pattern, the newest first.
func (w *ward) files(i int, pattern string) (paths []string) {
	for _, name := range metatest.Must[[]string](w.t)(w.disks[i].List("store")) {
		if ok, _ := path.Match(pattern, name); ok {
			paths = append(paths, "store/"+name)
		}
	}
	slices.Sort(paths)
	slices.Reverse(paths)
	return paths
}

func (w *ward) flipWord(i int, word string) {
	log := w.files(i, "*.log")[0]
	metatest.OK(w.t, w.disks[i].FlipBit(log, int64(bytes.Index(readFile(w.t, w.disks[i], log), []byte(word))), 0))
}

func (w *ward) flipTable(i int) { metatest.OK(w.t, w.disks[i].FlipBit(w.files(i, "*.sst")[0], 20, 0)) }

var results = []string{"old", "first", "second", "third", "fourth", "final"}

// withoutOne commits the results while one replica is away.
func (w *ward) withoutOne() (leader, follower, away int) {
	away = w.stopFollower()
	w.say(results[1:]...)
	return w.Leader(), 3 - w.Leader() - away, away
}

// Two replicas have some entries, and one loses them. It must not help the third to lead.
func TestALostTailElectsNobody(t *testing.T) {
	harms := map[string]func(w *ward, i int){
		"a byte of the first entry": func(w *ward, i int) { w.flipWord(i, "first") },
		"a byte of the last entry":  func(w *ward, i int) { w.flipWord(i, "final") },
		"a bad sector":              func(w *ward, i int) { w.disks[i].Spoil(w.files(i, "*.log")[0], 0, syscall.EIO) },
		"a table":                   (*ward).flipTable,
		"no log":                    func(w *ward, i int) { w.disks[i].Remove(w.files(i, "*.log")[0]) },
		"the manifest": func(w *ward, i int) {
			name := w.files(i, "MANIFEST-*")[0]
			w.disks[i].FlipBit(name, int64(len(readFile(w.t, w.disks[i], name))-1), 0)
		},
	}
	for end, how := range map[string]func(*vfs.Disk) *vfs.Disk{"stop": stopped, "kill": killed, "power cut": cutOff} {
		for name, harm := range harms {
			simnet.Run(t, end+" and "+name, func(t *testing.T) {
				w := newWard(t, 3)
				intact, bad, away := w.withoutOne()
				if name == "no log" || name == "the manifest" { // only the witness can tell, once it is flushed
					w.watch(func() {})
				}
				w.crash(how, bad, intact)
				harm(w, bad)
				w.start(bad, away)
				if w.watch(w.nobodyLeads); !w.says(bad, attr.FaultDamaged) {
					t.Error("it reports nothing")
				}
				w.start(intact)
				if w.healed(results...); w.files(bad, "damaged-*") == nil {
					t.Error("it has kept nothing")
				}
			})
		}
	}
}

// All replicas lose power in the middle of a write. Usually two are then enough. If all logs look as if a byte were
// wrong, all three are.
func TestAPowerCutNeedsNoAdmin(t *testing.T) {
	for seed := range uint64(12) {
		simnet.Run(t, fmt.Sprint(seed), func(t *testing.T) {
			w, long := newWard(t, 3), string(bytes.Repeat([]byte("torn"), 500))
			left := map[*vfs.Disk]**vfs.Disk{}
			for i, d := range w.disks {
				crash, clone := vfs.Crash{Keep: 60, Tear: 20}, new(*vfs.Disk)
				if left[d] = clone; seed == 0 {
					crash = vfs.Crash{Keep: 100}
				}
				d.OnOp(func(op vfs.Op, name string) {
					if op == vfs.OpSync && path.Ext(name) == ".log" && *clone == nil {
						*clone = d.CrashClone(crash, rand.New(rand.NewPCG(seed, uint64(i))))
					}
				})
			}
			w.say(long)
			for i := range 3 {
				w.has(i, "old", long)
			}
			w.crash(func(d *vfs.Disk) *vfs.Disk { return *left[d] }, 0, 1, 2)
			for i := 0; i < 3 && seed == 0; i++ {
				w.flipWord(i, "torn")
			}
			if w.start(0, 1); w.says(0, attr.FaultDamaged) || w.says(1, attr.FaultDamaged) {
				w.start(2)
			}
			if w.say("more"); w.leader().words.state().Words[0] != "old" || w.files(0, "damaged-?") != nil {
				t.Error("a store was given up")
			}
		})
	}
}

func TestUnsureReplicasFindMembersThatHaveMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3)
		for i := range 3 {
			w.at(i).witness.change(func(t *testimony) { t.Unsure = true })
			w.end(i)
			w.Replicas[i].Addr = w.Addr(fmt.Sprint("n", i))
		}
		w.listed = w.Addrs()
		if w.start(0, 1, 2); !w.at(0).witness.load().Unsure {
			t.Fatal("the replica is sure")
		}
		w.say("more")
		w.healed("old", "more")
	})
}

func TestTheScrubHealsTwoOfThree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3)
		a, b := w.Leader(), (w.Leader()+1)%3
		w.flipTable(a)
		metatest.OK(t, w.disks[a].Mkdir("store/foreign"))
		metatest.OK(t, w.disks[b].Spoil(w.files(b, "*.sst")[0], 0, syscall.EIO))
		w.at(a).scrubOnce()
		w.at(b).scrubOnce()
		if w.healed("old"); w.files(a, "foreign") == nil {
			t.Error("it has moved what is not its own")
		}
		for _, i := range []int{a, b} {
			if metatest.OK(t, w.at(i).checkTables()); len(w.files(i, "damaged-*")) != 1 {
				t.Errorf("it keeps %v", w.files(i, "damaged-*"))
			}
		}
	})
}

// A replica has set its store aside, and the only other one with its entries stops.
func TestAnEmptyReplicaVotesAsBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3)
		intact, bad, away := w.withoutOne()
		w.flipTable(bad)
		w.at(bad).scrubOnce()
		<-w.at(bad).Done()
		w.crash(stopped, bad, intact)
		w.start(bad, away)
		w.watch(w.nobodyLeads)
		w.end(away)
		w.start(intact)
		w.has(bad, results...)
	})
}

func TestTheScrubRunsByItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 1)
		w.flipTable(0)
		if <-w.CtxFor(2 * scrubFirst).Done(); !w.says(0, attr.FaultDamaged) {
			t.Error("it has found nothing")
		}
	})
}

func TestTheLastCopiesStay(t *testing.T) {
	for _, n := range []int{1, 3} {
		simnet.Run(t, fmt.Sprint(n), func(t *testing.T) {
			w := newWard(t, n)
			for i := range n {
				w.at(i).noteDamage(syscall.EIO)
			}
			w.at(0).readFailed(syscall.EIO)
			w.watch(func() {})
			w.at(0).readFailed(syscall.EIO) // it stops only once
			w.say("more")
			for i := range n {
				if w.has(i, "old", "more"); !w.says(i, attr.FaultDamaged) || w.files(i, "damaged-*") != nil {
					t.Errorf("replica %d says %q", i, w.at(i).Status(w.Ctx()).Wrong)
				}
			}
		})
	}
}

// The power fails at each sync between the damage and the empty store.
func TestCrashWhileSettingAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3)
		_, bad, _ := w.withoutOne()
		var mu sync.Mutex
		var clones []*vfs.Disk
		d, had, rng := w.disks[bad], w.at(bad).witness.load(), rand.New(rand.NewPCG(1, 2))
		d.OnOp(func(op vfs.Op, _ string) {
			mu.Lock()
			defer mu.Unlock()
			if op == vfs.OpSync || op == vfs.OpRename {
				clones = append(clones, d.CrashClone(vfs.Crash{Keep: 50, Tear: 50}, rng))
			}
		})
		w.at(bad).readFailed(syscall.EIO)
		w.until("new copy", func() bool { return w.at(bad).words.state().Half == secondHalf })
		w.end(bad)
		for i, clone := range clones {
			cfg := w.at(bad).cfg
			cfg.FS = clone.Pebble()
			g := metatest.Must[*Group](t)(Open(cfg))
			now := g.witness.load()
			if g.ID() != had.ID || now.reach().before(had.reach()) || !now.Promised.keeps(had.Promised) {
				t.Errorf("crash %d leaves replica %d with %+v: %s", i, g.ID(), now, g.ailment())
			}
			g.stop()
			metatest.OK(t, g.closeStore())
		}
	})
}

func TestARemovalOutlivesAPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 2)
		stays := w.Leader()
		w.ok(w.at(stays).RemoveMember(w.Ctx(), w.at(1-stays).ID()))
		w.crash(cutOff, 0, 1)
		w.start(stays)
		w.Eventually("leader", func() bool { return w.at(stays).term.Load() != 0 })
	})
}

func TestDamageOutlivesAPowerCutUntilDigestsAgree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 2)
		w.at(0).witness.change(func(t *testimony) { t.Outvoted = true })
		w.at(0).noteDamage(syscall.EIO)
		w.at(1).noteDamage(syscall.EIO)
		w.watch(func() {})
		w.crash(cutOff, 0, 1)
		w.start(0)
		if w.at(0).scrubOnce(); !w.says(0, attr.FaultDamaged) {
			t.Fatal("the replica passes for intact")
		}
		w.start(1)
		w.say("more")
		w.at(0).scrubOnce()
		w.at(1).scrubOnce()
		w.healed("old", "more")
	})
}

func TestTwoBadTablesAfterAPowerCutLoseNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3)
		leader, follower, away := w.withoutOne()
		w.crash(cutOff, leader, follower)
		w.flipTable(leader)
		w.flipTable(follower)
		w.start(leader, follower, away)
		w.watch(func() {
			if w.at(away).term.Load() != 0 && len(w.at(away).words.state().Words) < len(results) {
				t.Fatal("the replica that was away leads without the results")
			}
		})
	})
}

func TestDigests(t *testing.T) {
	for _, n := range []int{2, 3} {
		simnet.Run(t, fmt.Sprint(n), func(t *testing.T) {
			w := newWard(t, n)
			odd := w.Leader()
			metatest.OK(t, w.at(odd).db.Set([]byte{firstHalf, 'x'}, nil, pebble.Sync))
			w.at(odd).scrubOnce()
			w.watch(func() {})
			for i := range n {
				replaced := w.files(i, "damaged-*") != nil
				if replaced != (n == 3 && i == odd) || w.says(i, attr.FaultDiverged) != (n == 2) {
					t.Errorf("replica %d is replaced: %v, and says %q", i, replaced, w.at(i).Status(w.Ctx()).Wrong)
				}
			}
		})
	}
}

// Under a release without witnesses, a majority has lost committed entries. The replica that has them keeps them.
func TestADivergedReplicaSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3)
		intact, bad, away := w.withoutOne()
		w.crash(stopped, bad, intact)
		metatest.OK(t, w.disks[bad].Remove(w.files(bad, "*.log")[0]))
		metatest.OK(t, w.disks[bad].Remove("store/witness"))
		w.start(bad, away)
		w.say("other")
		w.start(intact)
		w.until("report", func() bool { return w.says(intact, attr.FaultDiverged) })
		if w.end(intact); w.files(intact, "damaged-*") != nil {
			t.Error("it has given its store up")
		}
	})
}

func TestTheLeaderReportsAStuckReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 3)
		stuck := func() bool {
			return slices.ContainsFunc(w.leader().Status(w.Ctx()).Progress, func(p *metapb.Progress) bool {
				return p.State == stateStuck
			})
		}
		hung := make(chan struct{})
		w.at((w.Leader() + 1) % 3).post(func() { <-hung })
		synctest.Wait()
		w.say("more")
		w.until("report", stuck)
		close(hung)
		w.until("end of the report", func() bool { return !stuck() })
	})
}

// The only replica does not start without the end of its log, until an admin accepts the loss.
func TestTheOnlyReplicaLosesItsTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 1)
		w.say("final")
		w.end(0)
		w.flipWord(0, "final")
		for _, accept := range []bool{false, true} {
			if _, err := Open(w.at(0).cfg); !errors.Is(err, ErrDamaged) {
				t.Fatalf("it opens with %v", err)
			}
			s := metatest.Must[*Stopped](t)(OpenStopped(w.at(0).cfg))
			if accept {
				metatest.OK(t, s.Sync())
			}
			metatest.OK(t, s.Close())
		}
		w.start(0)
		w.healed("old")
	})
}

func TestACommitIsOneFlush(t *testing.T) {
	l := newLife(t)
	defer l.close()
	metatest.OK(t, l.g.init(birth))
	syncs := 0
	l.disk.OnOp(func(op vfs.Op, _ string) {
		if op == vfs.OpSync {
			syncs++
		}
	})
	for range 20 {
		metatest.OK(t, l.g.persist(&raft.Ready{Entries: l.entries(1), MustSync: true}))
	}
	if l.disk.OnOp(nil); syncs != 20 {
		t.Errorf("20 commits take %d flushes", syncs)
	}
}

// Two of five are silent. The other two cannot vouch for a third, even if one of them still believes that it leads.
func TestSilenceGivesNoBound(t *testing.T) {
	of := func(id uint64) finding {
		return finding{report: report{Said: testimony{ID: id, Promised: promises{Term: 7}}}, leads: id == 2}
	}
	s := survey{self: 1, voters: []uint64{1, 2, 3, 4, 5}, found: map[uint64]finding{2: of(2), 3: of(3)}}
	if _, _, ok := s.bound(); ok {
		t.Error("two are enough")
	}
	s.found[4] = of(4)
	if term, _, ok := s.bound(); !ok || term != 7 {
		t.Error("a majority with its leader is not enough")
	}
}
