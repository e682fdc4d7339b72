package dircache

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A directory is not given back while the answer to a request for its delegation is on its way.
func TestRecallWhileAsking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := New(nil, Config{Log: slog.New(slog.DiscardHandler)})
		c.Reset(1)
		const dir = 5
		c.histories.Of(dir).Begin()
		go c.Recalled(t.Context(), &metapb.RecallDone{Inode: dir}, true)
		synctest.Wait()
		for _, again := range []bool{true, false} {
			c.mu.Lock()
			if c.Count() != 0 {
				t.Error("given back")
			}
			if c.histories.Of(dir).End(); again {
				c.histories.Of(dir).Begin()
			}
			c.mu.Unlock()
			synctest.Wait()
		}
		if c.Count() != 1 {
			t.Error("not given back")
		}
	})
}

// script is a service that notes what it is asked, and delegates empty directories. A cache that needs more of it
// panics.
type script struct {
	Service
	asked   []string
	expired bool
}

func (*script) Session() rfs.SessionID                                 { return 1 }
func (*script) Has(placement.Version) bool                             { return true }
func (*script) Map(context.Context, rfs.Epoch) (*placement.Map, error) { return nil, nil }
func (s *script) LeaseHolds() bool                                     { return !s.expired }

func (s *script) Query(context.Context, *metapb.Query, int) (*metapb.Response, error) {
	s.asked = append(s.asked, "query")
	return nil, rfs.ErrNotFound
}

func (s *script) CommandOrCancel(_ context.Context, cmd *metapb.Command, settled func(bool)) (*metapb.Response, error) {
	defer settled(true)
	op := cmd.GetDelegate()
	if op == nil {
		s.asked = append(s.asked, "command")
		return &metapb.Response{}, nil
	}
	s.asked = append(s.asked, "delegate")
	return &metapb.Response{Attr: &metapb.Attr{Inode: op.GetInode(), Mode: attr.TypeDir}, Offset: 100}, nil
}

// reported lets a backlog report all that it has, and returns the commands.
func reported(t *testing.T, q *Backlog) (all []*metapb.Command) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	t.Cleanup(func() { cancel(); <-ended })
	go func() {
		defer close(ended)
		q.Report(ctx, 1, slog.New(slog.DiscardHandler), func(_ context.Context, cmd *metapb.Command) (*metapb.Response, error) {
			all = append(all, cmd.GetBatch().GetCommands()...)
			return nil, nil
		}, nil)
	}()
	metatest.OK(t, q.Flush(ctx))
	return all
}

// The second change in a directory asks for its delegation. Later calls need no service, while the lease lasts.
func TestACacheWorksAlone(t *testing.T) {
	s := new(script)
	c, q := New(s, Config{Log: slog.New(slog.DiscardHandler)})
	c.Begin(1)
	for _, name := range []string{"first", "a", "b"} {
		op := &metapb.Mknod{Parent: 5, Name: []byte(name), Mode: attr.TypeFIFO}
		metatest.Must[attr.OpenResult](t)(c.Make(t.Context(), &metapb.Command{Op: &metapb.Command_Mknod{Mknod: op}}, op))
	}
	metatest.Must[*metapb.Response](t)(c.Rename(t.Context(), &metapb.Rename{Parent: 5, Name: []byte("b"), NewParent: 5, NewName: []byte("c")}))
	if a, err := c.Lookup(t.Context(), 5, "c"); a.Inode != 101 || err != nil {
		t.Errorf("c is %v, %v, want the second reserved number", a.Inode, err)
	}
	if _, err := c.Lookup(t.Context(), 5, "b"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("b: %v", err)
	}
	if ops := reported(t, q); len(ops) != 3 || !slices.Equal(s.asked, []string{"command", "delegate"}) {
		t.Fatalf("%d changes to report after the requests %q", len(ops), s.asked)
	}
	s.expired = true
	if _, err := c.Lookup(t.Context(), 5, "c"); err == nil || len(s.asked) != 3 {
		t.Errorf("without a lease: %v after the requests %q", err, s.asked)
	}
}

func TestNumbers(t *testing.T) {
	var ns numbers
	answer := func(asker rfs.SessionID, first int64) {
		t.Helper()
		n := ns.want()
		if n == 0 || ns.want() != 0 {
			t.Fatal("the session does not ask once")
		}
		ns.got(2, &metapb.Command{Session: uint32(asker), Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Numbers: n}}}, &metapb.Response{Offset: first})
	}
	if answer(1, 100); ns.next() != 0 {
		t.Fatal("the session uses the numbers of an earlier one")
	}
	answer(2, 10000)
	for i := range uint64(attr.MaxNumbers) {
		if i == attr.MaxNumbers-fewNumbers+1 {
			answer(2, 20000)
		}
		if ns.next() != 10000+i {
			t.Fatalf("number %d is %d", i, ns.next())
		}
		ns.use()
	}
	if ns.next() != 20000 {
		t.Errorf("the next range begins with %d", ns.next())
	}
}

// Several callers can find a directory missing before one of them gets it. The others must not ask again: the answer
// would lack the changes made meanwhile.
func TestAHeldDirectoryIsNotAskedForAgain(t *testing.T) {
	s := new(script)
	c, _ := New(s, Config{Log: slog.New(slog.DiscardHandler)})
	c.Begin(1)
	for caller := range 3 {
		if !c.acquirer.wantChanges(t.Context(), 5, 2, ofNames) {
			t.Errorf("caller %d is told that the session lacks the directory", caller)
		}
	}
	if !slices.Equal(s.asked, []string{"delegate"}) {
		t.Errorf("the requests are %q, want one", s.asked)
	}
}
