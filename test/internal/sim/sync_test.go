package sim

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync"
	"testing"
	"time"

	"rfs/client"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

func TestSyncOutlastsAPowerCut(t *testing.T) {
	tellSeed(t, 1, placement.Version7, func(s *story) {
		const size = stripeSize + cell + 200
		a, wants, other := s.actor("a"), map[string][]byte{}, bytes.Repeat([]byte{'y'}, 100)
		for _, w := range []struct {
			name  string
			off   int
			bytes []byte
		}{{"inside", cell, other}, {"end", size - 100, other}, {"zeros", size - 100, make([]byte, 100)}, {"longer", size - 50, other}} {
			f, want := a.open(w.name, client.OpenWrite), letters(max(size, w.off+len(w.bytes)))
			_, err := f.WriteAt(s.ctx, want[:size], 0)
			s.must(errors.Join(err, f.Sync(s.ctx)))
			_, err = f.WriteAt(s.ctx, w.bytes, int64(w.off))
			s.must(errors.Join(err, f.Sync(s.ctx)))
			copy(want[w.off:], w.bytes)
			wants[w.name] = want
		}
		s.powerCut(a)
		b := s.actor("b")
		for name, want := range wants {
			b.expect(name, want)
		}
	})
}

// A sync leaves out the targets without new bytes. These may lose a fold on top of which the synced bytes lie.
func TestSyncOnTopOfAFoldOutlastsAPowerCut(t *testing.T) {
	for _, writes := range variants(20, 18, 25, 40) { // the leaders fold 16
		tellSeed(t, uint64(writes), placement.Version7, func(s *story) {
			a, want := s.actor("a"), letters(stripeSize)
			f := a.open("db", client.OpenWrite)
			_, err := f.WriteAt(s.ctx, want, 0)
			s.must(errors.Join(err, f.Sync(s.ctx)))
			for i := range writes {
				want[2*i] = '!'
				_, err = f.WriteAt(s.ctx, want[2*i:][:1], int64(2*i))
				s.must(errors.Join(err, f.Sync(s.ctx)))
			}
			s.powerCut(a)
			s.actor("b").expect("db", want)
		})
	}
}

// syncAll writes and syncs all files at the same time. Each step of a file is an append with an fsync.
func (a actor) syncAll(files map[string][][]byte) {
	var all sync.WaitGroup
	for name, steps := range files {
		f := a.open(name, client.OpenWrite|client.OpenAppend)
		all.Go(func() {
			for _, p := range steps {
				_, err := f.WriteAt(a.s.ctx, p, 0)
				if err = errors.Join(err, f.Sync(a.s.ctx)); err != nil {
					a.s.Error(name, err)
				}
			}
		})
	}
	all.Wait()
}

// After an fsync in one round trip the targets have no COMMIT, and the service takes the last bytes for unsure. All
// lose their power then, one disk never comes back, and another dies later.
func TestASyncInOneTripOutlastsAPowerCutAndDisks(t *testing.T) {
	zeros, files := make([]byte, 100), map[string][][]byte{}
	for i := range 3 { // so that each kind meets the dead disks
		for kind, steps := range map[string][][]byte{
			"new":             {letters(100)},
			"appended":        {letters(cell + 5), letters(10), letters(10)},
			"zeros at last":   {append(letters(cell+100), zeros...)},
			"folded zeros":    append([][]byte{letters(cell + 5)}, slices.Repeat([][]byte{{'x', 0}}, 16)...),
			"zeros in a cell": {slices.Concat(letters(cell-100), zeros, letters(1))},
		} {
			files[fmt.Sprint(kind, i)] = steps
		}
	}
	for _, dead := range eachTarget() {
		tell(t, func(s *story) {
			a := s.actor("a")
			a.syncAll(files)
			a.m.host.Kill(true)
			s.c.cutPower(slices.Concat(s.c.stores, s.c.metas), s.c.rand(1), 0)
			for _, d := range s.c.metas {
				s.c.startMeta(d)
			}
			for i, d := range s.c.stores {
				if i != dead {
					s.c.startStore(s.ctx, d)
				}
			}
			s.must(s.c.awaitRebuild(s.ctx, s.c.stores[dead]))
			s.must(s.c.lose(s.ctx, s.c.stores[(dead+1)%targets], s.c.rand(2)))
			b := s.actor("b")
			for name, steps := range files {
				b.expect(name, slices.Concat(steps...))
			}
		})
	}
}

// The size of such an fsync can arrive without its bytes.
func TestAWriterDiesWithinASyncInOneTrip(t *testing.T) {
	tell(t, func(s *story) {
		a, b := s.actor("a"), s.actor("b")
		f := a.open("log", client.OpenWrite|client.OpenAppend)
		_, err := f.WriteAt(s.ctx, []byte("one\n"), 0)
		s.must(errors.Join(err, f.Sync(s.ctx)))
		for _, d := range s.c.stores {
			s.c.net.Cut(a.m.host.Name, d.name, time.Hour)
		}
		_, err = f.WriteAt(s.ctx, []byte("two\n"), 0)
		s.must(err)
		go func() { _ = f.Sync(a.m.host.Life) }()
		time.Sleep(100 * time.Millisecond)
		a.m.host.Kill(true)
		if at, err := b.Getattr(s.ctx, f.Inode()); at.Size != 8 {
			t.Errorf("the service has the size %d: %v", at.Size, err)
		}
		b.expect("log", []byte("one\n"))
		b.put("log", []byte("three\n"))
		b.expect("log", []byte("one\nthree\n"))
	})
}

// Ranks sync new files in shared packs. Some go on to use their open files, and then all lose their power.
func TestFilesThatAreSyncedTogether(t *testing.T) {
	type step func(a actor, f *client.File, name string, had []byte) (has []byte, err error)
	appends := func(a actor, f *client.File, _ string, had []byte) ([]byte, error) {
		_, err := f.WriteAt(a.s.ctx, []byte("more"), int64(len(had)))
		return append(had, "more"...), errors.Join(err, f.Sync(a.s.ctx))
	}
	steps := []step{
		func(_ actor, _ *client.File, _ string, had []byte) ([]byte, error) { return had, nil },
		appends,
		func(a actor, f *client.File, _ string, had []byte) ([]byte, error) {
			_, err := f.WriteAt(a.s.ctx, []byte("!"), 0)
			had[0] = '!'
			return had, errors.Join(err, f.Sync(a.s.ctx))
		},
		func(a actor, f *client.File, _ string, had []byte) ([]byte, error) {
			return had[:3], errors.Join(f.Truncate(a.s.ctx, 3), f.Sync(a.s.ctx))
		},
		func(a actor, f *client.File, _ string, had []byte) ([]byte, error) {
			return append(had, 0, 0), errors.Join(f.Truncate(a.s.ctx, int64(len(had)+2)), f.Sync(a.s.ctx))
		},
		func(a actor, f *client.File, name string, had []byte) ([]byte, error) {
			a.expect(name, had)
			return appends(a, f, name, had)
		},
		func(a actor, f *client.File, name string, had []byte) ([]byte, error) {
			_, err := f.WriteAt(a.s.ctx, []byte("?"), 5)
			had[5] = '?'
			a.s.actor("reader").expect(name, had)
			return had, errors.Join(err, f.Sync(a.s.ctx))
		},
		func(a actor, _ *client.File, name string, _ []byte) ([]byte, error) {
			dir, err := a.Walk(a.s.ctx, "/d/"+path.Dir(name))
			a.s.must(err)
			_, err = a.Unlink(a.s.ctx, dir.Inode, path.Base(name))
			return nil, errors.Join(err, a.SyncDir(a.s.ctx, dir.Inode))
		},
	}
	for _, overwrites := range variants(false, true) {
		tellSeed(t, 2, placement.Version9, func(s *story) {
			a, wants := s.actor("a"), map[string][]byte{}
			isUnpacked := func(f *client.File) bool {
				at, err := a.Getattr(s.ctx, f.Inode())
				return err != nil || at.Place.Pack == 0
			}
			for round, packed := 0, false; !packed; round++ {
				if round == 30 {
					s.Fatal("no round has put all its files into packs; they are overwritten:", overwrites)
				}
				files := a.syncTogether(fmt.Sprint(round), len(steps), overwrites)
				packed = !slices.ContainsFunc(files, isUnpacked)
				for i, f := range files {
					name := fmt.Sprint(round, "/", i)
					var err error
					if wants[name] = numbered(i); packed {
						wants[name], err = steps[i](a, f, name, wants[name])
					} else {
						err = f.Close(s.ctx)
					}
					s.must(err)
				}
			}
			s.powerCut(a)
			b := s.actor("b")
			for _, name := range slices.Sorted(maps.Keys(wants)) {
				if wants[name] != nil {
					b.expect(name, wants[name])
				}
			}
		})
	}
}

func numbered(file int) []byte { return bytes.Repeat(fmt.Append(nil, file, ","), 100) }

// syncTogether writes and syncs n numbered files in a new directory at once, and leaves them open.
func (a actor) syncTogether(dir string, n int, overwrites bool) []*client.File {
	s, files := a.s, make([]*client.File, n)
	d, err := a.Mkdir(s.ctx, s.dir, dir, 0o755, 0, 0)
	s.must(err)
	for i := range files {
		files[i], _, err = a.Create(s.ctx, d.Inode, fmt.Sprint(i), attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		if s.must(err); overwrites {
			_, err = files[i].WriteAt(s.ctx, letters(1000), 0)
			s.must(errors.Join(err, files[i].Close(s.ctx)))
		}
	}
	if overwrites {
		s.must(a.SyncDir(s.ctx, d.Inode))
		for i, f := range files {
			files[i], err = a.Open(s.ctx, f.Inode(), client.OpenWrite|client.OpenTruncate)
			s.must(err)
		}
	}
	var all sync.WaitGroup
	for i, f := range files {
		all.Go(func() {
			_, err := f.WriteAt(s.ctx, numbered(i), 0)
			if err = errors.Join(err, f.Sync(s.ctx)); err != nil {
				s.Error(err)
			}
		})
	}
	all.Wait()
	return files
}
