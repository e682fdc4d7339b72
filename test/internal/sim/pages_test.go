package sim

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

const pageSize = rfs.BlockSize

// A leasedPage is one page in a simulated kernel. It stays until its recall, and for 50 ms more.
type leasedPage struct {
	bytes   [pageSize]byte
	dropped atomic.Bool
}

func (s *story) leasePage(ctx context.Context, f *client.File, number int) *leasedPage {
	p := new(leasedPage)
	_, pages, err := f.LeasePages(s.ctx, p.bytes[:], int64(number)*pageSize, nil)
	if err != nil && !errors.Is(err, io.EOF) {
		s.Error(err)
	}
	if pages == nil || pages.Recalled() == nil {
		if p.dropped.Store(true); pages != nil {
			pages.Dropped()
		}
		return p
	}
	go func() {
		_ = pause.Await(ctx, pages.Recalled())
		pause.For(ctx, 50*time.Millisecond)
		p.dropped.Store(true)
		pages.Dropped()
	}()
	return p
}

func TestAChangeRecallsOnlyItsPages(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		a, b, x := s.actor("a"), s.actor("b"), []byte("x")
		const last = 20
		write := func(f *client.File) error { _, err := f.WriteAt(ctx, x, last*pageSize); return err }
		for name, change := range map[string]func(f *client.File) error{
			"write":    write,
			"O_SYNC":   func(*client.File) error { return write(a.open("O_SYNC", client.OpenWrite|client.OpenSync)) },
			"append":   func(f *client.File) error { _, _, err := f.Append(ctx, x); return err },
			"truncate": func(f *client.File) error { return f.Truncate(ctx, last*pageSize+1) },
			"punch":    func(f *client.File) error { return f.Punch(ctx, last*pageSize, 1) },
			"msync": func(f *client.File) error {
				return errors.Join(f.WriteChanged(ctx, x, []byte{0}, last*pageSize), f.Sync(ctx))
			},
		} {
			a.put(name, letters(last*pageSize+10))
			w, r := a.open(name, client.OpenWrite), b.open(name, client.OpenRead)
			other, changed := s.leasePage(ctx, r, 0), s.leasePage(ctx, r, last)
			if s.must(change(w)); other.dropped.Load() || !changed.dropped.Load() {
				t.Errorf("%s has dropped its page: %v, and another: %v", name, changed.dropped.Load(), other.dropped.Load())
			}
		}
	})
}

// Writers count in a page each, while replicas crash. No kernel may show less than a write that has returned.
func TestLeasedPagesAreNeverStale(t *testing.T) {
	for _, seed := range variants[uint64](1, 2, 3) {
		tellSeed(t, seed, placement.Newest, func(s *story) {
			ctx, cancel := context.WithCancel(s.ctx)
			nodes := []actor{s.actor("a"), s.actor("b"), s.actor("c")}
			nodes[0].put("f", bytes.Repeat([]byte{0}, len(nodes)*pageSize))
			var all sync.WaitGroup
			var hits atomic.Int32
			for i, node := range nodes {
				var written atomic.Uint32
				w, r := node.open("f", client.OpenWrite), nodes[(i+1)%len(nodes)].open("f", client.OpenRead)
				all.Go(func() {
					for rng := s.c.rand(10 + i); pause.For(ctx, millis(rng, oneOf(rng, 2, 600))); written.Add(1) {
						p := binary.BigEndian.AppendUint32(nil, written.Load()+1)
						if _, err := w.WriteAt(s.ctx, p, int64(i)*pageSize); err != nil {
							t.Error(err)
						}
					}
				})
				all.Go(func() {
					for p := s.leasePage(ctx, r, i); pause.For(ctx, 5*time.Millisecond) && !t.Failed(); {
						least := written.Load()
						if p.dropped.Load() {
							p = s.leasePage(ctx, r, i)
						} else {
							hits.Add(1)
						}
						if got := binary.BigEndian.Uint32(p.bytes[:]); got < least {
							t.Errorf("seed %d: page %d shows %d after write %d", seed, i, got, least)
						}
					}
				})
			}
			s.crashReplicasInTurn()
			cancel()
			if all.Wait(); hits.Load() < 1000 {
				t.Errorf("seed %d: the kernels have answered only %d reads", seed, hits.Load())
			}
		})
	}
}

// A kernel goes through the old bytes of a growing file in as few round trips as through a file at rest.
func TestOldBytesOfAGrowingFileAreReadAhead(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		const pages = 400
		a, b, want := s.actor("a"), s.actor("b"), letters(pages*pageSize)
		a.put("f", want)
		w, r := a.open("f", client.OpenWrite), b.open("f", client.OpenRead)
		waits := 0
		for i := range pages {
			if i%20 == 0 {
				_, _, err := w.Append(ctx, []byte("line\n"))
				s.must(err)
			}
			time.Sleep(time.Millisecond)
			began := time.Now()
			if p := s.leasePage(ctx, r, i); p.dropped.Load() || !bytes.Equal(p.bytes[:], want[i*pageSize:][:pageSize]) {
				t.Fatalf("page %d has no lease, or wrong bytes", i)
			}
			if time.Since(began) > 0 {
				waits++
			}
		}
		if waits > pages/20 {
			t.Errorf("%d of %d reads have waited", waits, pages)
		}
	})
}

// Each of two ranks goes through its own part of a file, and a writer begins a little beyond them.
func TestAWriterAheadOfAReaderLeavesItsPages(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		const part = 100
		a, b := s.actor("a"), s.actor("b")
		a.put("f", letters(12*part*pageSize))
		w, r := a.open("f", client.OpenWrite), b.open("f", client.OpenRead)
		var pages []*leasedPage
		for i := range part {
			pages = append(pages, s.leasePage(ctx, r, i), s.leasePage(ctx, r, part+i))
		}
		_, err := w.WriteAt(ctx, []byte("!"), (2*part+1)*pageSize)
		s.must(err)
		dropped := slices.ContainsFunc(pages, func(p *leasedPage) bool { return p.dropped.Load() })
		if hits := b.Stats().ReadAheadHits; dropped || hits < 2*part*8/10 {
			t.Errorf("pages were dropped: %v; %d were read ahead", dropped, hits)
		}
	})
}

// Each read through a writable handle may be followed by a store, and so counts as a change. A lease beyond such reads
// would keep the next rank from leasing its part of the file.
func TestPagesForStoresAreNotLeasedAhead(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		const part = 8
		a, b := s.actor("a"), s.actor("b")
		a.put("f", letters(40*pageSize))
		w, mapped := a.open("f", client.OpenWrite), b.open("f", client.OpenRead|client.OpenWrite)
		for i := range part {
			s.leasePage(ctx, mapped, i)
		}
		_, err := w.WriteAt(ctx, []byte("!"), part*pageSize)
		if s.must(err); a.Stats().RangeLeases == 0 {
			t.Error("the writer of the next part got no range lease")
		}
	})
}

func TestAChangeEndsTheReadAheadOfPages(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		const next, at = 8, 8 * pageSize
		a, b, x, old := s.actor("a"), s.actor("b"), []byte("!"), letters(40*pageSize)
		write := func(f *client.File) error { _, err := f.WriteAt(ctx, x, at); return err }
		for _, c := range []struct {
			name   string
			want   byte
			change func(f *client.File) error
		}{
			{"write", '!', write},
			{"own", '!', func(*client.File) error { return write(b.open("own", client.OpenWrite)) }},
			{"truncate", 0, func(f *client.File) error { return f.Truncate(ctx, at) }},
			{"punch", 0, func(f *client.File) error { return f.Punch(ctx, at, 1) }},
			{"snapshot", '!', func(f *client.File) error { s.snapshot("s"); return write(f) }},
			{"lock", old[at], func(f *client.File) error { // it may overtake the recall of a store
				return b.Lock(ctx, f.Inode(), attr.LockSpec{Owner: 1, Flock: true, Type: attr.ReadLock}, true)
			}},
		} {
			a.put(c.name, old)
			w, r, hits := a.open(c.name, client.OpenWrite), b.open(c.name, client.OpenRead), b.Stats().ReadAheadHits
			for i := range next {
				s.leasePage(ctx, r, i)
			}
			s.must(c.change(w))
			before := b.Stats().ReadAheadHits
			got := s.leasePage(ctx, r, next).bytes[0]
			if after := b.Stats().ReadAheadHits; got != c.want || before == hits || after != before {
				t.Errorf("%s: got %q, want %q; %d hits before the change, and %d after it", c.name, got, c.want, before-hits, after-before)
			}
		}
	})
}

// A kernel goes through a file again and again, while a writer counts in its pages and replicas crash.
func TestPagesThatAreReadAheadAreNeverStale(t *testing.T) {
	for _, seed := range variants[uint64](1, 2, 3) {
		tellSeed(t, seed, placement.Newest, func(s *story) {
			ctx, cancel := context.WithCancel(s.ctx)
			var written [48]atomic.Uint32
			a, b := s.actor("a"), s.actor("b")
			a.put("f", bytes.Repeat(append(make([]byte, 4), letters(pageSize-4)...), len(written)))
			w, r := a.open("f", client.OpenWrite), b.open("f", client.OpenRead)
			var all sync.WaitGroup
			all.Go(func() {
				for rng := s.c.rand(10); pause.For(ctx, millis(rng, oneOf(rng, 20, 600))); {
					i := rng.IntN(len(written))
					if _, err := w.WriteAt(s.ctx, binary.BigEndian.AppendUint32(nil, written[i].Load()+1), int64(i)*pageSize); err != nil {
						t.Error(err)
					}
					written[i].Add(1)
				}
			})
			all.Go(func() {
				for i := 0; pause.For(ctx, 5*time.Millisecond) && !t.Failed(); i = (i + 1) % len(written) {
					least := written[i].Load()
					if got := binary.BigEndian.Uint32(s.leasePage(ctx, r, i).bytes[:]); got < least {
						t.Errorf("seed %d: page %d shows %d after write %d", seed, i, got, least)
					}
				}
			})
			s.crashReplicasInTurn()
			cancel()
			if all.Wait(); b.Stats().ReadAheadHits < 500 {
				t.Errorf("seed %d: only %d pages were read ahead", seed, b.Stats().ReadAheadHits)
			}
		})
	}
}

func (s *story) crashReplicasInTurn() {
	for _, d := range s.c.metas {
		time.Sleep(time.Second)
		s.c.crash(d, s.c.rand(1))
		time.Sleep(3 * time.Second)
		s.c.startMeta(d)
	}
}

// A truncation suspends range leases, and a reader's pages keep the writer from leasing the whole file.
func TestASoleAppenderLeasesTheEndAgain(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		a := s.actor("a")
		a.put("f", letters(3*pageSize))
		w := a.open("f", client.OpenWrite)
		s.leasePage(ctx, s.actor("b").open("f", client.OpenRead), 0)
		s.must(w.Truncate(ctx, 2*pageSize))
		for range 100 {
			_, _, err := w.Append(ctx, []byte("line\n"))
			s.must(err)
			time.Sleep(5 * time.Millisecond)
		}
		if a.Stats().RangeLeases == 0 {
			t.Error("each append has waited for the targets")
		}
	})
}
