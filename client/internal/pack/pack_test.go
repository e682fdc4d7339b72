package pack

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/counts"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/targettest"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
	"rfs/transport/arena"
	"rfs/transport/wire"
)

type rig struct {
	t       *testing.T
	cluster *targettest.Cluster
	writer  Writer
	reader  Reader
	files   []*file
}

func (*rig) HoldName(rfs.InodeID) bool  { return true }
func (*rig) BeginPack(rfs.InodeID) bool { return true }

// start returns a writer of packs of 64 KiB.
func start(t *testing.T) *rig {
	c := targettest.New(t, 4, 2, 64<<10, 16<<10, 7)
	a, err := arena.New(arena.Config{Bytes: 64 << 20})
	if err != nil {
		t.Fatal(err)
	}
	g, n, log, mem := work.New(0), counts.New(), slog.New(slog.DiscardHandler), cache.Divide(a, 8<<20, 0)
	ts := stripeio.New(stripeio.Config{Maps: c, Transport: c, Work: g, Counts: n, Logger: log, CallTimeout: time.Minute, SlowRead: time.Minute, Memory: mem.Memory})
	ts.SetSession(1)
	ts.Start()
	all := cache.New(cache.Config{Memory: mem, Targets: ts, Work: g, Counts: n, Logger: log, WriteBehind: 5 * time.Second, ReadAhead: 2})
	t.Cleanup(func() {
		g.Stop(nil)
		g.Wait()
		all.Close()
		ts.Close()
		if err := a.Close(); err != nil { // fails if a buffer was not released
			t.Error(err)
		}
	})
	r := &rig{t: t, cluster: c, reader: Reader{Targets: ts, Cache: all, Valid: func() bool { return true }, Turn: semaphore.NewWeighted(1)}}
	r.writer = Writer{Names: r, Targets: ts, Cache: all, Work: g, Turn: semaphore.NewWeighted(1), End: func(p *Pack) {
		for i := range p.Members {
			m := &p.Members[i]
			m.File.(*file).place, m.Ended = m.Place, true
		}
	}}
	return r
}

// A file notes where its bytes went.
type file struct {
	stripes  *stripeio.Object
	bytes    []byte
	content  Content
	changing bool  // each look at it finds an edit
	refusal  error // of WriteAlone
	alone    int   // calls of WriteAlone
	place    attr.Place
}

func (f *file) Stripes() *stripeio.Object { return f.stripes }

func (f *file) Number() rfs.InodeID { return f.stripes.ID }

func (f *file) Content(do func(Content)) {
	if f.changing {
		f.content.Edits++
	}
	do(f.content)
}

func (f *file) WriteAlone(context.Context, bool) error {
	f.alone++
	return f.refusal
}

// add has a new file of n bytes wait for a pack.
func (r *rig) add(n int, why Reason) *file {
	id := rfs.InodeID(100 + len(r.files))
	f := &file{stripes: r.writer.Targets.Object(id, r.cluster.Layout), bytes: bytes.Repeat([]byte{byte(id), 1, 2}, n)[:n]}
	var mu sync.Mutex
	buffers := r.writer.Cache.NewFile(f.stripes, nil, &mu)
	r.t.Cleanup(buffers.Discard)
	b, err := buffers.Put(r.t.Context(), 0, 0, f.bytes, 0, cache.Manner{})
	if err != nil || !r.writer.Add(f, int64(n), why) {
		r.t.Fatal("the file was not accepted:", err)
	}
	f.content, r.files = Content{Buffer: b, Size: int64(n)}, append(r.files, f)
	return f
}

func (r *rig) calls(op wire.Op) (n int) {
	for _, s := range r.cluster.Stores {
		s.Mu.Lock()
		n += s.Calls[op]
		s.Mu.Unlock()
	}
	return n
}

// Twenty files of 5000 bytes make two packs. A program that reads them in order fetches each pack after three files.
func TestFilesSharePacks(t *testing.T) {
	r := start(t)
	for range 20 {
		r.add(5000, Closed)
	}
	if again := r.writer.Write(t.Context()); again || r.calls(wire.OpPrepare) != 6+5 { // the second pack has three data shards
		t.Fatalf("again %v, after %d PREPAREs", again, r.calls(wire.OpPrepare))
	}
	r.writer.Targets.PushCommits(t.Context())
	for i, f := range r.files {
		got, before := make([]byte, len(f.bytes)), r.calls(wire.OpRead)
		if err := r.reader.Read(t.Context(), f.stripes, f.place, got, 0); err != nil || !bytes.Equal(got, f.bytes) || f.alone > 0 {
			t.Fatalf("file %d at %+v has other bytes: %v", i, f.place, err)
		}
		if asked := r.calls(wire.OpRead) > before; asked != (i%13 <= neighbourReads) {
			t.Errorf("file %d: targets asked %v", i, asked)
		}
	}
}

// A file that is still open is written alone. So are the files of a pack in which one has changed.
func TestFilesThatAreWrittenAlone(t *testing.T) {
	r := start(t)
	r.add(100, Flushed)
	r.add(100, Closed)
	r.add(100, Closed).changing = true
	r.writer.Write(t.Context())
	for i, f := range r.files {
		if f.alone != 1 || f.place.Pack != 0 {
			t.Errorf("file %d was written alone %d times, and lies at %+v", i, f.alone, f.place)
		}
	}
}

func TestRefusedFileWaitsOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := start(t)
		f := r.add(100, Flushed)
		for _, f.refusal = range []error{rfs.ErrNoSpace, nil} {
			if again := r.writer.Write(t.Context()); again != (f.refusal != nil) {
				t.Errorf("after the answer %v: again %v", f.refusal, again)
			}
		}
		if r.writer.Write(t.Context()); f.alone != 2 {
			t.Errorf("%d tries, want 2", f.alone)
		}
	})
}

// After targets were slow for a pack, close(2) waits for them itself for 15 s.
func TestSlowTargetsStopPacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := start(t)
		for _, s := range r.cluster.Stores {
			s.Silent = true
		}
		f := r.add(100, Closed)
		if r.writer.Write(t.Context()); f.alone != 1 || r.writer.Add(f, 100, Closed) {
			t.Error("the writer still relies on packs")
		}
	})
}

func TestCopyOut(t *testing.T) {
	r := start(t)
	f := r.add(5000, Closed)
	if err := r.reader.CopyOut(t.Context(), f.stripes, time.Now().UnixNano(), f.bytes, nil); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(f.bytes))
	if err := f.stripes.Read(t.Context(), 0, 0, got, whole, nil); err != nil || !bytes.Equal(got, f.bytes) {
		t.Errorf("the file's own stripe has other bytes: %v", err)
	}
}
