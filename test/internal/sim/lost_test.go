package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

func letters(n int) []byte { return bytes.Repeat([]byte{'x'}, n) }

// putAt writes p at an offset of a file, and closes it.
func (a actor) putAt(name string, p []byte, off int64) {
	a.s.Helper()
	f := a.open(name, client.OpenWrite)
	_, err := f.WriteAt(a.s.ctx, p, off)
	a.s.must(errors.Join(err, f.Close(a.s.ctx)))
}

// expectNoZeros checks that each read of a file fails, or returns the bytes of want.
func (a actor) expectNoZeros(name string, want []byte) {
	a.s.Helper()
	f, p := a.open(name, client.OpenRead), make([]byte, cell/2)
	for off := 0; off < len(want); off += len(p) {
		n, err := f.ReadAt(a.s.ctx, p, int64(off))
		if errors.Is(err, rfs.ErrCorrupt) {
			continue
		}
		if err != nil && !errors.Is(err, io.EOF) || !bytes.HasPrefix(want[off:], p[:n]) {
			a.s.Errorf("%s has %d zeros among %d bytes at %d: %v", name, bytes.Count(p[:n], []byte{0}), n, off, err)
		}
	}
}

func TestClosedFilesGetNoZerosByAPowerCut(t *testing.T) {
	writes := map[string]func(a, b actor) (want []byte){
		"behind a hole": func(a, _ actor) []byte {
			a.putAt("f", letters(stripeSize), stripeSize+5)
			return slices.Concat(make([]byte, stripeSize+5), letters(stripeSize))
		},
		"the second half first": func(a, b actor) []byte {
			b.putAt("f", letters(stripeSize), stripeSize)
			a.putAt("f", letters(stripeSize), 0)
			return letters(2 * stripeSize)
		},
		"records by turns": func(a, b actor) []byte {
			files := []*client.File{a.open("f", client.OpenWrite), b.open("f", client.OpenWrite)}
			for i := range 3 * stripeSize / 1024 {
				_, err := files[i%2].WriteAt(a.s.ctx, letters(1024), int64(i*1024))
				a.s.must(err)
			}
			a.s.must(errors.Join(files[0].Close(a.s.ctx), files[1].Close(a.s.ctx)))
			return letters(3 * stripeSize)
		},
		"an append into the next stripe": func(a, b actor) []byte {
			a.put("f", letters(stripeSize-100))
			a.sync("f")
			a.put("f", letters(100))
			b.put("f", letters(100))
			return letters(stripeSize + 100)
		},
		"an append that ends with zeros": func(a, _ actor) []byte {
			more := append(letters(1), make([]byte, stripeSize-cell-2)...)
			a.put("f", letters(cell+1))
			a.sync("f")
			a.put("f", more)
			return append(letters(cell+1), more...)
		},
		"an append, then a new header": func(a, _ actor) []byte {
			a.put("f", letters(2*cell+1))
			a.sync("f")
			a.put("f", letters(100))
			a.putAt("f", letters(10), 0)
			return letters(2*cell + 101)
		},
	}
	for _, name := range variants(slices.Sorted(maps.Keys(writes))...) {
		t.Run(name, func(t *testing.T) {
			tell(t, func(s *story) {
				a, b := s.actor("a"), s.actor("b")
				want := writes[name](a, b)
				s.must(errors.Join(a.SyncDir(s.ctx, s.dir), b.SyncDir(s.ctx, s.dir)))
				s.powerCut(a, b)
				s.actor("c").expectNoZeros("f", want)
			})
		})
	}
}

func TestALostAppendIsNoZerosWhileATargetIsDown(t *testing.T) {
	for _, down := range eachTarget() {
		tell(t, func(s *story) {
			a := s.actor("a")
			a.put("f", letters(cell+1))
			a.sync("f")
			a.put("f", letters(100))
			s.must(a.SyncDir(s.ctx, s.dir))
			s.powerCut(a)
			s.c.stores[down].run.host.Kill(true)
			s.actor("b").expectNoZeros("f", letters(cell+101))
		})
	}
}

// tear writes three stripes of a file, of which only two targets get their shards, after it has synced the first 100 bytes.
func (a actor) tear(reached int) rfs.InodeID {
	s, f := a.s, a.open("f", client.OpenWrite)
	_, err := f.WriteAt(s.ctx, letters(100), 0)
	s.must(errors.Join(err, f.Sync(s.ctx)))
	for i, d := range s.c.stores {
		if i != reached && i != (reached+1)%targets {
			s.c.net.Cut(a.m.host.Name, d.name, time.Hour)
		}
	}
	go func() { _, _ = f.WriteAt(a.m.host.Life, letters(3*stripeSize-100), 100) }() // beside a reader it waits for the targets until a dies
	time.Sleep(100 * time.Millisecond)
	return f.Inode()
}

// A stat tears every other file. In version 3 the recovery of the size tears more, since it does not settle the writes first.
func TestTheFileOfADeadWriterEndsBeforeItsFirstGap(t *testing.T) {
	half := len(eachTarget()) / 2
	if torn := tornFiles(t, placement.Version3); torn <= half {
		t.Errorf("only %d files were torn in version 3, and the stat tears %d", torn, half)
	}
	if torn := tornFiles(t, 0); torn < half {
		t.Errorf("only %d files were torn, and the stat tears %d", torn, half)
	}
}

// tornFiles checks the files of dead writers, and returns how many had a size beyond their first gap.
func tornFiles(t *testing.T, born placement.Version) (torn int) {
	for _, reached := range eachTarget() {
		tellSeed(t, 1, born, func(s *story) {
			a, b := s.actor("a"), s.actor("b")
			id := a.tear(reached)
			if reached%2 == 0 {
				_, err := b.Getattr(s.ctx, id)
				s.must(err)
			}
			a.m.host.Kill(true)
			got, err := b.get("f")
			if err != nil || len(got) < 100 || !bytes.Equal(got, letters(len(got))) {
				t.Fatalf("the file has %d bytes, %d of them zeros: %v", len(got), bytes.Count(got, []byte{0}), err)
			}
			at, err := b.Getattr(s.ctx, id)
			if s.must(err); at.Size > int64(len(got)) {
				torn++
			}
			b.put("f", []byte("more"))
			s.actor("c").expect("f", append(got, "more"...))
		})
	}
	return torn
}

func TestATornLogBesideItsReaderTakesLines(t *testing.T) {
	for _, reached := range eachTarget() {
		tell(t, func(s *story) {
			a, reader, next := s.actor("a"), s.actor("reader"), s.actor("next")
			reader.open("f", client.OpenRead)
			a.tear(reached)
			log := next.open("f", client.OpenWrite)
			a.m.host.Kill(true)
			off, _, err := log.Append(s.ctx, []byte("more"))
			s.must(err)
			reader.expect("f", append(letters(int(off)), "more"...))
		})
	}
}

func TestAPackedFileOutlivesAWriterThatChangedNothing(t *testing.T) {
	tell(t, func(s *story) {
		a, b := s.actor("a"), s.actor("b")
		a.putAll()
		f := a.open("small", client.OpenWrite)
		_, err := f.WriteAt(s.ctx, letters(100), 0)
		s.must(err)
		_, err = f.Setattr(s.ctx, attr.SetAttr{Mtime: new(int64(1))}) // as tar does: the size is reported before the bytes are sent
		s.must(errors.Join(err, f.Close(s.ctx), a.SyncDir(s.ctx, s.dir)))
		b.open("small", client.OpenWrite)
		if at, err := b.Getattr(s.ctx, f.Inode()); err != nil || at.Place.Pack == 0 {
			t.Fatalf("the file is in no pack: %v", err)
		}
		b.m.host.Kill(true)
		s.actor("c").expect("small", letters(100))
	})
}

// slowAndFast returns two clients whose clocks differ by most of a minute.
func (s *story) slowAndFast() (slow, fast actor) {
	defer func(was uint64) { s.c.seed = was }(s.c.seed)
	s.c.seed = 2 // the clocks of new hosts are wrong
	var names []string
	for i := range 10 {
		names = append(names, fmt.Sprint(i, "-host"))
	}
	slices.SortFunc(names, func(x, y string) int { return s.c.clock(x)().Compare(s.c.clock(y)()) })
	return s.actor(names[0]), s.actor(names[len(names)-1])
}

func TestATruncationCutsWhatADeadWriterWithAFastClockWrote(t *testing.T) {
	tell(t, func(s *story) {
		slow, fast := s.slowAndFast()
		f := fast.open("f", client.OpenWrite)
		_, err := f.WriteAt(s.ctx, letters(3*stripeSize), 0)
		s.must(errors.Join(err, f.Flush(s.ctx), fast.SyncDir(s.ctx, s.dir)))
		fast.m.host.Kill(true)
		f = slow.open("f", client.OpenWrite)
		s.must(errors.Join(f.Truncate(s.ctx, 0), f.Truncate(s.ctx, 3*stripeSize), f.Close(s.ctx)))
		slow.expect("f", make([]byte, 3*stripeSize))
	})
}

// A write within a shared file returns before the service has heard of its clock. The targets know it, also after a restart.
func TestATruncationCutsWhatADeadWriterWroteWithinASharedFile(t *testing.T) {
	for _, restart := range variants(true, false) {
		tell(t, func(s *story) {
			slow, fast := s.slowAndFast()
			f := slow.open("f", client.OpenWrite)
			s.must(f.Truncate(s.ctx, stripeSize))
			g := fast.open("f", client.OpenWrite)
			s.must(f.Truncate(s.ctx, stripeSize)) // all write through for a second
			_, err := g.WriteAt(s.ctx, letters(100), 0)
			s.must(err)
			fast.m.host.Kill(true)
			if restart {
				slow.put("other", letters(slots*stripeSize))
				slow.sync("other") // so all targets flush
				s.powerCut()
			}
			s.must(errors.Join(f.Truncate(s.ctx, 0), f.Truncate(s.ctx, stripeSize), f.Close(s.ctx)))
			slow.expect("f", make([]byte, stripeSize))
		})
	}
}

func TestHolesOfADeadWriterStayHoles(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		f := a.open("f", client.OpenWrite)
		s.must(a.SyncDir(s.ctx, s.dir))
		_, err := f.WriteAt(s.ctx, letters(stripeSize), 2*stripeSize)
		s.must(err)
		time.Sleep(time.Second)
		a.m.host.Kill(true)
		s.actor("b").expect("f", append(make([]byte, 2*stripeSize), letters(stripeSize)...))
	})
}

func TestNoChangeMakesZerosOfADeadWritersGaps(t *testing.T) {
	store := func(s *story, f *client.File) error {
		page := make([]byte, 10)
		_, pages, err := f.ReadPages(s.ctx, page, 0)
		if s.must(err); pages != nil {
			defer pages.Dropped()
			return f.WriteChanged(s.ctx, make([]byte, 10), page, 0)
		}
		_, err = f.WriteMapped(s.ctx, make([]byte, 10), 0)
		return err
	}
	for _, c := range variants([]struct {
		name   string
		shared bool
		clear  func(*story, *client.File) error // the first 10 bytes
	}{
		{"a punch", false, func(s *story, f *client.File) error { return f.Punch(s.ctx, 0, 10) }},
		{"a store", false, store},
		{"a store beside a reader", true, store},
		{"a store into a page from before the death", false, func(s *story, f *client.File) error {
			return f.WriteChanged(s.ctx, make([]byte, 10), letters(10), 0)
		}},
		{"a store into another handle's page", false, func(s *story, f *client.File) error {
			_, err := f.WriteMapped(s.ctx, make([]byte, 10), 0)
			return err
		}},
	}...) {
		t.Run(c.name, func(t *testing.T) {
			tell(t, func(s *story) {
				a, b := s.actor("a"), s.actor("b")
				_, err := b.Getattr(s.ctx, a.tear(0))
				s.must(err)
				a.m.host.Kill(true)
				want, err := b.get("f")
				if s.must(err); len(want) >= 3*stripeSize {
					t.Fatal("the file is not torn")
				}
				if c.shared {
					s.actor("reader").open("f", client.OpenRead)
				}
				f := b.open("f", client.OpenRead|client.OpenWrite)
				s.must(errors.Join(c.clear(s, f), f.Close(s.ctx)))
				clear(want[:10])
				s.actor("c").expect("f", want)
			})
		})
	}
}

func TestAWriteThatWaitedForMemoryIsFlushedAtClose(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		f, big := a.open("f", client.OpenWrite), a.open("big", client.OpenWrite)
		s.must(a.SyncDir(s.ctx, s.dir))
		for _, d := range s.c.stores {
			s.c.net.Cut(a.m.host.Name, d.name, time.Second)
		}
		done := make(chan error, 2)
		write := func(f *client.File, n int, off int64) {
			go func() { _, err := f.WriteAt(s.ctx, letters(n), off); done <- err }()
			time.Sleep(100 * time.Millisecond)
		}
		write(big, 8<<20, 0)
		write(f, stripeSize, stripeSize)
		if len(done) > 0 {
			t.Fatal("a write did not wait for memory")
		}
		s.must(errors.Join(f.Sync(s.ctx), <-done, <-done, f.Close(s.ctx), a.SyncDir(s.ctx, s.dir)))
		s.powerCut(a)
		s.actor("c").expectNoZeros("f", append(make([]byte, stripeSize), letters(stripeSize)...))
	})
}

// Targets keep a record of a truncation, also of a file that had its bytes in a pack. It goes with the file.
func TestATruncatedSmallFileLeavesNothing(t *testing.T) {
	tell(t, func(s *story) {
		a := s.actor("a")
		a.putAll()
		a.put("small", letters(100))
		s.must(a.SyncDir(s.ctx, s.dir))
		f := a.open("small", client.OpenWrite)
		s.must(errors.Join(f.Truncate(s.ctx, 0), f.Close(s.ctx)))
		_, err := a.Unlink(s.ctx, s.dir, "small")
		s.must(errors.Join(err, s.c.unmount(s.ctx, a.m)))
		s.must(s.c.deleted(s.ctx))
	})
}
