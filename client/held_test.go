package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// fullTargets has targets refuse bytes for want of space once full is closed. They take no bytes of closed files from
// the time when filling is set.
type fullTargets struct {
	filling atomic.Bool
	full    chan struct{}
	emptied atomic.Bool
	refused atomic.Int64
	owed    atomic.Int64
}

func (t *fullTargets) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
	if op == wire.OpPrepare && src != nil && !t.emptied.Load() {
		if p, _, _, err := wire.DecodePrepare(hdr); err == nil && p.Flags&wire.FlagOwed != 0 {
			t.owed.Add(1)
			if t.filling.Load() {
				select {
				case <-t.full:
				case <-ctx.Done():
					return transport.Reply{}, ctx.Err()
				}
			}
		}
		select {
		case <-t.full:
			t.refused.Add(1)
			return transport.Reply{Status: wire.StatusNoSpace}, nil
		default:
		}
	}
	return send(ctx, op, hdr, src, dst)
}

// The targets fill up after close(2) has returned. The client keeps the bytes, and nobody sees the file without them.
func TestClosedFilesOutlastAFullCluster(t *testing.T) {
	synctest.Test(t, testClosedFilesOutlastAFullCluster)
}

func testClosedFilesOutlastAFullCluster(t *testing.T) {
	d := newCluster(t)
	tr := &fullTargets{full: make(chan struct{})}
	a, b := newClientWith(t, d, client.Config{Transport: &tap{call: tr.call}}), newClient(t, d)
	makeSmall(t, a, "before", 20) // by then the client knows that there is room
	dir, err := a.Walk(t.Context(), "/before")
	if err == nil {
		err = a.SyncDir(t.Context(), dir.Inode)
	}
	if err != nil {
		t.Fatal(err)
	}
	if tr.owed.Load() == 0 {
		t.Fatal("no file was closed before its bytes were on the targets")
	}
	tr.filling.Store(true)
	want := pattern(7, 3000)
	var names []string
	for owed := tr.owed.Load(); tr.owed.Load() == owed; time.Sleep(time.Millisecond) { // a file whose name is known when it is closed owes nothing
		names = append(names, fmt.Sprint("/before/x", len(names)))
		f, err := a.CreatePath(t.Context(), names[len(names)-1], attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		if err != nil {
			t.Fatal(err)
		}
		writeAt(t, f, want, 0)
		if err := f.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	close(tr.full)
	for tr.refused.Load() < 20 { // packs, and then the files by themselves
		if err := t.Context().Err(); err != nil {
			t.Fatal(err)
		}
		if _, err := a.Statfs(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
	looked := make(chan error)
	go func() {
		for _, name := range names {
			f, err := b.OpenPath(t.Context(), name, client.OpenRead)
			if err == nil {
				p := make([]byte, len(want))
				_, err = f.ReadAt(t.Context(), p, 0)
				if !bytes.Equal(p, want) {
					err = errors.New("another client sees other bytes")
				}
				err = errors.Join(err, f.Close(t.Context()))
			}
			if err != nil {
				looked <- fmt.Errorf("%s: %w", name, err)
				return
			}
		}
		looked <- nil
	}()
	tr.emptied.Store(true)
	if err := <-looked; err != nil {
		t.Error(err)
	}
}

// Whatever happens to the names and attributes of a packed file, its bytes stay. A change of the bytes takes them out
// of the pack, an open does not.
func TestPackedFilesAreFiles(t *testing.T) { synctest.Test(t, testPackedFilesAreFiles) }

func testPackedFilesAreFiles(t *testing.T) {
	d := newCluster(t)
	a, b := newClient(t, d), newClient(t, d)
	want := makeSmall(t, a, "packed", 60)
	ctx := t.Context()
	dir, err := b.Walk(ctx, "/packed")
	if err != nil {
		t.Fatal(err)
	}
	var names []string // of packed files
	for name := range want {
		if at, err := b.Walk(ctx, name); err != nil {
			t.Fatal(err)
		} else if at.Place.Pack != 0 && at.Size > 100 {
			names = append(names, path.Base(name))
		}
	}
	slices.Sort(names)
	type step struct {
		does    string
		do      func(f *client.File, name string) error
		bytes   func(p []byte) []byte // nil: they stay
		unpacks bool
	}
	steps := []step{
		{does: "opened for writing", do: func(*client.File, string) error { return nil }},
		{does: "synced", do: func(f *client.File, _ string) error { return f.Sync(ctx) }},
		{does: "linked, and the first name removed", do: func(f *client.File, name string) error {
			_, err := b.Link(ctx, f.Inode(), dir.Inode, name+"'")
			_, gone := b.Unlink(ctx, dir.Inode, name)
			return errors.Join(err, gone, b.Rename(ctx, dir.Inode, name+"'", dir.Inode, name, 0))
		}},
		{does: "renamed over another packed file", do: func(_ *client.File, name string) error {
			over := names[len(names)-1]
			return errors.Join(b.Rename(ctx, dir.Inode, name, dir.Inode, over, 0), b.Rename(ctx, dir.Inode, over, dir.Inode, name, 0))
		}},
		{does: "given an attribute and a mode", do: func(f *client.File, _ string) error {
			_, err := b.Setattr(ctx, f.Inode(), attr.SetAttr{Mode: new(uint32(0o600))})
			return errors.Join(err, b.Setxattr(ctx, f.Inode(), "user.a", []byte("b"), 0))
		}},
		{does: "cut", do: func(f *client.File, _ string) error { return f.Truncate(ctx, 50) }, bytes: func(p []byte) []byte { return p[:50] }, unpacks: true},
		{does: "emptied", do: func(f *client.File, _ string) error { return f.Truncate(ctx, 0) }, bytes: func(p []byte) []byte { return nil }, unpacks: true},
		{does: "lengthened", do: func(f *client.File, _ string) error { return f.Truncate(ctx, 2*unit) }, bytes: func(p []byte) []byte { return append(p, make([]byte, 2*unit-len(p))...) }, unpacks: true},
		{does: "punched", do: func(f *client.File, _ string) error { return f.Punch(ctx, 10, 20) }, bytes: func(p []byte) []byte { clear(p[10:30]); return p }, unpacks: true},
		{does: "written", do: func(f *client.File, _ string) error { _, err := f.WriteAt(ctx, []byte("new"), 40); return err }, bytes: func(p []byte) []byte { copy(p[40:], "new"); return p }, unpacks: true},
	}
	if len(names) <= len(steps) {
		t.Fatalf("only %d of %d files are in packs", len(names), len(want))
	}
	for i, s := range steps {
		name := "/packed/" + names[i]
		f := openPath(t, b, name, client.OpenRead|client.OpenWrite)
		if err := s.do(f, names[i]); err != nil {
			t.Errorf("%s: %v", s.does, err)
			continue
		}
		p := want[name]
		if s.bytes != nil {
			p = s.bytes(p)
		}
		compare(t, f, p, max(len(p), 1))
		g := openPath(t, a, name, client.OpenRead)
		compare(t, g, p, max(len(p), 1))
		if at, err := g.Attr(ctx); err != nil || at.Size != int64(len(p)) || at.Place.Pack == 0 != s.unpacks {
			t.Errorf("%s: the file has %d bytes, want %d, and is in pack %v: %v", s.does, at.Size, len(p), at.Place.Pack, err)
		}
	}
}
