package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/node"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// A batchScene is a client whose READs of ranges a test sees, with a file that it has written and synced.
type batchScene struct {
	*testing.T
	transport.Transport
	d        *node.DevCluster
	fs       *client.FS
	f        *client.File
	want     []byte
	messages atomic.Int32
	// instead, if set, makes the call.
	instead func(ctx context.Context, c wire.Common, dst transport.Buf, call func() (transport.Reply, error)) (transport.Reply, error)
}

func (s *batchScene) carriedBy(t transport.Transport) {
	s.Transport = metatest.Tap(t, func(_ transport.Addr, call metatest.Call) metatest.Call {
		return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
			do := func() (transport.Reply, error) { return call(ctx, op, hdr, src, dst) }
			if c, _ := wire.DecodeCommon(hdr); op == wire.OpRead && c.Flags&wire.FlagRanges != 0 {
				if s.messages.Add(1); s.instead != nil {
					return s.instead(ctx, c, dst, do)
				}
			}
			return do()
		}
	})
}

func newBatchScene(t *testing.T, cfg client.Config) *batchScene {
	s := &batchScene{T: t, d: newCluster(t), want: pattern(3, 8*unit+5000)}
	cfg.Transport = s
	s.fs = newClientWith(t, s.d, cfg)
	s.f = createFile(t, s.fs, "/f")
	writeAt(t, s.f, s.want, 0)
	mustSync(t, s.f)
	time.Sleep(time.Second) // COMMITs arrive
	return s
}

// A short is a read of a batch.
type short struct {
	f      *client.File
	has    []byte // the file
	off, n int
}

// blocks returns a read of the first block of each cell in the first row of each whole stripe: 0 to 3 are of stripe 0,
// and 4 to 7 of stripe 1.
func (s *batchScene) blocks() (reads []short) {
	for i := range 8 {
		reads = append(reads, short{s.f, s.want, i/4*4*unit + i%4*cell, 4096})
	}
	return reads
}

// try tries a batch, checks its bytes, and returns the reads that it left, in the order of their ends.
func (s *batchScene) try(reads []short, heard func(i int)) (left []int) {
	s.Helper()
	var mu sync.Mutex
	ends, bufs := make([]int, len(reads)), make([][]byte, len(reads))
	s.fs.TryReads(s.Context(), len(reads), func(i int) (*client.File, []byte, int64) {
		bufs[i] = bytes.Repeat([]byte{0xee}, reads[i].n)
		return reads[i].f, bufs[i], int64(reads[i].off)
	}, func(i, got int, ok bool) {
		mu.Lock()
		defer mu.Unlock()
		var want []byte
		if r := reads[i]; ok {
			want = r.has[r.off:min(r.off+r.n, len(r.has))]
		} else {
			left = append(left, i)
		}
		if !bytes.Equal(bufs[i][:got], want) || bytes.Count(bufs[i][got:], []byte{0xee}) != reads[i].n-got {
			s.Errorf("read %d, ok %v: %d bytes, want %d, and the rest unchanged", i, ok, got, len(want))
		}
		if ends[i]++; heard != nil {
			heard(i)
		}
	})
	if slices.ContainsFunc(ends, func(n int) bool { return n != 1 }) {
		s.Errorf("the reads have ended so many times: %v", ends)
	}
	return left
}

// leaves wants a batch to leave these reads.
func (s *batchScene) leaves(why string, reads []short, want ...int) {
	s.Helper()
	if left := slices.Sorted(slices.Values(s.try(reads, nil))); !slices.Equal(left, want) {
		s.Errorf("%s: the batch leaves %v, want %v", why, left, want)
	}
}

// at returns the reads of blocks whose target is that of read i.
func (s *batchScene) at(i int) (target rfs.TargetID, reads []int) {
	member := func(i int) rfs.TargetID {
		_, slot, _ := s.fs.Map().Slot(s.f.Layout(), uint32(i/4))
		return slot.Members[i%4]
	}
	for j := range 8 {
		if member(j) == member(i) {
			reads = append(reads, j)
		}
	}
	return member(i), reads
}

var allBlocks = []int{0, 1, 2, 3, 4, 5, 6, 7}

func TestBatchOfSeveralFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{ReadAhead: -1})
		g, sparse := createFile(t, s.fs, "/sparse"), append(make([]byte, 5*unit), "end"...)
		writeAt(t, g, []byte("end"), 5*unit)
		mustSync(t, g)
		time.Sleep(time.Second)
		reads := []short{{s.f, s.want, 1, 1}, {s.f, s.want, cell - 100, 64 << 10}, {s.f, s.want, len(s.want) - 10, 4096}, {g, sparse, 5000, 9000}, {g, sparse, 5*unit - 2, 100}}
		for i := range 100 {
			reads = append(reads, short{s.f, s.want, i * 4096 * 7 % (8 * unit), 4096})
		}
		before := s.fs.Stats().BytesRead
		s.leaves("healthy", reads)
		if n, read := s.messages.Load(), s.fs.Stats().BytesRead-before; n > 7 || read != 1+64<<10+10+9000+5+100*4096 {
			t.Errorf("%d messages to 7 targets, %d bytes counted", n, read)
		}
		s.messages.Store(0)
		s.leaves("many for one target", slices.Repeat([]short{{s.f, s.want, 0, 10}}, wire.MaxRanges+1))
		if n := s.messages.Load(); n != 2 {
			t.Errorf("%d messages for one range too many", n)
		}

		closed, writeOnly := openPath(t, s.fs, "/f", client.OpenRead), openPath(t, s.fs, "/f", client.OpenWrite)
		mustClose(t, closed)
		foreign := createFile(t, newClient(t, s.d), "/other")
		s.leaves("odd reads", []short{{nil, nil, 0, 1}, {closed, nil, 0, 1}, {writeOnly, nil, 0, 1}, {foreign, nil, 0, 1}, {s.f, nil, -1, 1}, {s.f, nil, 0, 0},
			{s.f, nil, len(s.want), 1}, {s.f, nil, 4*unit - 1, 2}, {s.f, nil, 0, 64<<10 + 1}, {s.f, s.want, 0, 1}}, 0, 1, 2, 3, 4, 5, 6, 7, 8)
		mustClose(t, writeOnly)
	})
}

func TestBatchLeavesWhatTheTargetsAloneDoNotKnow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{ReadAhead: -1})
		other := newClient(t, s.d)
		small := lastRun(t, other, 10)["/run/9"]
		s.leaves("a pack", []short{{openPath(t, s.fs, "/run/9", client.OpenRead), small, 0, 10}}, 0)

		s.want[4*unit]++
		writeAt(t, s.f, s.want[4*unit:][:1], 4*unit)
		s.leaves("dirty bytes", s.blocks(), 4, 5, 6, 7)
		mustSync(t, s.f)
		time.Sleep(time.Second)
		s.leaves("an overlay", s.blocks())

		meanwhile := func(do func()) {
			var once sync.Once
			done := make(chan struct{})
			s.instead = func(_ context.Context, _ wire.Common, _ transport.Buf, call func() (transport.Reply, error)) (transport.Reply, error) {
				once.Do(func() { go func() { do(); close(done) }() })
				<-done
				return call()
			}
		}
		meanwhile(func() {
			if err := s.f.Truncate(t.Context(), 4*unit); err != nil {
				t.Error(err)
			}
		})
		s.leaves("a truncation", s.blocks(), allBlocks...)
		s.instead = nil
		time.Sleep(time.Second)
		s.leaves("after the truncation", s.blocks(), 4, 5, 6, 7)
		meanwhile(func() { openPath(t, other, "/f", client.OpenWrite) })
		s.leaves("a recall", s.blocks()[:4], 0, 1, 2, 3)
		s.messages.Store(0)
		if s.leaves("no lease", s.blocks()[:4], 0, 1, 2, 3); s.messages.Load() > 0 {
			t.Error("a file without a lease costs messages")
		}
	})
}

// The reads of one message share a check only if they are of one handle, and each still has its own stripe checked.
func TestBatchChecksEachFileAndStripe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{ReadAhead: -1})
		g := createFile(t, s.fs, "/g")
		writeAt(t, g, s.want, 0)
		mustSync(t, g)
		time.Sleep(time.Second)
		reads := slices.Concat(s.blocks(), s.blocks()[:4])
		for i := 8; i < len(reads); i++ {
			reads[i].f = g
		}
		var once sync.Once
		done := make(chan struct{})
		s.instead = func(_ context.Context, _ wire.Common, _ transport.Buf, call func() (transport.Reply, error)) (transport.Reply, error) {
			once.Do(func() {
				go func() {
					defer close(done)
					_, err := s.f.WriteAt(t.Context(), []byte{1}, 4*unit)
					if err := errors.Join(err, g.Truncate(t.Context(), 4*unit)); err != nil {
						t.Error(err)
					}
				}()
			})
			<-done
			return call()
		}
		s.leaves("dirty bytes in one file, and a truncation of the other", reads, 4, 5, 6, 7, 8, 9, 10, 11)
	})
}

func TestBatchLeavesStreamsToReadAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{})
		var reads []short
		for i := range 6 {
			reads = append(reads, short{s.f, s.want, i * unit, unit})
		}
		s.leaves("in sequence", reads, 1, 2, 3, 4, 5)
		direct := openPath(t, s.fs, "/f", client.OpenRead|client.OpenDirect)
		for i := range reads {
			reads[i].f = direct
		}
		s.leaves("with O_DIRECT", reads)
	})
}

func TestBatchLeavesTheReadsOfAFaultyTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{ReadAhead: -1})
		target, its := s.at(0)
		spoil := func(change func(rep *transport.Reply, payload []byte)) {
			s.instead = func(_ context.Context, c wire.Common, dst transport.Buf, call func() (transport.Reply, error)) (transport.Reply, error) {
				rep, err := call()
				if c.Target == target {
					change(&rep, dst.Bytes())
				}
				return rep, err
			}
		}
		for _, st := range []wire.Status{wire.StatusStaleEpoch, wire.StatusUnresolved, wire.StatusCorrupt} {
			spoil(func(rep *transport.Reply, _ []byte) { rep.Status = st })
			s.leaves(fmt.Sprint("the message: ", st), s.blocks(), its...)
			spoil(func(rep *transport.Reply, _ []byte) { rep.Header[0] = byte(st) })
			s.leaves(fmt.Sprint("a range: ", st), s.blocks(), 0)
		}
		spoil(func(rep *transport.Reply, _ []byte) { rep.Header = rep.Header[:20] })
		s.leaves("a short reply", s.blocks(), its...)
		spoil(func(rep *transport.Reply, _ []byte) {
			*rep = transport.Reply{Header: wire.AppendReadReply(nil, &wire.ReadReply{}, nil, nil)}
		})
		s.leaves("a target that ignores the flag", s.blocks(), its...)
		spoil(func(rep *transport.Reply, _ []byte) {
			rep.Header = bytes.Repeat(wire.AppendRangeAnswer(nil, wire.RangeAnswer{Header: wire.AppendReadReply(nil, &wire.ReadReply{}, nil, nil)}), len(its))
		})
		s.leaves("lost shards", s.blocks(), its...)
		spoil(func(_ *transport.Reply, payload []byte) { payload[7]++ })
		if s.leaves("a bad checksum", []short{{s.f, s.want, 0, 2 * cell}}, 0); s.fs.Stats().CRCFailures != 1 {
			t.Error("the bad checksum was not counted")
		}

		s.instead = func(ctx context.Context, c wire.Common, _ transport.Buf, call func() (transport.Reply, error)) (transport.Reply, error) {
			if c.Target == target {
				<-ctx.Done()
			}
			return call()
		}
		var order []int
		if left := s.try(s.blocks(), func(i int) { order = append(order, i) }); !slices.Equal(left, its) || !slices.Equal(order[8-len(its):], its) {
			t.Errorf("a target hangs: the reads end in the order %v, and %v are left; want %v last and left", order, left, its)
		}
		s.messages.Store(0)
		if s.leaves("a slow target", s.blocks()[:1], 0); s.messages.Load() > 0 {
			t.Error("the slow target was asked again")
		}
	})
}

// When all targets are overloaded, a batch waits for them, and does not leave its reads to be sent one by one.
func TestBatchWaitsForOverloadedTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{ReadAhead: -1})
		s.instead = func(_ context.Context, _ wire.Common, _ transport.Buf, call func() (transport.Reply, error)) (transport.Reply, error) {
			time.Sleep(8 * time.Second)
			return call()
		}
		s.leaves("the overload begins", s.blocks())
		s.leaves("it lasts", s.blocks())
	})
}

func TestBatchWithATargetDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newBatchScene(t, client.Config{ReadAhead: -1, Soft: 100 * time.Millisecond, SlowRead: time.Hour})
		target, its := s.at(0)
		name := s.fs.Map().NodeOf(target).Name
		if err := s.d.StopTarget(int(name[len(name)-1] - '1')); err != nil {
			t.Fatal(err)
		}
		for s.fs.Map().IsUp(target) {
			time.Sleep(time.Second)
		}
		s.leaves("a target is down", s.blocks(), its...)

		s.instead = func(ctx context.Context, _ wire.Common, _ transport.Buf, _ func() (transport.Reply, error)) (transport.Reply, error) {
			<-ctx.Done()
			if why := context.Cause(ctx); !errors.Is(why, rfs.ErrUnavailable) {
				t.Error("the call ends because", why)
			}
			return transport.Reply{}, ctx.Err()
		}
		s.leaves("the soft timeout", s.blocks()[1:2], 0)
	})
}
