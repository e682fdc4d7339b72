package server

import (
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/transport/wire"
)

// readPages sends a READ of a client whose kernel keeps the bytes.
func (c *cluster) readPages(client rfs.SessionID, read uint32, pos int, flags, want uint8, off, n uint32) {
	c.t.Helper()
	r := wire.Read{Common: c.common(one, pos), Tag: rfs.Tag{Session: client, Seq: read}, Off: off, N: n, Want: want}
	r.Session, r.Flags = client, wire.FlagPages|flags
	dst := c.buf(make([]byte, n))
	defer dst.Release()
	if rep := c.call(r.Target, wire.OpRead, wire.AppendRead(nil, &r), nil, dst); rep.Status != wire.StatusOK {
		c.t.Fatalf("read: %v", rep.Status)
	}
}

// drop sends a DROPPED, and returns the number of entries for whose files writers wait.
func (c *cluster) drop(client rfs.SessionID, pos int, reads ...uint32) int {
	c.t.Helper()
	x := c.common(one, pos)
	x.Session = client
	var entries []wire.CommitEntry
	for _, r := range reads {
		entries = append(entries, wire.CommitEntry{Key: x.Key, Tag: rfs.Tag{Session: client, Seq: r}})
	}
	rep := c.call(x.Target, wire.OpDropped, wire.AppendCommit(nil, &x, entries), nil, nil)
	awaited, err := wire.DecodeCommitReply(rep.Header, nil)
	if err != nil {
		c.t.Fatal(rep.Status, err)
	}
	return len(awaited)
}

// A target tells writers of the pages that they outdate, and of no others. It answers an AWAIT when these are gone.
func TestCachedPages(t *testing.T) { synctest.Test(t, testCachedPages) }

func testCachedPages(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	const reader, other = 100, 101
	bytes := make([]byte, 8192)
	c.full(one, [][]byte{bytes, bytes}).send().commit()
	put := func(pos int, shard uint8, off uint32) uint64 {
		t.Helper()
		w := c.partial(one, seg(shard, off, 100), bytes[:100]).send()
		defer w.commit()
		return wire.PageNumber(w.prepare(pos).Header) // again: it is held by now
	}
	if n := put(0, 0, 0); n != 0 {
		t.Errorf("nobody has pages, and %d is old", n)
	}
	c.readPages(reader, 1, 0, 0, 0, 4096, 4096)
	c.readPages(c.session, 2, 0, 0, 0, 4096, 4096) // the writer's own

	first := func(pos int, shard uint8, off uint32) uint64 {
		t.Helper()
		w := c.partial(one, seg(shard, off, 100), bytes[:100])
		defer w.commit()
		defer w.send()
		return wire.PageNumber(w.prepare(pos).Header)
	}
	if n := first(0, 0, 0); n != 0 {
		t.Errorf("a write beside the page makes %d old", n)
	}
	number := first(0, 0, 5000)
	if number == 0 {
		t.Fatal("a write over the page makes none old")
	}

	// The other client reads a new page meanwhile, which is in nobody's way.
	await := func(pos int, number uint64) <-chan wire.Status {
		x, conn, ctx := c.common(one, pos), c.member(pos).conn, c.ctx()
		done := make(chan wire.Status, 1)
		go func() {
			for {
				rep, err := conn.Call(ctx, wire.OpAwait, wire.AppendAwait(nil, &x, number), nil, nil)
				if err != nil {
					t.Error(err)
				}
				if err != nil || rep.Status != wire.StatusUnavailable { // after a second it is to be asked again
					done <- rep.Status
					return
				}
			}
		}()
		return done
	}
	awaited := func(pos int) func() bool {
		ps := &c.member(pos).s.cached
		return func() bool {
			ps.mu.Lock()
			defer ps.mu.Unlock()
			f := ps.of[one.Inode]
			return f != nil && f.fewer != nil
		}
	}
	done := await(0, number)
	c.until("an AWAIT", awaited(0))
	c.readPages(other, 1, 0, 0, 0, 4096, 4096)
	if len(done) != 0 {
		t.Error("AWAIT was answered while there was a page")
	}
	if c.drop(reader, 0, 1) != 1 {
		t.Error("the reader does not hear that a writer waits")
	}
	if st := <-done; st != wire.StatusOK {
		t.Error(st)
	}

	// Bytes that are rebuilt come from a parity target, which knows then.
	c.readPages(reader, 3, 2, wire.FlagOverlays, 1, 0, 4096)
	if n := first(2, 0, 0); n != 0 {
		t.Errorf("a write of another shard makes %d old", n)
	}
	if number = first(2, 1, 0); number == 0 {
		t.Error("a write of the shard that was rebuilt makes no page old")
	}
	done = await(2, number)
	c.until("an AWAIT", awaited(2))
	c.member(2).s.cached.end(func(id rfs.SessionID) bool { return id == other || id == reader })
	<-done
	if n := c.member(2).s.cached.count.Load(); n != 0 {
		t.Errorf("%d pages are left", n)
	}

	// A DROPPED may overtake a READ that was given up.
	c.drop(reader, 2, 9)
	c.readPages(reader, 9, 2, wire.FlagOverlays, 0, 0, 4096)
	if n := c.member(2).s.cached.count.Load(); n != 0 {
		t.Errorf("%d pages are left", n)
	}

	// One whose session has ended leaves none.
	c.member(0).s.ended.add([]rfs.SessionID{reader})
	c.readPages(reader, 4, 0, 0, 0, 0, 4096)
	c.drop(other, 0, 1)
	c.drop(c.session, 0, 2)
	if n := c.member(0).s.cached.count.Load(); n != 0 {
		t.Errorf("%d pages are left", n)
	}
}
