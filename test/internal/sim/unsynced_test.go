package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// untilFlushed is the simulated time after which the service knows that the targets have flushed.
const untilFlushed = 20 * time.Second

// crashTargets makes all targets lose what they have not flushed. The metadata service and the sessions go on.
func (s *story) crashTargets() {
	s.c.cutPower(s.c.stores, s.c.rand(1), 0)
	s.must(s.c.heal(s.ctx))
}

// cutFromTargets keeps a client from sending lost writes again for some time.
func (a actor) cutFromTargets(d time.Duration) {
	for _, x := range a.s.c.stores {
		a.s.c.net.Cut(a.m.host.Name, x.name, d)
	}
}

func (s *story) flushAt(f *client.File, p []byte, off int64) {
	s.Helper()
	_, err := f.WriteAt(s.ctx, p, off)
	s.must(errors.Join(err, f.Flush(s.ctx)))
}

func (s *story) syncFailsOnce(f interface{ Sync(context.Context) error }) {
	s.Helper()
	if err := f.Sync(s.ctx); !errors.Is(err, rfs.ErrUnavailable) {
		s.Errorf("fsync of lost bytes: %v", err)
	}
	s.must(f.Sync(s.ctx))
}

func TestFsyncFailsForTheLostWritesOfAnotherClient(t *testing.T) {
	for _, writer := range variants("closes first", "closes later", "stays", "syncs") {
		t.Run(writer, func(t *testing.T) {
			tell(t, func(s *story) {
				a, b, c := s.actor("a"), s.actor("b"), s.actor("c")
				a.put("f", letters(stripeSize))
				time.Sleep(untilFlushed)
				f, g, h := a.open("f", client.OpenWrite), b.open("f", client.OpenWrite), c.open("f", client.OpenWrite)
				if s.flushAt(f, []byte("new"), cell); writer == "closes first" {
					s.must(f.Close(s.ctx))
				}
				s.crashTargets()
				time.Sleep(untilFlushed) // a later flush does not make up for the loss
				switch writer {
				case "closes later":
					s.must(f.Close(s.ctx))
				case "syncs":
					s.syncFailsOnce(f)
				}
				b.putAt("f", []byte("new"), 0)
				s.syncFailsOnce(g)
				s.syncFailsOnce(h)
				s.actor("later").sync("f")
			})
		})
	}
}

// A close syncs the writes behind a hole. If that fails, the next sync finds none of them left, and succeeds.
func TestFsyncFailsAfterACloseHasMetTheLoss(t *testing.T) {
	for _, writerSyncs := range []bool{false, true} {
		tell(t, func(s *story) {
			a := s.actor("a")
			f := a.open("f", client.OpenWrite)
			s.flushAt(f, letters(cell), stripeSize)
			s.must(f.Sync(s.ctx))
			time.Sleep(untilFlushed)
			_, err := f.WriteAt(s.ctx, letters(stripeSize), 3*stripeSize)
			s.must(err)
			time.Sleep(100 * time.Millisecond)
			s.crashTargets()
			if err := f.Flush(s.ctx); !errors.Is(err, rfs.ErrUnavailable) {
				t.Errorf("the close of lost bytes: %v", err)
			}
			if !writerSyncs {
				s.must(f.Close(s.ctx))
				f = s.actor("b").open("f", client.OpenRead)
			}
			s.syncFailsOnce(f)
			s.actor("later").sync("f")
		})
	}
}

// The client has forgotten its changes by the time that it syncs them.
func TestSyncFilesFailsLongAfterALoss(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		f := a.open("f", client.OpenWrite)
		s.flushAt(f, letters(2*stripeSize), 0)
		s.must(errors.Join(f.Close(s.ctx), a.SyncDir(s.ctx, s.dir)))
		a.cutFromTargets(90 * time.Second)
		s.crashTargets()
		time.Sleep(90 * time.Second)
		if err := a.SyncFiles(s.ctx, []rfs.InodeID{f.Inode()}); !errors.Is(err, rfs.ErrUnavailable) {
			t.Errorf("the sync of lost bytes: %v", err)
		}
	})
}

// The leader has not probed the source yet.
func TestNoCloneOfLostWrites(t *testing.T) {
	tell(t, func(s *story) {
		a, b := s.actor("a"), s.actor("b")
		a.put("f", letters(2*stripeSize))
		s.must(a.SyncDir(s.ctx, s.dir))
		a.cutFromTargets(time.Minute)
		s.crashTargets()
		clone := b.open("clone", client.OpenWrite)
		_, err := b.open("f", client.OpenRead).CloneRange(s.ctx, 0, clone, 0, 2*stripeSize)
		if !errors.Is(err, rfs.ErrUnsupported) {
			t.Errorf("a clone, whose fsync would succeed: %v", err)
		}
	})
}

// close(2) returns before the mount has reported the file.
func TestFsyncFailsForTheLostWritesOfADeadClient(t *testing.T) {
	tell(t, func(s *story) {
		write := func(name string) actor {
			a := s.actor(name)
			f := a.open(name, client.OpenWrite)
			s.must(a.SyncDir(s.ctx, s.dir))
			s.flushAt(f, letters(2*stripeSize), 0)
			return a
		}
		s.powerCut(write("lost"))
		b := s.actor("b")
		s.syncFailsOnce(b.open("lost", client.OpenWrite))
		write("whole").m.host.Kill(true)
		b.sync("whole")
	})
}

// The targets lose an overwrite while a client has no session.
func TestFsyncFailsForLossesBeforeANewSession(t *testing.T) {
	for _, who := range variants("it syncs", "it closes", "another wrote") {
		t.Run(who, func(t *testing.T) {
			tell(t, func(s *story) {
				r, end := s.returner("r", 0)
				defer end()
				f, b := r.busy(), s.actor("b")
				s.must(f.Sync(s.ctx))
				time.Sleep(untilFlushed)
				if who == "another wrote" {
					b.putAt("r", []byte("new"), 0)
				} else {
					_, err := f.WriteAt(s.ctx, []byte("new"), 0)
					s.must(errors.Join(err, f.Flush(s.ctx)))
				}
				r.leave()
				if s.crashTargets(); who == "another wrote" {
					s.syncFailsOnce(b.open("r", client.OpenRead))
				}
				time.Sleep(2 * awayTime)
				if who == "it closes" {
					s.must(f.Close(s.ctx))
					s.syncFailsOnce(b.open("r", client.OpenRead))
				} else {
					s.syncFailsOnce(f)
				}
			})
		})
	}
}

// dieInAnOutage ends the session of f's writer while the only targets with its 100 bytes are down, and spares have taken
// their places.
func (s *story) dieInAnOutage() {
	spec := attr.PoolSpec{Name: "copies", Scheme: placement.Scheme{K: 1, M: 2}, Slots: 1, Unit: stripeSize, Cell: cell}
	pool, err := s.c.admin.CreatePool(s.ctx, spec)
	a := s.actor("a")
	s.must(errors.Join(err, a.m.meta.(*session.Client).SetPool(s.ctx, s.dir, pool)))
	m, err := s.c.admin.RefreshMap(s.ctx)
	f := a.open("f", client.OpenWrite)
	s.must(errors.Join(err, a.SyncDir(s.ctx, s.dir)))
	s.flushAt(f, letters(100), 0)
	a.m.host.Kill(true)
	members := slices.DeleteFunc(slices.Clone(s.c.stores), func(d *daemon) bool { return !m.Pool(pool).Slots[0].Names(d.id) })
	for _, d := range members {
		s.must(d.run.store.Sync(s.ctx))
	}
	s.c.cutPower(members[:2], s.c.rand(1), 0)
	time.Sleep(targetLease / 2)
	s.c.cutPower(members[2:], s.c.rand(1), 0)
	time.Sleep(time.Minute)
}

func TestADeadWritersSizeWaitsForTheTargets(t *testing.T) {
	tell(t, func(s *story) {
		s.dieInAnOutage()
		s.must(s.c.heal(s.ctx))
		s.actor("b").expect("f", letters(100))
	})
}

func TestATruncationCutsBytesWhoseSizeIsNotRecovered(t *testing.T) {
	tell(t, func(s *story) {
		s.dieInAnOutage()
		f, done := s.actor("b").open("f", client.OpenWrite), make(chan error)
		go func() { done <- errors.Join(f.Truncate(s.ctx, 10), f.Close(s.ctx)) }()
		time.Sleep(time.Second)
		s.must(errors.Join(s.c.heal(s.ctx), <-done))
		time.Sleep(time.Minute)
		s.actor("c").expect("f", letters(10))
	})
}

// A stat has published bytes that the dead writer had not sent. Its recovery waits for the slots that the file does not use.
func TestAWriteBeforeTheRecoveryVouchesForNoUnsentBytes(t *testing.T) {
	tell(t, func(s *story) {
		spec := attr.PoolSpec{Name: "copies", Scheme: placement.Scheme{K: 1, M: 1}, Slots: 8, Unit: stripeSize, Cell: cell}
		pool, err := s.c.admin.CreatePool(s.ctx, spec)
		a, b := s.actor("a"), s.actor("b")
		s.must(errors.Join(err, a.m.meta.(*session.Client).SetPool(s.ctx, s.dir, pool)))
		f := a.open("f", client.OpenWrite)
		s.flushAt(f, letters(100), 0)
		s.must(f.Sync(s.ctx))
		a.cutFromTargets(time.Hour)
		_, err = f.WriteAt(s.ctx, letters(100), 100)
		s.must(err)
		at, err := b.Getattr(s.ctx, f.Inode())
		s.must(err)
		a.m.host.Kill(true)
		_, slot, err := a.Map().Slot(at.Layout, 0)
		s.must(err)
		s.c.cutPower(slices.DeleteFunc(slices.Clone(s.c.stores), func(d *daemon) bool { return slot.Names(d.id) }), s.c.rand(1), 0)
		done := make(chan struct{})
		go func() { defer close(done); b.putAt("f", letters(10), 0) }()
		time.Sleep(2 * time.Minute)
		s.must(s.c.heal(s.ctx))
		<-done
		s.actor("c").expect("f", letters(100))
	})
}

func TestFsyncFailsOnlyForFilesWithUnsyncedWrites(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		a.put("flushed", letters(stripeSize))
		time.Sleep(untilFlushed)
		synced, unreported := a.open("synced", client.OpenWrite), a.open("unreported", client.OpenWrite)
		s.flushAt(synced, letters(stripeSize), 0)
		s.must(errors.Join(synced.Sync(s.ctx), synced.Close(s.ctx)))
		s.flushAt(unreported, letters(100), 0)
		a.put("emptied", letters(stripeSize))
		lost := a.putAll()
		s.crashTargets()
		time.Sleep(untilFlushed)
		s.must(unreported.Close(s.ctx))
		lost["unreported"] = nil
		time.Sleep(untilFlushed)
		s.powerCut(a) // the service remembers over a restart, and over another loss
		b := s.actor("b")
		b.sync("flushed")
		b.sync("synced")
		s.must(b.open("emptied", client.OpenTruncate).Sync(s.ctx))
		for name := range lost {
			f := b.open(name, client.OpenRead)
			s.syncFailsOnce(f)
			s.must(f.Close(s.ctx))
			b.sync(name)
		}
	})
}

func TestNoWriteIsSentAgainOverAnotherClientsChange(t *testing.T) {
	for _, change := range variants("truncation", "write") {
		t.Run(change, func(t *testing.T) {
			tell(t, func(s *story) {
				slow, fast := s.slowAndFast()
				want := letters(2 * stripeSize)
				slow.put("f", want)
				time.Sleep(untilFlushed)
				fast.open("f", client.OpenRead)
				fast.putAt("f", bytes.Repeat([]byte{'y'}, stripeSize), stripeSize)
				fast.cutFromTargets(30 * time.Second)
				s.crashTargets()
				f := slow.open("f", client.OpenWrite)
				if change == "write" {
					want[stripeSize] = 'z'
					s.flushAt(f, []byte{'z'}, stripeSize)
				} else {
					clear(want[1:])
					s.must(errors.Join(f.Truncate(s.ctx, 1), f.Truncate(s.ctx, 2*stripeSize)))
				}
				_, err := f.Setattr(s.ctx, attr.SetAttr{Mtime: new(int64(1))})
				_ = f.Sync(s.ctx) // reports the loss
				s.must(errors.Join(err, f.Sync(s.ctx), f.Close(s.ctx)))
				time.Sleep(time.Minute)
				s.actor("c").expect("f", want)
			})
		})
	}
}

// loseAppend leaves a file with 100 bytes on the targets and a size of 200. Its writer is back after 30 s.
func (s *story) loseAppend() (writer actor) {
	a := s.actor("a")
	f := a.open("f", client.OpenWrite)
	s.flushAt(f, letters(100), 0)
	s.must(f.Sync(s.ctx))
	s.flushAt(f, letters(100), 100)
	s.must(f.Close(s.ctx))
	a.cutFromTargets(30 * time.Second)
	s.crashTargets()
	return a
}

func TestAReaderNeverTruncatesAFile(t *testing.T) {
	tell(t, func(s *story) {
		a, b := s.loseAppend(), s.actor("b")
		b.expect("f", letters(100))
		if at, err := a.Lookup(s.ctx, s.dir, "f"); err != nil || at.Size != 200 {
			t.Errorf("after a read the size is %d: %v", at.Size, err)
		}
		time.Sleep(time.Minute)
		b.expect("f", letters(200))
	})
}

// The targets fold the punch into the stripe, and then no longer store the zeros.
func TestALostAppendCutsNoSyncedZeros(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		a.put("f", letters(3*cell))
		f := a.open("f", client.OpenWrite)
		s.must(errors.Join(f.Punch(s.ctx, 100, 3*cell-100), f.Sync(s.ctx), f.Close(s.ctx)))
		time.Sleep(2 * time.Minute)
		a.put("f", letters(100))
		s.must(a.SyncDir(s.ctx, s.dir))
		s.powerCut(a)
		b, want := s.actor("b"), append(letters(100), make([]byte, 3*cell-100)...)
		b.expect("f", want)
		b.put("f", []byte("more"))
		s.actor("c").expect("f", append(want, "more"...))
	})
}

func TestAPunchMakesNoZerosOfALostAppend(t *testing.T) {
	tell(t, func(s *story) {
		s.loseAppend().m.host.Kill(true)
		f := s.actor("b").open("f", client.OpenWrite)
		s.must(errors.Join(f.Punch(s.ctx, 0, 1), f.Close(s.ctx)))
		s.actor("c").expect("f", append([]byte{0}, letters(99)...))
	})
}

// replace saves a file as programs do that never sync.
func (a actor) replace(name string, p []byte) {
	a.put("tmp", p)
	a.s.must(a.Rename(a.s.ctx, a.s.dir, "tmp", a.s.dir, name, 0))
}

// The client gives the names of the new files out after 30 s, and dies with their bytes.
func TestARenameLeavesTheOldFileIfTheNewBytesNeverArrive(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		old := a.putAll()
		a.replace("f0", letters(100))
		time.Sleep(untilFlushed)
		a.put("warm", letters(1))
		a.put("warmer", letters(1))
		a.cutFromTargets(time.Hour)
		a.replace("f4", letters(50))
		time.Sleep(time.Minute)
		a.m.host.Kill(true)
		time.Sleep(time.Minute)
		s.actor("b").expect("f4", old["f4"])
	})
}

func TestARenameWaitsForBytesThatTheirNameHasOvertaken(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		old := a.putAll()
		time.Sleep(untilFlushed)
		a.put("warm", letters(1))
		a.put("warmer", letters(1))
		a.cutFromTargets(time.Hour)
		a.put("tmp", letters(50))
		time.Sleep(time.Minute)
		from, err := a.Lookup(s.ctx, s.dir, "tmp")
		s.must(err)
		to, err := a.Lookup(s.ctx, s.dir, "f4")
		s.must(err)
		ctx := session.WithChecked(a.m.host.Life, session.Checked{Inode: from.Inode, New: to.Inode})
		go func() { _ = a.Rename(ctx, s.dir, "tmp", s.dir, "f4", 0) }() // it fails when a dies
		time.Sleep(10 * time.Second)
		a.m.host.Kill(true)
		time.Sleep(time.Minute)
		s.actor("b").expect("f4", old["f4"])
	})
}

func TestARenameLeavesOldOrNewAfterAPowerCut(t *testing.T) {
	for _, then := range variants("lost", "lost twice", "synced", "synced and lost", "flushed", "sent again") {
		t.Run(then, func(t *testing.T) {
			tell(t, func(s *story) {
				a := s.actor("a")
				old := a.putAll()
				time.Sleep(untilFlushed)
				replaceAll := func(with byte) map[string][]byte {
					all := map[string][]byte{}
					for i := range len(old) {
						name := fmt.Sprint("f", i)
						all[name] = bytes.Repeat([]byte{with}, len(old[name]))
						a.replace(name, all[name])
					}
					s.must(a.SyncDir(s.ctx, s.dir))
					return all
				}
				may, dying := []map[string][]byte{replaceAll('N')}, []actor{a} // the durable contents come first
				switch then {
				case "lost", "lost twice":
					may = slices.Insert(may, 0, old)
				case "synced", "synced and lost":
					for i := range len(old) {
						a.sync(fmt.Sprint("f", i))
					}
				case "flushed":
					time.Sleep(untilFlushed)
				case "sent again":
					dying = nil
				}
				if then == "lost twice" || then == "synced and lost" {
					may = append(may, replaceAll('O'))
				}
				s.powerCut(dying...)
				b, durable := s.actor("b"), 0
				for name := range old {
					got, err := b.get(name)
					i := slices.IndexFunc(may, func(all map[string][]byte) bool { return bytes.Equal(all[name], got) })
					if err != nil || i < 0 {
						t.Errorf("%s has %d bytes, which begin with %.1q: %v", name, len(got), got, err)
					} else if i == 0 && len(may) > 1 {
						durable++
						s.syncFailsOnce(b.open(name, client.OpenRead))
					}
				}
				if len(may) > 1 && durable == 0 {
					t.Error("the power cut has lost nothing")
				}
				s.must(s.c.deleted(s.ctx))
			})
		})
	}
}

// The rename comes between a mount's FLUSH and RELEASE, and the new file has a synced beginning.
func TestARenameThatIsTakenBackKeepsSyncedBytes(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		a.put("f", []byte("old"))
		a.sync("f")
		old, err := a.Lookup(s.ctx, s.dir, "f")
		f := a.open("tmp", client.OpenWrite)
		s.flushAt(f, letters(100), 0)
		s.must(errors.Join(err, f.Sync(s.ctx)))
		s.flushAt(f, letters(100), 100)
		ctx := session.WithChecked(s.ctx, session.Checked{Inode: f.Inode(), New: old.Inode})
		s.must(errors.Join(a.Rename(ctx, s.dir, "tmp", s.dir, "f", 0), a.SyncDir(s.ctx, s.dir)))
		s.powerCut(a)
		b := s.actor("b")
		b.expect("f", []byte("old"))
		b.expect(fmt.Sprint("f.damaged-", uint64(f.Inode())), letters(100))
	})
}
